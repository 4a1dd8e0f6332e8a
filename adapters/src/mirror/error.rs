//! A mirror's errors, health and end reasons.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use crate::{EndReason, MAX_REVISION, Revision, Selector, WatchError};

/// The error returned by a step of a [`MirrorDriver`](super::MirrorDriver).
///
/// Every error except [`Ended`](Self::Ended) leaves the driver unchanged: readers keep the last state,
/// waiting readers keep waiting, the watcher stays registered, and the next step retries. A step
/// adds no delay between attempts. If you drop the driver instead, the mirror
/// [withdraws its view](super::Mirror::view).
///
/// `E` is the reader's [`Error`](super::SnapshotReader::Error).
///
/// ```
/// use kvwatch::mirror::{Mirror, MirrorError, Snapshot, SnapshotRequest};
/// use kvwatch::{Builder, Selector};
///
/// let (_publisher, hub) = Builder::new().spawn()?;
/// let read = |_: SnapshotRequest| Err::<Snapshot, _>("the store is starting");
/// let (_mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// let error = driver.step().unwrap_err();
/// assert_eq!(error, MirrorError::Read("the store is starting"));
/// assert!(error.is_retryable());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MirrorError<E> {
    /// The reader failed with this error.
    Read(E),
    /// The read is too old: the changes between its revision and the watcher's position are no longer available. A
    /// read at `at_least` or later succeeds. A read at `oldest - 1` or later succeeds as long as the history still
    /// has the events from `oldest` on.
    Stale {
        /// The revision of the read.
        revision: Revision,
        /// The lowest revision at which a read always succeeds.
        at_least: Revision,
        /// The oldest revision from which events are available. `None` if the engine has stopped.
        oldest: Option<Revision>,
    },
    /// The read is older than the state that readers see.
    WentBack {
        /// The revision of the read.
        revision: Revision,
        /// The revision that readers see.
        applied: Revision,
    },
    /// The read has an invalid revision, above [`MAX_REVISION`](crate::MAX_REVISION).
    Revision {
        /// The revision of the read.
        revision: Revision,
    },
    /// The read is older than the watcher's start, and registering a watcher at that revision failed.
    Watch(WatchError),
    /// The mirror has ended abnormally. Every further step returns the same error.
    Ended(EndReason),
}

impl<E> MirrorError<E> {
    /// Whether another step can succeed.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        !matches!(self, Self::Ended(_))
    }
}

/// The likely cause of a read at this revision that is too old, and its remedy.
fn remedy(revision: Revision) -> &'static str {
    if revision == 0 {
        "If the store has no revisions, return `Snapshot::at(request.at_least())`"
    } else {
        "Read a replica that has caught up, and pass the store's own revision to each publish"
    }
}

impl<E: fmt::Display> fmt::Display for MirrorError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(error) => write!(f, "reading the store for the mirror failed: {error}"),
            Self::Stale {
                revision,
                at_least,
                oldest,
            } => {
                write!(
                    f,
                    "the store was read at revision {revision}, too old for the mirror: it must be \
                     read at {at_least} or later"
                )?;
                match oldest {
                    Some(oldest) => {
                        write!(f, "; events are available from revision {oldest} on")?;
                    }
                    None => f.write_str("; no older events are available")?,
                }
                write!(f, ". {}", remedy(*revision))
            }
            Self::WentBack { revision, applied } => write!(
                f,
                "the store was read at revision {revision}, but the mirror already shows revision \
                 {applied} and must not go back. {}",
                remedy(*revision)
            ),
            Self::Revision { revision } => write!(
                f,
                "the store was read at revision {revision}, which cannot be published: the largest \
                 is {MAX_REVISION}"
            ),
            Self::Watch(_) => f.write_str("the watch after the read of the store was refused"),
            Self::Ended(reason) => write!(f, "the mirror ended: {reason}"),
        }
    }
}

/// The reader's error is part of the message instead of a source, so it need not implement `Error`. A
/// string or a boxed error works too.
impl<E: fmt::Debug + fmt::Display> Error for MirrorError<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Watch(error) => Some(error),
            _ => None,
        }
    }
}

/// The state of a mirror, returned by [`Mirror::health`](super::Mirror::health).
///
/// ```
/// # use kvwatch::{Builder, Selector};
/// # use kvwatch::mirror::{Health, Mirror, Snapshot, SnapshotRequest};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// driver.step()?;
/// assert_eq!(mirror.health(), Health::Following);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Health {
    /// The store has not been read yet, and no read has failed.
    Loading,
    /// Readers see the state that the driver has reached, which is current while the driver runs.
    Following,
    /// The mirror is reloading after missed events. Readers keep the last state.
    Resyncing,
    /// The initial read or a reload is failing. Readers keep the last state.
    Failing {
        /// The number of consecutive failed reads.
        reads: u32,
        /// The last error.
        error: Arc<str>,
    },
    /// The mirror is no longer kept up to date.
    Ended(MirrorEnd),
}

/// The error returned by [`Mirror::watch_state`](super::Mirror::watch_state).
///
/// ```
/// # use kvwatch::{Builder, Selector};
/// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest, WatchStateError};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// let (mirror, _driver) = Mirror::watch(&hub, Selector::prefix("app/"), read)?;
/// let refused = mirror.watch_state("other").unwrap_err();
/// assert!(matches!(refused, WatchStateError::NotMirrored { .. }));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum WatchStateError {
    /// The mirror does not hold all the requested keys. Mirror more keys, or watch fewer.
    NotMirrored {
        /// The requested keys.
        wanted: Selector,
        /// The keys that the mirror holds.
        mirrored: Selector,
    },
    /// The watch was refused.
    Watch(WatchError),
}

impl fmt::Display for WatchStateError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotMirrored { wanted, mirrored } => write!(
                f,
                "the mirror holds the keys of {mirrored:?}, which are not all keys of {wanted:?}"
            ),
            Self::Watch(error) => error.fmt(f),
        }
    }
}

impl Error for WatchStateError {}

impl From<WatchError> for WatchStateError {
    fn from(error: WatchError) -> Self {
        Self::Watch(error)
    }
}

/// Why a mirror is no longer kept up to date, as returned by
/// [`Mirror::end_reason`](super::Mirror::end_reason). The last state stays readable, unless the mirror has
/// [withdrawn](super::Mirror::view) it.
///
/// ```
/// # use kvwatch::{Builder, Selector};
/// # use kvwatch::mirror::{Mirror, MirrorEnd, Snapshot, SnapshotRequest};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// drop(driver);
/// assert_eq!(mirror.end_reason(), Some(MirrorEnd::Dropped));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum MirrorEnd {
    /// The watcher ended, or the mirror was closed. If the watcher ended, every earlier event has been applied. The
    /// exception is [`SourceReset`](EndReason::SourceReset): after a reset, the mirror cannot reload the events of a
    /// lag, because the store may already hold the restored state.
    Watch(EndReason),
    /// The driver was dropped.
    Dropped,
}

impl fmt::Display for MirrorEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Watch(reason) => reason.fmt(f),
            Self::Dropped => f.write_str("the mirror's driver was dropped"),
        }
    }
}

/// The error returned by [`Mirror::wait_for`](super::Mirror::wait_for) and its async variant.
///
/// ```
/// # use kvwatch::{Builder, Selector};
/// # use kvwatch::mirror::{Mirror, MirrorWaitError, Snapshot, SnapshotRequest};
/// # use std::time::Duration;
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// let waited = mirror.wait_for(0, Duration::from_millis(1));
/// let timeout = MirrorWaitError::Timeout { wanted: 0, applied: None };
/// assert_eq!(waited.unwrap_err(), timeout); // The driver does not run.
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MirrorWaitError {
    /// The revision was not applied in time.
    Timeout {
        /// The awaited revision.
        wanted: Revision,
        /// The last applied revision. `None` before the first read of the store.
        applied: Option<Revision>,
    },
    /// The mirror ended before that revision was applied.
    Closed {
        /// The awaited revision.
        wanted: Revision,
        /// The last applied revision. `None` before the first read of the store.
        applied: Option<Revision>,
        /// Why the mirror ended.
        end: MirrorEnd,
    },
}

impl fmt::Display for MirrorWaitError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let applied = match self {
            Self::Timeout { wanted, applied } => {
                write!(f, "revision {wanted} was not applied in time")?;
                applied
            }
            Self::Closed {
                wanted,
                applied,
                end,
            } => {
                write!(f, "revision {wanted} will not be applied: {end}")?;
                applied
            }
        };
        match applied {
            Some(applied) => write!(f, " (the last applied revision is {applied})"),
            None => f.write_str(" (the store has not been read yet)"),
        }
    }
}

impl Error for MirrorWaitError {}
