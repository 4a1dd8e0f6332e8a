//! Publishing borrowed keys and values.

use std::fmt;

use super::Publisher;
use super::permit::WaitPolicy;
use crate::change::{PrevValue, Revision};
use crate::engine::chunk::Chunk;
use crate::error::{Entries, PublishError, PublishErrorKind};
use crate::sync::trace::emit;

/// Collects changes from borrowed keys and values, and publishes them together. Returned by [`Publisher::draft`].
///
/// If your store numbers its commits, call [`at`](Self::at) with the store's revision before each transaction, even
/// before a transaction without changes. One draft can hold many such transactions.
///
/// Without `at`, all changes form one transaction, and the engine gives it the next revision. An empty draft then
/// uses no revision, so a store that counts its empty commits would get ahead of the engine. Once
/// [the store numbers its commits](Publisher#who-numbers-the-revisions), as `at` declares, `publish` refuses a draft that
/// has changes before its first `at`.
///
/// ```
/// # use kvwatch_core::Builder;
/// # let (mut publisher, hub) = Builder::new().last_commit(40).spawn()?;
/// # let mut watcher = hub.watch("b")?;
/// let log = String::from("a=1 b=2");
/// let mut draft = publisher.draft();
/// for (index, entry) in (41..).zip(log.split(' ')) {
///     let (key, value) = entry.split_once('=').unwrap();
///     draft.at(index).put(key, value);
/// }
/// draft.publish()?;
/// assert_eq!(watcher.recv()?.revision(), 42);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Ending a transaction
///
/// **End each transaction with [`publish`](Self::publish) or [`rollback`](Self::rollback).**
///
/// | the store | do this |
/// | --- | --- |
/// | has committed | call `publish` |
/// | has rolled back | call `rollback` |
/// | may or may not have committed | drop the draft, read the store's last revision, and pass it to [`Publisher::lost`] |
///
/// Dropping a draft discards its unpublished changes, and logs a warning. The store may have committed those changes,
/// so the write is *in doubt*, as after [a dropped permit](super::Permit#a-dropped-permit). If you leak a draft
/// instead, as with `mem::forget`, its changes are lost without a warning, and the write does not count as in doubt.
///
/// Suppose that revision 6 is published, and you have dropped a draft with revision 7:
///
/// - If the store has 7, call `lost(7)`. Watchers get a lag.
/// - If the store is still at 6, call `lost(6)`, or publish the store's next commit as 7. Watchers get no lag.
///
/// **Publishing 7, even empty, tells the engine that the dropped attempt was not committed.** If the store did commit
/// that attempt, watchers miss its changes without a lag.
///
/// Until you make one of these calls, a publish that starts above 7 gives watchers a lag. A publish that skips a
/// dropped revision between two of its own revisions fails with [`PassedOver`](crate::PublishErrorKind::PassedOver).
/// Calling `rollback(7)` on a later draft changes neither outcome, because it removes only that draft's own
/// transaction.
///
/// # Memory
///
/// The draft copies each key and value. Keys and values of up to 512 bytes go into one buffer, and longer ones take
/// one allocation each. The next draft reuses the buffer, unless it has grown beyond 256 changes or 256 KiB.
#[must_use = "a draft publishes nothing until you call `publish`"]
pub struct Draft<'a> {
    publisher: &'a mut Publisher,
    /// The store's revision for the next change. `None` if the engine assigns the revision.
    current: Option<Revision>,
    /// The revision of the last transaction that began with a change instead of a call of `at`.
    unnamed: Option<Revision>,
    /// The revision that the engine would give to the changes before the first `at`, if there are any.
    assigned: Option<Revision>,
    /// Whether the revisions increase. Otherwise a revision names no single transaction, and `publish` refuses them all.
    is_ordered: bool,
    /// The last transaction for which `publish_async` was called, or 0. The store has committed up to there.
    committed: Revision,
}

/// # Publishing borrowed keys and values
impl Publisher {
    /// Starts a [`Draft`], which takes keys and values as slices.
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("port")?;
    /// let page = b"port80".to_vec();
    /// publisher.draft().put(&page[..4], &page[4..]).delete("host").publish()?;
    /// assert_eq!(watcher.recv()?.value().unwrap(), "80");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn draft(&mut self) -> Draft<'_> {
        self.chunk.discard_leftovers();
        Draft {
            publisher: self,
            current: None,
            unnamed: None,
            assigned: None,
            is_ordered: true,
            committed: 0,
        }
    }
}

impl Draft<'_> {
    /// Begins a transaction under the store's own revision. Revisions follow the rules of
    /// [`Publisher::publish_transactions`], and a transaction may stay empty.
    #[inline]
    pub fn at(&mut self, revision: Revision) -> &mut Self {
        self.is_ordered &= self.publisher.chunk.last_revision() < Some(revision);
        self.current = Some(revision);
        self.publisher.sequencer.declare_store();
        self.publisher.chunk.begin(revision);
        self
    }

    /// Adds a put to the current transaction.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> &mut Self {
        self.push(key.as_ref(), Some(value.as_ref()), PrevValue::Unavailable)
    }

    /// Adds a delete to the current transaction.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> &mut Self {
        self.push(key.as_ref(), None, PrevValue::Unavailable)
    }

    /// Adds a change with the value that the key held before. It is a delete if `value` is `None`.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, PrevValue, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch_with("port", WatchOptions::new().prev_value(true))?;
    /// publisher.draft().push(b"port", Some(b"81"), PrevValue::Value(b"80")).publish()?;
    /// assert_eq!(watcher.recv()?.prev_value(), PrevValue::Value("80".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[inline]
    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>, prev: PrevValue<&[u8]>) -> &mut Self {
        let revision = self
            .current
            .unwrap_or(self.publisher.sequencer.next_assigned());
        if self.publisher.chunk.last_revision() != Some(revision) {
            self.publisher.chunk.begin(revision);
            self.unnamed = Some(revision);
            if self.current.is_none() {
                self.assigned = Some(revision);
            }
        }
        self.publisher.chunk.push_borrowed(key, value, prev);
        self
    }

    /// Removes a transaction from the draft, because the store has rolled it back. Returns whether the draft had that
    /// transaction.
    ///
    /// Pass the revision that you gave to [`at`](Self::at), or `None` for a transaction that began without `at`.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Selector};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch(Selector::all())?;
    /// let mut draft = publisher.draft();
    /// draft.at(1).put("a", "1");
    /// draft.at(2).put("b", "half of a failed entry");
    /// draft.rollback(2);
    /// draft.at(3).put("c", "3");
    /// draft.publish()?;
    /// assert_eq!([watcher.recv()?.revision(), watcher.recv()?.revision()], [1, 3]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// Watchers get neither an event nor a lag from this call, and the draft keeps all other transactions. It is safe
    /// to call `rollback(2)` twice, or from an error path that may run before `at(2)`.
    ///
    /// Call it only if you know that the store has not committed. If you cannot tell,
    /// [drop the draft](Self#ending-a-transaction) instead.
    ///
    /// # After a rollback
    ///
    /// Suppose that you have called `rollback(2)`:
    ///
    /// - To retry the transaction, call `at(2)` again, and add its changes.
    /// - If the store has used up revision 2 anyway, as a failed Raft entry does, call `at(2)` and add nothing. The
    ///   draft then publishes 2 as an empty transaction. Otherwise, a publish that starts at 3 would cause a lag for
    ///   2, unless revisions are [sparse](crate::Builder::sparse_revisions).
    ///
    /// In both cases, call `at(2)` before `at(3)`, because the revisions of a draft must increase. If you add a
    /// change without calling `at` again, the change goes to the highest unpublished revision that you have passed to
    /// `at` or `rollback` since the draft's last publish.
    ///
    /// # Limits
    ///
    /// - Removing a transaction moves all later changes in memory. To remove several transactions quickly, begin with
    ///   the newest.
    /// - After a failed [`publish`](Self::publish), the call removes nothing, because the transactions have moved
    ///   into the error.
    /// - If the draft's revisions do not increase, as after `at(3)` and then `at(2)`, the call removes nothing, and
    ///   `publish` fails.
    pub fn rollback(&mut self, revision: impl Into<Option<Revision>>) -> bool {
        if !self.is_ordered {
            return false;
        }
        let chunk = &mut self.publisher.chunk;
        let named = revision.into();
        if named > Some(self.publisher.sequencer.last()) {
            // The failed transaction may not have begun, and its further changes must not join the previous
            // transaction.
            self.current = self.current.max(named);
        }
        let Some(revision) = named.or(self.unnamed) else {
            return false;
        };
        self.unnamed.take_if(|unnamed| *unnamed == revision);
        self.assigned.take_if(|assigned| *assigned == revision);
        if revision == self.committed {
            // A new attempt under this revision is not committed until its own publish.
            let earlier = chunk.revisions().rfind(|other| *other < revision);
            self.committed = earlier.unwrap_or(0);
        }
        chunk.remove(revision)
    }

    /// Publishes the transactions, and returns the last published revision. The draft is then empty, and can take
    /// further changes. An empty draft publishes nothing, and uses no revision.
    ///
    /// It waits for capacity like [`Publisher::publish`]. To rule out that wait, call [`Publisher::try_reserve`]
    /// before you start the draft, and [abort](super::Permit::abort) the permit. The capacity then stays free for the
    /// draft.
    ///
    /// # Errors
    /// As [`Publisher::publish_transactions`], and [`MissingRevision`](PublishErrorKind::MissingRevision) for changes before
    /// the first `at`, if the store numbers its commits. Nothing is published, and the transactions move into the error. With `MissingRevision`, the first one has the revision 0 there.
    #[inline]
    pub fn publish(&mut self) -> Result<Revision, PublishError<Entries>> {
        self.send(WaitPolicy::Block)
    }

    /// The async version of [`publish`](Self::publish).
    ///
    /// Cancel safe: if the future is dropped before it completes, nothing is published, and the draft keeps its changes.
    /// If you then drop the draft without a retry or a rollback, its changes count as committed, not as in doubt:
    ///
    /// - Without `at`, watchers get a lag at once, so you need not call [`Publisher::lost`]. An engine with a
    ///   [`Replay`](crate::Replay) source ends with [`Unpublished`](crate::EndReason::Unpublished) instead. If the store
    ///   numbers its commits, the engine has no revision for that lag, so the write stays in doubt.
    /// - With `at`, publish the same revisions again, or report them with `lost`. Otherwise, watchers get a lag when a
    ///   later publish starts above them, or end with `Unpublished` at a shutdown.
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, _hub) = Builder::new().last_commit(6).spawn()?;
    /// assert_eq!(publisher.draft().at(7).put("a", "1").publish_async().await?, 7);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// As [`publish`](Self::publish).
    pub fn publish_async(
        &mut self,
    ) -> impl Future<Output = Result<Revision, PublishError<Entries>>> {
        // `select!` may drop the future before its first poll.
        self.committed = self.publisher.chunk.last_revision().unwrap_or(0);
        async move {
            // If the engine has stopped, the send reports that, and returns the changes.
            let _ = self.publisher.room_async().await;
            self.send(WaitPolicy::Awaited)
        }
    }

    #[inline]
    fn send(&mut self, wait: WaitPolicy) -> Result<Revision, PublishError<Entries>> {
        self.unnamed = None;
        self.is_ordered = true;
        self.committed = 0;
        let has_assigned = self.assigned.take().is_some();
        let has_store_revisions = self.current.take().is_some();
        let sent = if has_assigned && self.publisher.sequencer.store_numbers() {
            // A retry with the returned entries must not use the engine's number either.
            self.publisher.chunk.unnumber_first();
            self.publisher.mark_chunk_unpublished(Revision::MAX);
            Err(PublishErrorKind::MissingRevision)
        } else if has_store_revisions {
            self.publisher.send_entries(wait)
        } else {
            self.publisher.send_assigned(wait)
        };
        sent.map_err(|kind| self.publisher.refuse(kind, Chunk::into_entries))
    }

    #[cold]
    fn discard(&mut self) {
        let publisher = &mut *self.publisher;
        if self.current.is_some() {
            publisher.mark_chunk_unpublished(self.committed);
        } else if self.committed > 0 {
            // Only the publish was cancelled, so the commit is over, and the lag need not wait.
            publisher.report_unknown_commit();
        } else {
            publisher.sequencer.mark_unknown();
        }
        let changes = publisher.chunk.records.len();
        publisher.chunk.clear();
        emit!(
            warn,
            changes,
            "a draft was dropped without `publish` or `rollback`"
        );
    }
}

impl Drop for Draft<'_> {
    #[inline]
    fn drop(&mut self) {
        if self.publisher.chunk.len() > 0 {
            self.discard();
        }
    }
}

impl fmt::Debug for Draft<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Draft")
            .field("transactions", &self.publisher.chunk.len())
            .field("changes", &self.publisher.chunk.records.len())
            .finish_non_exhaustive()
    }
}
