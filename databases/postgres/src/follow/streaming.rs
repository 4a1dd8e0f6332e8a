//! Following each commit through a slot.

mod migration;
mod reload;

use std::collections::VecDeque;
use std::convert::Infallible;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch::source::{Freshness, Probes};
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};

use super::check::StreamCheck;
use super::description::Description;
use super::enums::Enums;
use super::pace::CheckPace;
use super::read::{Reader, read_end_of_log};
use super::receiver::{Queue, receive};
use super::round::{REPORT_AFTER, Round};
use super::slot::{Slot, flush_log};
use super::state::{Proof, State};
use super::successor::Successor;
use super::transaction::Transaction;
use super::visibility::Visible;
use super::waiting::{Waiting, pause};
use crate::catalog::PREAMBLE;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::plan::Plan;

/// The longest time between two checks of the fingerprint, each of which is also a probe.
const FULL_CHECK: Duration = Duration::from_secs(1);
/// A `sync` waits this long for the stream, before it makes the server flush its log.
const FLUSH_AFTER: Duration = Duration::from_millis(20);

/// Reads the tables and follows the stream, until the first doubt that concerns all tables.
pub(super) async fn stream(
    mut waiting: Waiting<'_>,
    mut round: Arc<Round>,
    mut slot: Slot,
    plan: &Plan,
) -> Result<Infallible, Error> {
    loop {
        let mut successor = None;
        let Err(error) = follow_slot(&mut waiting, round, slot, plan, &mut successor).await;
        let Some(successor) = successor else {
            return Err(error);
        };
        waiting.state.sink.failed(error);
        *waiting.db = successor.db;
        round = successor.round;
        slot = successor.slot;
    }
}

async fn follow_slot(
    waiting: &mut Waiting<'_>,
    round: Arc<Round>,
    slot: Slot,
    plan: &Plan,
    successor: &mut Option<Successor>,
) -> Result<Infallible, Error> {
    let queue = Queue::default();
    let check = StreamCheck::new(plan, &round.slot);
    let enums = Enums::read(waiting.db, &round.tables).await?;
    let (description, descriptions) = watch::channel(Arc::new(Description::new(round, enums)));
    let publishing = async {
        if !slot.is_start_visible {
            waiting.wait_for_writers().await?;
        }
        let streaming = Streaming {
            db: waiting.db,
            plan,
            queue: &queue,
            description,
            state: waiting.state,
            successor,
            check,
            loaded: Visible::default(),
            covered: Visible::default(),
            pace: CheckPace::new(Instant::now()),
            checked: Instant::now(),
            probes: Probes::default(),
            flushed: 0,
        };
        streaming.run().await
    };
    tokio::select! {
        ended = receive(slot.stream, descriptions, &queue) => ended,
        ended = publishing => ended,
    }
}

struct Streaming<'a> {
    db: &'a mut Connection,
    plan: &'a Plan,
    queue: &'a Queue,
    description: watch::Sender<Arc<Description>>,
    state: &'a mut State,
    /// Set just before the error that gives up this slot.
    successor: &'a mut Option<Successor>,
    check: StreamCheck,
    /// The transactions that the first read of the tables contains.
    loaded: Visible,
    /// The snapshot of the last probe. No migration precedes a transaction that it sees, so one probe covers a backlog.
    covered: Visible,
    pace: CheckPace,
    checked: Instant,
    /// The flushed positions that the published rows have not passed yet.
    probes: Probes<u64>,
    /// The position of the newest probe.
    flushed: u64,
}

/// A call of `sync` that waits until the stream has passed a position.
#[derive(Clone, Copy)]
struct Sync {
    request: u64,
    position: u64,
    started: Instant,
}

impl Streaming<'_> {
    fn description(&self) -> Arc<Description> {
        Arc::clone(&self.description.borrow())
    }

    async fn run(mut self) -> Result<Infallible, Error> {
        self.load().await?;
        let queue = self.queue;
        let mut syncs = VecDeque::<Sync>::new();
        // The stream's position at the last tick, and the position up to which the log is known to have whole records.
        let mut rested_at = 0;
        let mut completed = 0;
        loop {
            let sync_position = syncs.front().map(|sync| sync.position);
            let awaited = self.probes.oldest().into_iter().chain(sync_position).min();
            let newest = syncs.back().copied();
            let unflushed = newest.filter(|sync| sync.position > completed);
            let tick = self.checked + FULL_CHECK;
            // Calls must not queue up behind one that only waits for a late stream. The checks pace their starts.
            let may_start = newest.is_none_or(|sync| {
                sync.started < self.checked && sync.position <= self.flushed.max(completed)
            });
            let started = newest.map_or(0, |sync| sync.request);
            let needs_flush = tokio::select! {
                biased;
                () = self.state.sync_requested_after(started), if may_start => {
                    syncs.extend(self.start_sync().await?);
                    false
                }
                () = queue.ready(awaited.unwrap_or(u64::MAX)) => false,
                () = sleep_until(unflushed.map_or(tick, |sync| sync.started + FLUSH_AFTER).into()) => {
                    let passed = queue.passed();
                    let is_resting = mem::replace(&mut rested_at, passed) == passed;
                    unflushed.is_some() || is_resting && awaited > Some(completed)
                }
            };
            if needs_flush {
                // The log may end with records of an open transaction. One flush is enough for all positions so far, so a
                // stream that is only slow causes no more.
                flush_log(self.db, unflushed.is_some()).await?;
                completed = self.flushed.max(newest.map_or(0, |sync| sync.position));
            }
            self.rest(syncs.front()).await;
            let batch = queue.take();
            let passed = syncs.partition_point(|sync| sync.position <= batch.passed);
            let synced = syncs.drain(..passed).next_back();
            self.publish(batch.transactions, synced.is_some()).await?;
            if let Some(noted) = self.probes.take(batch.passed) {
                self.state.prove(Proof::Fresh(noted, FULL_CHECK));
            }
            if let Some(synced) = synced {
                self.state.serve_sync(synced.request);
            }
        }
    }

    /// Waits until the pace allows a probe, if the next batch needs one. The commits that arrive meanwhile share it.
    async fn rest(&self, sync: Option<&Sync>) {
        let has_passed = sync.is_some_and(|sync| sync.position <= self.queue.passed());
        let is_paced = if self.plan.safeguards.checks_each_batch {
            has_passed
                || self
                    .queue
                    .has(|transaction| !self.covered.sees_streamed(transaction.xid))
        } else {
            has_passed && !self.state.has_urgent_request()
        };
        let rest = self.pace.delay(Instant::now());
        if is_paced && !rest.is_zero() {
            sleep(rest).await;
        }
    }

    /// Runs the checks that are due, follows migrations, and publishes the transactions that no read has seen.
    async fn publish(
        &mut self,
        mut transactions: Vec<Transaction>,
        mut needs_probe: bool,
    ) -> Result<(), Error> {
        if transactions.is_empty() && !needs_probe && self.checked.elapsed() < FULL_CHECK {
            return Ok(());
        }
        let now = loop {
            if let Some(now) = self.check(&transactions, needs_probe).await? {
                self.drop_loaded(&mut transactions, &now);
                if self.description().doubts(&transactions, &now).is_empty() {
                    break now;
                }
            }
            transactions = self.migrate(transactions).await?;
            needs_probe = true;
        };
        let tables = &self.description().round.tables;
        self.check_subtransactions(&transactions, &now).await?;
        let mut unread = transactions.into_iter();
        loop {
            self.state
                .commit(&mut unread, tables, self.plan.limit(false))?;
            if unread.as_slice().is_empty() {
                break;
            }
            // The receiver must keep responding to the server.
            tokio::task::yield_now().await;
        }
        // The check may have reported a wait, which is over.
        self.state.sink.live();
        Ok(())
    }

    fn drop_loaded(&self, transactions: &mut Vec<Transaction>, now: &Visible) {
        transactions.retain(|transaction| !self.loaded.sees(now.widen(transaction.xid)));
    }

    /// Ends the round if a streamed subtransaction was rolled back without a message.
    ///
    /// PostgreSQL sends the abort only if the subtransaction had changes in memory at the end of a block. One that was
    /// spilled, and read back in several parts, has none.
    async fn check_subtransactions(
        &mut self,
        transactions: &[Transaction],
        now: &Visible,
    ) -> Result<(), Error> {
        let ids = transactions
            .iter()
            .flat_map(|transaction| &transaction.subtransactions);
        let ids = Vec::from_iter(ids.map(|xid| now.widen(*xid).to_string())).join(",");
        if ids.is_empty() {
            return Ok(());
        }
        let sql = format!(
            "{PREAMBLE} SELECT bool_and(pg_xact_status(id) = 'committed' IS TRUE) FROM unnest('{{{ids}}}'::xid8[]) id"
        );
        if self.db.query_one(&sql).await? != ["t"] {
            return Err(Error::reloading("a large savepoint was rolled back"));
        }
        Ok(())
    }

    /// Publishes the content of the tables.
    async fn load(&mut self) -> Result<(), Error> {
        let round = &self.description().round;
        let mut reader = Reader::new(self.db, round, self.state, self.plan.limit(false));
        reader.measure().await?;
        let noted = Freshness::now();
        let (rows, seen) = reader.rows().await?;
        self.loaded = seen.snapshot;
        // A table that was rewritten after the snapshot has looked empty.
        round.check(self.db).await?;
        self.probe().await?.ok_or_else(Error::schema_changed)?;
        self.state.replace(rows, &round.tables, None)?;
        self.state.prove(Proof::Fresh(noted, FULL_CHECK));
        Ok(())
    }

    async fn start_sync(&mut self) -> Result<Option<Sync>, Error> {
        let request = self.state.sync_request();
        let position = read_end_of_log(self.db).await?;
        Ok(request.map(|request| Sync {
            request,
            position,
            started: Instant::now(),
        }))
    }

    /// Compares the fingerprint, proves that both connections lead to the same server, and notes the flushed position.
    /// Returns the server's snapshot, or `None` after a migration.
    async fn probe(&mut self) -> Result<Option<Visible>, Error> {
        let noted = Freshness::now();
        let checked = self.check.run(self.db).await?;
        let no_slot =
            || Error::reloading("the slot is gone, or the host name leads to several servers");
        self.flushed = checked.flushed.ok_or_else(no_slot)?;
        if checked.fingerprint != self.description().round.relevant {
            return Ok(None);
        }
        if let Some(constraints) = checked.constraints {
            self.state
                .describe_constraints(&self.description().round.tables, &constraints);
        }
        self.probes.push(self.flushed, noted);
        self.checked = Instant::now();
        self.pace.record(checked.work, self.checked);
        self.covered = Visible::parse(&checked.snapshot)?;
        Ok(Some(self.covered.clone()))
    }

    /// Waits until other sessions see these transactions, which the stream delivers before that. Returns the same as
    /// a [probe](Self::probe), and runs one if they need it.
    async fn check(
        &mut self,
        transactions: &[Transaction],
        needs_probe: bool,
    ) -> Result<Option<Visible>, Error> {
        let is_covered = |transaction: &Transaction| self.covered.sees_streamed(transaction.xid);
        if transactions.iter().all(is_covered)
            && !needs_probe
            && self.checked.elapsed() < FULL_CHECK
        {
            return Ok(Some(self.covered.clone()));
        }
        let checks_each = self.plan.safeguards.checks_each_batch;
        let is_suspect = |transaction: &Transaction| {
            (checks_each || transaction.has_relation) && !is_covered(transaction)
        };
        let is_full = needs_probe || transactions.iter().any(is_suspect);
        let start = Instant::now();
        let mut attempts = 0;
        let mut expects_visible = true;
        loop {
            let probes = is_full && expects_visible || self.checked.elapsed() >= FULL_CHECK;
            let now = if probes {
                self.probe().await?
            } else {
                Some(Visible::read(self.db).await?)
            };
            let Some(now) = now else {
                return Ok(None);
            };
            expects_visible = transactions
                .iter()
                .all(|transaction| now.sees_streamed(transaction.xid));
            if expects_visible && (probes || !is_full) {
                return Ok(Some(now));
            } else if expects_visible {
                // Only a fingerprint that sees these transactions covers them.
                continue;
            }
            if start.elapsed() > REPORT_AFTER {
                self.state
                    .report("waiting until a commit is visible: check the synchronous standbys");
            }
            attempts += 1;
            if attempts > Visible::EAGER_READS {
                sleep(pause(start)).await;
            }
        }
    }
}
