//! Short hashes of a segment's keys, for watchers of one key that catch up.
//!
//! A scan of the keys misses the CPU's cache at each record. The watchers of a crowd scan the same few bytes instead.
//!
//! The hashes are not part of [`Records`], because clippy would then warn users that an `Event` is a mutable key.

use std::hash::BuildHasher;
use std::sync::{Arc, OnceLock};

use foldhash::quality::FixedState;

use crate::log::records::Records;

/// A scan of keys costs roughly this many times as much as a scan of their hashes.
const SPEEDUP: usize = 64;

/// Empty until the first search, so publishing hashes nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyHashes(Arc<OnceLock<Box<[u16]>>>);

impl KeyHashes {
    /// The cost of the next search, in scanned records.
    pub(crate) fn cost(&self, records: &Records) -> usize {
        match self.0.get() {
            Some(hashes) => hashes.len().div_ceil(SPEEDUP),
            None => records.len(),
        }
    }

    /// The indexes of the records that may have this key, in order. Each call must pass the same records.
    pub(crate) fn candidates(&self, records: &Records, key: &[u8]) -> impl Iterator<Item = usize> {
        let keys = records.iter().map(|record| records.key(record));
        let hashes = self.0.get_or_init(|| keys.map(hash).collect());
        let wanted = hash(key);
        (0..hashes.len()).filter(move |&nth| hashes[nth] == wanted)
    }
}

fn hash(key: &[u8]) -> u16 {
    FixedState::default().hash_one(key) as u16
}
