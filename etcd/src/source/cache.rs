//! The source's copy of its range, as of the cursor (the revision up to which it has every change).
//!
//! [`SourceCache`] chooses how much is kept: the number of keys, each key with its *stamp*, or the values too. A
//! stamp is a key's `create_revision` and `mod_revision`. For example, if `a` is cached with the stamp (2, 5), and
//! a list after a compaction shows (2, 8), the source has missed a put of `a`.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::RangeInclusive;

use bytes::Bytes;
use kvwatch::mirror::Snapshot;
use kvwatch::{Change, PrevValue, Revision};

use super::copies::own;
use crate::wire::mvccpb::KeyValue;

/// What a source keeps of the keys in its range: for [`EtcdSource::cache`](super::EtcdSource::cache).
///
/// ```
/// use kvwatch_etcd::source::{EtcdSource, SourceCache};
///
/// // Too many keys to keep in memory.
/// let source = EtcdSource::to(["http://10.0.0.1:2379"])
///     .prefix("sessions/")
///     .cache(SourceCache::Nothing);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SourceCache {
    /// Keep only the number of keys. If etcd compacts events that the source has not seen, watchers get a
    /// lag, and mirrors read etcd again. The source recognizes a restored backup by the number, and by the
    /// events since the start.
    Nothing,
    /// Keep the keys without their values. Such a lag then heals: the difference follows it.
    #[default]
    Keys,
    /// Keep keys and values. Mirrors and previous values then need no read of etcd.
    Values,
}

/// The revisions that identify a version of a key within one history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Stamp {
    pub(super) created: Revision,
    pub(super) changed: Revision,
}

impl Stamp {
    pub(super) fn of(kv: &KeyValue) -> Self {
        Self {
            created: kv.create_revision.cast_unsigned(),
            changed: kv.mod_revision.cast_unsigned(),
        }
    }
}

/// A hash of keys and their stamps that does not depend on their order. Audits compare it with etcd's keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest(u64);

impl Digest {
    pub(super) fn add(&mut self, key: &[u8], stamp: Stamp) {
        let mut hasher = DefaultHasher::new();
        (key, stamp).hash(&mut hasher);
        self.0 = self.0.wrapping_add(hasher.finish());
    }
}

/// The keys at the cursor. If they are only counted, lookups and iterators find nothing.
#[derive(Debug)]
pub(super) struct Cache {
    keys: Keys,
    values: Option<Snapshot>,
}

#[derive(Debug)]
enum Keys {
    Counted(u64),
    Known(BTreeMap<Bytes, Stamp>),
}

impl Cache {
    pub(super) fn new(kept: SourceCache) -> Self {
        Self {
            keys: match kept {
                SourceCache::Nothing => Keys::Counted(0),
                SourceCache::Keys | SourceCache::Values => Keys::Known(BTreeMap::new()),
            },
            values: (kept == SourceCache::Values).then(|| Snapshot::at(0)),
        }
    }

    /// The keys of a range that was counted, and not read.
    pub(super) fn counted(count: u64) -> Self {
        Self {
            keys: Keys::Counted(count),
            values: None,
        }
    }

    pub(super) fn count(&self) -> u64 {
        match &self.keys {
            Keys::Counted(count) => *count,
            Keys::Known(keys) => keys.len() as u64,
        }
    }

    fn stamps(&self) -> impl Iterator<Item = (&Bytes, &Stamp)> {
        let known = match &self.keys {
            Keys::Counted(_) => None,
            Keys::Known(keys) => Some(keys),
        };
        known.into_iter().flatten()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<Stamp> {
        match &self.keys {
            Keys::Counted(_) => None,
            Keys::Known(keys) => keys.get(key).copied(),
        }
    }

    /// The revisions at which a key may have been changed last. Empty if it does not exist.
    pub(super) fn last_change(&self, key: &[u8]) -> RangeInclusive<Revision> {
        match &self.keys {
            // Without stamps, any revision is possible.
            Keys::Counted(_) => 0..=Revision::MAX,
            Keys::Known(keys) => match keys.get(key) {
                Some(stamp) => stamp.changed..=stamp.changed,
                None => RangeInclusive::new(1, 0),
            },
        }
    }

    /// The state at the cursor, if values are kept.
    pub(super) fn values(&self) -> Option<&Snapshot> {
        self.values.as_ref()
    }

    /// The value of a key before its next change.
    pub(super) fn prev_value(&self, key: &[u8]) -> PrevValue {
        let value = self.values.as_ref().and_then(|values| values.get(key));
        match (&self.keys, value) {
            (_, Some(value)) => PrevValue::Value(value.clone()),
            (Keys::Known(keys), None) if !keys.contains_key(key) => PrevValue::Absent,
            // The key exists or may exist, but its value is not cached.
            _ => PrevValue::Unavailable,
        }
    }

    pub(super) fn digest(&self) -> Digest {
        let mut digest = Digest::default();
        self.stamps()
            .for_each(|(key, stamp)| digest.add(key, *stamp));
        digest
    }

    /// The last revision that changed a key which still exists.
    pub(super) fn newest(&self) -> Revision {
        let changed = self.stamps().map(|(_, stamp)| stamp.changed);
        changed.max().unwrap_or(0)
    }

    /// The keys that this revision has changed.
    pub(super) fn changed_at(&self, revision: Revision) -> Vec<Bytes> {
        let changed = self.stamps().filter(|(_, stamp)| stamp.changed == revision);
        changed.map(|(key, _)| key.clone()).collect()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.stamps().map(|(key, _)| key)
    }

    /// Adds a key of a list, with its value if values are kept.
    pub(super) fn add(&mut self, kv: &KeyValue, encode: fn(&KeyValue) -> Bytes) {
        if let Some(values) = &mut self.values {
            let revision = kv.mod_revision.cast_unsigned();
            values.insert_at(own(&kv.key), encode(kv), revision);
        }
        self.add_name(kv);
    }

    /// Applies a watch event, given as etcd's `kv` and the resulting `change`.
    pub(super) fn apply(&mut self, kv: &KeyValue, change: &Change) {
        if change.value().is_some() {
            self.add_name(kv);
        } else {
            match &mut self.keys {
                Keys::Counted(count) => *count = count.saturating_sub(1),
                Keys::Known(keys) => _ = keys.remove(&kv.key),
            }
        }
        if let Some(values) = &mut self.values {
            values.apply(kv.mod_revision.cast_unsigned(), [change]);
        }
    }

    /// Adds or updates a key, without its value.
    pub(super) fn add_name(&mut self, kv: &KeyValue) {
        match &mut self.keys {
            // Only a put with version 1 creates a key.
            Keys::Counted(count) => *count += u64::from(kv.version == 1),
            Keys::Known(keys) => match keys.get_mut(&kv.key) {
                Some(stamp) => *stamp = Stamp::of(kv),
                None => _ = keys.insert(own(&kv.key), Stamp::of(kv)),
            },
        }
    }

    /// Marks the cached values as current up to `revision`.
    pub(super) fn advance(&mut self, revision: Revision) {
        if let Some(values) = &mut self.values {
            values.apply(revision, []);
        }
    }
}
