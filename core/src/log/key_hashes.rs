//! Short hashes of a segment's keys, for watchers of one key that catch up.
//!
//! A scan of the keys misses the CPU's cache at each record. The watchers of a crowd scan the same few bytes instead.

use std::hash::BuildHasher;
use std::sync::OnceLock;

use foldhash::quality::FixedState;

/// Empty until the first search, so publishing costs nothing.
#[derive(Debug, Default)]
pub(crate) struct KeyHashes(OnceLock<Box<[u16]>>);

impl KeyHashes {
    /// The indexes of the `keys` that may equal `wanted`. Each call must pass the same keys.
    pub(crate) fn candidates<'k>(
        &self,
        keys: impl ExactSizeIterator<Item = &'k [u8]>,
        wanted: &[u8],
    ) -> impl Iterator<Item = usize> {
        let count = keys.len();
        let hashes = self.0.get_or_init(|| keys.map(hash).collect());
        debug_assert_eq!(hashes.len(), count);
        let wanted = hash(wanted);
        (0..hashes.len()).filter(move |&nth| hashes[nth] == wanted)
    }
}

fn hash(key: &[u8]) -> u16 {
    FixedState::default().hash_one(key) as u16
}
