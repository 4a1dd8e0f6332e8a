//! The way past a first row that fails alone.
//!
//! A failure does not tell a refused row from an outage, so nothing is dropped because it fails. Instead, later rows
//! are run as *trials*. After a trial has succeeded, the first row runs again:
//!
//! | the first row | means | the queue |
//! | --- | --- | --- |
//! | succeeds | an outage has ended | stays whole, so every change comes in order, and the trial's rows come again |
//! | fails | the command refuses it | loses the rows that the trial has made needless |
//!
//! A row therefore leaves the queue only after the command has handled it, or a later value of its key.
//!
//! The trials come in this order, and then start over:
//!
//! 1. The row's newest value. After an outage, the first row undoes it.
//! 2. The last row that the command has handled. This changes nothing, and shows whether the command works at all.
//! 3. Only then a walk along the queue, with each row as it is and with its newest value. A correction may rely on rows
//!    in between, such as a new parent or the delete that frees a unique value.
//!
//! The walk ends with the transaction of the first row that nothing replaces, so commits keep their order. It covers
//! that whole transaction, because a source that compares states gives its rows in the order of their keys.

#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::mem;
use std::ops::Range;

use bytes::Bytes;

use super::queue::Queue;

#[derive(Default)]
enum Phase {
    #[default]
    Clear,
    Searching,
    /// A trial with these rows has succeeded.
    Accepted(Vec<usize>),
}

/// The values of a trial.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Values {
    /// The last handled row, instead of any of the queue.
    Handled,
    AsTheyAre,
    #[default]
    Newest,
}

#[derive(Default)]
pub(super) struct Detour {
    phase: Phase,
    /// The row at which the next trial starts. Those before it have failed.
    start: usize,
    values: Values,
    /// The number of rows that a trial covers, besides its first. It doubles, so that many bad rows take few trials.
    extra: usize,
    /// Whether the current trial has failed with several rows, and is repeated with one.
    is_narrowed: bool,
    /// Whether the command has handled any row. Otherwise the walk cannot wait for a sign that it works.
    has_handled: bool,
}

impl Detour {
    /// Returns the rows of the next trial, or `None` if the first rows are next. An empty trial repeats the last handled row.
    pub(super) fn next_trial(&mut self, queue: &Queue, max_rows: usize) -> Option<Vec<usize>> {
        let size = if self.is_narrowed {
            1
        } else {
            max_rows.min(self.extra + 1)
        };
        while matches!(self.phase, Phase::Searching) {
            let is_in_difference = self.start < queue.difference_len();
            let end = if is_in_difference {
                queue.difference_len()
            } else {
                queue.len()
            };
            let covered = self.start..end.min(self.start + size);
            match self.values {
                Values::Handled => return Some(Vec::new()),
                Values::AsTheyAre => return Some(covered.collect()),
                Values::Newest => {}
            }
            let newest = newest_indexes(queue, covered.clone());
            if newest[queue.key(self.start)] > self.start {
                let mut seen = HashSet::new();
                let rows = covered.map(|index| newest[queue.key(index)]);
                return Some(rows.filter(|index| seen.insert(*index)).collect());
            }
            self.walk_on(queue);
        }
        None
    }

    pub(super) fn trial_succeeded(&mut self, rows: Vec<usize>) {
        self.has_handled = true;
        self.phase = Phase::Accepted(rows);
    }

    pub(super) fn trial_failed(&mut self, queue: &Queue, rows: usize) {
        self.is_narrowed = rows > 1;
        if self.is_narrowed {
            return;
        }
        match self.values {
            Values::AsTheyAre => self.values = Values::Newest,
            Values::Newest => self.walk_on(queue),
            Values::Handled => self.start_over(),
        }
    }

    /// Notes that the first rows have left the queue.
    pub(super) fn first_succeeded(&mut self, queue: &Queue, count: usize) {
        self.start_over();
        self.has_handled |= count > 0;
        if queue.len() == 0 {
            self.extra = 0;
        }
    }

    /// Notes that the first row has failed alone. Returns its key if a later value has now replaced it.
    pub(super) fn first_failed(&mut self, queue: &mut Queue) -> Option<Bytes> {
        let Phase::Accepted(trial) = mem::replace(&mut self.phase, Phase::Searching) else {
            return None;
        };
        let first = queue.key(0).clone();
        let needless = self.needless_rows(queue, &trial);
        queue.remove(&needless);
        self.extra = (2 * trial.len()).saturating_sub(1);
        self.is_narrowed = false;
        if needless.first() == Some(&0) {
            self.first_succeeded(queue, needless.len());
            return Some(first);
        }
        // The rows that have failed so far are those before the start. Any of them may succeed now.
        self.start -= needless.partition_point(|index| *index < self.start);
        self.walk_to(queue, self.start.max(1));
        None
    }

    /// Returns the indexes of the rows that a successful trial has delivered or replaced.
    fn needless_rows(&self, queue: &Queue, trial: &[usize]) -> Vec<usize> {
        let handled: HashMap<_, _> = trial
            .iter()
            .map(|index| (queue.key(*index), *index))
            .collect();
        // A newest value comes again in its place, because the rows before it may undo it, as a cascading delete does.
        // The failed run of the first row may have done that too.
        let comes_again = |key| self.values == Values::Newest || key == queue.key(0);
        let is_needless = |index: &usize| {
            let key = queue.key(*index);
            handled
                .get(key)
                .is_some_and(|last| index < last || (index == last && !comes_again(key)))
        };
        let end = trial.iter().max().map_or(0, |last| last + 1);
        (0..end).filter(is_needless).collect()
    }

    fn start_over(&mut self) {
        *self = Self {
            extra: self.extra,
            has_handled: self.has_handled,
            ..Self::default()
        };
    }

    fn walk_on(&mut self, queue: &Queue) {
        let is_first_step = self.start == 0;
        self.walk_to(queue, self.start + 1);
        if is_first_step && self.start > 0 && self.has_handled {
            self.values = Values::Handled;
        }
    }

    /// Starts the next trial at or after this row.
    fn walk_to(&mut self, queue: &Queue, index: usize) {
        let newest = newest_indexes(queue, 0..index);
        let first_final = newest.values().min().copied().unwrap_or_default();
        let end = queue.rest_of_group(first_final).end;
        // A key may have many bad values, but a delete has none.
        let is_worth_a_trial = |index: &usize| {
            let is_delete = queue
                .change(*index)
                .is_some_and(|change| change.update.is_delete());
            is_delete || !newest.contains_key(queue.key(*index))
        };
        match (index..end).find(is_worth_a_trial) {
            Some(next) => (self.start, self.values) = (next, Values::AsTheyAre),
            None => self.start_over(),
        }
    }
}

/// Returns the last index of each key among these rows.
fn newest_indexes(queue: &Queue, rows: Range<usize>) -> HashMap<&Bytes, usize> {
    let mut newest: HashMap<_, _> = rows
        .clone()
        .map(|index| (queue.key(index), index))
        .collect();
    // The keys of a difference are distinct.
    for index in rows.end.max(queue.difference_len())..queue.len() {
        if let Some(last) = newest.get_mut(queue.key(index)) {
            *last = index;
        }
    }
    newest
}
