//! Publishing changes and transactions.

use std::mem;
use std::sync::Arc;
use std::time::Duration;

use super::Publisher;
use crate::change::{Change, Revision};
use crate::engine::chunk::Chunk;
use crate::engine::sender::WaitPolicy;
use crate::error::{CompactError, Entries, PublishError};
use crate::hub::Hub;

/// # Publishing
impl Publisher {
    /// Publishes one change as its own transaction. If the publisher's queue is full, waits until half of it is free.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// let revision = publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.recv()?.revision(), revision);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Closed`](crate::PublishErrorKind::Closed) if the dispatcher is gone,
    /// [`OnDispatcher`](crate::PublishErrorKind::OnDispatcher) if waiting would block the dispatcher's
    /// thread, and [`Revision`](crate::PublishErrorKind::Revision) after
    /// [`MAX_REVISION`](crate::MAX_REVISION).
    #[doc(alias = "send")]
    pub fn publish(&mut self, change: Change) -> Result<Revision, PublishError<Change>> {
        self.sender.publish_one(change, WaitPolicy::Block)
    }

    /// Like [`publish`](Self::publish) but never waits for capacity. For a transaction, call
    /// [`try_reserve`](Self::try_reserve).
    ///
    /// **Watchers are not told if this call fails.** If the store has committed the change, publish it again before any
    /// later change. To give watchers a lag instead, use [`publish_lossy`](Self::publish_lossy).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, PublishErrorKind};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// match publisher.try_publish(Change::put("a", "1")) {
    ///     Ok(revision) => println!("published at revision {revision}"),
    ///     Err(error) if matches!(error.kind(), PublishErrorKind::Full { .. }) => {
    ///         println!("try again later: {:?}", error.into_input());
    ///     }
    ///     Err(error) => return Err(error.into()),
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Full`](crate::PublishErrorKind::Full) if the publisher's queue is full, and
    /// [`Closed`](crate::PublishErrorKind::Closed) and [`Revision`](crate::PublishErrorKind::Revision) as for
    /// [`publish`](Self::publish). The error returns the change.
    pub fn try_publish(&mut self, change: Change) -> Result<Revision, PublishError<Change>> {
        self.sender.publish_one(change, WaitPolicy::Try)
    }

    /// Like [`publish`](Self::publish) but waits at most `timeout` for capacity. For a transaction, call
    /// [`reserve_timeout`](Self::reserve_timeout).
    ///
    /// **Watchers are not told if this call fails:** see [`try_publish`](Self::try_publish).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let published = publisher.publish_timeout(Change::put("a", "1"), Duration::from_secs(1));
    /// if let Err(refused) = published {
    ///     println!("{refused}: {:?} is not published", refused.input());
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The errors of [`publish`](Self::publish), and [`Full`](crate::PublishErrorKind::Full) when the
    /// timeout expires. `OnDispatcher` is returned immediately.
    pub fn publish_timeout(
        &mut self,
        change: Change,
        timeout: Duration,
    ) -> Result<Revision, PublishError<Change>> {
        self.sender
            .publish_one(change, WaitPolicy::timeout(timeout))
    }

    /// Publishes these changes in order as one transaction, under one revision. The engine assigns that
    /// revision: to use your store's own revisions, call [`publish_transactions`](Self::publish_transactions).
    /// An empty transaction also uses a revision. Waits for capacity like [`publish`](Self::publish).
    ///
    /// To limit the wait, [reserve](Self::try_reserve) capacity first.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Selector};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch(Selector::all())?;
    /// // A value moves to another key. No watcher sees a state in between.
    /// publisher.publish_transaction([Change::delete("old"), Change::put("new", "1")])?;
    /// assert_eq!(watcher.recv_batch()?.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The errors of [`publish`](Self::publish), and
    /// [`DuplicateKey`](crate::PublishErrorKind::DuplicateKey) if a transaction changes a key twice and
    /// the replay source keeps only one of the changes.
    pub fn publish_transaction(
        &mut self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        self.publish_changes(changes, WaitPolicy::Block)
    }

    /// Publishes several transactions under store-assigned revisions, and returns the last revision.
    ///
    /// You number each transaction here, whereas [`publish_transaction`](Self::publish_transaction) lets the engine
    /// assign the revision. Revisions must increase, and a transaction may be empty. The call takes one place in the
    /// publisher's queue, but watchers see separate transactions. Waits for capacity like [`publish`](Self::publish).
    ///
    /// If the last published revision is 40 and the call starts at 43, watchers get a lag for 41 and 42, unless
    /// revisions are [sparse](crate::Builder::sparse_revisions). Numbers that are skipped within one call cause no
    /// lag.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, _hub) = Builder::new().start_revision(40).spawn()?;
    /// publisher.publish_transactions([
    ///     (41, vec![Change::put("a", "1"), Change::put("b", "1")]),
    ///     (44, vec![Change::delete("a")]),
    /// ])?;
    /// assert_eq!(publisher.revision(), 44);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The errors of [`publish_transaction`](Self::publish_transaction), and
    /// [`Revision`](crate::PublishErrorKind::Revision) if the revisions do not increase. Nothing is published on
    /// error.
    ///
    /// The engine remembers the revisions of a failed call, because the store has committed them. Suppose that a call
    /// with revision 7 has failed, and you do not retry it. A later call that starts at 8 reports 7 as
    /// [lost](Self::lost). A later call that holds both 6 and 8 fails with
    /// [`PassedOver`](crate::PublishErrorKind::PassedOver).
    ///
    /// # Panics
    /// If `entries` panics. Nothing is published then. The engine treats the revisions that `entries` has yielded
    /// like those of a failed call, and the write is [in doubt](super::Permit#a-dropped-permit).
    pub fn publish_transactions<C: IntoIterator<Item = Change>>(
        &mut self,
        entries: impl IntoIterator<Item = (Revision, C)>,
    ) -> Result<Revision, PublishError<Entries>> {
        self.publish_entries(entries, WaitPolicy::Block)
    }

    /// The last published revision, or [`Builder::start_revision`](crate::Builder::start_revision)
    /// before the first publish.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// let (mut publisher, _hub) = Builder::new().start_revision(40).spawn()?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(publisher.revision(), 41);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.sender.last()
    }

    /// Returns a handle for registering watchers.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = publisher.hub().watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn hub(&self) -> Hub {
        Hub::new(Arc::clone(self.sender.engine()))
    }

    /// Removes everything below `revision` from the history. Events that are already in a watcher's queue are still
    /// delivered.
    ///
    /// A later watch that starts below `revision` is refused as compacted, and a watcher that still has to read the
    /// removed events from the history gets a lag. This call does not trim the store's own log: if a
    /// [`Replay`](crate::Replay) source has the events, such watchers read them from that source instead.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchError, WatchOptions};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// for value in ["1", "2", "3"] {
    ///     publisher.publish(Change::put("a", value))?;
    /// }
    /// publisher.flush(Duration::from_secs(5))?;
    /// publisher.compact(3)?;
    /// let refused = hub.watch_with("a", WatchOptions::new().start_revision(2));
    /// assert_eq!(refused.unwrap_err(), WatchError::Compacted { requested: 2, oldest: 3 });
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Future`](CompactError::Future) if `revision` is above the next revision to be published.
    pub fn compact(&mut self, revision: Revision) -> Result<(), CompactError> {
        let largest = self.sender.last() + 1;
        if revision > largest {
            return Err(CompactError::Future {
                requested: revision,
                largest,
            });
        }
        let mut retired = Vec::new();
        self.sender
            .engine()
            .pipeline()
            .history
            .write()
            .compact(revision, &mut retired);
        Ok(())
    }

    pub(super) fn publish_changes(
        &mut self,
        changes: impl IntoIterator<Item = Change>,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        let next = self.sender.next_assigned();
        // If the iterator panics, the write stays in doubt.
        let was_in_doubt = mem::replace(&mut self.sender.skips.is_in_doubt, true);
        let chunk = self.sender.empty_chunk().collect([(next, changes)]);
        self.sender.skips.is_in_doubt = was_in_doubt;
        let published = self.sender.publish_chunk(chunk, wait);
        published.map_err(|refused| refused.map(Chunk::into_changes))
    }

    pub(super) fn publish_entries<C: IntoIterator<Item = Change>>(
        &mut self,
        entries: impl IntoIterator<Item = (Revision, C)>,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Entries>> {
        let chunk = self.sender.collect(entries);
        let published = self.sender.publish_entries(chunk, wait);
        published.map_err(|refused| refused.map(Chunk::into_entries))
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::iter;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use crate::{Builder, Change, RecvError};

    #[test]
    fn entries_of_a_panicking_iterator_become_a_lag() {
        for is_resync in [false, true] {
            let (mut publisher, hub) = Builder::new().spawn().unwrap();
            let mut watcher = hub.watch("k").unwrap();
            let changes = iter::from_fn(|| -> Option<Change> { panic!("on purpose") });
            let publish = || match is_resync {
                true => drop(publisher.resync(1, changes)),
                false => drop(publisher.publish_transactions([(1, changes)])),
            };
            assert!(catch_unwind(AssertUnwindSafe(publish)).is_err());
            publisher
                .publish_transactions([(2, [Change::put("k", "v")])])
                .unwrap();
            assert!(matches!(watcher.recv(), Err(RecvError::Lagged(lag)) if lag.last == 1));
        }
    }
}
