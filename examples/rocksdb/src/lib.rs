//! Durable watches on RocksDB, for concurrent writers and for a Raft state machine.
//!
//! The change log is a column family, written in the same `WriteBatch` as the data. Copy these files into your
//! store. `docs/library/raft-log.md` explains them.

mod batch;
mod database;
mod store;

pub use batch::Command;
pub use database::Rocks;
pub use store::Store;
