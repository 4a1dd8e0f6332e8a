//! Commits in order, each published once it is on disk.

mod trims;

use std::sync::Arc;
use std::time::Duration;

use kvwatch::{Revision, WaitError};
use parking_lot::Mutex;

use self::trims::Trims;
use crate::database::LogDatabase;
use crate::entry::{Appended, Draft, Entry, Start};
use crate::error::{CommitError, ReadError};
use crate::limits::Limits;
use crate::lineage;
use crate::publishing::Publishing;
use crate::record::Totals;
use crate::retain::{self, Removed};
use crate::retention::Retention;
use crate::rows;
use crate::source::Slot;
use crate::syncs::{Joined, Syncs};
use crate::transaction::{Keeps, Transaction};
use crate::unsynced::CommitCount;

/// The state that commits and the worker's thread share.
pub(crate) struct Core<D> {
    pub(crate) slot: Arc<Slot<D>>,
    /// Held during a commit and while publishing, so that both have one order. Whoever has it may
    /// commit a write transaction, but must not begin one: another thread may have one open, and wait for
    /// this lock. A shared sync runs without it.
    publishing: Mutex<Publishing>,
    syncs: Syncs,
    pub(crate) limits: Limits,
    /// Present if commits enforce the retention, instead of a thread. Locked only under `publishing`.
    trims: Option<Mutex<Trims>>,
    keeps: Keeps,
    is_replicated: bool,
}

/// Ends the watchers if a sync has failed. They could not tell that from a quiet database.
struct EndAfterFailure<'a, D>(&'a Core<D>);

impl<D> Drop for EndAfterFailure<'_, D> {
    fn drop(&mut self) {
        if self.0.syncs.check::<()>().is_err() {
            let mut publishing = self.0.publishing.lock();
            publishing.is_in_doubt = true;
            _ = publishing.close(Duration::ZERO);
        }
    }
}

impl<D: LogDatabase> Core<D> {
    pub(crate) fn new(
        slot: Arc<Slot<D>>,
        publishing: Publishing,
        retention: Retention,
        keeps: Keeps,
        is_replicated: bool,
        has_worker: bool,
    ) -> Self {
        let commits_trim = !has_worker && retention != Retention::unlimited();
        Self {
            slot,
            publishing: Mutex::new(publishing),
            syncs: Syncs::default(),
            limits: Limits::new(retention),
            trims: commits_trim.then(Mutex::default),
            keeps,
            is_replicated,
        }
    }

    /// Runs `work` under the lock, and then tells the worker how far the log and the publisher are. Every commit
    /// and every publish goes through here, so none begins after a failed sync.
    fn publishing<T>(
        &self,
        work: impl FnOnce(&mut Publishing) -> Result<T, CommitError<D::Error>>,
    ) -> Result<T, CommitError<D::Error>> {
        let mut publishing = self.publishing.lock();
        self.syncs.check()?;
        let done = work(&mut publishing);
        self.limits
            .note(publishing.seen.totals, publishing.revision());
        done
    }

    pub(crate) fn commit(
        &self,
        transaction: Transaction,
        is_durable: bool,
        commit: impl FnOnce(Entry<'_>) -> Result<Appended, CommitError<D::Error>>,
    ) -> Result<Revision, CommitError<D::Error>> {
        let is_shared = self.slot.shared_epoch.get().is_some();
        let is_due = is_durable || self.is_replicated;
        let _end = EndAfterFailure(self);
        self.publishing(|publishing| {
            if self.is_replicated && !publishing.unsynced.has_committed() {
                // `note_failed_write` has taken this process for a follower so far.
                self.syncs.check_doubt()?;
            }
            // Not through the caller's transaction, which may see an older state.
            let last = publishing.last(&self.slot)?;
            let is_behind = self.is_replicated || publishing.revision() < last.revision;
            let trim = self.trims.as_ref().and_then(|trims| {
                let mut trims = trims.lock();
                trims.plan(&self.slot, &self.limits, last.totals, publishing.revision())
            });
            let (trimmed, removed) = trim.map(|plan| (plan.records, plan.removed)).unzip();
            let start = Start {
                last,
                found: publishing.found,
                must_sync: is_durable && (is_behind || !publishing.unsynced.is_empty()),
                is_replicated: self.is_replicated,
                is_sparse: publishing.is_sparse,
                restored_to: publishing.restored_to,
                trimmed: trimmed.unwrap_or_default(),
            };
            let mut draft = Draft::new(start, transaction, self.keeps);
            // If `commit` fails or panics, its record may be in the log nevertheless.
            publishing.knows_last = false;
            let earlier = publishing.deferred;
            let deferred = earlier.or(Some(last.revision + 1));
            if !is_due && !is_shared {
                publishing.deferred = deferred;
            }
            let committed = commit(Entry::new(&mut draft));
            publishing.is_in_doubt = matches!(committed, Err(CommitError::Database(_)));
            publishing.seen = committed?.0;
            publishing.knows_last = !is_shared;
            if let (Some(trims), Some(removed)) = (&self.trims, removed) {
                trims.lock().note_removed(&self.limits, &removed);
            }
            let revision = publishing.seen.revision;
            let is_empty = revision == last.revision;
            publishing.unsynced.note_commit(is_durable);
            draft
                .into_records()
                .for_each(|it| publishing.keep(it, is_due));
            if !is_due {
                publishing.deferred = if is_empty { earlier } else { deferred };
                return Ok(revision);
            }
            // A shared sync may have failed meanwhile, and taken the error from this one.
            self.syncs.check()?;
            publishing.deferred = None;
            if is_empty && publishing.is_reset() {
                return Ok(revision);
            }
            self.publish_commit(publishing, revision)
        })
    }

    fn publish_commit(
        &self,
        publishing: &mut Publishing,
        revision: Revision,
    ) -> Result<Revision, CommitError<D::Error>> {
        match publishing.publish_up_to(&self.slot, revision) {
            // The engine may have refused an earlier transaction.
            Err(CommitError::Unpublished { reason, .. }) => {
                Err(CommitError::Unpublished { revision, reason })
            }
            published => published.map(|()| revision),
        }
    }

    pub(crate) fn publish_committed(&self) -> Result<Revision, CommitError<D::Error>> {
        self.publishing(|publishing| {
            publishing.knows_last = false;
            let last = publishing.last(&self.slot)?.revision;
            let last = publishing.deferred.map_or(last, |deferred| deferred - 1);
            publishing.publish_up_to(&self.slot, last)?;
            Ok(publishing.revision())
        })
    }

    /// Runs a sync or waits for another thread's, and publishes the commits that it covers.
    pub(crate) fn sync(&self) -> Result<(), CommitError<D::Error>> {
        // Dropped after the round, which notes a failure or a panic.
        let _end = EndAfterFailure(self);
        let mut round = match self.syncs.join()? {
            Joined::Published => return Ok(()),
            // The leader has noted the count.
            Joined::Synced(synced) => return self.publish_synced(synced, CommitCount::default()),
            Joined::Leads(round) => round,
        };
        // Read before the sync: it need not cover later commits.
        let (last, count) = self.publishing(|publishing| {
            let last = publishing.last(&self.slot)?.revision;
            Ok((last, publishing.unsynced.count()))
        })?;
        let database = self
            .slot
            .get()
            .expect("the log that syncs has its database");
        round.sync(last, || database.sync())?;
        drop(database);
        self.publish_synced(last, count)?;
        round.set_published();
        Ok(())
    }

    /// Syncs deferred commits, and publishes them.
    pub(crate) fn publish_deferred(&self) -> Result<(), CommitError<D::Error>> {
        let publishing = self.publishing.lock();
        let last = publishing.deferred.map(|_| publishing.seen.revision);
        let count = publishing.unsynced.count();
        drop(publishing);
        let (Some(last), Some(database)) = (last, self.slot.get()) else {
            return Ok(());
        };
        if self.syncs.is_used() {
            drop(database);
            return self.sync();
        }
        let synced = database.sync();
        drop(database);
        let synced = synced.inspect_err(|_| self.note_failed_write());
        synced.map_err(CommitError::Database)?;
        self.publish_synced(last, count)
    }

    /// The commits that a sync covers if it begins now.
    pub(crate) fn commit_count(&self) -> CommitCount {
        self.publishing.lock().unsynced.count()
    }

    /// Publishes the deferred commits up to this revision, which is on disk. `count` was read before the sync.
    pub(crate) fn publish_synced(
        &self,
        synced: Revision,
        count: CommitCount,
    ) -> Result<(), CommitError<D::Error>> {
        self.publishing(|publishing| {
            publishing.unsynced.note_synced(count);
            if let Some(deferred) = publishing.deferred {
                // Another thread may have deferred more since.
                let next = deferred.max(synced + 1);
                let last = publishing.last(&self.slot)?.revision;
                publishing.deferred = (next <= last).then_some(next);
            }
            if publishing.is_reset() {
                return Ok(());
            }
            publishing.publish_up_to(&self.slot, synced)
        })
    }

    /// Notes that one of the log's own writes has failed. Its sync may have lost the commits that wait for theirs.
    ///
    /// In two cases, the log does not stop at once, and watchers keep receiving. A failed `ack` then only returns its
    /// error, and a failed trim logs a warning:
    ///
    /// - The log is replicated, and this process has neither committed nor synced since it opened the log, for example
    ///   because it may only read. The log stops at the first commit or sync.
    /// - The log is not replicated, and `ChangeLog::sync` was never called. The log stops at the first such call. Until then,
    ///   the next successful `commit` or `ack` delivers the waiting commits, and relies on the database to fail if they are lost.
    pub(crate) fn note_failed_write(&self) {
        // Dropped after the lock, which it takes too.
        let _end = EndAfterFailure(self);
        let mut publishing = self.publishing.lock();
        let is_synced = if self.is_replicated {
            publishing.is_synced(&self.slot)
        } else {
            publishing.deferred.is_none() && publishing.unsynced.is_empty()
        };
        if is_synced {
            return;
        }
        if self.is_replicated && publishing.unsynced.has_committed() {
            self.syncs.fail();
        } else {
            // A read-only follower gets here with each write, and must keep delivering.
            self.syncs.fail_once_used();
        }
    }

    /// Ends the shared epoch if another process has restored the database and not opened it again yet. Otherwise
    /// the next start would use the undone revisions again, in the same epoch.
    pub(crate) fn close_rolled_back_epoch(&self) {
        let mut publishing = self.publishing.lock();
        _ = publishing.last(&self.slot);
        let restored_to = publishing.restored_to;
        drop(publishing);
        let (Some(last), Some(database)) = (restored_to, self.slot.get()) else {
            return;
        };
        // A write waits for all other writers, and this thread may be one of them.
        let must_close = database.read(|log| lineage::must_close(log, last));
        if !matches!(must_close, Ok(Ok(false))) {
            // A follower cannot write, and uses no revision again.
            _ = database.write(|log| lineage::close(log, last));
        }
    }

    pub(crate) fn reset(&self) {
        self.publishing.lock().reset();
    }

    pub(crate) fn is_reset(&self) -> bool {
        self.publishing.lock().is_reset()
    }

    pub(crate) fn shutdown(&self, timeout: Duration) -> Result<(), WaitError> {
        self.publishing.lock().close(timeout)
    }

    /// Removes some of what exceeds the retention.
    pub(crate) fn remove_step(&self) -> Result<Removed, CommitError<D::Error>> {
        // The newest record must stay, and a failed sync may have lost it.
        self.syncs.check()?;
        let published = self.publishing.lock().revision();
        let plan = self
            .slot
            .read(|log| retain::plan(log, &self.limits.retention, published, Totals::default()));
        let Some(plan) = plan.transpose()? else {
            return Ok(Removed::default());
        };
        if let (Some(&(upto, _)), Some(database)) = (plan.records.last(), self.slot.get()) {
            let removed = database.write_later(|log| {
                // Another process may have restored the database since the plan.
                if self.slot.has_other_epoch(log)? || rows::last_revision(log)? <= upto {
                    return Ok(());
                }
                rows::remove(log, &plan.records).map_err(ReadError::Database)
            });
            drop(database);
            let removed = removed.inspect_err(|_| self.note_failed_write());
            removed.map_err(CommitError::Database)??;
        }
        Ok(plan.removed)
    }
}
