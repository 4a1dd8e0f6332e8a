//! Watches for SQLite: every committed change of a table, in order, whoever wrote it.
//!
//! ```
//! use kvwatch_sqlite::{Row, Watched, table};
//!
//! # let folder = tempfile::tempdir()?;
//! # let path = folder.path().join("app.db");
//! # let python = rusqlite::Connection::open(&path)?;
//! # python.execute_batch("CREATE TABLE settings(name TEXT PRIMARY KEY, value)")?;
//! let (hub, _driver) = Watched::open(&path)?.table("settings")?.spawn()?;
//! let mut settings = hub.watch(table("settings"))?;
//! // A program in any language runs: INSERT INTO settings VALUES('port', 80)
//! # python.execute("INSERT INTO settings VALUES('port', 80)", [])?;
//! let event = settings.recv()?;
//! assert_eq!(event.key(), "settings/port");
//! assert_eq!(event.value().unwrap(), r#"{"name":"port","value":80}"#);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Triggers record each change in the transaction of its writer, and a [`Driver`] publishes what was committed. The
//! [`Hub`](kvwatch::Hub) is that of [`kvwatch`]: watchers, streams, subscriptions and mirrors work on it unchanged,
//! and go on after a restart without a line of code.
//!
//! | to | use |
//! | --- | --- |
//! | read what an event carries | [`Row`], [`RowKey`] |
//! | commit as one revision, and publish at once | [`Driver::begin`] |
//! | keep a copy of tables in memory | [`Driver::mirror`] |
//! | receive the rows of a table, and then its changes, as a type of yours | [`Driver::watch_table`] |
//! | keep blobs and secrets out of the log | [`Watched::table_columns`] |
//! | watch small tables without writing to the database | [`ReadOnly`] |
//! | handle each event exactly once | [`SqlitePositions`] |
//! | run a migration that the triggers are in the way of | [`Driver::suspend`] |
//! | end all watchers, while threads share the driver | [`Driver::shutdown`] |
//! | stop watching a table | [`Watched::unwatch_table`] |
//! | remove everything that this crate has added | [`Watched::remove`] |
//!
//! # Revisions
//!
//! A revision is one or more whole transactions: those that were committed between two polls of a driver. Every
//! program that follows the file gets the same ones. A commit through [`Driver::begin`] is a revision of its own. A
//! revision above a million changes or 256 MiB becomes a lag, unless [`Watched::retention`] names higher limits.
//!
//! # SQLite
//!
//! Feature `bundled` builds SQLite with the program. Without it, the system's library is used. A program can have one
//! version of `rusqlite` only; this crate works with 0.32 to 0.44, and re-exports the one that it uses.
//!
//! [The guide](https://github.com/kvwatch/kvwatch/blob/main/docs/command/sqlite.md) helps you choose a mode. Its references say
//! what holds after a power cut, what the triggers cost, and which changes they do not see.
//!
//! # How it works
//!
//! - Triggers log each row as it is in the table at that moment, so the last entry for a key is its state, in whatever
//!   order the triggers fire. `BEFORE` triggers record the rows that a `REPLACE` may delete.
//! - Followers avoid writing to the watched file, because that would make the application's read-then-write transactions
//!   fail. The triggers trim the log, and followers agree on revision boundaries in a second database next to it.
//! - A row number is used twice only after a restore or a power cut, which take the positions in the database back too. A
//!   random mark in each row exposes that to the boundaries and bookmarks outside. Any other `DELETE` raises the log's floor.
//!   If the triggers were gone meanwhile, the repair's gap row comes after every position in the database. The boundaries
//!   do not apply to a backup with a lower floor.
//! - Followers compare `schema_version` with the schema changes that they can see, and treat any surplus as a possible
//!   loss. A repair replaces the triggers and appends a gap row, which watchers receive as a lag.
//! - A table's logged rows count only once a check has proven that it has kept its names. Its watchers get a lag in place
//!   of the others. The repair records their range, for replays.
//! - Read-only mode polls `stat` on the database and its WAL, and opens a connection only to read. It repeats each read at
//!   growing intervals, because file times are coarse and a WAL commit becomes visible after its last write.

#![forbid(unsafe_code)]

mod capture;
mod error;
mod file;
mod follow;
mod history;
mod read_only;
mod row;
#[doc(hidden)]
pub mod status;
mod upkeep;

pub use error::{Error, ReadError};
pub use follow::driver::{Driver, Suspended};
#[doc(hidden)]
pub use follow::migration::Migration;
pub use follow::reader::TableReader;
pub use follow::rows::{RowEvent, Rows, RowsError, TableWatcher};
pub use follow::transaction::Transaction;
pub use follow::watched::Watched;
pub use history::positions::SqlitePositions;
pub use kvwatch_log::Retention;
pub use kvwatch_rows::KeyError;
pub use read_only::{ReadOnly, ReadOnlyDriver};
pub use row::key::{KeyColumn, RowKey, table};
pub use row::value::Row;
pub use rusqlite;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}
