//! The loop that polls a database, and publishes how its tables have changed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use kvwatch::source::{Freshness, Sink, Update};

use super::file::{Stamp, has_live_journal};
use super::schedule::{Schedule, Timing};
use super::tables::{Snapshot, Tables, difference};
use crate::error::{Error, LostTable};
use crate::file::is_locked;
use crate::follow::latest::Latest;
use crate::follow::running::{give_up, reset};
use crate::row::key::tables;

/// How long a read waits for a writer's lock. A later poll tries again.
const PATIENCE: Duration = Duration::from_millis(100);
/// How long reads must meet a lock before it makes a live source stale. The bound on the age holds meanwhile.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Poller {
    pub(super) tables: Tables,
    pub(super) latest: Arc<Latest>,
    pub(super) interval: Duration,
    pub(super) stale_after: Option<Duration>,
    pub(super) schedule: Schedule,
    pub(super) wants_proof: Arc<AtomicBool>,
}

impl Poller {
    /// Polls until the source is closed, or until an error that no retry fixes.
    pub(super) fn run(mut self, mut sink: Sink) {
        let mut known = None;
        let mut locked_since = None;
        while !sink.wait(self.interval) {
            let noted = Freshness::now();
            let stamp = Stamp::of(&self.tables.path).ok();
            let has_wal = stamp.as_ref().is_some_and(Stamp::has_wal);
            let has_changed = stamp != known;
            known = stamp;
            let start = Instant::now();
            if self.wants_proof.swap(false, Ordering::Relaxed) {
                self.schedule.hasten(start);
            }
            if !self.schedule.is_due(start, has_changed, has_wal) {
                continue;
            }
            // Without a WAL, the lock of a read could fail a commit, so an idle database is first compared without one.
            let is_idle = self.schedule.is_settled()
                && !has_wal
                && !known.as_ref().is_some_and(has_live_journal);
            let result = self.read(&mut sink, is_idle);
            let has_met_lock =
                matches!(&result, Err(Error::Sqlite { source, .. }) if is_locked(source));
            locked_since = has_met_lock.then(|| locked_since.unwrap_or_else(Instant::now));
            let is_brief = locked_since.is_some_and(|since| since.elapsed() < BUSY_TIMEOUT);
            if is_brief && sink.source().status().is_live() {
                continue;
            }
            match result {
                Ok(None) => {
                    self.prove(&mut sink, noted);
                    sink.live();
                }
                Ok(Some(lost)) => sink.behind(Error::from(lost)),
                // The schedule decides when to try again.
                Err(error) if error.is_retryable() => _ = sink.failed(error),
                Err(error) => {
                    reset(&mut sink, error);
                    return give_up(sink);
                }
            }
        }
    }

    /// Reports that every commit before the time `noted` is published.
    pub(super) fn prove(&self, sink: &mut Sink, noted: Freshness) {
        // One poll notices a write, and the next may read it.
        let proof = noted
            .with_cycle(self.interval.saturating_mul(2))
            .with_cycle(self.schedule.cycle());
        sink.fresh(proof.with_stale_after(self.stale_after));
    }

    /// Reads the tables, and publishes their changes. Returns the first missing table.
    fn read(&mut self, sink: &mut Sink, is_idle: bool) -> Result<Option<LostTable>, Error> {
        let start = Instant::now();
        let copied = self.copy_if_changed(is_idle);
        let mut timing = Timing {
            start,
            copy: start.elapsed(),
            encoding: None,
        };
        let result = match copied {
            Ok(Some(snapshot)) => {
                let published = self.publish(sink, snapshot);
                timing.encoding = Some(start.elapsed() - timing.copy);
                published
            }
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        self.schedule.note_read(timing, result.is_ok());
        result?;
        let (_, state) = self.latest.get();
        Ok(state.missing.first().map(|table| LostTable::missing(table)))
    }

    fn copy_if_changed(&self, is_idle: bool) -> Result<Option<Snapshot>, Error> {
        if is_idle && self.tables.is_unchanged() {
            return Ok(None);
        }
        let snapshot = self.tables.copy(PATIENCE)?;
        Ok(self.tables.is_new(&snapshot).then_some(snapshot))
    }

    /// Publishes the changes of a snapshot as one revision.
    fn publish(&mut self, sink: &mut Sink, snapshot: Snapshot) -> Result<(), Error> {
        let (revision, old) = self.latest.get();
        let new = self.tables.encode(snapshot, &old)?;
        let changes = difference(&old.rows, &new.rows);
        let mut gone_or_back = self.tables.names.clone();
        gone_or_back.retain(|table| old.missing.contains(table) != new.missing.contains(table));
        if changes.is_empty() && gone_or_back.is_empty() {
            return Ok(());
        }
        let revision = revision + 1;
        // A mirror that has seen a revision must be able to read it.
        self.latest.set(revision, new);
        let published = match tables(&gone_or_back) {
            Some(keys) => {
                let publisher = sink.publisher().ok_or(Error::Stopped)?;
                publisher
                    .publish_incomplete(revision, changes, keys)
                    .map(drop)
            }
            None => sink.apply(Update::Transactions(vec![(revision, changes)])),
        };
        published.map_err(|_| Error::Stopped)
    }
}
