//! What a store cannot publish change by change: losses, jumps of its state, and its replacement.

use std::time::Duration;

use super::Publisher;
use crate::bookmark::Lineage;
use crate::change::{Change, Revision};
use crate::end::EndReason;
use crate::engine::chunk::Chunk;
use crate::engine::sender::WaitPolicy;
use crate::error::{PublishError, WaitError};

/// # Reporting gaps, snapshots and restores
impl Publisher {
    /// Reports every unpublished revision up to `upto` as lost. Watchers get a
    /// [`Lagged`](crate::Lagged) in their place. Never waits, and does nothing if `upto` was published.
    ///
    /// A later watch that starts at the first lost revision gets the lag too. A watch that starts
    /// within the loss is refused as compacted, or gets the rest of the lag if the loss is not
    /// dispatched yet. Adjacent losses are reported as one.
    ///
    /// Use this if the store knows neither the changes nor their result. If it can compare its states
    /// before and after, use [`resync`](Self::resync), which spares every watcher a read of the store.
    ///
    /// A [`Replay`](crate::Replay) source is asked for the revisions first. It must answer
    /// [`Compacted`](crate::ReplayError::Compacted) unless it has every change of them.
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

    /// Publishes a jump of the store's state to `revision`: a Raft follower has installed a snapshot,
    /// or a source has listed its upstream again. `changes` are the difference between the state that
    /// was published last and the state at `revision`: a put for each key that is new or has another
    /// value, a delete for each key that is gone. Waits for room like [`publish`](Self::publish).
    ///
    /// Watchers get a [`Lagged`](crate::Lagged) for the revisions between, which
    /// [heals](crate::Lagged::heals), and then the difference as the transaction `revision`. A
    /// [`Mirror`](https://docs.rs/kvwatch/latest/kvwatch/mirror) is exact again without a read of the
    /// store. No watch can start between the two states, or at `revision`. A watcher that starts there
    /// because it was registered before the jump was dispatched, or for which the history has moved past
    /// the jump, gets one lag that includes `revision`. So does every watcher if a lossy publish dropped
    /// something right before the jump. If that was dispatched by then, there are two lags, of which the
    /// second heals, and then the difference.
    ///
    /// If `revision` is the next one, nothing lies between, and the difference is an ordinary
    /// transaction.
    ///
    /// If revisions before the jump were handed in, but their publish was refused or cancelled, they are
    /// [lost](Self::lost) first: a difference that was computed from the store's own state lacks them.
    ///
    /// A [`Replay`](crate::Replay) source is not asked for a jump while the history holds it. After
    /// that its [`oldest`](crate::Replay::oldest) must be above `revision`, unless it has every
    /// original transaction up to there.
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
    /// Those of [`publish_transactions`](Self::publish_transactions). Nothing changes then.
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
        let chunk = self.sender.empty_chunk().collect([(revision, changes)]);
        self.sender
            .resync(chunk, wait)
            .map_err(|refused| refused.map(Chunk::into_changes))
    }

    /// Ends the engine before the store goes back to an earlier state, for example to a restored
    /// backup, in which revisions have another meaning. Call it *before* the store changes. Then build
    /// a new engine with another [epoch](crate::Builder::epoch).
    ///
    /// Waits for a read of the [`Replay`](crate::Replay) source that is under way, and starts no other.
    /// Every watcher gets the events that the history holds, a lag for the rest, and ends with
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
    /// [`Timeout`](WaitError::Timeout): the reset goes on in the background, and the replay source may
    /// still be read. [`Closed`](WaitError::Closed): the dispatcher was gone before.
    pub fn reset(mut self, timeout: Duration) -> Result<(), WaitError> {
        self.close_replay();
        self.end(EndReason::SourceReset, timeout)
    }

    /// Takes over the lineage of a remote store that has restarted, and switches to its last epoch. Watchers
    /// continue. Returns `false`, and changes nothing, if that store lacks a revision that was published here, or
    /// that an accepted bookmark covers: [reset](Self::reset) then.
    #[doc(hidden)]
    #[must_use]
    pub fn adopt_lineage(&mut self, lineage: Lineage) -> bool {
        let epochs = &self.sender.engine().config.epochs;
        epochs.adopt(lineage, self.sender.last())
    }

    pub(super) fn close_replay(&self) {
        self.sender.engine().config.replay.close();
    }
}
