//! The errors of opening a change log and of committing to it.

use std::error::Error;
use std::fmt;

use kvwatch::{BuildError, LineageError, PublishErrorKind, Revision};

use crate::record::RecordError;
use crate::transaction::TooLarge;

/// The reason for which a [`ChangeLog`](crate::ChangeLog) was not opened. `E` is the error of the database.
#[derive(Debug)]
#[non_exhaustive]
pub enum OpenError<E> {
    /// The database could not be read or written.
    Database(E),
    /// The last record of the log cannot be read.
    Record(RecordError),
    /// The epochs in the log cannot be read.
    Lineage(LineageError),
    /// The engine could not be built.
    Engine(BuildError),
    /// The thread that removes old transactions could not be started.
    Thread(std::io::Error),
}

impl<E> fmt::Display for OpenError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Database(_) => "the database could not be read or written",
            Self::Record(_) => "the change log cannot be read",
            Self::Lineage(_) => {
                "the epochs in the change log cannot be read: check the disk, and restore a backup"
            }
            Self::Engine(_) => "the engine could not be built",
            Self::Thread(_) => "the thread of the change log could not be started",
        })
    }
}

impl<E: Error + 'static> Error for OpenError<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(match self {
            Self::Database(error) => error,
            Self::Record(error) => error,
            Self::Lineage(error) => error,
            Self::Engine(error) => error,
            Self::Thread(error) => error,
        })
    }
}

/// The reason for which a transaction was not committed or published. `E` is the error of the database.
#[derive(Debug)]
#[non_exhaustive]
pub enum CommitError<E> {
    /// The database could not be read or written. The transaction is not published. It is undone, unless the
    /// error says otherwise.
    Database(E),
    /// The log cannot be read. The transaction is undone, unless the log was damaged after its commit.
    Record(RecordError),
    /// Never occurs: a transaction that is too large commits, and watchers get a lag in its place.
    TooLarge(TooLarge),
    /// The transaction is committed, but its events were not delivered. The next commit delivers them, or the
    /// next start if the engine has ended. A restored [shared](crate::Options::shared) database ends it too.
    Unpublished {
        /// The revision of the transaction.
        revision: Revision,
        /// The reason for which the engine refused it.
        reason: PublishErrorKind,
    },
}

impl<E> fmt::Display for CommitError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Database(_) => f.write_str("the database could not be read or written"),
            Self::Record(_) => f.write_str("the change log cannot be read"),
            Self::TooLarge(_) => f.write_str("the transaction is too large"),
            Self::Unpublished { revision, reason } => write!(
                f,
                "revision {revision} is committed, and watchers get it after the next commit or start: \
                 {reason}"
            ),
        }
    }
}

impl<E: Error + 'static> Error for CommitError<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Database(error) => Some(error),
            Self::Record(error) => Some(error),
            Self::TooLarge(error) => Some(error),
            Self::Unpublished { .. } => None,
        }
    }
}

impl<E> From<TooLarge> for CommitError<E> {
    fn from(error: TooLarge) -> Self {
        Self::TooLarge(error)
    }
}

/// The reason for which a log could not be read. `E` is the error of the database.
#[derive(Debug)]
pub enum ReadError<E> {
    /// The database could not be read.
    Database(E),
    /// A record of the log cannot be read.
    Record(RecordError),
}

impl<E> fmt::Display for ReadError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Database(_) => "the database could not be read",
            Self::Record(_) => "the change log cannot be read",
        })
    }
}

impl<E: Error + 'static> Error for ReadError<E> {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Database(error) => Some(error),
            Self::Record(error) => Some(error),
        }
    }
}

impl<E> From<RecordError> for ReadError<E> {
    fn from(error: RecordError) -> Self {
        Self::Record(error)
    }
}

impl<E> From<ReadError<E>> for CommitError<E> {
    fn from(error: ReadError<E>) -> Self {
        match error {
            ReadError::Database(error) => Self::Database(error),
            ReadError::Record(error) => Self::Record(error),
        }
    }
}

impl<E> From<ReadError<E>> for OpenError<E> {
    fn from(error: ReadError<E>) -> Self {
        match error {
            ReadError::Database(error) => Self::Database(error),
            ReadError::Record(error) => Self::Record(error),
        }
    }
}

/// Lets `?` work in functions that return redb's error. Errors of the log become a `Backend` error. `kvwatch-redb`
/// cannot implement this, because it defines neither type.
#[cfg(feature = "redb")]
impl<E: Error + Into<redb::Error> + Send + Sync + 'static> From<CommitError<E>> for redb::Error {
    fn from(error: CommitError<E>) -> Self {
        match error {
            CommitError::Database(error) => error.into(),
            other => Self::Backend(other.into()),
        }
    }
}

/// Converts as a [`CommitError`] does.
#[cfg(feature = "redb")]
impl<E: Error + Into<redb::Error> + Send + Sync + 'static> From<OpenError<E>> for redb::Error {
    fn from(error: OpenError<E>) -> Self {
        match error {
            OpenError::Database(error) => error.into(),
            other => Self::Backend(other.into()),
        }
    }
}
