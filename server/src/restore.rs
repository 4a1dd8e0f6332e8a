//! Snapshots of etcd on their way in.
//!
//! ```text
//!   args    the command line of `restore`
//!     make    a new store from a snapshot
//!       site    its directory
//!   check   what is in a snapshot or a store
//!     input     the file of a snapshot, and its hash
//!       wal       writes that the file lacks
//!         effect    whether they changed anything
//!       contents  what etcd keeps in its buckets
//! ```

mod args;
mod check;
mod contents;
mod effect;
mod input;
mod make;
mod site;
mod wal;

pub(crate) use self::args::{RestoreArgs, run};
pub(crate) use self::check::check;
