//! Following each commit through a slot.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use tokio::time::{sleep, sleep_until};

use super::decoder::Transaction;
use super::read::Reader;
use super::receiver::{Queue, receive};
use super::round::Round;
use super::slot::{PATIENCE, Slot, outwait_writers, pause};
use super::state::State;
use super::visibility::Visible;
use crate::catalog::PREAMBLE;
use crate::catalog::table::number;
use crate::connection::wire::Connection;
use crate::error::Error;

/// The longest time between two checks of the fingerprint.
const FULL_CHECK: Duration = Duration::from_secs(1);
/// A commit becomes visible within microseconds, far sooner than a timer fires.
const EAGER_CHECKS: u32 = 4;
/// The OID of `pg_current_snapshot`. PostgreSQL keeps the OIDs of built-in functions across releases.
const PG_CURRENT_SNAPSHOT: u32 = 5061;

/// Reads the tables and follows the stream, until the first doubt.
pub(super) async fn stream(
    db: &mut Connection,
    round: &Round,
    slot: Slot,
    state: &mut State,
    limit: usize,
) -> Result<Infallible, Error> {
    let queue = Queue::default();
    let streaming = Streaming {
        db,
        round,
        state,
        limit,
        checked: Instant::now(),
    };
    tokio::select! {
        ended = receive(slot.stream, &round.tables, &queue) => ended,
        ended = streaming.run(&queue) => ended,
    }
}

struct Streaming<'a> {
    db: &'a mut Connection,
    round: &'a Round,
    state: &'a mut State,
    limit: usize,
    checked: Instant,
}

/// A call of `sync` that waits until the stream has passed a position.
#[derive(Clone, Copy)]
struct Sync {
    request: u64,
    position: u64,
}

impl Streaming<'_> {
    async fn run(mut self, queue: &Queue) -> Result<Infallible, Error> {
        let read = self.load().await?;
        let mut sync = None::<Sync>;
        loop {
            tokio::select! {
                biased;
                () = self.state.sync_requested(), if sync.is_none() => sync = self.start_sync().await?,
                () = queue.ready(sync.map_or(u64::MAX, |it| it.position)) => {}
                () = sleep_until((self.checked + FULL_CHECK).into()) => {
                    if sync.is_some() {
                        // The log may end within a record of an open transaction. An empty commit gets the rest
                        // written.
                        self.db.execute("SELECT pg_catalog.pg_current_xact_id()").await?;
                    }
                }
            }
            let batch = queue.take();
            let synced = sync.take_if(|it| it.position <= batch.passed);
            let has_relation = batch.transactions.iter().any(|it| it.has_relation);
            let now = self
                .check(&batch.transactions, has_relation || synced.is_some())
                .await?;
            let unread = batch
                .transactions
                .into_iter()
                .filter(|it| !read.sees(now.widen(it.xid)));
            self.state
                .commit(unread.map(|it| it.writes), &self.round.tables, self.limit)?;
            self.state.sink.live();
            if let Some(synced) = synced {
                self.state.serve_sync(synced.request);
            }
        }
    }

    /// Publishes the content of the tables, and returns the transactions that it contains.
    async fn load(&mut self) -> Result<Visible, Error> {
        let tables = &self.round.tables;
        // A commit from before the slot's start is not in the stream, and may still be invisible, for example while it
        // waits for a synchronous standby.
        outwait_writers(self.db, self.round, self.state).await?;
        let mut reader = Reader::new(self.db, self.round, self.state, self.limit).await?;
        let (rows, visible) = reader.rows().await?;
        // A table that was rewritten after the snapshot has looked empty.
        self.check(&[], true).await?;
        self.state.replace(rows, tables, None)?;
        Ok(visible)
    }

    async fn start_sync(&mut self) -> Result<Option<Sync>, Error> {
        let request = self.state.sync_request();
        let [position] = self
            .db
            .query_one(&format!("{PREAMBLE} SELECT pg_current_wal_lsn() - '0/0'"))
            .await?;
        let position = number(&position)?;
        Ok(request.map(|request| Sync { request, position }))
    }

    /// Waits until other sessions see these transactions, which the stream delivers before that. A full check also
    /// compares the fingerprint, and proves that both connections lead to the same server.
    async fn check(
        &mut self,
        transactions: &[Transaction],
        is_full: bool,
    ) -> Result<Visible, Error> {
        let (start, mut attempts) = (Instant::now(), 0);
        loop {
            let [snapshot] = if is_full || self.checked.elapsed() >= FULL_CHECK {
                let (snapshot, has_slot) = self.round.check(self.db, self.state).await?;
                if !has_slot {
                    return Err(Error::reloading(
                        "the slot is gone, or the host name leads to several servers",
                    ));
                }
                self.checked = Instant::now();
                [snapshot]
            } else {
                self.db.call(PG_CURRENT_SNAPSHOT).await?
            };
            let now = Visible::parse(&snapshot)?;
            if transactions.iter().all(|it| now.sees(now.widen(it.xid))) {
                return Ok(now);
            }
            if start.elapsed() > PATIENCE {
                self.state
                    .report("waiting until a commit is visible: check the synchronous standbys");
            }
            attempts += 1;
            if attempts > EAGER_CHECKS {
                sleep(pause(start)).await;
            }
        }
    }
}
