//! Fingerprints: hashes by which the source recognizes events and keys that it has seen before.
//!
//! For example, a resumed watch sends revision 7 again. If its [`Print`] equals the remembered one, the events are
//! a harmless repeat. If not, etcd's history may have been replaced. A [`KeysPrint`] does the same for keys that
//! the source reads.

use std::collections::VecDeque;
use std::hash::{DefaultHasher, Hash, Hasher};

use kvwatch::Revision;
use rapidhash::v3::{RapidSecrets, RapidStreamHasherV3};

use crate::wire::mvccpb::{Event, KeyValue, event::EventType};

/// The number of revisions to remember. It covers the repeats that etcd sends after its own recoveries.
const CAPACITY: usize = 1_024;

/// The fingerprint of one revision's events. It is never stored, so the hash function may change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Print {
    hash: u64,
    /// Whether an event is a delete. A compaction at this revision may remove those.
    pub(super) has_delete: bool,
}

impl Print {
    pub(super) fn of(events: &[Event]) -> Self {
        let mut hasher = DefaultHasher::new();
        let mut has_delete = false;
        for event in events {
            let is_delete = event.r#type == i32::from(EventType::Delete);
            has_delete |= is_delete;
            (event.r#type, event.kv.as_ref().map(hash_key)).hash(&mut hasher);
        }
        Self {
            hash: hasher.finish(),
            has_delete,
        }
    }
}

/// The fingerprint of a set of keys and values, independent of their order. It is stored in a
/// [`Cursor`](super::Cursor), so its computation must never change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeysPrint(pub(super) u64);

impl KeysPrint {
    pub(super) fn of<'a>(keys: impl IntoIterator<Item = &'a KeyValue>) -> Self {
        let mut print = Self::default();
        keys.into_iter().for_each(|kv| print.add(hash_key(kv)));
        print
    }

    pub(super) fn add(&mut self, hash: u64) {
        self.0 = self.0.wrapping_add(hash);
    }
}

/// The seed must never change, because stored cursors contain these hashes.
static SECRETS: RapidSecrets = RapidSecrets::seed(0);

/// Hashes a key with its value and all of its metadata.
pub(super) fn hash_key(kv: &KeyValue) -> u64 {
    let numbers = [kv.create_revision, kv.mod_revision, kv.version, kv.lease];
    let mut hasher = RapidStreamHasherV3::new(&SECRETS);
    hasher.write(&(kv.key.len() as u64).to_le_bytes());
    hasher.write(&kv.key);
    hasher.write(&kv.value);
    for number in numbers {
        hasher.write(&number.to_le_bytes());
    }
    hasher.finish()
}

/// The fingerprints of the last revisions that had events, oldest first.
#[derive(Debug, Default)]
pub(super) struct Prints {
    last: VecDeque<(Revision, Print)>,
}

impl Prints {
    pub(super) fn push(&mut self, revision: Revision, print: Print) {
        if self.last.len() == CAPACITY {
            self.last.pop_front();
        }
        self.last.push_back((revision, print));
    }

    pub(super) fn last(&self) -> Option<(Revision, Print)> {
        self.last.back().copied()
    }

    /// Whether the record goes back to `revision`. If so, a published revision without an entry had no events.
    pub(super) fn covers(&self, revision: Revision) -> bool {
        let first = self.last.front();
        first.is_some_and(|first| first.0 <= revision)
    }

    pub(super) fn get(&self, revision: Revision) -> Option<Print> {
        let index = self.last.partition_point(|entry| entry.0 < revision);
        let entry = self.last.get(index).filter(|entry| entry.0 == revision)?;
        Some(entry.1)
    }
}
