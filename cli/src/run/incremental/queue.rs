//! The rows that wait for the command: those of a difference, and then the changes in the order of their commits.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;
use kvwatch::Revision;

use super::ledger::Update;

pub(super) struct Change {
    pub(super) update: Update,
    pub(super) revision: Revision,
    pub(super) line: Box<[u8]>,
}

/// An index counts from the first key of the difference.
#[derive(Default)]
pub(super) struct Queue {
    difference: VecDeque<Bytes>,
    changes: VecDeque<Change>,
    /// The size of the lines of the changes.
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
        self.changes.get(index.checked_sub(self.difference.len())?)
    }

    pub(super) fn is_deleting_change(&self, index: usize) -> bool {
        self.change(index)
            .is_some_and(|change| change.update.is_delete())
    }

    /// The rows from this one to the end of its transaction, or of the difference.
    pub(super) fn rest_of_group(&self, index: usize) -> Range<usize> {
        let changes = self.change(index).map_or(0, |first| {
            self.changes
                .partition_point(|change| change.revision <= first.revision)
        });
        index..self.difference.len() + changes
    }

    pub(super) fn set_difference(&mut self, keys: Vec<Bytes>) {
        self.difference = keys.into();
    }

    pub(super) fn push(&mut self, change: Change) {
        self.bytes += change.line.len();
        self.changes.push_back(change);
    }

    pub(super) fn remove_first(&mut self, count: usize) {
        let keys = count.min(self.difference.len());
        self.difference.drain(..keys);
        for change in self.changes.drain(..count - keys) {
            self.bytes -= change.line.len();
        }
    }

    /// Removes the rows at these indexes, which ascend.
    pub(super) fn remove(&mut self, indexes: &[usize]) {
        let mut all = 0..;
        let mut stays = || {
            all.next()
                .is_some_and(|index| indexes.binary_search(&index).is_err())
        };
        self.difference.retain(|_| stays());
        self.changes.retain(|_| stays());
        self.bytes = self.changes.iter().map(|change| change.line.len()).sum();
    }
}
