//! Reserved capacity for one message.

use std::error::Error;
use std::time::Duration;
use std::{fmt, mem};

use super::Publisher;
use crate::change::{Change, Revision};
use crate::end::EndReason;
use crate::engine::sender::WaitPolicy;
use crate::error::{Entries, PublishError};

/// Reserved capacity for one publish call in the publisher's queue. Returned by [`Publisher::reserve`] and its
/// variants.
///
/// Each publishing method of the permit returns without waiting, and consumes the permit.
///
/// A store that passes its own revisions reserves, commits, and then publishes through the permit. If it commits
/// nothing, it calls [`abort`](Self::abort). A store without revisions calls [`Publisher::commit`] instead.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change};
/// use std::time::Duration;
///
/// let (mut publisher, _hub) = Builder::new().spawn()?;
/// let permit = publisher.reserve_timeout(Duration::from_secs(5))?;
/// let revision = 1; // The store commits here, and returns its revision.
/// permit.publish_transactions([(revision, [Change::put("a", "1"), Change::put("b", "2")])])?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # A dropped permit
///
/// A cancellation, a panic or a `?` can drop a permit after the store has committed. The engine cannot tell whether
/// the store has committed, so the write of every dropped permit is *in doubt*.
///
/// What watchers get depends on the publisher's next call. The engine numbers a call of `publish` or
/// `publish_transaction`, whereas `publish_transactions` takes the store's own revisions:
///
/// | next comes | watchers get |
/// | --- | --- |
/// | a publish that the engine numbers | a lag, which takes a revision of its own |
/// | the same, with a [`Lineage`](crate::Lineage) or a [`Replay`](crate::Replay) source | the end [`EndReason::Unpublished`], because the engine cannot know the store's next revision |
/// | a publish of the store's own revision | a lag if it skips a number, even with sparse revisions |
/// | [`Publisher::lost`] with the store's last revision | a lag if that revision is unpublished |
/// | a shutdown | the end [`EndReason::Unpublished`] |
// It has no `Drop`, which would extend its borrow: a store could then not call `lost` after a failed commit.
#[derive(Debug)]
#[must_use = "a dropped permit can cause a lag: publish through it, or call `abort`"]
pub struct Permit<'a> {
    publisher: &'a mut Publisher,
    wait: WaitPolicy,
    /// Whether an earlier write was in doubt when this one began.
    was_in_doubt: bool,
}

impl<'a> Permit<'a> {
    /// `wait` must not block, so that a publish through the permit fails if the capacity is missing.
    pub(super) fn new(publisher: &'a mut Publisher, wait: WaitPolicy) -> Self {
        let was_in_doubt = mem::replace(&mut publisher.sender.skips.is_in_doubt, true);
        Self {
            publisher,
            wait,
            was_in_doubt,
        }
    }

    /// Ends the doubt about this write, and leaves any earlier write in doubt.
    #[inline]
    fn settle(self) -> (&'a mut Publisher, WaitPolicy) {
        self.publisher.sender.skips.is_in_doubt = self.was_in_doubt;
        (self.publisher, self.wait)
    }

    /// Declares that the store has committed nothing under this permit. Watchers notice nothing, and the capacity
    /// stays free for the next publish.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let permit = publisher.reserve()?;
    /// // A compare-and-swap finds another value, and writes nothing.
    /// permit.abort();
    /// assert_eq!(publisher.publish(Change::put("a", "1"))?, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn abort(self) {
        self.settle();
    }

    /// Publishes one change as a transaction of its own, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::publish`]: the engine may have stopped since the permit was issued.
    pub fn publish(self, change: Change) -> Result<Revision, PublishError<Change>> {
        let (publisher, wait) = self.settle();
        publisher.sender.publish_one(change, wait)
    }

    /// Publishes these changes as one transaction, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::publish_transaction`].
    pub fn publish_transaction(
        self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        let (publisher, wait) = self.settle();
        publisher.publish_changes(changes, wait)
    }

    /// Publishes several transactions under store-assigned revisions, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::publish_transactions`]. Nothing is published on error.
    pub fn publish_transactions<C: IntoIterator<Item = Change>>(
        self,
        entries: impl IntoIterator<Item = (Revision, C)>,
    ) -> Result<Revision, PublishError<Entries>> {
        let (publisher, wait) = self.settle();
        publisher.publish_entries(entries, wait)
    }

    /// Publishes a jump in the store's state, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::resync`]. Nothing is published on error.
    pub fn resync(
        self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        let (publisher, _) = self.settle();
        publisher.resync_within(revision, changes, WaitPolicy::Try)
    }
}

/// # Reserving capacity
impl Publisher {
    /// Waits until the publisher's queue has capacity for one publish call. Publishing through the [`Permit`] then
    /// does not wait.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let permit = publisher.reserve()?;
    /// assert_eq!(permit.publish(Change::put("a", "1"))?, 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Closed`](crate::PublishErrorKind::Closed) if the dispatcher is gone, and
    /// [`OnDispatcher`](crate::PublishErrorKind::OnDispatcher) if waiting would block the dispatcher's
    /// thread.
    pub fn reserve(&mut self) -> Result<Permit<'_>, PublishError<()>> {
        self.reserve_within(WaitPolicy::Block)
    }

    /// Like [`reserve`](Self::reserve) but never waits for capacity.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, PublishErrorKind};
    /// let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    /// let (mut publisher, hub, _dispatcher) = builder.build()?;
    /// let _watcher = hub.watch("a")?;
    /// publisher.try_reserve()?.publish(Change::put("a", "1"))?;
    /// // The dispatcher does not run, so nothing makes room.
    /// let refused = publisher.try_reserve().unwrap_err();
    /// assert!(matches!(refused.kind(), PublishErrorKind::Full { .. }));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Full`](crate::PublishErrorKind::Full) if the publisher's queue is full, and
    /// [`Closed`](crate::PublishErrorKind::Closed) if the dispatcher is gone.
    #[doc(alias = "try_send")]
    pub fn try_reserve(&mut self) -> Result<Permit<'_>, PublishError<()>> {
        self.reserve_within(WaitPolicy::Try)
    }

    /// Like [`reserve`](Self::reserve) but waits at most `timeout`.
    ///
    /// # Errors
    /// The errors of [`reserve`](Self::reserve), and [`Full`](crate::PublishErrorKind::Full) when the
    /// timeout expires.
    pub fn reserve_timeout(&mut self, timeout: Duration) -> Result<Permit<'_>, PublishError<()>> {
        self.reserve_within(WaitPolicy::timeout(timeout))
    }

    fn reserve_within(&mut self, wait: WaitPolicy) -> Result<Permit<'_>, PublishError<()>> {
        match self.sender.reserve(wait) {
            Ok(()) => Ok(Permit::new(self, WaitPolicy::Try)),
            Err(kind) => Err(PublishError::new(kind, ())),
        }
    }
}

/// The error returned by [`Publisher::reserve_async`] when the engine has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReserveError {
    reason: EndReason,
}

impl ReserveError {
    /// Why the engine stopped.
    #[must_use]
    pub fn reason(&self) -> EndReason {
        self.reason
    }
}

/// For adapters of [`Publisher::poll_reserve`].
impl From<EndReason> for ReserveError {
    fn from(reason: EndReason) -> Self {
        Self { reason }
    }
}

impl fmt::Display for ReserveError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the engine accepts no more changes: {}", self.reason)
    }
}

impl Error for ReserveError {}
