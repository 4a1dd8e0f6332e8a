//! The errors of watched tables and of recorded changes.

use kvwatch::{Change, WatchError};

use crate::store::StoreError;

/// The reason for which a database could not be watched.
pub type OpenError = kvwatch_log::OpenError<StoreError>;

/// The reason for which a transaction was not committed or published.
pub type CommitError = kvwatch_log::CommitError<StoreError>;

/// The reason for which a table was not opened, deleted or renamed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TableError {
    /// The database could not be read or written.
    #[error("the table could not be opened")]
    Database(#[source] StoreError),
    /// The table is watched, and this operation would not record what it changes.
    #[error(
        "table {table:?} is watched, and this would change it without an event: use open_watched_table or \
         delete_watched_table"
    )]
    Watched {
        /// The name of the table.
        table: String,
    },
    /// A watched table of this name has, or had, keys or values of other types. Events of both would have the
    /// same keys.
    #[error(
        "watched table {table:?} has keys and values of types {stored}, and {requested} were asked for: call \
         unwatch_table first, or use another name for the new types"
    )]
    OtherTypes {
        /// The name of the table.
        table: String,
        /// The types of its keys and values, as redb names them.
        stored: String,
        /// The types that were asked for.
        requested: String,
    },
    /// The transaction has recorded a key that starts as those of the table do, before the table was watched.
    #[error(
        "this transaction has recorded a key of table {table:?} by hand, and the table is not watched yet: \
         open the watched table first, or record under another prefix"
    )]
    RecordedByHand {
        /// The name of the table.
        table: String,
    },
    /// The table `kvwatch` belongs to the change log.
    #[error("table \"kvwatch\" belongs to the change log: use another name")]
    Reserved,
}

impl<E: Into<StoreError>> From<E> for TableError {
    fn from(error: E) -> Self {
        Self::Database(error.into())
    }
}

/// Converts as a [`StoreError`] does.
impl From<TableError> for redb::Error {
    fn from(error: TableError) -> Self {
        match error {
            TableError::Database(error) => error.into(),
            other => Self::Backend(other.into()),
        }
    }
}

/// The reason for which a change was not recorded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecordChangeError {
    /// The key belongs to a watched table, which would differ from what its watchers see.
    #[error("key {:?} belongs to a watched table: change the table, or record under another prefix", .change.key())]
    Watched {
        /// The change.
        change: Change,
    },
    /// The database could not be read.
    #[error("the database could not be read")]
    Database(#[from] StoreError),
}

/// Converts as a [`StoreError`] does.
impl From<RecordChangeError> for redb::Error {
    fn from(error: RecordChangeError) -> Self {
        match error {
            RecordChangeError::Database(error) => error.into(),
            other => Self::Backend(other.into()),
        }
    }
}

/// The reason for which a table could not be watched.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WatchTableError {
    /// The log keeps no values, so the content of the table cannot be kept up to date: see
    /// [`Options::values`](crate::Options::values).
    #[error(
        "the change log keeps no values, and the table cannot be followed without them: set Options::values, \
         or watch its keys through the hub"
    )]
    NoValues,
    /// The table could not be opened.
    #[error("the table could not be opened")]
    Table(#[from] TableError),
    /// The table could not be noted as watched.
    #[error("the table could not be noted as watched")]
    Commit(#[from] CommitError),
    /// The watch was refused.
    #[error("the watch was refused")]
    Watch(#[from] WatchError),
}

impl From<StoreError> for WatchTableError {
    fn from(error: StoreError) -> Self {
        Self::Table(error.into())
    }
}

/// Converts as a [`StoreError`] does.
impl From<WatchTableError> for redb::Error {
    fn from(error: WatchTableError) -> Self {
        match error {
            WatchTableError::Table(error) => error.into(),
            WatchTableError::Commit(error) => error.into(),
            other => Self::Backend(other.into()),
        }
    }
}
