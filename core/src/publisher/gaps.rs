//! Lost revisions, resyncs and resets.

use std::mem;
use std::time::Duration;

use super::Publisher;
use crate::bookmark::Lineage;
use crate::change::{Change, Revision};
use crate::end::EndReason;
use crate::engine::chunk::Chunk;
use crate::engine::numbering::Numbering;
use crate::engine::sender::WaitPolicy;
use crate::error::{PublishError, PublishErrorKind, WaitError};
use crate::selector::Selector;

/// # Reporting gaps, snapshots and restores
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
        let lost = self.sender.lose(upto);
        lost.map_err(|kind| PublishError::new(kind, upto))
    }

    /// Turns on [`sparse_revisions`](crate::Builder::sparse_revisions), for a source or a log that reports its own
    /// gaps. Returns whether they were on already. Such a store chooses its revisions, so mirrors trust its reads.
    #[doc(hidden)]
    pub fn make_sparse(&mut self) -> bool {
        self.sender.note_numbering(Numbering::Store);
        mem::replace(&mut self.sender.skips.is_sparse, true)
    }

    /// Publishes a transaction whose changes to `lost_keys` are unknown. Watchers of any such key get a lag in its
    /// place, and all others get their events. Waits for capacity like [`publish`](Self::publish).
    #[doc(hidden)]
    pub fn publish_incomplete(
        &mut self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
        lost_keys: Selector,
    ) -> Result<Revision, PublishErrorKind> {
        let chunk = self.sender.collect([(revision, changes)]);
        self.sender.publish_incomplete(chunk, lost_keys)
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

    pub(super) fn resync_within(
        &mut self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        let chunk = self.sender.collect([(revision, changes)]);
        self.sender
            .resync(chunk, wait)
            .map_err(|refused| refused.map(Chunk::into_changes))
    }

    /// Ends the engine before the store rolls back to an earlier state, such as a restored backup,
    /// where revisions refer to different commits. Call this *before* the store changes, and then build
    /// a new engine with a new [epoch](crate::Builder::epoch).
    ///
    /// Waits for any running read of the [`Replay`](crate::Replay) source, and starts no new one. Every
    /// watcher gets the events in the history and a lag for the rest, and then ends with
    /// [`EndReason::SourceReset`]. Iterators and streams report this end as an error.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change, EndReason, RecvError};
    /// use std::time::Duration;
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// publisher.reset(Duration::from_secs(5))?;
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::SourceReset)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](WaitError::Timeout): the reset continues in the background, and the replay source may still be read.
    /// **Do not change the store yet.** Keep a hub, and wait until [`Hub::ended`](crate::Hub::ended) or
    /// [`Hub::end_reason`](crate::Hub::end_reason) returns [`EndReason::SourceReset`]. The last read has then returned.
    /// If the hub ends for another reason, proceed as for `Closed`.
    ///
    /// [`Closed`](WaitError::Closed): the engine has ended for another reason, which watchers get instead of
    /// `SourceReset`. A read of the replay source may still be running, and the engine cannot tell you when it returns.
    /// **Before you change the store**, make your replay source fail all further reads, and wait for its running ones.
    /// Also close and discard the engine's mirrors, which do not learn of the reset.
    pub fn reset(mut self, timeout: Duration) -> Result<(), WaitError> {
        self.close_replay();
        self.end(EndReason::SourceReset, timeout)
    }

    /// Like [`reset`](Self::reset), but returns without waiting. [`Hub::ended`](crate::Hub::ended) awaits the end.
    #[doc(hidden)]
    pub fn start_reset(self) {
        self.close_replay();
        self.sender.engine().scheduler.close(EndReason::SourceReset);
    }

    /// Takes over the lineage of a remote store that has restarted, and switches to its last epoch. Watchers
    /// continue. Returns `false`, and changes nothing, if that store lacks a revision that was published here, or
    /// that an accepted bookmark covers: [reset](Self::reset) then.
    #[doc(hidden)]
    #[must_use]
    pub fn adopt_lineage(&mut self, lineage: Lineage) -> bool {
        let epochs = &self.sender.engine().pipeline().config.epochs;
        epochs.adopt(lineage, self.sender.last())
    }

    /// Notes that the remote store may restart without the publisher noticing, until the next
    /// [`adopt_lineage`](Self::adopt_lineage).
    #[doc(hidden)]
    pub fn await_lineage(&mut self) {
        self.sender
            .engine()
            .pipeline()
            .config
            .epochs
            .await_lineage();
    }

    pub(super) fn close_replay(&self) {
        self.sender.engine().pipeline().config.replay.close();
    }
}
