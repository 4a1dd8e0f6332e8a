//! Reading some tables again, while the stream brings the others to the snapshot of that read.
//!
//! Both go out as one difference, so no row overtakes a change that a migration has hidden.
//! The rows of a table that was truncated and refilled may arrive twice, in the stream and in the read. That only costs traffic.
//!
//! A backfill can make the stream's backlog far larger than the tables. A new slot skips the backlog, but needs a read
//! of all tables. The server cannot tell the size of a backlog, so the follower first spends as many bytes on it as reading
//! the other tables would take. It then pays about twice the cheaper way at most. Open transactions can delay a new slot
//! without a limit, so the new slot races with the rest of the backlog.

use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;
use kvwatch::mirror::Snapshot;
use kvwatch::source::Freshness;
use kvwatch_rows::encoding::table_prefix;
use tokio::time::timeout;

use super::{FULL_CHECK, Streaming};
use crate::catalog::table::Table;
use crate::error::Error;
use crate::follow::apply::{Applied, ROW_OVERHEAD, size_of_row};
use crate::follow::description::TableSet;
use crate::follow::read::{Reader, Seen};
use crate::follow::receiver::QUEUE_BYTES;
use crate::follow::round::Round;
use crate::follow::slot::flush_log;
use crate::follow::state::{Content, Proof, Read};
use crate::follow::successor::Successor;
use crate::follow::transaction::Transaction;
use crate::plan::Plan;

impl Streaming<'_> {
    /// Publishes a read of the `chosen` tables, and returns the transactions that it has not seen.
    pub(super) async fn reload(
        &mut self,
        chosen: &TableSet,
        mut pending: Vec<Transaction>,
    ) -> Result<Vec<Transaction>, Error> {
        // The churn so far does not count, because a truncation includes all earlier inserts in it.
        pending.extend(self.queue.take().transactions);
        let round = &self.description().round;
        let mut others = OtherTables::new(self.state.applied(), chosen, &round.tables);
        let limit = self.plan.limit(false).saturating_sub(others.applied.bytes);
        let mut reader = Reader::new(self.db, round, self.state, limit);
        reader.tables = chosen.iter().map(|nth| &round.tables[*nth]).collect();
        reader.measure().await?;
        let noted = Freshness::now();
        let (Read { content, bytes }, seen) = reader.rows().await?;
        let Content::Difference(changed) = content else {
            unreachable!("a stream has published rows");
        };
        let backlog = Backlog {
            churn_bytes: 0,
            cost_of_chosen: transfer_size(bytes, reader.tables.into_iter().zip(reader.counts)),
            cost_of_others: None,
        };
        // A table that was rewritten after the snapshot has looked empty.
        round.check(self.db).await?;
        others.chosen_bytes = bytes;
        self.catch_up(&seen, &mut pending, &mut others, backlog)
            .await?;
        let read = others.into_read(changed, &self.state.applied().rows);
        self.state.replace(read, &round.tables, None)?;
        self.state.prove(Proof::Fresh(noted, FULL_CHECK));
        Ok(pending)
    }

    /// Applies each transaction that is `seen`, and leaves the later ones `pending`.
    async fn catch_up(
        &mut self,
        seen: &Seen,
        pending: &mut Vec<Transaction>,
        others: &mut OtherTables<'_>,
        mut backlog: Backlog,
    ) -> Result<(), Error> {
        let description = self.description();
        let read = &seen.snapshot;
        let end = seen.end_of_log;
        if self.queue.passed() < end {
            flush_log(self.db, true).await?;
        }
        let mut checked = Instant::now();
        let mut opening = None;
        loop {
            let next = self.queue.take();
            backlog.churn_bytes += next.churn_bytes;
            pending.extend(next.transactions);
            self.drop_loaded(pending, read);
            let batch = Vec::from_iter(
                pending.extract_if(.., |transaction| read.sees_streamed(transaction.xid)),
            );
            if !description.doubts(&batch, read).is_subset(others.chosen) {
                return Err(Error::schema_changed());
            }
            self.check_subtransactions(&batch, read).await?;
            for transaction in batch {
                others.apply(transaction, self.plan.limit(false))?;
            }
            if next.passed >= end {
                return Ok(());
            }
            if opening.is_none() && backlog.exceeds_reload(end - next.passed, others) {
                let round = self.next_round().await?;
                opening = Some(Box::pin(open_successor(
                    self.plan,
                    &description.round.slot,
                    round,
                )));
            }
            tokio::select! {
                biased;
                Some(successor) = async { Some(opening.as_mut()?.await) } => {
                    *self.successor = Some(successor);
                    return Err(Error::reloading("the changes after a migration are larger than the tables"));
                }
                _ = timeout(FULL_CHECK, self.queue.ready(end)) => {}
            }
            if checked.elapsed() >= FULL_CHECK {
                description.round.check(self.db).await?;
                checked = Instant::now();
            }
        }
    }

    /// The same description for another slot.
    async fn next_round(&mut self) -> Result<Round, Error> {
        let round = Round::begin(self.db, self.plan, self.state).await?;
        if self.state.is_revoked || round.holds != self.description().round.holds {
            return Err(Error::schema_changed());
        }
        Ok(round)
    }
}

/// Never returns after a failure, so that one backlog causes one attempt.
async fn open_successor(plan: &Plan, current: &str, round: Round) -> Successor {
    match Successor::open(plan, current, round).await {
        Ok(successor) => return successor,
        Err(error) => tracing::info!(%error, "cannot skip the backlog"),
    }
    std::future::pending().await
}

/// The tables that are not read, with the transactions so far applied.
struct OtherTables<'a> {
    all: &'a [Table],
    /// The tables that are read.
    chosen: &'a TableSet,
    /// Their size, once they were read.
    chosen_bytes: usize,
    /// It keeps the old rows of the chosen tables, but does not count them.
    applied: Applied,
    written_keys: BTreeSet<Bytes>,
}

impl<'a> OtherTables<'a> {
    fn new(mut applied: Applied, chosen: &'a TableSet, all: &'a [Table]) -> Self {
        let view = applied.rows.clone().into_view();
        for nth in chosen {
            for (key, value) in view.prefix(&prefix(&all[*nth])) {
                applied.bytes -= size_of_row(key, value);
            }
        }
        Self {
            all,
            chosen,
            chosen_bytes: 0,
            applied,
            written_keys: BTreeSet::new(),
        }
    }

    /// `limit` is the one for all tables.
    fn apply(&mut self, mut transaction: Transaction, limit: usize) -> Result<(), Error> {
        transaction
            .writes
            .retain(|write| !self.chosen.contains(&write.table));
        self.applied.push(
            transaction,
            self.all,
            limit.saturating_sub(self.chosen_bytes),
        )?;
        for (_, changes) in self.applied.revisions.drain(..) {
            self.written_keys
                .extend(changes.iter().map(|change| change.key().clone()));
        }
        Ok(())
    }

    /// Estimates the traffic of reading them. It visits each row.
    fn transfer_size(&self) -> usize {
        let all = self.all;
        let view = self.applied.rows.clone().into_view();
        let others = (0..all.len()).filter(|nth| !self.chosen.contains(nth));
        let counts = others.map(|nth| (&all[nth], view.prefix(&prefix(&all[nth])).count()));
        transfer_size(self.applied.bytes, counts)
    }

    /// Adds their difference from the `published` rows to that of the chosen tables.
    fn into_read(self, mut changed: Vec<(Bytes, Option<Bytes>)>, published: &Snapshot) -> Read {
        for key in self.written_keys {
            let value = self.applied.rows.get(&key);
            if value != published.get(&key) {
                changed.push((key, value.cloned()));
            }
        }
        changed.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Read {
            content: Content::Difference(changed),
            bytes: self.applied.bytes + self.chosen_bytes,
        }
    }
}

/// The stream's [churn](crate::follow::traffic) during one reload, beside the bytes that a new slot would add.
struct Backlog {
    churn_bytes: usize,
    cost_of_chosen: usize,
    cost_of_others: Option<usize>,
}

impl Backlog {
    /// `log_bytes` is the log that the stream has yet to pass. It may be that of any table, so it only is an estimate.
    fn exceeds_reload(&mut self, log_bytes: u64, others: &OtherTables<'_>) -> bool {
        // Traffic that fits into the queue is no backlog, however small the tables are.
        if self.churn_bytes < QUEUE_BYTES {
            return false;
        }
        let cost_of_others = *self
            .cost_of_others
            .get_or_insert_with(|| others.transfer_size());
        // The first condition bounds the cost of a wrong estimate.
        self.churn_bytes > cost_of_others
            && self.churn_bytes as u64 + log_bytes > (self.cost_of_chosen + cost_of_others) as u64
    }
}

fn prefix(table: &Table) -> Vec<u8> {
    table_prefix(&table.name.in_keys())
}

/// Estimates the traffic of reading rows that count as `bytes` in memory, from their number in each table.
fn transfer_size<'a>(mut bytes: usize, counts: impl Iterator<Item = (&'a Table, usize)>) -> usize {
    for (table, count) in counts {
        let names: usize = table.columns.iter().map(|column| column.name.len()).sum();
        bytes = bytes.saturating_sub(count * (ROW_OVERHEAD + names));
    }
    bytes
}
