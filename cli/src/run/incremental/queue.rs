//! The rows that wait for the command: those of a difference, and then the changes in the order of their commits.

use std::collections::{BTreeMap, VecDeque};
use std::mem;
use std::ops::Range;

use bytes::Bytes;
use kvwatch::Revision;

use super::ledger::Update;

pub(super) struct Change {
    pub(super) update: Update,
    pub(super) revision: Revision,
    pub(super) line: Box<[u8]>,
}

struct Entry {
    /// Its place among all changes.
    number: u64,
    change: Change,
}

/// An index counts from the first key of the difference.
#[derive(Default)]
pub(super) struct Queue {
    difference: VecDeque<Bytes>,
    changes: VecDeque<Entry>,
    /// The skipped changes of each key, in order. They stay until the command has handled a later one.
    skipped: BTreeMap<Bytes, Vec<Entry>>,
    next_number: u64,
    /// The size of the lines of all changes.
    bytes: usize,
}

impl Queue {
    pub(super) fn len(&self) -> usize {
        self.difference.len() + self.changes.len()
    }

    pub(super) fn difference_len(&self) -> usize {
        self.difference.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn key(&self, index: usize) -> &Bytes {
        match self.change(index) {
            Some(change) => &change.update.key,
            None => &self.difference[index],
        }
    }

    /// Returns `None` within the difference, and after the end.
    pub(super) fn change(&self, index: usize) -> Option<&Change> {
        let entry = self
            .changes
            .get(index.checked_sub(self.difference.len())?)?;
        Some(&entry.change)
    }

    pub(super) fn is_deleting_change(&self, index: usize) -> bool {
        self.change(index)
            .is_some_and(|change| change.update.is_delete())
    }

    /// The rows from this one to the end of its transaction, or of the difference.
    pub(super) fn rest_of_group(&self, index: usize) -> Range<usize> {
        let changes = self.change(index).map_or(0, |first| {
            self.changes
                .partition_point(|entry| entry.change.revision <= first.revision)
        });
        index..self.difference.len() + changes
    }

    pub(super) fn set_difference(&mut self, keys: Vec<Bytes>) {
        self.difference = keys.into();
    }

    pub(super) fn push(&mut self, change: Change) {
        self.bytes += change.line.len();
        let number = self.next_number;
        self.next_number += 1;
        self.changes.push_back(Entry { number, change });
    }

    /// Removes the first rows, which the command has handled.
    pub(super) fn remove_first(&mut self, count: usize) {
        let keys = count.min(self.difference.len());
        self.difference.drain(..keys);
        for _ in keys..count {
            if let Some(entry) = self.changes.pop_front() {
                self.retire(&entry);
            }
        }
    }

    /// Removes rows that the command has handled. The indexes ascend.
    pub(super) fn remove(&mut self, indexes: &[usize]) {
        for entry in self.take(indexes) {
            self.retire(&entry);
        }
    }

    /// Sets rows aside that later changes replace. The indexes ascend.
    pub(super) fn skip(&mut self, indexes: &[usize]) {
        for entry in self.take(indexes) {
            let key = entry.change.update.key.clone();
            let entries = self.skipped.entry(key).or_default();
            let place = entries.partition_point(|other| other.number < entry.number);
            entries.insert(place, entry);
        }
    }

    /// The skipped changes that the first row would find in effect: of each key, the last one before that row.
    pub(super) fn overdue(&self) -> impl Iterator<Item = &Change> {
        let first = self.first_number();
        self.skipped.values().filter_map(move |entries| {
            let entry = entries.iter().rfind(|entry| entry.number < first)?;
            Some(&entry.change)
        })
    }

    /// Notes that the command has handled this one of the [overdue](Self::overdue) changes. The later skipped changes of
    /// its key return to their places, because the command no longer has the value that replaced them.
    pub(super) fn remove_overdue(&mut self, nth: usize) {
        let Some(change) = self.overdue().nth(nth) else {
            return;
        };
        let key = change.update.key.clone();
        self.drop_skipped(&key, self.first_number());
        self.changes
            .extend(self.skipped.remove(&key).unwrap_or_default());
        self.changes
            .make_contiguous()
            .sort_by_key(|entry| entry.number);
    }

    fn first_number(&self) -> u64 {
        self.changes.front().map_or(0, |entry| entry.number)
    }

    /// Takes these rows out, and returns those that are changes.
    fn take(&mut self, indexes: &[usize]) -> Vec<Entry> {
        let mut all = 0..;
        let mut stays = || {
            all.next()
                .is_some_and(|index| indexes.binary_search(&index).is_err())
        };
        self.difference.retain(|_| stays());
        let (kept, taken): (Vec<_>, _) = mem::take(&mut self.changes)
            .into_iter()
            .partition(|_| stays());
        self.changes = kept.into();
        taken
    }

    fn retire(&mut self, handled: &Entry) {
        self.bytes -= handled.change.line.len();
        self.drop_skipped(&handled.change.update.key, handled.number);
    }

    fn drop_skipped(&mut self, key: &[u8], before: u64) {
        let Some(entries) = self.skipped.get_mut(key) else {
            return;
        };
        let count = entries.partition_point(|entry| entry.number < before);
        for entry in entries.drain(..count) {
            self.bytes -= entry.change.line.len();
        }
        if entries.is_empty() {
            self.skipped.remove(key);
        }
    }
}
