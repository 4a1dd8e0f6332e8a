//! The change log of a watched database: its records, its retention and its replay.
//!
//! This is the base of `kvwatch-redb`, and of crates for other databases. Programs use those. To add a
//! database, implement [`LogDatabase`] for it, and commit through a [`ChangeLog`]. The page on
//! [databases](https://github.com/kvwatch/kvwatch/blob/main/docs/library/databases.md) shows how.
#![forbid(unsafe_code)]

mod change;
mod commits;
mod database;
mod entry;
mod epochs;
mod error;
pub mod key;
mod limits;
mod lineage;
mod log;
mod options;
mod positions;
mod publishing;
mod record;
mod replay;
mod retain;
mod retention;
mod rows;
mod source;
mod syncs;
mod transaction;
mod unsynced;
mod worker;

pub use database::{LogDatabase, Rows, RowsMut, VisitRow};
pub use entry::{Appended, Entry};
pub use error::{CommitError, OpenError, ReadError};
pub use log::ChangeLog;
pub use options::Options;
pub use positions::{LogPositions, PositionError, store_position};
pub use record::RecordError;
pub use retention::Retention;
pub use rows::last_revision;
pub use source::Handle;
pub use transaction::{TooLarge, Transaction};
