//! Watches for PostgreSQL 15 and later: the current rows of tables, and each commit that changes them.
//!
//! ```no_run
//! use kvwatch_postgres::{Watched, table};
//!
//! let (hub, _driver) = Watched::open("postgres://app@db/shop")?.table("settings")?.spawn()?;
//! for event in &mut hub.watch(table("settings"))? {
//!     println!("{:?}", event?);
//! }
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! A driver watches current state: each start reads the tables anew, and refuses the bookmarks of an earlier run. A
//! [`Slot`] instead keeps every change, also while nothing follows. Neither needs an async runtime or a system library.
//!
//! | to | use |
//! | --- | --- |
//! | prepare tables for following each commit | [`Watched::install`], [`Watched::remove`] |
//! | do that in a migration | [`Watched::install_sql`], [`Watched::remove_sql`] |
//! | find out what the server still needs | [`Watched::status`] |
//! | work on a server with default settings | [`Watched::or_poll`] |
//! | read what an event carries | [`Row`], [`RowKey`], [`decode`] |
//! | keep a copy of tables in memory | [`Driver::mirror`] |
//! | receive the rows of a table, and then its changes, as a type of yours | [`Driver::watch_table`] |
//! | read your own writes | [`Driver::sync`] |
//! | handle each change at least once, as for an outbox | [`Watched::slot`] |
//! | leave out secrets | [`Watched::table_columns`], or `GRANT SELECT (a, b)` |
//!
//! See [the guide](https://github.com/kvwatch/kvwatch/blob/main/docs/command/postgres.md) and
//! [the reference](https://github.com/kvwatch/kvwatch/blob/main/docs/command/reference/postgres.md).
//!
//! # How it works
//!
//! The follower works in rounds, on an ordinary connection and a replication connection:
//!
//! 1. It takes a fingerprint of the catalog, and reads the columns, keys and publications.
//! 2. It waits for the running transactions, creates a temporary slot, and starts its `pgoutput` stream. It never uses
//!    the slot's own snapshot, which can damage tables on unpatched servers.
//! 3. It waits for the running transactions again, because a commit from before the slot may still be invisible.
//! 4. It copies the tables on the server, fetches that copy, and notes which transactions that read sees.
//! 5. It checks the fingerprint, and publishes the difference from its copy of the rows, after a lag that heals.
//! 6. It publishes each later transaction as a revision, once other sessions can see it. It checks the fingerprint each
//!    second, and whenever the stream describes a table.
//! 7. Each check also notes the time and the server's flushed position. Once the published rows have passed that
//!    position, the source's age counts from that time.
//!
//! After a migration of only some tables, it keeps the slot, and repeats steps 1, 4 and 5 for those. The stream brings
//! the other tables to the same snapshot, unless its backlog costs more than reading them.
//!
//! Any other doubt ends the round, and the next one starts from nothing. That one recovery covers crashes, restores,
//! failovers and lost slots. Polling repeats steps 1 and 4 for the rows whose hashes have changed. Where it is
//! allowed, it also bridges the waits of steps 2 and 3.
//!
//! Each wait also checks the fingerprint, and the log that the slot holds back. If step 1 finds that the role may no
//! longer read a published column, the source is refused, and step 5 starts a new hub instead.

#![forbid(unsafe_code)]

mod catalog;
mod connection;
mod constants;
mod copy;
mod driver;
mod encode;
mod error;
mod follow;
mod pgoutput;
mod plan;
mod report;
mod script;
mod slot;
mod table_watcher;
mod thread;
mod upkeep;
mod warning;
mod watched;

pub use driver::Driver;
pub use error::{Error, Obstacle};
pub use kvwatch_rows::{Row, RowKey, decode, table};
#[doc(hidden)]
pub use plan::Safeguards;
pub use report::{Mode, Report, TableReport};
pub use slot::{Consumer, LoadProgress, Slot, SlotEvent, SlotMonitor, SlotReport};
pub use table_watcher::{RowEvent, RowsError, TableWatcher};
pub use watched::Watched;
