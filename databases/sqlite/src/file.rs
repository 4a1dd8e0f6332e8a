//! The database file: connections to it, the files beside it, and who follows it.
//!
//! With a rollback journal, connections are read-only, so no read can roll a journal back. Only [`write()`] opens
//! another kind, under the [`dot_lock`].

mod connection;
pub(crate) mod dot_lock;
mod followers;
pub(crate) mod headers;
mod identity;
mod lock;
pub(crate) mod migration_lock;
mod paths;
mod read;
pub(crate) mod version;
mod wal;
pub(crate) mod witness;
mod write;

pub(crate) use self::{connection::*, followers::*, identity::*, paths::*, read::*, write::*};
