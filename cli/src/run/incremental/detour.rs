//! The way past a first row that fails alone.
//!
//! A failure does not tell a refused row from an outage, so nothing is dropped because it fails. Instead, these *trials*
//! come between two attempts of the first row. They must do no harm after an outage. Above all, an early delete could
//! cascade to a row that an earlier change moves to another parent.
//!
//! 1. A change that was skipped earlier. The first row may rely on it, if a second outage only looked like a refusal.
//! 2. The row's newest value. After an outage, the first row undoes it.
//! 3. Instead, if the row is *doomed*, because a later change deletes it: the next row that is not, and that
//!    row's newest value.
//! 4. A step from the first row that is not doomed to the end of its difference or transaction, if that has each key
//!    once. It stops at a row of another table. A source that compares states may give rows in the order of their
//!    keys, so a row that frees a unique value may be late. A transaction's deletes keep their place if the table
//!    references itself, or its columns are unknown.
//!
//! After one of the last three has succeeded, the first row runs again:
//!
//! | the first row | means | the queue |
//! | --- | --- | --- |
//! | succeeds | an outage has ended | stays whole, so every change comes in order, and the trial's rows come again |
//! | fails | the command refuses it | skips the rows that the trial has made needless |
//!
//! A change is therefore forgotten only after the command has handled it, or a later change of its key.
//!
//! Nothing undoes the third trial, so it can harm a copy with foreign keys, which the guide advises against. Its put can
//! take a unique value before a doomed row has used and freed it. Its delete can cascade through a doomed row that was
//! about to move. Two other trials are no better:
//!
//! - A later put in place of that delete may need a value that the delete frees, and then never succeeds.
//! - A repeat of a handled row has nothing to repair it if the run fails halfway.

#[cfg(test)]
mod tests;

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use kvwatch_rows::schema::Schema;

use super::order::{references_itself, table_prefix};
use super::queue::Queue;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Trial {
    Rows(Vec<usize>),
    /// This one of the [overdue](Queue::overdue) changes.
    Overdue(usize),
}

/// The rows of the next run.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Turn {
    #[default]
    First,
    Overdue,
    Newest,
    Next,
    NewestOfNext,
    Walk,
}

impl Turn {
    fn next(self) -> Self {
        match self {
            Self::First => Self::Overdue,
            Self::Overdue => Self::Newest,
            Self::Newest => Self::Next,
            Self::Next => Self::NewestOfNext,
            Self::NewestOfNext => Self::Walk,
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
    /// The number of overdue changes that have failed.
    retried: usize,
    /// The number of rows that a trial covers, besides its first. It doubles, so that many bad rows take few trials.
    extra: usize,
    /// Whether the current trial has failed with several rows, and is repeated with one.
    is_narrowed: bool,
}

impl Detour {
    /// Returns the next trial, or `None` if the first rows are next.
    pub(super) fn next_trial(
        &mut self,
        queue: &Queue,
        max_rows: usize,
        schema: Option<&Schema>,
    ) -> Option<Trial> {
        let size = if self.is_narrowed {
            1
        } else {
            max_rows.min(self.extra + 1)
        };
        loop {
            let rows = match self.turn {
                Turn::First => return None,
                Turn::Overdue => match self.retried.checked_rem(queue.overdue().count()) {
                    Some(nth) => return Some(Trial::Overdue(nth)),
                    None => Vec::new(),
                },
                Turn::Newest if after_doomed(queue).is_some() => Vec::new(),
                Turn::Newest => newest_rows(queue, 0, size),
                Turn::Next => Vec::from_iter(after_doomed(queue)),
                Turn::NewestOfNext => after_doomed(queue)
                    .filter(|next| !queue.is_deleting_change(*next))
                    .map_or_else(Vec::new, |next| newest_rows(queue, next, 1)),
                Turn::Walk => self.walk(queue, size, schema),
            };
            if !rows.is_empty() {
                return Some(Trial::Rows(rows));
            }
            self.turn = self.turn.next();
        }
    }

    pub(super) fn trial_succeeded(&mut self, trial: Trial, queue: &mut Queue) {
        match trial {
            Trial::Rows(rows) => self.accepted = Some((self.turn, rows)),
            Trial::Overdue(nth) => queue.remove_overdue(nth),
        }
        // After an outage, the row's own value must undo its newest one, which could conflict with the first row.
        self.turn = if self.turn == Turn::NewestOfNext {
            Turn::Next
        } else {
            Turn::First
        };
        self.is_narrowed = false;
    }

    pub(super) fn trial_failed(&mut self, rows: usize) {
        self.is_narrowed = rows > 1;
        if self.is_narrowed {
            return;
        }
        self.passed += usize::from(self.turn == Turn::Walk);
        self.retried += usize::from(self.turn == Turn::Overdue);
        self.turn = if self.accepted.is_some() {
            Turn::First
        } else {
            self.turn.next()
        };
    }

    /// Notes that the first rows have left the queue.
    pub(super) fn first_left(&mut self, queue: &Queue) {
        let extra = if queue.len() == 0 { 0 } else { self.extra };
        *self = Self {
            extra,
            ..Self::default()
        };
    }

    /// Notes that the first row has failed alone. Returns its key if it has now left the queue.
    pub(super) fn first_failed(&mut self, queue: &mut Queue) -> Option<Bytes> {
        self.turn = Turn::Overdue;
        let (turn, trial) = self.accepted.take()?;
        let (needless, covered) = match (turn, after_doomed(queue)) {
            (Turn::Newest, _) => (replaced_rows(queue, &trial), trial.len()),
            // The trial has only shown that the command works.
            (_, Some(next)) => {
                let covered = next.min(self.extra + 1);
                (Vec::from_iter(0..covered), covered)
            }
            // A step of the walk is done for good.
            (_, None) => {
                self.extra = 2 * trial.len() - 1;
                queue.remove(&trial);
                return None;
            }
        };
        let first = queue.key(0).clone();
        self.extra = 2 * covered - 1;
        queue.skip(&needless);
        self.first_left(queue);
        Some(first)
    }

    fn walk(&mut self, queue: &Queue, size: usize, schema: Option<&Schema>) -> Vec<usize> {
        let start = after_doomed(queue).unwrap_or(0);
        let group = queue.rest_of_group(start);
        let mut keys = HashSet::new();
        if start >= queue.difference_len()
            && !group.clone().all(|index| keys.insert(queue.key(index)))
        {
            return Vec::new();
        }
        let table = table_prefix(queue.key(start));
        let may_delete = references_itself(schema, table) == Some(false);
        let rest = || {
            group
                .clone()
                .skip(1)
                .take_while(|index| table_prefix(queue.key(*index)) == table)
                .filter(|index| may_delete || !queue.is_deleting_change(*index))
        };
        if rest().nth(self.passed).is_none() {
            self.passed = 0;
        }
        rest().skip(self.passed).take(size).collect()
    }
}

/// Returns the newest value of each row from `start` on, unless the first of them has none. It leaves out deletes.
fn newest_rows(queue: &Queue, start: usize, size: usize) -> Vec<usize> {
    // No trial has rows of both a difference and later changes.
    let size = if start < queue.difference_len() {
        1
    } else {
        size
    };
    let rows = start..queue.len().min(start + size);
    let mut newest: HashMap<_, _> = rows
        .clone()
        .map(|index| (queue.key(index), index))
        .collect();
    for index in rows.end.max(queue.difference_len())..queue.len() {
        if let Some(last) = newest.get_mut(queue.key(index)) {
            *last = index;
        }
    }
    newest.retain(|_, index| !queue.is_deleting_change(*index));
    if newest
        .get(queue.key(start))
        .is_none_or(|index| *index == start)
    {
        return Vec::new();
    }
    rows.filter_map(|index| newest.remove(queue.key(index)))
        .collect()
}

/// Returns the first row that is no put before a delete of its key, unless that is the very first.
fn after_doomed(queue: &Queue) -> Option<usize> {
    let deletes =
        (queue.difference_len()..queue.len()).filter(|index| queue.is_deleting_change(*index));
    let last_deletes: HashMap<_, _> = deletes.map(|index| (queue.key(index), index)).collect();
    let is_doomed = |index: &usize| {
        !queue.is_deleting_change(*index)
            && last_deletes
                .get(queue.key(*index))
                .is_some_and(|delete| delete > index)
    };
    (0..queue.len())
        .find(|index| !is_doomed(index))
        .filter(|index| *index > 0)
}

/// Returns the rows that these later values replace.
///
/// Those come again in their place, because the rows before them may undo them, as a cascading delete does. The failed
/// run of the first row may have done that too.
fn replaced_rows(queue: &Queue, trial: &[usize]) -> Vec<usize> {
    let handled: HashMap<_, _> = trial
        .iter()
        .map(|index| (queue.key(*index), *index))
        .collect();
    let is_replaced = |index: &usize| {
        handled
            .get(queue.key(*index))
            .is_some_and(|later| index < later)
    };
    (0..trial.iter().copied().max().unwrap_or_default())
        .filter(is_replaced)
        .collect()
}
