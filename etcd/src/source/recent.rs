//! The most recent puts, from which the source derives its *newest keys*.
//!
//! The newest keys are the existing keys with the highest `mod_revision`. The source compares them with etcd's to
//! detect a restored backup. A put is *current* until its key is overwritten or deleted.
//!
//! For example, after a put of `a` at revision 2 and a put of `b` at 3, the newest key is `b`. If `b` is deleted,
//! the newest key is `a` again. That is why older puts are remembered too.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;
use kvwatch::Revision;

use super::copies::own;
use super::prints::{KeysPrint, hash_key};
use crate::wire::mvccpb::KeyValue;

/// The number of puts that are remembered.
const CAPACITY: usize = 1_024;

/// Every current put with a revision above `floor`.
#[derive(Debug, Default)]
pub(super) struct RecentPuts {
    floor: Revision,
    /// Ordered by revision. `None` marks a put that is no longer current, and is never the last entry.
    puts: VecDeque<(Revision, Option<Put>)>,
}

#[derive(Debug)]
struct Put {
    key: Bytes,
    hash: u64,
}

impl RecentPuts {
    /// Creates an empty record. The caller must add every current put above `floor`.
    pub(super) fn after(floor: Revision) -> Self {
        Self {
            floor,
            puts: VecDeque::new(),
        }
    }

    pub(super) fn put(&mut self, kv: &KeyValue) {
        if self.puts.len() == CAPACITY {
            self.floor = self.puts[0].0;
            // Evict the oldest revision as a whole. The hash of only some of its keys would not match etcd's.
            while self.puts.front().is_some_and(|put| put.0 <= self.floor) {
                self.puts.pop_front();
            }
        }
        let revision = kv.mod_revision.cast_unsigned();
        // If one transaction has more puts than fit, its revision has become the floor. Skip the rest of it.
        if revision > self.floor {
            let put = Put {
                key: own(&kv.key),
                hash: hash_key(kv),
            };
            self.puts.push_back((revision, Some(put)));
        }
    }

    /// Forgets the put of a key that was overwritten or deleted. `changed` bounds the revision of that put.
    pub(super) fn forget(&mut self, key: &Bytes, changed: RangeInclusive<Revision>) {
        if changed.is_empty() {
            // The key did not exist, so it has no put to forget.
            return;
        }
        let first = self.puts.partition_point(|put| put.0 < *changed.start());
        let later = self.puts.range_mut(first..);
        for (_, put) in later.take_while(|put| changed.contains(&put.0)) {
            if put.as_ref().is_some_and(|put| put.key == key) {
                *put = None;
            }
        }
        while self.puts.back().is_some_and(|put| put.1.is_none()) {
            self.puts.pop_back();
        }
    }

    /// The revision of the newest keys, and their hash. If no current put is remembered, returns `floor + 1` and
    /// the hash of no keys: no existing key has changed at that revision or later.
    pub(super) fn last(&self) -> (Revision, KeysPrint) {
        let mut print = KeysPrint::default();
        self.last_puts().for_each(|put| print.add(put.hash));
        (self.last_revision(), print)
    }

    /// The names of the newest keys.
    pub(super) fn last_names(&self) -> Vec<Bytes> {
        self.last_puts().map(|put| put.key.clone()).collect()
    }

    fn last_revision(&self) -> Revision {
        self.puts.back().map_or(self.floor + 1, |put| put.0)
    }

    fn last_puts(&self) -> impl Iterator<Item = &Put> {
        let last = self.last_revision();
        let puts = self.puts.iter().rev().take_while(move |put| put.0 == last);
        puts.filter_map(|put| put.1.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kv(key: &str, revision: i64) -> KeyValue {
        KeyValue {
            key: key.to_owned().into(),
            mod_revision: revision,
            ..KeyValue::default()
        }
    }

    /// Whether the newest keys are `keys`, at `revision`.
    fn ends_with(recent: &RecentPuts, revision: Revision, keys: &[KeyValue]) -> bool {
        recent.last() == (revision, KeysPrint::of(keys))
    }

    #[test]
    fn the_last_put_that_holds_is_found() {
        let mut recent = RecentPuts::after(1);
        assert!(ends_with(&recent, 2, &[]));
        for kv in [kv("a", 2), kv("b", 3), kv("c", 3), kv("d", 4)] {
            recent.put(&kv);
        }
        assert!(ends_with(&recent, 4, &[kv("d", 4)]));
        recent.forget(&"d".into(), 4..=4);
        assert!(ends_with(&recent, 3, &[kv("c", 3), kv("b", 3)]));
        // Of a key whose last change is not known.
        recent.forget(&"b".into(), 0..=Revision::MAX);
        assert!(ends_with(&recent, 3, &[kv("c", 3)]));
        recent.forget(&"c".into(), 3..=3);
        recent.forget(&"a".into(), 2..=2);
        assert!(ends_with(&recent, 2, &[]));
    }

    #[test]
    fn a_revision_is_remembered_as_a_whole() {
        let mut recent = RecentPuts::after(0);
        let last = CAPACITY as i64 + 1;
        for revision in 1..=last {
            recent.put(&kv("a", revision));
        }
        assert!(ends_with(&recent, last.cast_unsigned(), &[kv("a", last)]));
        for _ in 0..CAPACITY {
            recent.put(&kv("b", last + 1));
        }
        // There are too many of them.
        recent.put(&kv("b", last + 1));
        recent.put(&kv("b", last + 1));
        assert!(ends_with(&recent, last.cast_unsigned() + 2, &[]));
    }
}
