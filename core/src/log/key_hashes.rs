//! Short hashes of a segment's keys, for watchers of a few exact keys that catch up.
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

/// The number of records from which a search by hashes is faster than a scan.
pub(crate) const MIN_SEARCHED: usize = 8;

/// The most keys that are searched by their hashes. Each takes a pass over all hashes.
pub(crate) const MAX_KEYS: usize = 8;

/// The number of hashes that are compared at once, by vector instructions.
const CHUNK: usize = 32;

/// Empty until the first search, so publishing hashes nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyHashes(Arc<OnceLock<Box<[u16]>>>);

impl KeyHashes {
    /// The most bytes that the hashes take, for this many segments with this many events in all.
    pub(crate) fn max_bytes(segments: usize, events: usize) -> usize {
        let header = 2 * size_of::<usize>() + size_of::<OnceLock<Box<[u16]>>>();
        segments.min(events / MIN_SEARCHED) * header + events * size_of::<u16>()
    }

    /// The cost of the next search, in scanned records.
    pub(crate) fn cost(&self, records: &Records) -> usize {
        match self.0.get() {
            Some(hashes) => hashes.len().div_ceil(SPEEDUP),
            None => records.len(),
        }
    }

    /// Calls `found` with the index of each record that may have this key. Each call must pass the same records.
    pub(crate) fn for_each_candidate(
        &self,
        records: &Records,
        key: &[u8],
        mut found: impl FnMut(usize),
    ) {
        let keys = records.iter().map(|record| records.key(record));
        let hashes = self.0.get_or_init(|| keys.map(hash).collect());
        let wanted = hash(key);
        for (number, chunk) in hashes.chunks(CHUNK).enumerate() {
            if !chunk.contains(&wanted) {
                continue;
            }
            for (nth, own) in chunk.iter().enumerate() {
                if *own == wanted {
                    found(number * CHUNK + nth);
                }
            }
        }
    }
}

fn hash(key: &[u8]) -> u16 {
    FixedState::default().hash_one(key) as u16
}
