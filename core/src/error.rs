//! The errors of this crate.
//!
//! Each error names the problem and the remedy. A failed publish returns its input.

use std::error::Error;
use std::fmt;
use std::io;

use bytes::Bytes;

use crate::change::{Change, MAX_REVISION, Revision};
use crate::end::EndReason;
use crate::lagged::Lagged;

/// The error returned by a receive that waits.
///
/// ```
/// # use kvwatch_core::{Builder, Change, RecvError};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch("a")?;
/// publisher.lost(7)?;
/// publisher.publish(Change::put("a", "1"))?;
/// let Err(RecvError::Lagged(missed)) = watcher.recv() else { panic!() };
/// assert_eq!(missed.last, 7);
/// assert_eq!(watcher.recv()?.revision(), 8); // The watcher continues.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecvError {
    /// Events were missed. The next receive resumes after them.
    Lagged(Lagged),
    /// The watcher has ended. Every later receive returns this error too.
    Closed(EndReason),
}

/// The error returned by a non-blocking receive.
///
/// ```
/// # use kvwatch_core::{Builder, TryRecvError};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch("a")?;
/// match watcher.try_recv() {
///     Ok(event) => println!("{event:?}"),
///     Err(TryRecvError::Empty) => println!("nothing yet"),
///     Err(error) => println!("{error}"),
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TryRecvError {
    /// No event is available yet.
    Empty,
    /// Events were missed. The next receive resumes after them.
    Lagged(Lagged),
    /// The watcher has ended. Every later receive returns this error too.
    Closed(EndReason),
}

/// The error returned by a receive with a timeout or deadline.
///
/// ```
/// # use kvwatch_core::{Builder, RecvTimeoutError};
/// # use std::time::Duration;
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch("a")?;
/// match watcher.recv_timeout(Duration::from_millis(1)) {
///     Ok(event) => println!("{event:?}"),
///     Err(RecvTimeoutError::Timeout) => println!("nothing in time"),
///     Err(error) => println!("{error}"),
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecvTimeoutError {
    /// No event arrived in time.
    Timeout,
    /// Events were missed. The next receive resumes after them.
    Lagged(Lagged),
    /// The watcher has ended. Every later receive returns this error too.
    Closed(EndReason),
}

impl From<RecvError> for TryRecvError {
    fn from(error: RecvError) -> Self {
        match error {
            RecvError::Lagged(lagged) => Self::Lagged(lagged),
            RecvError::Closed(reason) => Self::Closed(reason),
        }
    }
}

impl From<RecvError> for RecvTimeoutError {
    fn from(error: RecvError) -> Self {
        match error {
            RecvError::Lagged(lagged) => Self::Lagged(lagged),
            RecvError::Closed(reason) => Self::Closed(reason),
        }
    }
}

impl fmt::Display for RecvError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lagged(lagged) => lagged.fmt(f),
            Self::Closed(reason) => reason.fmt(f),
        }
    }
}

impl fmt::Display for TryRecvError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => f.write_str("no event is waiting"),
            Self::Lagged(lagged) => lagged.fmt(f),
            Self::Closed(reason) => reason.fmt(f),
        }
    }
}

impl fmt::Display for RecvTimeoutError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout => f.write_str("no event came in time"),
            Self::Lagged(lagged) => lagged.fmt(f),
            Self::Closed(reason) => reason.fmt(f),
        }
    }
}

impl Error for RecvError {}
impl Error for TryRecvError {}
impl Error for RecvTimeoutError {}

/// The error returned when a watch cannot be registered.
///
/// ```
/// # use kvwatch_core::{Builder, WatchError, WatchOptions};
/// let (_publisher, hub) = Builder::new().start_revision(40).spawn()?;
/// let watch_from = |revision| hub.watch_with("a", WatchOptions::new().start_revision(revision));
/// let watcher = match watch_from(7) {
///     // Read the store first, because its changes since revision 7 are gone.
///     Err(WatchError::Compacted { oldest, .. }) => watch_from(oldest)?,
///     other => other?,
/// };
/// assert_eq!(watcher.start_revision(), 41);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchError {
    /// Some events since `requested` are no longer available. Read the store, and watch from the
    /// current revision or from `oldest`.
    ///
    /// A watch from `oldest` can fail too, if more events are removed in the meantime.
    Compacted {
        /// The requested start revision.
        requested: Revision,
        /// The oldest start revision available.
        oldest: Revision,
    },
    /// The bookmark belongs to another epoch, because the store was replaced or rolled back, or has restarted without a
    /// [`Lineage`](crate::Lineage). Read the store, and watch from the current revision.
    OtherEpoch {
        /// The epoch of the bookmark.
        requested: u64,
        /// The epoch of the engine.
        current: u64,
    },
    /// The store has lost commits that the consumer had seen. Read the store, and watch from the
    /// current revision.
    ///
    /// Only stores that keep a [`Lineage`](crate::Lineage) report this.
    RolledBack {
        /// The revision of the bookmark.
        requested: Revision,
        /// The last revision of the bookmark's epoch that the store still has.
        kept: Revision,
    },
    /// The range is empty: its end is not above its start.
    EmptyRange {
        /// The range's start.
        start: Bytes,
        /// The range's end, which is not above the start.
        end: Bytes,
    },
    /// The union has no parts, and matches nothing.
    EmptyUnion,
    /// A capacity is 0, but must be at least 1.
    ZeroCapacity {
        /// The name of the option.
        what: &'static str,
    },
    /// The maximum number of watchers is reached.
    TooManyWatchers {
        /// The limit, set with [`Builder::max_watchers`](crate::Builder::max_watchers).
        limit: usize,
    },
    /// The engine has ended.
    Closed(EndReason),
    /// The hub follows only a part of a remote store, and the selector matches other keys too.
    NotFollowed,
}

impl fmt::Display for WatchError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Compacted { requested, oldest } => write!(
                f,
                "start revision {requested} is compacted; the oldest that can be watched from is \
                 {oldest}"
            ),
            Self::OtherEpoch { requested, current } => write!(
                f,
                "the bookmark is of epoch {requested:#x} and the engine's is {current:#x}: read the \
                 store again, and watch from now on"
            ),
            Self::RolledBack { requested, kept } => write!(
                f,
                "the store has lost commits that the bookmark covers: it is at revision {requested}, \
                 and only revisions up to {kept} survived; read the store again, and watch from now on"
            ),
            Self::EmptyRange { start, end } => write!(
                f,
                "the range {start:?}..{end:?} is empty: its end must be above its start (for one \
                 key use an exact selector, for no upper bound a from-key selector)"
            ),
            Self::NotFollowed => f.write_str(
                "the hub does not follow all of these keys: watch fewer, or let its source follow more",
            ),
            Self::EmptyUnion => {
                f.write_str("the union has no parts and matches nothing: give it at least one")
            }
            Self::ZeroCapacity { what } => write!(f, "{what} is 0 and must be at least 1"),
            Self::TooManyWatchers { limit } => write!(
                f,
                "{limit} watchers are registered, which is the limit: drop some, or raise \
                 Builder::max_watchers"
            ),
            Self::Closed(reason) => write!(f, "the engine has ended: {reason}"),
        }
    }
}

impl Error for WatchError {}

/// The input of [`publish_transactions`](crate::Publisher::publish_transactions):
/// revisions with their changes.
pub type Entries = Vec<(Revision, Vec<Change>)>;

/// The error returned by a failed publish. [`into_input`](Self::into_input) returns the changes.
///
/// None of the changes was published, and no revision was used.
///
/// **If the engine was to assign the revision, watchers are not told of the failure.** Retry before you publish any
/// later change, or watchers miss the commit without a lag. The engine does remember a failed publish under the store's
/// own revision: see [`publish_transactions`](crate::Publisher::publish_transactions).
///
/// ```
/// # use kvwatch_core::{Builder, Change, PublishErrorKind};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let refused = publisher.publish_transactions([(0, [Change::put("a", "1")])]).unwrap_err();
/// assert_eq!(refused.kind(), PublishErrorKind::Revision { given: 0, last: 0 });
/// assert_eq!(refused.into_input(), [(0, vec![Change::put("a", "1")])]);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq)]
pub struct PublishError<T> {
    kind: PublishErrorKind,
    /// Boxed, so that the error does not make every result of a publish larger.
    input: Box<T>,
}

impl<T> PublishError<T> {
    pub(crate) fn new(kind: PublishErrorKind, input: T) -> Self {
        let input = Box::new(input);
        Self { kind, input }
    }

    /// The reason.
    #[must_use]
    pub fn kind(&self) -> PublishErrorKind {
        self.kind
    }

    /// Returns the changes that were refused.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let revision = kvwatch_core::MAX_REVISION + 1;
    /// let refused = publisher.publish_transactions([(revision, [Change::delete("a")])]).unwrap_err();
    /// assert_eq!(refused.into_input(), [(revision, vec![Change::delete("a")])]);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn into_input(self) -> T {
        *self.input
    }

    /// Borrows the changes that were refused.
    #[must_use]
    pub fn input(&self) -> &T {
        &self.input
    }
}

/// The reason why a publish failed.
///
/// ```
/// # use kvwatch_core::{Builder, Change, PublishErrorKind};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// publisher.publish_transactions([(7, [Change::put("a", "1")])])?;
/// let refused = publisher.publish_transactions([(7, [Change::put("a", "2")])]).unwrap_err();
/// assert_eq!(refused.kind(), PublishErrorKind::Revision { given: 7, last: 7 });
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PublishErrorKind {
    /// The publisher's queue was full, and stayed full until the timeout if there was one.
    Full {
        /// The maximum number of publish calls in the publisher's queue.
        capacity: usize,
        /// The maximum size of the publisher's queue in bytes.
        capacity_bytes: usize,
    },
    /// Waiting would deadlock, because this thread runs the dispatcher. Publish from another thread, or
    /// use `try_reserve`.
    ///
    /// This happens if the publisher's queue is full, [`inline_dispatch`](crate::Builder::inline_dispatch) is off,
    /// and the publish runs on the dispatcher's thread: inside a waker, or on the thread that last polled
    /// [`run_async`](crate::Dispatcher::run_async).
    OnDispatcher,
    /// A transaction changes a key twice, and the replay source keeps only one of the changes:
    /// [`Replay::keeps_every_change`](crate::Replay::keeps_every_change).
    DuplicateKey {
        /// The revision of the transaction.
        revision: Revision,
    },
    /// The call skips a revision whose publish failed or was cancelled earlier, or whose draft was dropped.
    ///
    /// For example, the publish of 7 has failed, and this call holds 6 and 8. Add 7 to the call. If the store no
    /// longer has its changes, publish 6, pass 7 to [`Publisher::lost`](crate::Publisher::lost), and then publish 8.
    PassedOver {
        /// The missing revision.
        revision: Revision,
    },
    /// The changes have no revision, but the store numbers its commits: it has called
    /// [`Builder::last_commit`](crate::Builder::last_commit), [`publish_transactions`](crate::Publisher::publish_transactions)
    /// or [`Draft::at`](crate::Draft::at). A number from the engine would collide with the store's next commit.
    ///
    /// Commit the changes under a revision of the store, and publish them with that revision. Under Raft, even an expiry
    /// needs an entry in the log.
    MissingRevision,
    /// The engine has ended.
    Closed(EndReason),
    /// The revision is not above the last one, or is above [`MAX_REVISION`].
    Revision {
        /// The refused revision.
        given: Revision,
        /// The revision that `given` must exceed: the previous one in the call, or else the last published one.
        last: Revision,
    },
}

impl Error for PublishErrorKind {}

impl fmt::Display for PublishErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Full {
                capacity,
                capacity_bytes,
            } => write!(
                f,
                "the ingress is full ({capacity} messages or {capacity_bytes} bytes): try again, or \
                 publish lossily"
            ),
            Self::OnDispatcher => f.write_str(
                "the ingress is full, and the dispatcher's thread cannot wait for itself: publish \
                 from another thread, or with try_reserve",
            ),
            Self::DuplicateKey { revision } => write!(
                f,
                "revision {revision} changes a key twice, and the replay source keeps one change of \
                 a key in a transaction: publish only the last one"
            ),
            Self::PassedOver { revision } => write!(
                f,
                "revision {revision} was refused or cancelled before and is missing here: publish it \
                 too, or report it with Publisher::lost between what is before and after it"
            ),
            Self::MissingRevision => f.write_str(
                "these changes have no revision, and the engine assigns none, because the store numbers its \
                 commits: pass the store's revision to Publisher::publish_transactions or Draft::at",
            ),
            Self::Closed(reason) => write!(f, "nothing more can be published: {reason}"),
            Self::Revision { given, .. } if *given > MAX_REVISION => {
                write!(
                    f,
                    "revision {given} is above the largest one, {MAX_REVISION}"
                )
            }
            Self::Revision { given: 0, .. } => {
                f.write_str("revision 0 is before anything: the first that can be published is 1")
            }
            Self::Revision { given, last } => write!(
                f,
                "revision {given} does not grow: it must be above {last}, the one before it"
            ),
        }
    }
}

impl<T> fmt::Debug for PublishError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PublishError")
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}

impl<T> fmt::Display for PublishError<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.kind.fmt(f)
    }
}

impl<T> Error for PublishError<T> {}

/// The error returned when waiting for a revision.
///
/// ```
/// # use kvwatch_core::{Builder, WaitError};
/// # use std::time::Duration;
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let waited = hub.wait_for(7, Duration::from_millis(1));
/// assert_eq!(waited, Err(WaitError::Timeout { wanted: 7 }));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WaitError {
    /// The timeout expired.
    Timeout {
        /// The awaited revision, or [`Revision::MAX`] when waiting for the engine to end.
        wanted: Revision,
    },
    /// The engine ended first.
    Closed {
        /// The awaited revision.
        wanted: Revision,
        /// Why the engine has ended.
        reason: EndReason,
    },
}

impl fmt::Display for WaitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Timeout {
                wanted: Revision::MAX,
            } => f.write_str("the engine did not end in time"),
            Self::Timeout { wanted } => {
                write!(f, "revision {wanted} was not dispatched in time")
            }
            Self::Closed {
                wanted: Revision::MAX,
                reason,
            } => write!(f, "the engine had ended before: {reason}"),
            Self::Closed { wanted, reason } => {
                write!(f, "revision {wanted} will never be dispatched: {reason}")
            }
        }
    }
}

impl Error for WaitError {}

/// The error returned when a compaction is refused.
///
/// ```
/// # use kvwatch_core::{Builder, CompactError};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let refused = publisher.compact(9);
/// assert_eq!(refused, Err(CompactError::Future { requested: 9, largest: 1 }));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CompactError {
    /// The revision has not been published yet.
    Future {
        /// The given revision.
        requested: Revision,
        /// The largest revision allowed: one above the last published.
        largest: Revision,
    },
}

impl fmt::Display for CompactError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Future { requested, largest } => write!(
                f,
                "cannot compact below revision {requested}, which is in the future: the largest \
                 allowed is {largest}"
            ),
        }
    }
}

impl Error for CompactError {}

/// The error returned when a [`Builder`](crate::Builder) cannot start an engine.
///
/// ```
/// # use kvwatch_core::Builder;
/// let error = Builder::new().queue_capacity(0).spawn().unwrap_err();
/// assert!(error.to_string().ends_with("is 0 and must be at least 1"));
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub enum BuildError {
    /// A capacity is 0, but must be at least 1.
    ZeroCapacity {
        /// The name of the option.
        what: &'static str,
    },
    /// A capacity is larger than the engine can allocate.
    TooLarge {
        /// The name of the option.
        what: &'static str,
        /// The given value.
        given: usize,
        /// The largest value allowed.
        max: usize,
    },
    /// The start revision leaves no revision to publish. It must be below [`MAX_REVISION`].
    Revision {
        /// The given revision.
        given: Revision,
    },
    /// The engine [continues](crate::Builder::continues) a lineage, but has neither a [`last_commit`](crate::Builder::last_commit)
    /// nor a [`start_revision`](crate::Builder::start_revision). It would accept old bookmarks that lack the store's commits.
    NoStartRevision,
    /// The engine's epoch is one of the earlier epochs that it [continues](crate::Builder::continues).
    /// Do not set [`Builder::epoch`](crate::Builder::epoch), so that each start gets a new one.
    RepeatedEpoch {
        /// The given epoch.
        given: u64,
    },
    /// The name of the dispatcher's thread contains a NUL byte.
    ThreadName {
        /// The given name.
        given: String,
    },
    /// The dispatcher's thread could not be started.
    Spawn(io::Error),
}

impl fmt::Display for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ZeroCapacity { what } => write!(f, "{what} is 0 and must be at least 1"),
            Self::TooLarge { what, given, max } => {
                write!(f, "{what} is {given} and must be at most {max}")
            }
            Self::Revision { given } => write!(
                f,
                "start revision {given} leaves none to publish: it must be below \
                 {MAX_REVISION}"
            ),
            Self::NoStartRevision => f.write_str(
                "Builder::continues needs Builder::last_commit or Builder::start_revision: pass the revision of the store's \
                 last commit. A store without revisions cannot continue a lineage",
            ),
            Self::RepeatedEpoch { given } => write!(
                f,
                "epoch {given:#x} is one of the earlier epochs (Builder::continues), and each start \
                 needs a new one: leave Builder::epoch out, or open a replicated log with its latest ID"
            ),
            Self::ThreadName { given } => write!(
                f,
                "the thread's name {given:?} has a NUL byte and must have none \
                 (Builder::thread_name)"
            ),
            Self::Spawn(_) => f.write_str("the dispatcher's thread could not be started"),
        }
    }
}

impl Error for BuildError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Spawn(error) => Some(error),
            Self::ZeroCapacity { .. }
            | Self::TooLarge { .. }
            | Self::Revision { .. }
            | Self::NoStartRevision
            | Self::RepeatedEpoch { .. }
            | Self::ThreadName { .. } => None,
        }
    }
}

/// The error returned by a [`Replay`](crate::Replay) source.
#[derive(Debug)]
#[non_exhaustive]
pub enum ReplayError {
    /// The source has removed the first requested revision. The watcher reports everything below
    /// `oldest` as a lag, and resumes there.
    Compacted {
        /// The oldest revision from which a read succeeds. It must be above the first requested
        /// revision, or the source counts as failed.
        oldest: Revision,
    },
    /// The source failed. After three failures in a row, the watcher reports the requested revisions as
    /// a lag with the reason [`ReplayFailed`](crate::LagReason::ReplayFailed). Each error is logged
    /// with `tracing`.
    Failed(Box<dyn Error + Send + Sync>),
    /// The source cannot be read right now: it is locked, for example, or the process has no free file
    /// descriptor. Watchers keep their position and wait, so `try_recv` finds no event meanwhile.
    ///
    /// If the source stays unavailable for a minute, the error counts as [`Failed`](Self::Failed). Once the engine
    /// has ended, that limit is one second. For watchers that wait in async tasks, the engine starts a temporary
    /// thread that retries the read.
    Unavailable(Box<dyn Error + Send + Sync>),
}

impl fmt::Display for ReplayError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Compacted { oldest } => {
                write!(f, "the oldest revision that can be replayed is {oldest}")
            }
            Self::Failed(_) => f.write_str("the replay source failed"),
            Self::Unavailable(_) => f.write_str("the replay source is unavailable"),
        }
    }
}

impl Error for ReplayError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Failed(error) | Self::Unavailable(error) => Some(&**error),
            Self::Compacted { .. } => None,
        }
    }
}
