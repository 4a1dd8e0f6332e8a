//! The errors of opening a change log and of committing to it.

#[cfg(feature = "redb")]
use std::error::Error;

use kvwatch::{BuildError, LineageError, PublishErrorKind, Revision};

use crate::record::RecordError;
use crate::transaction::TooLarge;

/// The reason for which a [`ChangeLog`](crate::ChangeLog) was not opened. `E` is the error of the database.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError<E> {
    /// The database could not be read or written.
    #[error("the database could not be read or written")]
    Database(#[source] E),
    /// The last record of the log cannot be read.
    #[error("the change log cannot be read")]
    Record(#[source] RecordError),
    /// The epochs in the log cannot be read.
    #[error("the epochs in the change log cannot be read: check the disk, and restore a backup")]
    Lineage(#[source] LineageError),
    /// The engine could not be built.
    #[error("the engine could not be built")]
    Engine(#[source] BuildError),
    /// The thread that removes old transactions could not be started.
    #[error("the thread of the change log could not be started")]
    Thread(#[source] std::io::Error),
}

/// The reason for which a transaction was not committed or published. `E` is the error of the database.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommitError<E> {
    /// The database could not be read or written. The transaction is not published, but it may be on disk: redb, for
    /// example, does not rule that out after a failed commit. Before you retry, open the database again and check
    /// whether it has the transaction.
    #[error("the database could not be read or written")]
    Database(#[source] E),
    /// The log cannot be read. The transaction is undone, unless the log was damaged after its commit.
    #[error("the change log cannot be read")]
    Record(#[source] RecordError),
    /// Never occurs: a transaction that is too large commits, and watchers get a lag in its place.
    #[error("the transaction is too large")]
    TooLarge(#[from] TooLarge),
    /// The transaction is committed, but its events were not delivered. The next commit delivers them, or the
    /// next start if the engine has ended. A restored [shared](crate::Options::shared) database ends it too.
    #[error(
        "revision {revision} is committed, and watchers get it after the next commit or start: {reason}"
    )]
    Unpublished {
        /// The revision of the transaction.
        revision: Revision,
        /// The reason for which the engine refused it.
        reason: PublishErrorKind,
    },
    /// A sync has failed, so the commits since the last successful one may or may not survive a restart. Until the
    /// database is opened again, the log refuses every commit. Its watchers end with `Unpublished`. The call that ran the
    /// sync gets the database's error.
    #[error(
        "a sync has failed, and the last commits may be lost: check the disk, and open the database again"
    )]
    SyncFailed(#[source] Option<E>),
    /// The caller's revision is out of order, or above [`MAX_REVISION`](kvwatch::MAX_REVISION).
    #[error(
        "revision {given} cannot follow revision {last}: apply the entries in order, from one writer"
    )]
    Revision {
        /// The refused revision.
        given: Revision,
        /// The revision before it.
        last: Revision,
    },
    /// A log has either assigned revisions or the [caller's](crate::Entry::at), and a
    /// [replicated](crate::Options::replicated) one has the caller's.
    #[error(
        "a change log cannot mix its own revisions with the caller's: use Entry::at in every commit, or in none \
         and without Options::replicated"
    )]
    MixedRevisions,
}

/// The reason for which a log could not be read. `E` is the error of the database.
#[derive(Debug, thiserror::Error)]
pub enum ReadError<E> {
    /// The database could not be read.
    #[error("the database could not be read")]
    Database(#[source] E),
    /// A record of the log cannot be read.
    #[error("the change log cannot be read")]
    Record(#[from] RecordError),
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
