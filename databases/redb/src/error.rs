//! The errors of watched tables and of recorded changes.

use std::error::Error;
use std::fmt;

use kvwatch::Change;

use crate::store::StoreError;

/// The reason for which a database could not be watched.
pub type OpenError = kvwatch_log::OpenError<StoreError>;

/// The reason for which a transaction was not committed or published.
pub type CommitError = kvwatch_log::CommitError<StoreError>;

/// The reason for which a table was not opened, deleted or renamed.
#[derive(Debug)]
#[non_exhaustive]
pub enum TableError {
    /// The database could not be read or written.
    Database(StoreError),
    /// The table is watched, and this operation would not record what it changes.
    Watched {
        /// The name of the table.
        table: String,
    },
    /// A watched table of this name has, or had, keys or values of other types. Events of both would have the
    /// same keys.
    OtherTypes {
        /// The name of the table.
        table: String,
        /// The types of its keys and values, as redb names them.
        stored: String,
        /// The types that were asked for.
        requested: String,
    },
    /// The transaction has recorded a key that starts as those of the table do, before the table was watched.
    RecordedByHand {
        /// The name of the table.
        table: String,
    },
    /// The table `kvwatch` belongs to the change log.
    Reserved,
}

impl fmt::Display for TableError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Database(_) => f.write_str("the table could not be opened"),
            Self::Watched { table } => write!(
                f,
                "table {table:?} is watched, and this would change it without an event: use \
                 open_watched_table or delete_watched_table"
            ),
            Self::OtherTypes {
                table,
                stored,
                requested,
            } => write!(
                f,
                "watched table {table:?} has keys and values of types {stored}, and {requested} were asked \
                 for: call unwatch_table first, or use another name for the new types"
            ),
            Self::RecordedByHand { table } => write!(
                f,
                "this transaction has recorded a key of table {table:?} by hand, and the table is not \
                 watched yet: open the watched table first, or record under another prefix"
            ),
            Self::Reserved => {
                f.write_str("table \"kvwatch\" belongs to the change log: use another name")
            }
        }
    }
}

impl Error for TableError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Database(error) => Some(error),
            _ => None,
        }
    }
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
#[derive(Debug)]
#[non_exhaustive]
pub enum RecordChangeError {
    /// The key belongs to a watched table, which would differ from what its watchers see.
    Watched {
        /// The change.
        change: Change,
    },
    /// The database could not be read.
    Database(StoreError),
}

impl fmt::Display for RecordChangeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Watched { change } => write!(
                f,
                "key {:?} belongs to a watched table: change the table, or record under another prefix",
                change.key()
            ),
            Self::Database(_) => f.write_str("the database could not be read"),
        }
    }
}

impl Error for RecordChangeError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        match self {
            Self::Watched { .. } => None,
            Self::Database(error) => Some(error),
        }
    }
}

impl From<StoreError> for RecordChangeError {
    fn from(error: StoreError) -> Self {
        Self::Database(error)
    }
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
