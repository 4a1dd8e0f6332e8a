//! Commits in order, each published once it is on disk.

use std::sync::Arc;
use std::time::Duration;

use kvwatch::{Bookmark, Revision, WaitError};
use parking_lot::Mutex;

use crate::database::{LogDatabase, RowsMut, force_commit};
use crate::error::{CommitError, ReadError};
use crate::limits::Limits;
use crate::lineage;
use crate::publishing::Publishing;
use crate::retain::{self, Removed};
use crate::retention::Retention;
use crate::rows::{self, Last};
use crate::source::Slot;
use crate::transaction::Transaction;

/// The state that commits and the worker's thread share.
pub(crate) struct Core<D> {
    pub(crate) slot: Arc<Slot<D>>,
    /// Held from before a commit until it is published, so that both have one order. Whoever has it may
    /// commit a write transaction, but must not begin one: another thread may have one open, and wait for
    /// this lock.
    publishing: Mutex<Publishing>,
    pub(crate) limits: Limits,
}

impl<D: LogDatabase> Core<D> {
    pub(crate) fn new(slot: Arc<Slot<D>>, publishing: Publishing, retention: Retention) -> Self {
        Self {
            slot,
            publishing: Mutex::new(publishing),
            limits: Limits::new(retention),
        }
    }

    /// Runs `work` under the lock, and then tells the worker how far the log and the publisher are.
    fn publishing<T>(&self, work: impl FnOnce(&mut Publishing) -> T) -> T {
        let mut publishing = self.publishing.lock();
        let done = work(&mut publishing);
        self.limits.note(publishing.seen.1, publishing.revision());
        done
    }

    pub(crate) fn commit(
        &self,
        transaction: Transaction,
        is_durable: bool,
        commit: impl FnOnce(Entry<'_>) -> Result<Appended, CommitError<D::Error>>,
    ) -> Result<Revision, CommitError<D::Error>> {
        self.publishing(|publishing| {
            let entry = Entry {
                transaction: &transaction,
                // Not through the caller's transaction, which may see an older state.
                last: publishing.last(&self.slot)?,
                must_sync: is_durable && publishing.revision() < publishing.seen.0,
                restored_to: publishing.restored_to,
            };
            // If `commit` fails or panics, its record may be in the log nevertheless.
            publishing.knows_last = false;
            publishing.seen = commit(entry)?.0;
            publishing.knows_last = self.slot.shared_epoch.get().is_none();
            let revision = publishing.seen.0;
            if !is_durable {
                if !transaction.is_empty() {
                    publishing.deferred.get_or_insert(revision);
                }
                return Ok(revision);
            }
            publishing.deferred = None;
            let published = if !transaction.is_empty() {
                let earlier = publishing.publish_up_to(&self.slot, revision - 1);
                earlier.and_then(|()| publishing.publish(revision, transaction.into_parts()))
            } else if !publishing.is_reset() {
                publishing.publish_up_to(&self.slot, revision)
            } else {
                Ok(())
            };
            match published {
                // The engine may have refused an earlier transaction.
                Err(CommitError::Unpublished { reason, .. }) => {
                    Err(CommitError::Unpublished { revision, reason })
                }
                published => published.map(|()| revision),
            }
        })
    }

    pub(crate) fn publish_committed(&self) -> Result<Revision, CommitError<D::Error>> {
        self.publishing(|publishing| {
            publishing.knows_last = false;
            let (last, _) = publishing.last(&self.slot)?;
            let last = publishing.deferred.map_or(last, |deferred| deferred - 1);
            publishing.publish_up_to(&self.slot, last)?;
            Ok(publishing.revision())
        })
    }

    /// Syncs deferred commits, and publishes them.
    pub(crate) fn publish_deferred(&self) -> Result<(), CommitError<D::Error>> {
        let publishing = self.publishing.lock();
        let last = publishing.deferred.map(|_| publishing.seen.0);
        drop(publishing);
        let (Some(last), Some(database)) = (last, self.slot.get()) else {
            return Ok(());
        };
        database.sync().map_err(CommitError::Database)?;
        drop(database);
        self.publish_synced(last)
    }

    /// Publishes the deferred commits up to this revision, which is on disk.
    pub(crate) fn publish_synced(&self, synced: Revision) -> Result<(), CommitError<D::Error>> {
        self.publishing(|publishing| {
            let Some(deferred) = publishing.deferred else {
                return Ok(());
            };
            // Another thread may have deferred more since.
            let next = deferred.max(synced + 1);
            publishing.deferred = (next <= publishing.seen.0).then_some(next);
            publishing.publish_up_to(&self.slot, synced)
        })
    }

    /// Ends the shared epoch if another process has restored the database and not opened it again yet. Otherwise
    /// the next start would use the undone revisions again, in the same epoch.
    pub(crate) fn close_rolled_back_epoch(&self) {
        let restored_to = self.publishing(|publishing| {
            _ = publishing.last(&self.slot);
            publishing.restored_to
        });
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
        let published = self.publishing.lock().revision();
        let plan = self
            .slot
            .read(|log| retain::plan(log, &self.limits.retention, published));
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
            removed.map_err(CommitError::Database)??;
        }
        Ok(plan.removed)
    }
}

/// The record of a transaction that is about to commit: see
/// [`ChangeLog::commit`](crate::ChangeLog::commit).
#[derive(Debug)]
pub struct Entry<'a> {
    transaction: &'a Transaction,
    last: Last,
    /// Whether unpublished commits wait for the sync of this one.
    must_sync: bool,
    /// Where the epoch ends, if a restore has undone revisions that this commit may use again.
    restored_to: Option<Bookmark>,
}

/// The proof that an [`Entry`] was appended.
#[derive(Debug)]
pub struct Appended(Last);

impl Entry<'_> {
    /// Appends the record to the log, under the next revision. A transaction without changes gets no record.
    ///
    /// # Errors
    /// If the log cannot be written. The transaction must not be committed then.
    pub fn append<E>(self, log: &mut dyn RowsMut<Error = E>) -> Result<Appended, CommitError<E>> {
        if let Some(last) = self.restored_to {
            lineage::close(log, last).map_err(CommitError::Database)?;
        }
        let appended = if !self.transaction.is_empty() {
            rows::append(log, self.last, self.transaction)
        } else if self.must_sync {
            force_commit(log).map(|()| self.last)
        } else {
            Ok(self.last)
        };
        appended.map(Appended).map_err(CommitError::Database)
    }
}
