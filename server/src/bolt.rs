//! The file of bbolt, in which etcd keeps its data and its snapshots.
//!
//! ```text
//!   page 0, 1   meta: where the newest tree begins, behind a checksum
//!   page 2 ..   trees of keys, one for each bucket
//!               free pages, and their list
//!   last page   the names of the buckets
//! ```
//!
//! A file is written from its start to its end, with one node of each level in memory. It is read node by
//! node, in any layout, and nothing in it is trusted.

mod layout;
mod meta;
mod node;
mod page;
mod read;
#[cfg(test)]
mod tests;
mod write;

pub(crate) use self::layout::{Extent, Layout};
pub(crate) use self::read::{Bucket, Reader, Source, Visit};
pub(crate) use self::write::{Output, Writer};
