//! Reporting gaps: lost, skipped and unpublished revisions, and jumps of the store's state.
//!
//! The [sequencer](crate::engine::sequencer) decides whether a gap is due, and [`Gap`] says what watchers see of it.

use std::mem;
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::Publisher;
use super::permit::WaitPolicy;
use crate::change::{Change, MAX_REVISION, Revision};
use crate::end::EndReason;
use crate::engine::chunk::Chunk;
use crate::engine::sequencer::Numbering;
use crate::error::{PublishError, PublishErrorKind};
use crate::lagged::LagReason;
use crate::log::gap::{Gap, Repair};
use crate::selector::Selector;
use crate::sync::trace::emit;

/// # Reporting gaps and snapshots
impl Publisher {
    /// Reports every unpublished revision up to `upto` as lost. Watchers get a
    /// [`Lagged`](crate::Lagged) in their place. Never waits, and causes no lag if `upto` was published.
    ///
    /// Pass the store's last revision. **Call this only while no commit is running.** The engine takes `upto` as the
    /// final answer to whether the store has committed the write of a
    /// [dropped permit](super::Permit#a-dropped-permit) or draft, and stops treating that write as in doubt.
    ///
    /// Use this if the store knows neither the changes nor their result. If it can compare its states before and
    /// after, use [`resync`](Self::resync), which spares every watcher a read of the store.
    ///
    /// Suppose that revisions 5 to 7 are lost, and no replay source has them. A later watch that starts at 5 also gets
    /// the lag. A watch that starts at 6 is refused as compacted. If it registers before the loss has been dispatched,
    /// it gets a lag for 6 and 7 instead. Adjacent losses are merged into one lag.
    ///
    /// If the engine has a [`Replay`](crate::Replay) source, watchers ask it for the lost revisions before they
    /// report a lag. The source must return [`Compacted`](crate::ReplayError::Compacted) unless it has all changes of
    /// those revisions.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change, RecvError};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.lost(7)?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// let Err(RecvError::Lagged(lagged)) = watcher.recv() else { panic!() };
    /// assert_eq!((lagged.first, lagged.last, lagged.heals), (1, 7, false));
    /// assert_eq!(watcher.recv()?.revision(), 8);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Revision`](crate::PublishErrorKind::Revision) above [`MAX_REVISION`](crate::MAX_REVISION), and
    /// [`Closed`](crate::PublishErrorKind::Closed) if the dispatcher is gone.
    pub fn lost(&mut self, upto: Revision) -> Result<(), PublishError<Revision>> {
        let last = self.sequencer.last();
        if upto > MAX_REVISION {
            let kind = PublishErrorKind::Revision { given: upto, last };
            return Err(PublishError::new(kind, upto));
        }
        if upto > last {
            if let Some(reason) = self.stopped() {
                return Err(PublishError::new(PublishErrorKind::Closed(reason), upto));
            }
            self.send_gap(last + 1..=upto, LagReason::Lost);
        }
        self.sequencer.end_doubt();
        Ok(())
    }

    /// Publishes a jump in the store's state to `revision`, for example after a Raft follower installs
    /// a snapshot or a source lists its upstream again. `changes` is the difference between the last
    /// published state and the state at `revision`: a put for each new or changed key, and a delete for
    /// each removed key. Waits for capacity like [`publish`](Self::publish).
    ///
    /// Watchers get a [`Lagged`](crate::Lagged) that [heals](crate::Lagged::heals) for the skipped
    /// revisions, and then the difference as transaction `revision`. A
    /// [`Mirror`](https://docs.rs/kvwatch/latest/kvwatch/mirror) becomes current again without reading
    /// the store.
    ///
    /// Suppose that the last published revision is 1, and you resync to 32. Watchers get a healing lag for 2 to 31,
    /// and then transaction 32. A later watch that starts at 3 to 32 is refused as compacted, because the difference
    /// applies only to the state at revision 1.
    ///
    /// In these cases, a watcher does not get the difference. It gets one lag that includes 32 and does not heal, so
    /// its consumer must read the store:
    ///
    /// - The watcher has a [`Filter`](crate::Filter). A key that was deleted and put again is only a put in the
    ///   difference, so a watcher of deletes would never learn of the delete.
    /// - A write is [in doubt](super::Permit#a-dropped-permit), or the publish of a skipped revision failed or was
    ///   cancelled. The difference may lack that write.
    /// - The watcher starts at 3 to 32, and has registered before the resync was dispatched.
    /// - The engine keeps no history, or the watcher is so far behind that the history no longer has the resync.
    /// - The revisions right before the resync were [lost](Self::lost), or dropped by a lossy publish, and that gap was
    ///   not dispatched yet. If it was dispatched, the watcher gets a lag for the gap, then the healing lag, and then
    ///   the difference.
    ///
    /// If `revision` is the next revision, there is no gap, and the difference is an ordinary transaction.
    ///
    /// After [`lost(7)`](Self::lost), **pass the difference from the state at revision 7**, because a consumer may
    /// reach that state by a read or a replay. If you do not have that state, call `lost(32)` instead of `resync`.
    ///
    /// Watchers do not ask the [`Replay`](crate::Replay) source for the revisions of a healing lag while the history has the
    /// resync, but they do afterwards. The source's [`oldest`](crate::Replay::oldest) must then be above `revision`,
    /// unless the source has every original transaction up to `revision`.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change, RecvError, Selector};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch(Selector::all())?;
    /// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "1")])?;
    /// // The snapshot is at revision 32. There `a` is 5, and `b` is gone.
    /// publisher.resync(32, [Change::put("a", "5"), Change::delete("b")])?;
    ///
    /// assert_eq!(watcher.recv_batch()?.last_revision(), 1);
    /// let Err(RecvError::Lagged(lagged)) = watcher.recv() else { panic!() };
    /// assert_eq!((lagged.first, lagged.last, lagged.heals), (2, 31, true));
    /// assert_eq!(watcher.recv_batch()?.first_revision(), 32);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`publish_transactions`](Self::publish_transactions). Nothing is published on error.
    pub fn resync(
        &mut self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        self.resync_within(revision, changes, WaitPolicy::Block)
    }
}

impl Publisher {
    pub(super) fn resync_within(
        &mut self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        self.collect([(revision, changes)]);
        self.send_resync(revision, wait)
            .map_err(|kind| self.refuse(kind, Chunk::into_changes))
    }

    /// Sends the chunk's only transaction as the difference between the last published state and that at `revision`.
    fn send_resync(
        &mut self,
        revision: Revision,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishErrorKind> {
        let first = self.sequencer.last() + 1;
        if revision == first {
            // No revision is skipped, so this is an ordinary transaction. It may hold any writer's changes, so it is
            // attributed to no writer.
            let writers = mem::take(&mut self.writers);
            let sent = self.send_entries(wait);
            self.writers = writers;
            return sent;
        }
        self.admit_chunk(wait)
            .inspect_err(|_| self.mark_chunk_unpublished(Revision::MAX))?;
        self.sequencer.note_numbering(Numbering::Store);
        if self.sequencer.may_lack_write_before(revision) {
            // The difference may lack that write, and a watcher may get the write from the store's log. No state is
            // known to which the difference applies, so the lag covers it too.
            self.send_gap(first..=revision, LagReason::Lost);
        } else {
            self.send_repaired(first..=revision, Repair::Difference);
        }
        self.chunk.clear();
        Ok(revision)
    }

    /// Sends the chunk's only transaction, which lacks the changes to `lost_keys`.
    pub(crate) fn send_incomplete(
        &mut self,
        lost_keys: Selector,
    ) -> Result<Revision, PublishErrorKind> {
        let revision = self.admit_chunk(WaitPolicy::Block).inspect_err(|_| {
            self.mark_chunk_unpublished(Revision::MAX);
            self.chunk.clear();
        })?;
        self.report_skipped_before(revision);
        self.sequencer.note_numbering(Numbering::Store);
        self.send_repaired(revision..=revision, Repair::AllBut(Arc::new(lost_keys)));
        self.chunk.clear();
        Ok(revision)
    }

    /// Sends a gap whose repair is in the chunk. The chunk must be [admitted](Self::admit_chunk).
    fn send_repaired(&mut self, revisions: RangeInclusive<Revision>, repair: Repair) {
        let (last, events) = (*revisions.end(), self.chunk.records.len());
        let pipeline = self.engine.pipeline();
        pipeline.revisions.claim(last);
        let gap = Gap::new(revisions, LagReason::Lost, repair);
        let closed = pipeline.ingress.send_repaired(gap, &mut self.chunk.records);
        self.take_room(closed);
        self.after_gap(last, events, 1);
        if events == 0 {
            // The search for a gap's watchers visits all of them, which would stall a failed commit.
            self.scheduling.treat_as_crowded(last);
        }
        self.schedule(true, events, true, WaitPolicy::Block);
    }

    /// Sends a gap without a repair, which needs no capacity.
    pub(super) fn send_gap(&mut self, revisions: RangeInclusive<Revision>, reason: LagReason) {
        let last = *revisions.end();
        let pipeline = self.engine.pipeline();
        pipeline.revisions.claim(last);
        pipeline
            .ingress
            .record_gap(Gap::new(revisions, reason, Repair::None));
        self.after_gap(last, 0, 0);
        // Watchers must not wait for the next wanted event.
        self.engine.scheduler.wake_dispatcher();
    }

    fn after_gap(&mut self, last: Revision, events: usize, transactions: usize) {
        self.mark_published(last, events, transactions);
        // A gap concerns every watcher, and so every crowd.
        let scheduler = &self.engine.scheduler;
        scheduler.note_crowd(&mut self.scheduling, last, |crowds, _| !crowds.is_empty());
    }

    /// Reports the revisions that a publish skips, if it starts at `first`, as lost if they may hide a commit.
    #[inline(always)]
    pub(super) fn report_skipped_before(&mut self, first: Revision) {
        if self.sequencer.skips_commit(first) {
            self.send_gap(self.sequencer.last() + 1..=first - 1, LagReason::Lost);
        }
    }

    /// Reports a commit that the engine has not numbered yet as lost. It uses up a revision. If the store numbers its
    /// commits, the engine has no revision to use, so the write stays in doubt.
    #[cold]
    pub(super) fn report_unknown_commit(&mut self) {
        if self.sequencer.store_numbers() {
            return self.sequencer.mark_unknown();
        }
        self.end_if_revisions_must_match_store();
        self.sequencer.note_numbering(Numbering::EngineForChanges);
        // A stopped engine has nobody to tell.
        _ = self.lost(self.sequencer.next_assigned());
    }

    /// Called before the engine assigns a revision, which is a guess if an earlier write is in doubt.
    #[inline(always)]
    pub(super) fn before_assigning(&mut self) -> Result<(), PublishErrorKind> {
        if self.sequencer.store_numbers() {
            return Err(PublishErrorKind::MissingRevision);
        }
        if self.sequencer.is_in_doubt() {
            self.end_if_revisions_must_match_store();
        }
        Ok(())
    }

    /// Called before the engine uses up a revision for a write that may not have one in the store. With a replay source
    /// or a lineage, the engine ends instead: after a wrong guess, a resume would skip or repeat an event.
    #[cold]
    pub(super) fn end_if_revisions_must_match_store(&mut self) {
        let config = &self.engine.pipeline().config;
        if config.replay.is_open() || config.has_lineage {
            emit!(
                error,
                "a write has ended without a publish, so the store's next revision is unknown, and the engine ends. To keep it running, pass the store's revisions to `publish_transactions`"
            );
            self.stop(EndReason::Unpublished);
        }
    }

    /// Marks the chunk's revisions as unpublished. The store certainly has those up to `committed`.
    #[cold]
    pub(super) fn mark_chunk_unpublished(&mut self, committed: Revision) {
        // A store may keep publishing after the end, and its revisions must not pile up.
        if self.stopped().is_none() {
            for revision in self.chunk.revisions() {
                self.sequencer
                    .mark_unpublished(revision, revision <= committed);
            }
        }
    }
}
