//! The errors of this crate.

use std::io;
use std::path::PathBuf;

use kvwatch::{BuildError, Revision, WatchError};
use rusqlite::types::FromSqlError;

/// The reason for which a database cannot be watched, or is not watched any more.
///
/// ```
/// use kvwatch_sqlite::{Error, Watched};
///
/// # let folder = tempfile::tempdir()?;
/// let path = folder.path().join("app.db");
/// rusqlite::Connection::open(&path)?.execute_batch("CREATE TABLE notes(text)")?;
/// let refused = Watched::open(&path)?.table("notes").unwrap_err();
/// assert!(matches!(refused, Error::NoPrimaryKey { .. }));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// SQLite failed.
    #[error("SQLite failed to {doing}: {source}")]
    Sqlite {
        /// What the crate was doing.
        doing: &'static str,
        /// The error of SQLite.
        source: rusqlite::Error,
    },
    /// The file that marks a followed database cannot be used.
    #[error("{}: {source}", .path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The database is in memory, or temporary. Only its own connection sees it.
    #[error("the database is in memory, where no other connection can follow it: open a file")]
    NotAFile,
    /// The database has no such table.
    #[error("the database has no table `{table}`: create it before it is watched")]
    NoSuchTable {
        /// The name that was asked for.
        table: String,
    },
    /// The name belongs to a view, a virtual table or its shadow table, or a table of SQLite or of this crate.
    #[error("`{table}` is {kind}, and only ordinary tables can be watched")]
    NotATable {
        /// The name that was asked for.
        table: String,
        /// What it is.
        kind: &'static str,
    },
    /// The table has neither a primary key nor a unique index on `NOT NULL` columns, so its rows have no lasting name.
    /// With [chosen columns](crate::Watched::table_columns), only a unique index among them counts.
    #[error(
        "table `{table}` has no primary key, which names its rows in events: declare one, such as `id INTEGER \
         PRIMARY KEY`, or create a unique index on NOT NULL columns. If you choose columns, include those of the key"
    )]
    NoPrimaryKey {
        /// The table.
        table: String,
    },
    /// The table has more columns than a log can hold.
    #[error(
        "table `{table}` has {columns} columns, too many for the log: choose some with Watched::table_columns"
    )]
    TooManyColumns {
        /// The table.
        table: String,
        /// The number of its columns.
        columns: usize,
    },
    /// No table of this database is watched.
    #[error(
        "no table of the database is watched: name one with Watched::table, or call Watched::remove"
    )]
    NothingWatched,
    /// The connection belongs to another database than the driver, or to one that is not watched.
    #[error("the connection belongs to another database than the driver: open the same file")]
    OtherDatabase,
    /// A program follows the database, so the log cannot be removed or migrated.
    #[error("a program follows the database: stop its driver and try again")]
    InUse,
    /// A later release of this crate has written the log.
    #[error(
        "the log has format {found}, and this release reads format {known}: use a later release of \
         kvwatch-sqlite"
    )]
    Format {
        /// The number of its format.
        found: i64,
        /// The number that this release reads.
        known: i64,
    },
    /// The file was replaced, or went back to an older state, while it was followed. All watchers were ended
    /// with [`SourceReset`](kvwatch::EndReason::SourceReset). Open it again.
    #[error(
        "the database was replaced or restored while it was followed, after revision {published}: open it \
         again"
    )]
    Replaced {
        /// The revision that was published last.
        published: Revision,
    },
    /// The engine was refused its options.
    #[error(transparent)]
    Build(#[from] BuildError),
    /// The watch was refused.
    #[error(transparent)]
    Watch(#[from] WatchError),
    /// The driver has stopped.
    #[error("the driver has stopped")]
    Stopped,
    /// The tables are too large for the read-only mode: see [`ReadOnly::max_bytes`](crate::ReadOnly::max_bytes).
    #[error(
        "with table `{table}`, the watched rows exceed the {limit} bytes that the read-only mode keeps in \
         memory: raise ReadOnly::max_bytes, or use Watched"
    )]
    TooLarge {
        /// The table in which the limit was reached.
        table: String,
        /// The limit for all tables together, in bytes.
        limit: usize,
    },
    /// The table has no such column.
    #[error("table `{table}` has no column `{column}`: create it, or leave it out")]
    NoSuchColumn {
        /// The table.
        table: String,
        /// The name that was asked for.
        column: String,
    },
    /// A table with [chosen columns](crate::Watched::table_columns) is missing, and all columns of a new table were
    /// asked for. If it is the same table under a new name, the columns that were left out would reach the log.
    #[error(
        "table `{missing}` has chosen columns and is missing, so `{table}` may be its new name: choose the \
         columns with Watched::table_columns, or give the choice up with Watched::unwatch_table"
    )]
    MaybeRenamed {
        /// The missing table.
        missing: String,
        /// The new table.
        table: String,
    },
    /// Reading the column needs a function or a collation that only the application has.
    #[error(
        "column `{column}` of table `{table}` needs a function or a collation of the application: leave it \
         out or make it STORED, or if it is the key, give the table a rowid"
    )]
    Unreadable {
        /// The table.
        table: String,
        /// A column of the primary key, or one that was asked for.
        column: String,
    },
    /// The read-only mode was asked for a table whose columns were chosen.
    #[error(
        "table `{table}` has chosen columns, and the read-only mode would show all: use Watched"
    )]
    HasChosenColumns {
        /// The table.
        table: String,
    },
    /// A migration has dropped or renamed a watched table, or has left it without a key. The source is stale until the
    /// table is back or unwatched. Mirrors keep its last rows, and the changes of other tables keep arriving. A program
    /// that has named only other tables stays live. If a successful `kvwatch migrate` has dropped the table, only
    /// programs that name it get this error.
    #[error(
        "table `{table}` {reason}: undo that, or unwatch it if it is installed (`kvwatch remove FILE --table NAME` or \
         Watched::unwatch_table), and leave it out of the next start"
    )]
    #[non_exhaustive]
    TableLost {
        /// The name under which it is watched.
        table: String,
        /// What has happened to it.
        reason: &'static str,
    },
}

/// A lasting [`Error::TableLost`], which a follower reports after each poll.
#[derive(Clone, Debug)]
pub(crate) struct LostTable {
    table: String,
    reason: &'static str,
}

impl LostTable {
    /// `cause` is the error of looking the table up.
    pub(crate) fn new(table: &str, cause: &Error) -> Self {
        let reason = match cause {
            Error::NoPrimaryKey { .. } => {
                "has lost its primary key, or the unique index that was its key"
            }
            Error::TooManyColumns { .. } => "no longer has few enough columns for the log",
            Error::Unreadable { .. } => {
                "no longer has a key that is readable without the application"
            }
            _ => return Self::missing(table),
        };
        Self::because(table, reason)
    }

    pub(crate) fn missing(table: &str) -> Self {
        Self::because(table, "was dropped or renamed")
    }

    pub(crate) fn because(table: &str, reason: &'static str) -> Self {
        let table = table.to_owned();
        Self { table, reason }
    }
}

impl From<LostTable> for Error {
    fn from(LostTable { table, reason }: LostTable) -> Self {
        Self::TableLost { table, reason }
    }
}

impl Error {
    /// Whether the same call may succeed later, as after a lock or a full disk.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::File { source, .. } => source.kind() != std::io::ErrorKind::InvalidData,
            _ => matches!(
                self,
                Self::Sqlite { .. } | Self::InUse | Self::TableLost { .. }
            ),
        }
    }
}

/// Says what SQLite was asked to do.
pub(crate) trait Doing<T> {
    fn doing(self, doing: &'static str) -> Result<T, Error>;
}

impl<T> Doing<T> for rusqlite::Result<T> {
    fn doing(self, doing: &'static str) -> Result<T, Error> {
        self.map_err(|source| Error::Sqlite { doing, source })
    }
}

/// A row or one of its columns cannot be read as asked for.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ReadError(pub(crate) Reason);

#[derive(Debug, thiserror::Error)]
pub(crate) enum Reason {
    #[error("the value is not a row: {0}")]
    NotARow(#[source] serde_json::Error),
    #[error("there is no column {0}")]
    Missing(String),
    #[error("column {0} has another type than asked for: {1}")]
    WrongType(String, #[source] FromSqlError),
}
