//! Who chooses the revisions: the store or the engine.

use std::sync::atomic::Ordering::{Acquire, Release};

use crate::sync::AtomicU64;

/// Who has chosen the revisions so far. An engine only moves down this list.
///
/// The revision of a read of the store is comparable with those of events only if the store has chosen all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Numbering {
    /// Nothing has been published yet.
    Unknown,
    /// The store passes its own revisions.
    Store,
    /// The engine has assigned revisions, but only to single changes.
    EngineForChanges,
    /// The engine has assigned a revision to a transaction of several changes.
    EngineForTransactions,
}

/// The publisher sets this before it claims a revision, so whoever has seen a revision also sees who chose it.
#[derive(Debug)]
pub(crate) struct SharedNumbering(AtomicU64);

impl SharedNumbering {
    pub(crate) fn new() -> Self {
        Self(AtomicU64::new(Numbering::Unknown as u64))
    }

    pub(crate) fn get(&self) -> Numbering {
        match self.0.load(Acquire) {
            0 => Numbering::Unknown,
            1 => Numbering::Store,
            2 => Numbering::EngineForChanges,
            _ => Numbering::EngineForTransactions,
        }
    }

    pub(crate) fn set(&self, numbering: Numbering) {
        self.0.store(numbering as u64, Release);
    }
}
