//! Reserved capacity for one message.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use super::Publisher;
use crate::change::{Change, Revision};
use crate::end::EndReason;
use crate::engine::sender::WaitPolicy;
use crate::error::{Entries, PublishError};

/// Reserved capacity for one message in the ingress, returned by [`Publisher::reserve`] and its
/// variants. Each method publishes immediately and consumes the permit.
///
/// Reserve first if you must not give up the changes until they can be published, or if they are
/// expensive to build. Dropping an unused permit leaves the capacity free.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change};
/// use std::time::Duration;
///
/// let (mut publisher, _hub) = Builder::new().spawn()?;
/// let permit = publisher.reserve_timeout(Duration::from_secs(5))?;
/// let revision = permit.publish_transaction([Change::put("a", "1"), Change::put("b", "2")])?;
/// assert_eq!(revision, 1);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "a permit that is not used publishes nothing"]
pub struct Permit<'a> {
    publisher: &'a mut Publisher,
    wait: WaitPolicy,
}

impl<'a> Permit<'a> {
    /// `wait` must not block, so that a publish through the permit fails if the capacity is missing.
    pub(super) fn new(publisher: &'a mut Publisher, wait: WaitPolicy) -> Self {
        Self { publisher, wait }
    }

    /// Publishes one change as a transaction of its own, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::publish`]: the engine may have stopped since the permit was issued.
    pub fn publish(self, change: Change) -> Result<Revision, PublishError<Change>> {
        self.publisher.sender.publish_one(change, self.wait)
    }

    /// Publishes these changes as one transaction, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::publish_transaction`].
    pub fn publish_transaction(
        self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        self.publisher.publish_changes(changes, self.wait)
    }

    /// Publishes several transactions under store-assigned revisions, without waiting.
    ///
    /// # Errors
    /// As [`Publisher::publish_transactions`]. Nothing is published on error.
    pub fn publish_transactions<C: IntoIterator<Item = Change>>(
        self,
        entries: impl IntoIterator<Item = (Revision, C)>,
    ) -> Result<Revision, PublishError<Entries>> {
        self.publisher.publish_entries(entries, self.wait)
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
        self.publisher
            .resync_within(revision, changes, WaitPolicy::Try)
    }
}

/// # Reserving capacity
impl Publisher {
    /// Waits for capacity for one message. Publishing through the [`Permit`] then does not wait.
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
    /// [`Full`](crate::PublishErrorKind::Full) if the ingress is full, and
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
