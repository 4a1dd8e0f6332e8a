//! The way past a first row that fails alone.
//!
//! A failure does not tell a refused row from an outage, so nothing is dropped because it fails. Instead, these *trials*
//! come between two attempts of the first row. None of them can make an earlier row break a constraint.
//!
//! 1. The row's newest value. After an outage, the first row undoes it.
//! 2. The row's next delete, if it was created again since. Its new value may rely on rows in between.
//! 3. The next step of a walk through its difference or transaction, if that has each key once. Such rows belong to
//!    one state, and a source that compares states gives them in the order of their keys.
//!
//! After a trial has succeeded, the first row runs again:
//!
//! | the first row | means | the queue |
//! | --- | --- | --- |
//! | succeeds | an outage has ended | stays whole, so every change comes in order, and the trial's rows come again |
//! | fails | the command refuses it | loses the rows that the trial has made needless |
//!
//! A row therefore leaves the queue only after the command has handled it, or a later value of its key.

#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};
use std::mem;

use bytes::Bytes;

use super::queue::Queue;

/// The rows of the next run.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Turn {
    #[default]
    First,
    Newest,
    Delete,
    Walk,
}

impl Turn {
    fn next(self) -> Self {
        match self {
            Self::First => Self::Newest,
            Self::Newest => Self::Delete,
            Self::Delete => Self::Walk,
            Self::Walk => Self::First,
        }
    }
}

#[derive(Default)]
pub(super) struct Detour {
    turn: Turn,
    /// The last trial and its rows, if it has succeeded.
    accepted: Option<(Turn, Vec<usize>)>,
    /// The number of rows after the first that have failed in this walk.
    passed: usize,
    /// The number of rows that a trial covers, besides its first. It doubles, so that many bad rows take few trials.
    extra: usize,
    /// Whether the current trial has failed with several rows, and is repeated with one.
    is_narrowed: bool,
}

impl Detour {
    /// Returns the rows of the next trial, or `None` if the first rows are next.
    pub(super) fn next_trial(&mut self, queue: &Queue, max_rows: usize) -> Option<Vec<usize>> {
        let size = if self.is_narrowed {
            1
        } else {
            max_rows.min(self.extra + 1)
        };
        loop {
            let rows = match self.turn {
                Turn::First => return None,
                Turn::Newest => newest_rows(queue, size),
                Turn::Delete => Vec::from_iter(next_delete(queue)),
                Turn::Walk => self.walk(queue, size),
            };
            if !rows.is_empty() {
                return Some(rows);
            }
            self.turn = self.turn.next();
        }
    }

    pub(super) fn trial_succeeded(&mut self, rows: Vec<usize>) {
        self.accepted = Some((mem::take(&mut self.turn), rows));
        self.is_narrowed = false;
    }

    pub(super) fn trial_failed(&mut self, rows: usize) {
        self.is_narrowed = rows > 1;
        if self.is_narrowed {
            return;
        }
        self.passed += usize::from(self.turn == Turn::Walk);
        self.turn = self.turn.next();
    }

    /// Notes that the first rows have left the queue.
    pub(super) fn first_left(&mut self, queue: &Queue) {
        let extra = if queue.len() == 0 { 0 } else { self.extra };
        *self = Self {
            extra,
            ..Self::default()
        };
    }

    /// Notes that the first row has failed alone. Returns its key if a later value has now replaced it.
    pub(super) fn first_failed(&mut self, queue: &mut Queue) -> Option<Bytes> {
        self.turn = Turn::Newest;
        let (turn, trial) = self.accepted.take()?;
        let first = queue.key(0).clone();
        self.extra = 2 * trial.len() - 1;
        let needless = needless_rows(queue, turn, trial);
        queue.remove(&needless);
        if needless.first() == Some(&0) {
            self.first_left(queue);
            return Some(first);
        }
        None
    }

    fn walk(&mut self, queue: &Queue, size: usize) -> Vec<usize> {
        let group = queue.rest_of_group(0);
        let mut keys = HashSet::new();
        if queue.difference_len() == 0 && !group.clone().all(|index| keys.insert(queue.key(index)))
        {
            return Vec::new();
        }
        if self.passed + 1 >= group.end {
            self.passed = 0;
        }
        group.skip(self.passed + 1).take(size).collect()
    }
}

/// Returns the newest value of each of the first rows, unless the very first has none.
fn newest_rows(queue: &Queue, size: usize) -> Vec<usize> {
    // No trial has rows of both a difference and later changes.
    let end = if queue.difference_len() > 0 {
        1
    } else {
        queue.len().min(size)
    };
    let mut newest: HashMap<_, _> = (0..end).map(|index| (queue.key(index), index)).collect();
    for index in end.max(queue.difference_len())..queue.len() {
        if let Some(last) = newest.get_mut(queue.key(index)) {
            *last = index;
        }
    }
    if newest[queue.key(0)] == 0 {
        return Vec::new();
    }
    (0..end)
        .filter_map(|index| newest.remove(queue.key(index)))
        .collect()
}

/// Returns the next delete of the first row's key, if a later change follows it.
fn next_delete(queue: &Queue) -> Option<usize> {
    let mut later = (queue.difference_len().max(1)..queue.len())
        .filter(|index| queue.key(*index) == queue.key(0));
    let delete = later.find(|index| {
        queue
            .change(*index)
            .is_some_and(|change| change.update.is_delete())
    })?;
    later.next().map(|_| delete)
}

/// Returns the indexes of the rows that a successful trial has delivered or replaced.
fn needless_rows(queue: &Queue, turn: Turn, trial: Vec<usize>) -> Vec<usize> {
    if turn == Turn::Walk {
        return trial;
    }
    // A later value comes again in its place, because the rows before it may undo it, as a cascading delete does. The
    // failed run of the first row may have done that too.
    let handled: HashMap<_, _> = trial
        .iter()
        .map(|index| (queue.key(*index), *index))
        .collect();
    let is_replaced = |index: &usize| {
        handled
            .get(queue.key(*index))
            .is_some_and(|later| index < later)
    };
    (0..trial.into_iter().max().unwrap_or_default())
        .filter(is_replaced)
        .collect()
}
