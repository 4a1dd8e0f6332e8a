//! The errors of this crate.

use std::{fmt, io};

use kvwatch::{BuildError, WatchError};

/// The reason why a database cannot be watched, or why its rows are stale. No error contains a password.
///
/// ```
/// use kvwatch_postgres::{Error, Watched};
///
/// let refused = Watched::open("postgres://app@db/shop?sslmode=maybe").unwrap_err();
/// assert!(matches!(refused, Error::Invalid { .. }));
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The connection string, a `PG` variable, a file that they name, or the name of a table cannot be used. A slot's
    /// consumer also ends with this if only a column list hides a column, or if another column takes a chosen name, because
    /// a retry could show that column.
    #[error("{reason}")]
    Invalid {
        /// The cause and its remedy.
        reason: String,
    },
    /// The server is unreachable, or the connection broke.
    #[error("cannot reach PostgreSQL at {server}: {source}")]
    Connection {
        /// The host and port, or the socket.
        server: String,
        /// The error of the system.
        source: io::Error,
    },
    /// The server does not meet the requirements: its certificate, login method, version or role.
    #[error("cannot use PostgreSQL at {server}: {reason}")]
    Unsuitable {
        /// The host and port, or the socket.
        server: String,
        /// The cause and its remedy.
        reason: String,
    },
    /// PostgreSQL refused a login or a statement.
    #[error("PostgreSQL says: {message}{}", remedy(.code, .message))]
    Server {
        /// The SQLSTATE, such as `28P01` for a wrong password.
        code: String,
        /// The server's message.
        message: String,
    },
    /// The database has no such table, or the driver does not watch it.
    #[error(
        "there is no table {table}: check the database, the schema and the role's USAGE on it, and put a name with capitals in double quotes"
    )]
    NoSuchTable {
        /// The name, with SQL's quoting.
        table: String,
    },
    /// The table exists, but cannot be watched: it lacks a primary key or a chosen column, for example.
    #[error("table {table} cannot be watched: {reason}")]
    Table {
        /// The name, with SQL's quoting.
        table: String,
        /// The cause and its remedy.
        reason: String,
    },
    /// The role may not read a column of the primary key, or a chosen column.
    #[error(
        "the role may not read column {column:?} of table {table}: run `{grant}`, or grant all columns that it may show"
    )]
    NotGranted {
        /// The name, with SQL's quoting.
        table: String,
        /// The first column that is needed and not granted.
        column: String,
        /// A statement that grants this column, or the whole table if the role may read none of its columns.
        grant: String,
    },
    /// No table was named.
    #[error("no table is watched: name at least one")]
    NothingWatched,
    /// The tables cannot be followed through a replication slot. [Polling](crate::Watched::or_poll) would work.
    #[error("cannot follow each commit, because {0}")]
    NoSlot(Obstacle),
    /// The rows exceed [`max_bytes`](crate::Watched::max_bytes).
    #[error(
        "with table {table}, the watched rows exceed the limit of {limit} bytes in memory: watch fewer tables or \
         columns, or raise the limit. By default, a slot allows 32 times as much as polling"
    )]
    TooLarge {
        /// The table in which the limit was reached.
        table: String,
        /// The limit for all tables together, in bytes.
        limit: usize,
    },
    /// The driver is about to read the tables again, or waits until it can. This heals by itself.
    #[error("reading the tables: {reason}")]
    Reloading {
        /// What happened, or which process the driver waits for.
        reason: String,
    },
    /// [`sync`](crate::Driver::sync) or [`shutdown`](crate::Driver::shutdown) did not finish in time.
    #[error("the driver did not finish in time: see its error")]
    Timeout,
    /// The driver has stopped.
    #[error("the driver has stopped")]
    Stopped,
    /// The engine or its thread could not be started.
    #[error(transparent)]
    Build(#[from] BuildError),
    /// The watch was refused.
    #[error(transparent)]
    Watch(#[from] WatchError),
    /// The rows may lack a commit that is older than [`stale_after`](crate::Watched::stale_after). This heals by itself.
    #[error(
        "the driver is behind the database: if this lasts, check the link, the server's load and a standby's replay"
    )]
    Behind,
    /// The server is a standby that is not connected to its primary.
    #[error(
        "the standby has no WAL receiver: check its connection to the primary. If it gets its log as files, add \
         `kvwatch.log_shipping = on` to its settings"
    )]
    NoWalReceiver,
    /// The driver has lost its slot, and the rows exceed the lower default limit of polling.
    #[error(
        "cannot follow each commit, because {obstacle}. Polling cannot take over: with table {table}, the watched rows \
         exceed its limit of {limit} bytes"
    )]
    #[non_exhaustive]
    TooLargeToPoll {
        /// The table in which the limit was reached.
        table: String,
        /// The limit of polling for all tables together, in bytes.
        limit: usize,
        /// Why there is no slot.
        obstacle: Obstacle,
    },
    /// A [`Slot`](crate::Slot) is missing or lost, or one of its tables has left it. No retry heals this.
    #[error("slot {slot} has missed changes, or may have, because {reason}")]
    #[non_exhaustive]
    Missed {
        /// The name of the slot.
        slot: String,
        /// The cause and its remedy.
        reason: String,
    },
    /// A [`Slot`](crate::Slot) has a consumer already.
    #[error("slot {slot} has a consumer, in PostgreSQL process {process}")]
    #[non_exhaustive]
    SlotInUse {
        /// The name of the slot.
        slot: String,
        /// The `pid` in `pg_stat_replication`.
        process: u32,
    },
}

impl Error {
    pub(crate) fn invalid(reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self::Invalid { reason }
    }

    pub(crate) fn reloading(reason: impl Into<String>) -> Self {
        let reason = reason.into();
        Self::Reloading { reason }
    }

    /// Leaves out the names of temporary files. They differ in each attempt, so each would be logged as a new failure.
    pub(crate) fn from_server(code: String, mut message: String) -> Self {
        for directory in ["pg_replslot/", "pgsql_tmp/"] {
            if let Some((before, path)) = message.split_once(directory) {
                let is_in_path = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
                message = format!(
                    "{before}{directory}...{}",
                    path.trim_start_matches(is_in_path)
                );
            }
        }
        Self::Server { code, message }
    }

    pub(crate) fn schema_changed() -> Self {
        Self::reloading("the schema has changed")
    }

    /// A message that breaks the protocol.
    pub(crate) fn malformed() -> Self {
        Self::invalid(
            "the server sent a message that PostgreSQL would not send: check the host and the port",
        )
    }

    /// Whether the server denies the login or a right.
    #[must_use]
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::NotGranted { .. })
            || matches!(self.code(), "28000" | "28P01" | "42501")
    }

    /// The SQLSTATE, or nothing if the error is not the server's.
    pub(crate) fn code(&self) -> &str {
        match self {
            Self::Server { code, .. } => code,
            _ => "",
        }
    }
}

pub(crate) const DISK_FULL: &str = "53100";

/// Joins the refusal to drop a publication and the name of its owner.
pub(crate) const OWNED_BY: &str = ", which belongs to role ";

fn remedy(code: &str, message: &str) -> &'static str {
    match code {
        "28P01" => {
            ". Check the user, and the password in the connection string, PGPASSWORD or ~/.pgpass"
        }
        "28000" => ". Check the user, sslmode, sslcert and the server's pg_hba.conf",
        "3D000" => ". Check the name of the database in the connection string",
        "42501" if message.contains("row-level") => {
            ". Follow as a role with BYPASSRLS, or as the table's owner unless row security is forced"
        }
        "42501" if message.contains(OWNED_BY) => ". Remove it as that role",
        "42501" => {
            ". Following needs USAGE on the schema and SELECT on the table. Installing needs the \
                    table's owner, with CREATE on the database"
        }
        DISK_FULL => ". Free some space on the server's disk",
        "25006" => ". Connect to the primary",
        "55P03" => ". Another session has locked the table: try again when it has finished",
        _ => "",
    }
}

/// A reason why tables can only be polled, with the statement or setting that removes it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Obstacle {
    /// A clause that can follow "because", such as "wal_level is replica".
    pub cause: String,
    /// An instruction, such as "run `ALTER ROLE app REPLICATION`".
    pub remedy: String,
}

impl Obstacle {
    pub(crate) fn new(cause: impl Into<String>, remedy: impl Into<String>) -> Self {
        let (cause, remedy) = (cause.into(), remedy.into());
        Self { cause, remedy }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.cause, self.remedy)
    }
}
