//! Following the tables without a slot, by comparing their states.
//!
//! A poll stops at the first step that rules out a change:
//!
//! 1. It compares the server's snapshot, in the request that checks the fingerprint.
//! 2. It compares the [digest](super::hashes) of each table, in a second request.
//! 3. It fetches the buckets that differ, in four more requests. All tables are compared again in that snapshot.

use std::time::{Duration, Instant};

use kvwatch::source::Freshness;
use tokio::time::timeout_at;

use super::hashes::Hashes;
use super::pace::Pace;
use super::read::Reader;
use super::round::Round;
use super::standby::{Replay, Standby};
use super::state::State;
use crate::catalog::random_name;
use crate::connection::wire::Connection;
use crate::error::{Error, Obstacle};

/// The time after which a slot is tried again.
const RETRY_SLOT: Duration = Duration::from_secs(10);

/// Polls the tables over one connection.
pub(super) struct Poller {
    pace: Pace,
    standby: Standby,
    limit: usize,
    /// The end of the rest after the last poll.
    due: Instant,
    /// The key of the digests.
    secret: String,
    /// The hashes of the published rows, by table.
    known: Option<Vec<Hashes>>,
    /// The server's snapshot from before the last comparison of this round.
    compared_at: Option<String>,
}

impl Poller {
    pub(super) fn new(interval: Duration, limit: usize) -> Self {
        Self {
            pace: Pace::new(interval),
            standby: Standby::default(),
            limit,
            due: Instant::now(),
            secret: random_name(),
            known: None,
            compared_at: None,
        }
    }

    /// Makes the next poll compare the rows. That also bounds the delay on a fork whose snapshots miss changes.
    pub(super) fn begin_round(&mut self) {
        self.compared_at = None;
    }

    /// Polls until the schema changes, or until it is time to try a slot again.
    pub(super) async fn run(
        &mut self,
        db: &mut Connection,
        round: &Round,
        obstacle: &Obstacle,
        state: &mut State,
    ) -> Result<(), Error> {
        let begun = Instant::now();
        while begun.elapsed() < RETRY_SLOT {
            _ = timeout_at(self.due.into(), state.urgent_sync_requested()).await;
            if !self.poll(db, round, obstacle, state).await? {
                break;
            }
        }
        Ok(())
    }

    pub(super) fn is_due(&self, state: &State) -> bool {
        self.due <= Instant::now() || state.has_urgent_request()
    }

    /// Polls once. Returns `false`, and publishes nothing, if the round's description no longer holds.
    pub(super) async fn poll(
        &mut self,
        db: &mut Connection,
        round: &Round,
        obstacle: &Obstacle,
        state: &mut State,
    ) -> Result<bool, Error> {
        let request = state.sync_request();
        let noted = Freshness::now();
        let checked = if round.snapshots_show_changes() {
            let snapshot = round.snapshot(db).await?;
            snapshot.map(|snapshot| (Replay::Primary, Some(snapshot)))
        } else {
            let replay = self.standby.check(db, round).await?;
            replay.map(|replay| (replay, None))
        };
        let Some((replay, snapshot)) = checked else {
            return Ok(false);
        };
        if snapshot.is_some() && snapshot == self.compared_at {
            // This poll says nothing about the cost of a comparison, so the pace does not record it.
            self.due = self.due.max(Instant::now() + self.pace.interval);
        } else if self.compare(db, round, obstacle, state).await? {
            self.compared_at = snapshot;
        } else {
            return Ok(false);
        }
        state.set_polling(Some(obstacle));
        state.prove(self.standby.proof(replay, noted, self.pace.cycle()));
        if let Some(request) = request {
            state.serve_sync(request);
        }
        Ok(true)
    }

    /// Publishes the rows if their digest has changed, and starts the rest. Returns the same as [`poll`](Self::poll).
    async fn compare(
        &mut self,
        db: &mut Connection,
        round: &Round,
        obstacle: &Obstacle,
        state: &mut State,
    ) -> Result<bool, Error> {
        self.known.take_if(|_| state.is_revoked);
        for (hashes, table) in self.known.iter_mut().flatten().zip(&round.tables) {
            hashes.describe(table);
        }
        let known = self.known.as_deref();
        let digests: Option<Vec<_>> =
            known.and_then(|known| known.iter().map(Hashes::digest).collect());
        let mut reader = Reader::new(db, round, state, self.limit);
        let has_changed = match digests {
            Some(digests) => digests != reader.digests(&self.secret).await?,
            None => true,
        };
        let comparing = std::mem::take(&mut reader.work);
        let mut fetching = None;
        if has_changed {
            reader.measure().await?;
            let (rows, fetched) = reader.hashed_rows(&self.secret, known).await?;
            fetching = Some(reader.work);
            // A table that was rewritten after the snapshot has looked empty.
            if !round.still_holds(db).await? {
                return Ok(false);
            }
            state.replace(rows, &round.tables, Some(obstacle))?;
            let known = self
                .known
                .get_or_insert_with(|| round.tables.iter().map(Hashes::new).collect());
            for (hashes, fetched) in known.iter_mut().zip(fetched) {
                hashes.apply(fetched);
            }
        } else {
            // A migration may have changed the description and no row.
            state.describe(&round.tables);
        }
        self.due = Instant::now() + self.pace.record(comparing, fetching);
        Ok(true)
    }
}
