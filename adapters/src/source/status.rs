//! The status of a source, and the errors in it.

use std::any::Any;
use std::error::Error;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

/// Whether the data of a source is current: from [`Source::status`](super::Source::status).
///
/// ```
/// use kvwatch::source::Status;
/// use std::time::Duration;
///
/// /// For a readiness probe that tolerates a restart of the store.
/// fn is_ready(status: &Status) -> bool {
///     match status {
///         Status::Stale { since, .. } => since.elapsed() < Duration::from_secs(30),
///         other => other.is_live(),
///     }
/// }
/// assert!(is_ready(&Status::Live));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Status {
    /// The source follows its store. If it has an [age](super::Source::freshness), that age is at most `stale_after`.
    Live,
    /// The store is unreachable, or the source is catching up. It recovers without help.
    #[non_exhaustive]
    Stale {
        /// When the source stopped being live.
        since: Instant,
        /// The last error.
        error: SourceError,
    },
    /// The store refuses the source, which keeps trying. Do not serve its data: the permission may be revoked.
    #[non_exhaustive]
    Refused {
        /// When the source stopped being live.
        since: Instant,
        /// The refusal.
        error: SourceError,
    },
    /// The source has ended for good. If it has an error, do not serve its data.
    #[non_exhaustive]
    Ended {
        /// The cause, or `None` if the source was closed or dropped while the store did not refuse it.
        error: Option<SourceError>,
    },
}

impl Status {
    /// Whether the source follows its store.
    #[must_use]
    pub fn is_live(&self) -> bool {
        matches!(self, Self::Live)
    }

    /// Whether the source is stale only because it is [`Behind`].
    #[must_use]
    pub fn is_behind(&self) -> bool {
        matches!(self, Self::Stale { error, .. } if error.downcast::<Behind>().is_some())
    }

    pub(super) fn behind(since: Instant) -> Self {
        let error = SourceError::new(Behind);
        Self::Stale { since, error }
    }

    /// The error that keeps the source from following its store.
    #[must_use]
    pub fn error(&self) -> Option<&SourceError> {
        match self {
            Self::Live => None,
            Self::Stale { error, .. } | Self::Refused { error, .. } => Some(error),
            Self::Ended { error } => error.as_ref(),
        }
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self, Self::Ended { .. })
    }

    /// The start of the current outage, or of one that begins now.
    pub(super) fn since(&self) -> Instant {
        match self {
            Self::Stale { since, .. } | Self::Refused { since, .. } => *since,
            _ => Instant::now(),
        }
    }

    /// Continues the current outage with this error, or begins one.
    pub(super) fn stale(&self, error: SourceError) -> Self {
        let since = self.since();
        Self::Stale { since, error }
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Live => "live",
            Self::Stale { .. } => "stale",
            Self::Refused { .. } => "refused",
            Self::Ended { .. } => "ended",
        })?;
        self.error().map_or(Ok(()), |error| write!(f, ": {error}"))
    }
}

/// The reason for which a source is stale although nothing has failed: its [age](super::Source::freshness) exceeds
/// `stale_after`, or its follower has [reported](super::Sink::behind) that it is late.
///
/// The usual cause is heavy load. Do not react by ending streams or reading the state again, because that adds to the
/// load.
///
/// ```
/// # use kvwatch::{Builder, source::{Behind, Sink}};
/// # let mut sink = Sink::new(Builder::new().spawn()?.0);
/// sink.behind(Behind);
/// assert!(sink.source().status().is_behind());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Behind;

impl fmt::Display for Behind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("it is behind its store")
    }
}

impl Error for Behind {}

/// An error of a follower or of a read. It is cheap to clone, and equals every error with the same message.
///
/// ```
/// # use kvwatch::{Builder, source::Sink};
/// use std::io;
///
/// # let mut sink = Sink::new(Builder::new().spawn()?.0);
/// # let source = sink.source();
/// # sink.failed(io::Error::from(io::ErrorKind::TimedOut));
/// let error = source.status().error().and_then(|it| it.downcast::<io::Error>());
/// assert_eq!(error.unwrap().kind(), io::ErrorKind::TimedOut);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct SourceError {
    message: Arc<str>,
    original: AssertUnwindSafe<Arc<dyn Any + Send + Sync>>,
}

impl SourceError {
    pub(super) fn new(error: impl fmt::Display + Send + Sync + 'static) -> Self {
        match (&error as &dyn Any).downcast_ref::<Self>() {
            Some(error) => error.clone(),
            None => Self {
                message: error.to_string().into(),
                original: AssertUnwindSafe(Arc::new(error)),
            },
        }
    }

    /// Returns the original error if it has this type. Each source documents the type of its errors.
    #[must_use]
    pub fn downcast<E: Any + Send + Sync>(&self) -> Option<Arc<E>> {
        Arc::clone(&self.original).downcast().ok()
    }
}

impl Clone for SourceError {
    fn clone(&self) -> Self {
        Self {
            message: Arc::clone(&self.message),
            original: AssertUnwindSafe(Arc::clone(&self.original)),
        }
    }
}

impl PartialEq for SourceError {
    fn eq(&self, other: &Self) -> bool {
        self.message == other.message
    }
}

impl Eq for SourceError {}

impl fmt::Debug for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.message, f)
    }
}

impl fmt::Display for SourceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for SourceError {}
