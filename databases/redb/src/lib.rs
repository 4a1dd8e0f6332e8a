//! Watches for [redb](https://docs.rs/redb): every committed change, in order, also after a restart.
//!
//! ```
//! use kvwatch_redb::{Options, WatchedDatabase};
//! use redb::{Database, TableDefinition};
//!
//! const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
//!
//! # let folder = tempfile::tempdir()?;
//! # let path = folder.path().join("app.redb");
//! let (database, hub) = WatchedDatabase::open(Database::create(path)?, Options::new())?;
//! let mut watcher = hub.watch("settings/port")?;
//!
//! let write = database.begin_write()?;
//! write.open_watched_table(SETTINGS)?.insert("port", "80")?;
//! write.commit()?;
//! assert_eq!(watcher.recv()?.value().unwrap(), "80");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! The [`Hub`](kvwatch::Hub) works with everything that [`kvwatch`] offers: watchers for threads and tasks,
//! mirrors, subscriptions, work queues. [`WatchedDatabase`] says what is guaranteed, and the
//! [reference](https://github.com/kvwatch/kvwatch/blob/main/docs/library/reference/redb.md) compares durability settings.
//!
//! This crate takes redb 5, and re-exports it as [`redb`]. The feature `redb` of `kvwatch` is unrelated: it only
//! stores the positions of subscriptions in a plain database. Use [`WatchedDatabase::positions`] instead.
#![forbid(unsafe_code)]

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
mod readme {}

mod content;
mod database;
mod entry;
mod error;
mod guards;
pub mod key;
mod recorder;
mod registry;
mod store;
mod stored;
mod table;
mod transaction;
mod watcher;

pub use content::TableReader;
pub use database::WatchedDatabase;
pub use entry::{Entry, OccupiedEntry, VacantEntry};
pub use error::{CommitError, OpenError, RecordChangeError, TableError, WatchTableError};
pub use guards::{ExtractIf, ValueMut};
pub use key::{WatchKey, selector, table_key, watched_key};
pub use kvwatch_log::{Options, Retention};
/// The version of redb whose types this crate takes.
pub use redb;
pub use store::{RedbStore, StoreError, revision};
pub use stored::Stored;
pub use table::WatchedTable;
pub use transaction::WriteTransaction;
pub use watcher::{TableEvent, TableWatchError, TableWatcher};

/// The positions of subscriptions: from [`WatchedDatabase::positions`].
pub type Positions = kvwatch_log::LogPositions<RedbStore>;
