//! The errors of this crate.

use std::error::Error as StdError;
use std::fmt;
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
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// SQLite failed.
    Sqlite {
        /// What the crate was doing.
        doing: &'static str,
        /// The error of SQLite.
        source: rusqlite::Error,
    },
    /// The file that marks a followed database cannot be used.
    File {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The database is in memory, or temporary. Only its own connection sees it.
    NotAFile,
    /// The database has no such table.
    NoSuchTable {
        /// The name that was asked for.
        table: String,
    },
    /// The name belongs to a view, a virtual table, or a table of SQLite or of this crate.
    NotATable {
        /// The name that was asked for.
        table: String,
        /// What it is.
        kind: &'static str,
    },
    /// The table has no primary key, so its rows have no lasting name.
    NoPrimaryKey {
        /// The table.
        table: String,
    },
    /// The table has more columns than a log can hold.
    TooManyColumns {
        /// The table.
        table: String,
        /// The number of its columns.
        columns: usize,
    },
    /// No table of this database is watched.
    NothingWatched,
    /// The connection belongs to another database than the driver, or to one that is not watched.
    OtherDatabase,
    /// A program follows the database, so the log cannot be removed or migrated.
    InUse,
    /// A later release of this crate has written the log.
    Format {
        /// The number of its format.
        found: i64,
        /// The number that this release reads.
        known: i64,
    },
    /// The file was replaced, or went back to an older state, while it was followed. All watchers were ended
    /// with [`SourceReset`](kvwatch::EndReason::SourceReset). Open it again.
    Replaced {
        /// The revision that was published last.
        published: Revision,
    },
    /// The engine was refused its options.
    Build(BuildError),
    /// The watch was refused.
    Watch(WatchError),
    /// The driver has stopped.
    Stopped,
    /// The tables are too large for the read-only mode: see [`ReadOnly::max_bytes`](crate::ReadOnly::max_bytes).
    TooLarge {
        /// The table in which the limit was reached.
        table: String,
        /// The limit for all tables together, in bytes.
        limit: usize,
    },
    /// The table has no such column.
    NoSuchColumn {
        /// The table.
        table: String,
        /// The name that was asked for.
        column: String,
    },
    /// A table with [chosen columns](crate::Watched::table_columns) is missing, and all columns of a new table were
    /// asked for. If it is the same table under a new name, the columns that were left out would reach the log.
    MaybeRenamed {
        /// The missing table.
        missing: String,
        /// The new table.
        table: String,
    },
    /// Reading the column needs a function or a collation that only the application has.
    Unreadable {
        /// The table.
        table: String,
        /// A column of the primary key, or one that was asked for.
        column: String,
    },
}

impl Error {
    /// Whether the same call may succeed later, as after a lock or a full disk.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Sqlite { .. } | Self::File { .. } | Self::InUse)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sqlite { doing, source } => write!(f, "SQLite failed to {doing}: {source}"),
            Self::File { path, source } => write!(f, "{}: {source}", path.display()),
            Self::NotAFile => f.write_str(
                "the database is in memory, where no other connection can follow it: open a file",
            ),
            Self::NoSuchTable { table } => write!(
                f,
                "the database has no table `{table}`: create it before it is watched"
            ),
            Self::NoSuchColumn { table, column } => write!(
                f,
                "table `{table}` has no column `{column}`: create it, or leave it out"
            ),
            Self::MaybeRenamed { missing, table } => write!(
                f,
                "table `{missing}` has chosen columns and is missing, so `{table}` may be its new name: choose the \
                 columns with Watched::table_columns, or give the choice up with Watched::unwatch_table"
            ),
            Self::Unreadable { table, column } => write!(
                f,
                "column `{column}` of table `{table}` needs a function or a collation of the application: leave it \
                 out or make it STORED, or if it is the key, give the table a rowid"
            ),
            Self::NotATable { table, kind } => write!(
                f,
                "`{table}` is {kind}, and only ordinary tables can be watched"
            ),
            Self::NoPrimaryKey { table } => write!(
                f,
                "table `{table}` has no primary key, which names its rows in events: declare one, such as \
                 `id INTEGER PRIMARY KEY`"
            ),
            Self::TooManyColumns { table, columns } => write!(
                f,
                "table `{table}` has {columns} columns, too many for the log: choose some with Watched::table_columns"
            ),
            Self::NothingWatched => {
                f.write_str("no table of the database is watched: name one with Watched::table, or call Watched::remove")
            }
            Self::OtherDatabase => f.write_str(
                "the connection belongs to another database than the driver: open the same file",
            ),
            Self::InUse => {
                f.write_str("a program follows the database: stop its driver and try again")
            }
            Self::Format { found, known } => write!(
                f,
                "the log has format {found}, and this release reads format {known}: use a later release of \
                 kvwatch-sqlite"
            ),
            Self::Replaced { published } => write!(
                f,
                "the database was replaced or restored while it was followed, after revision {published}: \
                 open it again"
            ),
            Self::Build(error) => error.fmt(f),
            Self::Watch(error) => error.fmt(f),
            Self::TooLarge { table, limit } => write!(
                f,
                "with table `{table}`, the watched rows exceed the {limit} bytes that the read-only mode keeps in \
                 memory: raise ReadOnly::max_bytes, or use Watched"
            ),
            Self::Stopped => f.write_str("the driver has stopped"),
        }
    }
}

impl StdError for Error {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match self {
            Self::Sqlite { source, .. } => Some(source),
            Self::File { source, .. } => Some(source),
            Self::Build(error) => error.source(),
            Self::Watch(error) => error.source(),
            _ => None,
        }
    }
}

impl From<BuildError> for Error {
    fn from(error: BuildError) -> Self {
        Self::Build(error)
    }
}

impl From<WatchError> for Error {
    fn from(error: WatchError) -> Self {
        Self::Watch(error)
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

/// The bytes are not the key of a row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyError {
    key: String,
}

impl KeyError {
    pub(crate) fn new(key: &[u8]) -> Self {
        Self {
            key: String::from_utf8_lossy(key).into_owned(),
        }
    }
}

impl fmt::Display for KeyError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} is not the key of a row, which has the form table/key",
            self.key
        )
    }
}

impl StdError for KeyError {}

/// A row or one of its columns cannot be read as asked for.
#[derive(Debug)]
pub struct ReadError {
    reason: Reason,
}

#[derive(Debug)]
enum Reason {
    NotARow(serde_json::Error),
    Missing(String),
    WrongType(String, FromSqlError),
}

impl ReadError {
    pub(crate) fn not_a_row(error: serde_json::Error) -> Self {
        let reason = Reason::NotARow(error);
        Self { reason }
    }

    pub(crate) fn missing(column: String) -> Self {
        let reason = Reason::Missing(column);
        Self { reason }
    }

    pub(crate) fn wrong_type(column: String, error: FromSqlError) -> Self {
        let reason = Reason::WrongType(column, error);
        Self { reason }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            Reason::NotARow(error) => write!(f, "the value is not a row: {error}"),
            Reason::Missing(column) => write!(f, "there is no column {column}"),
            Reason::WrongType(column, error) => {
                write!(
                    f,
                    "column {column} has another type than asked for: {error}"
                )
            }
        }
    }
}

impl StdError for ReadError {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        match &self.reason {
            Reason::NotARow(error) => Some(error),
            Reason::WrongType(_, error) => Some(error),
            Reason::Missing(_) => None,
        }
    }
}
