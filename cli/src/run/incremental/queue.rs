//! The rows that wait for the command: those of a difference, and then the changes in the order of their commits.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use kvwatch::Revision;

use super::ledger::Update;
use super::order::Tables;
use crate::run::planner::{Edit, Waiting};

pub(super) struct Change {
    pub(super) update: Update,
    pub(super) revision: Revision,
    pub(super) line: Box<[u8]>,
}

/// An index counts from the first key of the difference.
#[derive(Default)]
pub(super) struct Queue {
    pub(super) tables: Tables,
    difference: VecDeque<(Bytes, Edit)>,
    changes: VecDeque<Change>,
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
            None => &self.difference[index].0,
        }
    }

    /// Returns `None` within the difference, and after the end.
    pub(super) fn change(&self, index: usize) -> Option<&Change> {
        self.changes.get(index.checked_sub(self.difference.len())?)
    }

    /// The rows from this one to the end of its transaction, or of the difference.
    pub(super) fn rest_of_group(&self, index: usize) -> Range<usize> {
        let changes = self.change(index).map_or(0, |first| {
            self.changes
                .partition_point(|change| change.revision <= first.revision)
        });
        index..self.difference.len() + changes
    }

    pub(super) fn clear(&mut self) {
        *self = Self {
            tables: std::mem::take(&mut self.tables),
            ..Self::default()
        };
    }

    pub(super) fn set_difference(&mut self, keys: Vec<(Bytes, Edit)>) {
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

    fn remove(&mut self, index: usize) {
        if index < self.difference.len() {
            self.difference.remove(index);
        } else if let Some(change) = self.changes.remove(index - self.difference.len()) {
            self.bytes -= change.line.len();
        }
    }

    /// Removes the first row, and the other changes of its key before `end`.
    pub(super) fn remove_first_key(&mut self, end: usize) {
        let key = self.key(0).clone();
        let mut index = self.difference.len();
        self.difference.pop_front();
        self.changes.retain(|change| {
            let stays = index >= end || change.update.key != key;
            index += 1;
            if !stays {
                self.bytes -= change.line.len();
            }
            stays
        });
    }

    /// Removes the row `trial`, and moves those before it behind the others before `end`. All must be of one group.
    pub(super) fn postpone(&mut self, trial: usize, end: usize) {
        self.remove(trial);
        let count = trial.min(end);
        debug_assert!(end <= self.rest_of_group(0).end);
        if self.difference.is_empty() {
            self.changes.make_contiguous()[..end].rotate_left(count);
        } else {
            self.difference.make_contiguous()[..end].rotate_left(count);
        }
    }
}

impl Waiting for Queue {
    fn rows(&self) -> usize {
        self.len()
    }

    fn first_group(&self) -> usize {
        self.rest_of_group(0).len()
    }

    fn is_difference(&self) -> bool {
        !self.difference.is_empty()
    }

    fn key(&self, row: usize) -> &[u8] {
        self.key(row)
    }

    fn table(&self, row: usize) -> &[u8] {
        self.tables.prefix(self.key(row))
    }

    fn edit(&self, row: usize) -> Edit {
        match self.change(row) {
            Some(change) if change.update.is_delete() => Edit::Delete,
            Some(_) => Edit::Replace,
            None => self.difference[row].1,
        }
    }

    fn expect_detour(&self) {
        self.tables.refresh();
    }

    fn may_cascade(&self, end: usize) -> bool {
        let deletes = (0..end).filter(|row| self.edit(*row) == Edit::Delete);
        let tables = BTreeSet::from_iter(deletes.map(|row| self.table(row)));
        tables
            .into_iter()
            .any(|table| self.tables.is_referenced(table))
    }
}
