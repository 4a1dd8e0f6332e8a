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

use std::collections::BTreeSet;

use super::terms::{Edit, Effect, Notice, Waiting};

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
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Turn {
    #[default]
    First,
    SameKey,
    SameTable,
    Rejoined,
}

#[derive(Clone, Debug, Default)]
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
    pub(super) fn next_step(&mut self, waiting: &dyn Waiting) -> Step {
        loop {
            let step = match self.turn {
                Turn::First => Some(Step::First),
                Turn::SameKey => later_line(waiting)
                    .filter(|line| !waiting.may_cascade(line + 1))
                    .map(Step::Trial),
                Turn::SameTable => {
                    let rows = Unordered::find(waiting, None);
                    let may_be_early = |index: &usize| {
                        *index < rows.movable || waiting.edit(*index) != Edit::Delete
                    };
                    (1..rows.all)
                        .filter(may_be_early)
                        .filter(|index| !self.early.contains(index))
                        .cycle()
                        .nth(self.passed)
                        .map(Step::Trial)
                }
                Turn::Rejoined => (waiting.first_group() > 1).then_some(Step::Rejoined),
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

    /// Notes that the last step has failed, without a successful trial before it.
    pub(super) fn note_failure(&mut self) {
        self.passed += usize::from(self.turn == Turn::SameTable);
        self.advance();
    }

    /// Notes that the first row has failed alone.
    pub(super) fn note_failure_of_first(&mut self, waiting: &dyn Waiting) -> Effect {
        let Some(trial) = self.accepted.take() else {
            self.advance();
            return Effect::Repeat;
        };
        if waiting.may_cascade(trial) {
            self.early.insert(trial);
            self.advance();
            return Effect::Repeat;
        }
        *self = Self::default();
        if waiting.key(trial) == waiting.key(0) {
            return Effect::Skip { before: trial };
        }
        // Each postponement shortens the queue, so that the rows cannot rotate for ever.
        let end = Unordered::find(waiting, Some(trial)).movable;
        Effect::Postpone { trial, end }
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

/// Names a line that might help, and that no trial may pass on.
pub(super) fn obstacle(waiting: &dyn Waiting) -> Option<Notice> {
    if later_line(waiting).is_some_and(|line| waiting.may_cascade(line + 1)) {
        return Some(Notice::NeedsRestart);
    }
    let rows = Unordered::find(waiting, None);
    (rows.movable < rows.all).then_some(Notice::WithholdsDelete)
}

/// The next delete of the first row's key, or else its newest value.
fn later_line(waiting: &dyn Waiting) -> Option<usize> {
    let key = waiting.key(0);
    let mut newest = None;
    let start = if waiting.is_difference() {
        waiting.first_group()
    } else {
        1
    };
    for index in start..waiting.rows() {
        if waiting.key(index) == key {
            newest = Some(index);
            if waiting.edit(index) == Edit::Delete {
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
    /// Counts as if the row `without` had left.
    fn find(waiting: &dyn Waiting, without: Option<usize>) -> Self {
        let group = (0..waiting.first_group()).filter(|row| Some(*row) != without);
        let mut keys = BTreeSet::new();
        if !waiting.is_difference() && !group.clone().all(|row| keys.insert(waiting.key(row))) {
            return Self::default();
        }
        let table = waiting.table(0);
        let rows = group.take_while(|row| waiting.table(*row) == table);
        let all = rows.clone().count();
        // No cascade can take a row that the copy lacks, so a delete may pass an insert.
        let late_delete = rows
            .enumerate()
            .skip_while(|(_, row)| waiting.edit(*row) != Edit::Replace)
            .find(|(_, row)| waiting.edit(*row) == Edit::Delete)
            .filter(|(_, row)| waiting.may_cascade(row + 1));
        Self {
            all,
            movable: late_delete.map_or(all, |(place, _)| place),
        }
    }
}
