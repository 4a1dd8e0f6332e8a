//! The way past a first row that fails alone.
//!
//! That may still be an outage, so nothing is dropped or moved because it fails. Instead, one later row comes early, as a
//! *trial*. If it succeeds, the first row runs again:
//!
//! | the trial | the first row succeeds | the first row fails |
//! | --- | --- | --- |
//! | the key's next delete, or else its newest value | all rows come in order | the key's earlier lines go |
//! | a later row of the table, in the same difference or transaction | the same | the trial's row is done, and those before it move to the end of their table |
//!
//! **A delete that can cascade passes no update,** because that may move a row away from the deleted parent. A later line of the
//! key may not pass such a delete either. Another row may, but that changes nothing in the queue: it comes again in its place.

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use super::ledger::Edit;
use super::order::Tables;
use super::queue::Queue;

/// The rows of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    First,
    /// The row with this index.
    Trial(usize),
    /// The first row with the rest of its transaction or difference. Some constraints hold only at a commit.
    Rejoined,
}

/// While the first row fails, these take turns.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Turn {
    #[default]
    First,
    SameKey,
    SameTable,
    Rejoined,
}

/// How a refused row has left the front of the queue.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Exit {
    Replaced,
    Postponed,
}

#[derive(Default)]
pub(super) struct Detour {
    turn: Turn,
    /// The trial that has just succeeded.
    accepted: Option<usize>,
    /// The number of failed trials with other rows of the table.
    passed: usize,
    /// The rows that have passed a delete which can cascade.
    early: BTreeSet<usize>,
}

impl Detour {
    pub(super) fn next_step(&mut self, queue: &Queue, tables: &Tables) -> Step {
        loop {
            let step = match self.turn {
                Turn::First => Some(Step::First),
                Turn::SameKey => later_line(queue)
                    .filter(|line| !may_cascade(queue, tables, line + 1))
                    .map(Step::Trial),
                Turn::SameTable => {
                    let rows = Unordered::find(queue, tables);
                    let may_be_early =
                        |index: &usize| *index < rows.movable || queue.edit(*index) != Edit::Delete;
                    (1..rows.all)
                        .filter(may_be_early)
                        .filter(|index| !self.early.contains(index))
                        .cycle()
                        .nth(self.passed)
                        .map(Step::Trial)
                }
                Turn::Rejoined => (queue.rest_of_group(0).len() > 1).then_some(Step::Rejoined),
            };
            match step {
                Some(step) => return step,
                None => self.advance(),
            }
        }
    }

    pub(super) fn note_accepted(&mut self, trial: usize) {
        self.turn = Turn::First;
        self.accepted = Some(trial);
    }

    /// Notes that the last step has failed. The first row counts only if it was alone.
    pub(super) fn note_failure(&mut self, queue: &mut Queue, tables: &Tables) -> Option<Exit> {
        let Some(trial) = self.accepted.take() else {
            self.passed += usize::from(self.turn == Turn::SameTable);
            self.advance();
            return None;
        };
        if may_cascade(queue, tables, trial) {
            self.early.insert(trial);
            self.advance();
            return None;
        }
        *self = Self::default();
        if queue.key(trial) == queue.key(0) {
            queue.remove_first_key(trial);
            return Some(Exit::Replaced);
        }
        // Each postponement shortens the queue, so that the rows cannot rotate for ever.
        queue.remove(trial);
        let end = Unordered::find(queue, tables).movable;
        queue.postpone(trial.min(end), end);
        Some(Exit::Postponed)
    }

    fn advance(&mut self) {
        self.turn = match self.turn {
            Turn::First => Turn::SameKey,
            Turn::SameKey => Turn::SameTable,
            Turn::SameTable => Turn::Rejoined,
            Turn::Rejoined => Turn::First,
        };
    }
}

/// Whether the first row has a later line that no trial may pass on.
pub(super) fn needs_restart(queue: &Queue, tables: &Tables) -> bool {
    later_line(queue).is_some_and(|line| may_cascade(queue, tables, line + 1))
}

/// Whether the first row's difference has a delete that no trial may pass on.
pub(super) fn withholds_delete(queue: &Queue, tables: &Tables) -> bool {
    let rows = Unordered::find(queue, tables);
    rows.movable < rows.all
}

/// Whether a delete before `end` may cascade in a copy.
pub(super) fn may_cascade(queue: &Queue, tables: &Tables, end: usize) -> bool {
    let deletes = (0..end).filter(|index| queue.edit(*index) == Edit::Delete);
    let prefixes = BTreeSet::from_iter(deletes.map(|index| tables.prefix(queue.key(index))));
    prefixes
        .into_iter()
        .any(|prefix| tables.is_referenced(prefix))
}

/// The next delete of the first row's key, or else its newest value.
fn later_line(queue: &Queue) -> Option<usize> {
    let key = queue.key(0);
    let mut newest = None;
    for index in queue.difference_len().max(1)..queue.len() {
        if queue.key(index) == key {
            newest = Some(index);
            if queue.edit(index) == Edit::Delete {
                break;
            }
        }
    }
    newest
}

/// The first rows, as far as they are of one table, and of one difference or a transaction that has each key once.
#[derive(Default)]
struct Unordered {
    all: usize,
    /// The rows before the first delete that must stay behind an update.
    movable: usize,
}

impl Unordered {
    fn find(queue: &Queue, tables: &Tables) -> Self {
        let mut keys = BTreeSet::new();
        if queue.difference_len() == 0
            && !queue
                .rest_of_group(0)
                .all(|index| keys.insert(queue.key(index)))
        {
            return Self::default();
        }
        let table = tables.prefix(queue.key(0));
        let is_of_table = |index: &usize| tables.prefix(queue.key(*index)) == table;
        let all = queue.rest_of_group(0).take_while(is_of_table).count();
        // No cascade can take a row that the copy lacks, so a delete may pass an insert.
        let late_delete = (0..all)
            .skip_while(|index| queue.edit(*index) != Edit::Replace)
            .find(|index| queue.edit(*index) == Edit::Delete);
        let movable = late_delete
            .filter(|_| tables.is_referenced(table))
            .unwrap_or(all);
        Self { all, movable }
    }
}
