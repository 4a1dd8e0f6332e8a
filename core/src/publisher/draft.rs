//! Publishing borrowed keys and values.

use std::{fmt, mem};

use super::Publisher;
use crate::change::{PrevValue, Revision};
use crate::engine::sender::WaitPolicy;
use crate::error::{Entries, PublishError};
use crate::sync::trace::emit;

/// Changes that are copied from borrowed keys and values, and then published together. Returned by [`Publisher::draft`].
///
/// Call [`at`](Self::at) with the store's revision before each transaction. Without it, the changes form one transaction
/// under the next revision, and an empty draft takes none: a store that counts its commits would get ahead.
///
/// Keys and values of up to 512 bytes go into one buffer, and longer ones take one allocation each. The next draft
/// reuses that buffer, up to 256 changes or 256 KiB.
///
/// ```
/// # use kvwatch_core::Builder;
/// # let (mut publisher, hub) = Builder::new().start_revision(40).spawn()?;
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
/// **End each transaction with [`publish`](Self::publish) or [`rollback`](Self::rollback).** Dropping a draft discards its unpublished changes, and logs a warning.
/// The store may have committed them, so the write is in doubt, as after [a dropped permit](super::Permit#a-dropped-permit).
/// A leaked draft reports nothing.
#[must_use = "a draft publishes nothing until you call `publish`"]
pub struct Draft<'a> {
    publisher: &'a mut Publisher,
    /// The store's revision for the next change. `None` if the engine assigns the revision.
    current: Option<Revision>,
    /// The revision of the last transaction that began with a change instead of a call of `at`.
    unnamed: Option<Revision>,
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
        // Discard the changes of a leaked draft.
        if self.drafted.len() > 0 {
            self.drafted.clear();
        }
        Draft {
            publisher: self,
            current: None,
            unnamed: None,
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
        self.is_ordered &= self.publisher.drafted.last_revision() < Some(revision);
        self.current = Some(revision);
        self.publisher.drafted.begin(revision);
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
            .unwrap_or(self.publisher.sender.next_assigned());
        if self.publisher.drafted.last_revision() != Some(revision) {
            self.publisher.drafted.begin(revision);
            self.unnamed = Some(revision);
        }
        self.publisher.drafted.push_borrowed(key, value, prev);
        self
    }

    /// Takes back the transaction with this revision, because the store has rolled it back. `None` names the
    /// transaction that began without [`at`](Self::at). Returns whether the draft had that transaction.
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
    /// All other transactions stay, so you may repeat the call, or make it before the failed transaction's `at`. The call
    /// causes neither an event nor a lag.
    ///
    /// To retry a named transaction, call `at` again. Otherwise a further change goes to the highest revision that this draft has named
    /// since its last publish. If the store has used the revision up, as a failed Raft entry does, call `at` to publish it empty.
    /// Either call must precede the `at` of any later transaction.
    ///
    /// If you cannot tell whether the store has committed, drop the draft instead, and then read the store's revision again.
    /// Publishing a revision later, even empty, declares that the dropped attempt was not committed. A rollback declares nothing about
    /// that attempt. Its revision still counts as refused, so skipping it causes a lag or the error `PassedOver`.
    ///
    /// The call moves all later changes, so take several transactions back from the newest to the oldest. It does nothing
    /// after a refused publish, or in a draft whose revisions do not increase, which `publish` refuses.
    pub fn rollback(&mut self, revision: impl Into<Option<Revision>>) -> bool {
        if !self.is_ordered {
            return false;
        }
        let Publisher {
            sender, drafted, ..
        } = &mut *self.publisher;
        let named = revision.into();
        if named > Some(sender.last()) {
            // The failed transaction may not have begun, and its further changes must not join the previous
            // transaction.
            self.current = self.current.max(named);
        }
        let Some(revision) = named.or(self.unnamed) else {
            return false;
        };
        self.unnamed.take_if(|unnamed| *unnamed == revision);
        if revision == self.committed {
            // A new attempt under this revision is not committed until its own publish.
            let earlier = drafted.revisions().rfind(|other| *other < revision);
            self.committed = earlier.unwrap_or(0);
        }
        drafted.remove(revision)
    }

    /// Publishes the transactions, and returns the last published revision. The draft is then empty, and can take
    /// further changes. An empty draft publishes nothing, and uses no revision.
    ///
    /// It waits for capacity like [`Publisher::publish`], unless you have [reserved](Publisher::try_reserve) some
    /// and [aborted](super::Permit::abort) the permit.
    ///
    /// # Errors
    /// As [`Publisher::publish_transactions`]. Nothing is published, and the transactions move into the error.
    #[inline]
    pub fn publish(&mut self) -> Result<Revision, PublishError<Entries>> {
        self.send(WaitPolicy::Block)
    }

    /// The async version of [`publish`](Self::publish).
    ///
    /// Cancel safe: if the future is dropped before it completes, nothing is published, and the draft keeps its changes.
    /// If you neither retry nor roll them back, dropping the draft counts as [a cancelled publish](Publisher#publishing-from-async-tasks).
    ///
    /// ```
    /// # use kvwatch_core::Builder;
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, _hub) = Builder::new().start_revision(6).spawn()?;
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
        self.committed = self.publisher.drafted.last_revision().unwrap_or(0);
        async move {
            // If the engine has stopped, the send reports that, and returns the changes.
            let _ = self.publisher.room().await;
            self.send(WaitPolicy::Awaited)
        }
    }

    #[inline]
    fn send(&mut self, wait: WaitPolicy) -> Result<Revision, PublishError<Entries>> {
        let Publisher {
            sender, drafted, ..
        } = &mut *self.publisher;
        self.unnamed = None;
        self.is_ordered = true;
        self.committed = 0;
        let sent = if self.current.take().is_some() {
            sender.send_entries(drafted, wait)
        } else {
            sender.send_assigned(drafted, wait)
        };
        sent.map_err(|kind| PublishError::new(kind, mem::take(drafted).into_entries()))
    }

    #[cold]
    fn discard(&mut self) {
        let Publisher {
            sender, drafted, ..
        } = &mut *self.publisher;
        if self.current.is_some() {
            for revision in drafted.revisions() {
                sender.note_unpublished(revision, revision <= self.committed);
            }
        } else if self.committed > 0 {
            sender.lose_unnumbered();
        } else {
            sender.skips.is_in_doubt = true;
        }
        let changes = drafted.records.len();
        drafted.clear();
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
        if self.publisher.drafted.len() > 0 {
            self.discard();
        }
    }
}

impl fmt::Debug for Draft<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Draft")
            .field("transactions", &self.publisher.drafted.len())
            .field("changes", &self.publisher.drafted.records.len())
            .finish_non_exhaustive()
    }
}
