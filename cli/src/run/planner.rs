//! Which rows the next run gets, and what follows it. There is no I/O, no clock and no message here.
//!
//! The command's exit status tells why it has failed, as in `sysexits.h`:
//!
//! | state | 0 | 75 | 65, or a timeout | another status |
//! | --- | --- | --- | --- | --- |
//! | `Flowing` | `Flowing` | repeat | blame | repeat, `Outage` |
//! | `Outage` | `Flowing` | repeat | blame | repeat. From the sixth time, blame |
//! | `Searching` | `Flowing` | repeat | blame | the same |
//! | `Stuck` | `Flowing`, except after a trial | repeat | blame | the same |
//!
//! The [`Mode`] says for which failures the input may be *blamed*. Otherwise the run is repeated.
//!
//! | the blamed input | then |
//! | --- | --- |
//! | can be divided | `Searching`, with a quarter of the rows |
//! | is one row, has got 65, and there is a file for dead letters | the row is set aside. `Flowing` |
//! | any other | `Stuck`. With a ledger, a [`Detour`] looks for a way past the row |

mod detour;
mod limit;
mod terms;
#[cfg(test)]
mod tests;

use self::detour::{Detour, Step};
use self::limit::Limit;
pub(super) use self::limit::USUAL_ROWS;
pub(super) use self::terms::{
    Cause, Cut, Decision, Edit, Effect, Extent, Mode, NextRun, Notice, Pause, Verdict, Waiting,
};
use crate::follow::Search;

/// This many failures in a row count as an outage, unless their status tells more.
const OUTAGE_FAILURES: u32 = 5;

/// `failures` counts those since the last success whose status has told nothing.
#[derive(Clone, Debug)]
enum State {
    Flowing,
    Outage {
        failures: u32,
    },
    Searching {
        failures: u32,
    },
    /// The first row or transaction fails alone. Newer lines would only hide that.
    Stuck {
        failures: u32,
        detour: Detour,
    },
}

/// Whether the first transaction comes in parts. That lasts until its last row has left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Split {
    No,
    AfterFailure,
    AfterTimeout,
}

/// Whether a status that tells nothing counts as a refusal. That only saves the wait for an outage to end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Refusal {
    Unexpected,
    /// The command has refused a row with such a status.
    Expected,
    /// A run has failed since, and this many of its rows are left. If all pass, it was no refusal.
    Among(usize),
}

#[derive(Clone)]
pub(super) struct Planner {
    mode: Mode,
    state: State,
    /// The step of the current run.
    step: Step,
    // These outlast a success.
    limit: Limit,
    split: Split,
    refusal: Refusal,
    /// Whether `reset` and `ready` get runs of their own, because one of them was refused together with a row.
    isolates_marks: bool,
}

impl Planner {
    /// The first run gets up to `limit` rows.
    pub(super) fn new(mode: Mode, limit: usize) -> Self {
        Self {
            mode,
            state: State::Flowing,
            step: Step::First,
            limit: Limit::new(limit, mode.largest_run()),
            split: Split::No,
            refusal: Refusal::Unexpected,
            isolates_marks: false,
        }
    }

    /// The most rows in the next run, unless its first transaction has more.
    pub(super) fn limit(&self) -> usize {
        if matches!(self.state, State::Stuck { .. }) {
            1
        } else {
            self.limit.rows()
        }
    }

    /// Returns the search that a later start should continue. Under a rate limit, each start of `--once` may get only
    /// one run, so a search that began anew would never end. A success ends the stored search: the command may have
    /// been fixed, and a small size would then slow down each later start.
    pub(super) fn current_search(&self) -> Option<Search> {
        matches!(self.state, State::Searching { .. }).then_some(Search {
            rows: self.limit(),
            splits: self.split != Split::No,
        })
    }

    /// Continues the search of an earlier start, at the size that it had reached.
    pub(super) fn resume_search(&mut self, search: Search) {
        self.search(search.rows);
        if search.splits {
            self.split = Split::AfterFailure;
        }
    }

    /// Notes that other lines have replaced the waiting ones.
    pub(super) fn forget_lines(&mut self) {
        self.split = Split::No;
        self.end_detour();
    }

    /// Returns the next run. Only a mode with a ledger has `waiting` rows to look at.
    pub(super) fn plan(&mut self, waiting: Option<&dyn Waiting>) -> NextRun {
        self.step = match (&mut self.state, waiting) {
            (State::Stuck { detour, .. }, Some(waiting)) => detour.next_step(waiting),
            _ => Step::First,
        };
        let limit = self.limit();
        let largest = self.mode.largest_run();
        let first_rows = waiting.map_or(0, Waiting::first_group);
        let is_too_large = self.mode.max_rows.is_some_and(|most| first_rows > most);
        let cut = match self.step {
            Step::Trial(index) => Cut::Trial(index),
            Step::Rejoined => Cut::Front {
                of_state: USUAL_ROWS.min(largest),
                of_transaction: is_too_large.then_some(largest),
            },
            Step::First if self.split != Split::No || is_too_large => Cut::Front {
                of_state: limit,
                of_transaction: Some(limit),
            },
            Step::First => Cut::Front {
                of_state: limit,
                of_transaction: self.mode.max_rows.filter(|_| !self.mode.has_ledger),
            },
        };
        NextRun {
            cut,
            limit,
            isolates_marks: self.isolates_marks,
            has_partial_commit: self.split != Split::AfterTimeout || self.step != Step::First,
        }
    }

    /// Decides what follows the planned run, which has had this `extent`.
    pub(super) fn decide(
        &mut self,
        extent: Extent,
        verdict: Verdict,
        waiting: Option<&dyn Waiting>,
    ) -> Decision {
        match verdict {
            Verdict::Succeeded { is_slow } => self.succeed(extent, is_slow, waiting).into(),
            Verdict::Empty => {
                self.leave(extent);
                Effect::Done.into()
            }
            // Status 75 says that the input is not the cause, so the size of the runs stays.
            Verdict::Failed(Cause::TryLater) => Effect::Wait.into(),
            Verdict::Failed(cause) if self.mode.has_parts && !extent.is_outdated => {
                self.fail(extent, cause, waiting)
            }
            Verdict::Failed(_) | Verdict::Abandoned => {
                // A smaller input may fit on the disk. And a busy source can outdate every run, also one that is too large.
                if self.mode.has_ledger {
                    self.limit.lower(limit::cautious(self.limit(), extent.rows));
                }
                Effect::Repeat.into()
            }
        }
    }

    fn succeed(&mut self, extent: Extent, is_slow: bool, waiting: Option<&dyn Waiting>) -> Effect {
        if let Step::Trial(index) = self.step {
            let waiting = waiting.filter(|_| !extent.is_outdated);
            if let (State::Stuck { detour, .. }, Some(_)) = (&mut self.state, waiting) {
                detour.note_accepted(index);
            }
            return Effect::Tried {
                may_be_undone: waiting.is_none_or(|waiting| waiting.may_cascade(index)),
            };
        }
        if self.mode.has_ledger || !extent.is_outdated {
            self.state = State::Flowing;
            self.limit.raise(extent.rows, is_slow);
            self.refusal = match self.refusal {
                Refusal::Among(left) if left > extent.rows => Refusal::Among(left - extent.rows),
                Refusal::Among(_) => Refusal::Unexpected,
                other => other,
            };
        }
        self.leave(extent);
        Effect::Done
    }

    /// Notes that the rows of a run leave the queue.
    fn leave(&mut self, extent: Extent) {
        self.end_detour();
        if extent.groups > 0 {
            self.split = Split::No;
        }
        if extent.has_all_rows && !extent.is_outdated {
            self.refusal = Refusal::Unexpected;
        }
    }

    fn fail(&mut self, extent: Extent, cause: Cause, waiting: Option<&dyn Waiting>) -> Decision {
        let mut decision = Decision::from(Effect::Repeat);
        if let State::Stuck { detour, .. } = &mut self.state
            && self.step != Step::First
        {
            detour.note_failure();
            self.refusal = Refusal::Unexpected;
            return decision;
        }
        if self.mode.has_ledger && cause == Cause::TimedOut && extent.rows.max(self.limit()) > 1 {
            // One hang must not split a small transaction, so a small run lowers the limit in several steps.
            self.split_transaction(extent, cause);
            self.search(limit::cautious(self.limit(), extent.rows));
            return decision;
        }
        let is_blamed = match cause {
            Cause::TryLater => false,
            Cause::Refused => self.mode.shrinks || self.mode.may_split(),
            Cause::TimedOut => self.mode.shrinks,
            Cause::Unknown => self.suspect(extent.rows) || self.count_failure(&mut decision),
        };
        if is_blamed {
            self.blame(extent, cause, waiting, &mut decision);
        } else if extent.is_one_row {
            decision.notices.push(Notice::FailsOnFirst);
        } else if cause == Cause::Refused {
            decision.notices.push(Notice::CannotSearch);
        }
        decision
    }

    fn blame(
        &mut self,
        extent: Extent,
        cause: Cause,
        waiting: Option<&dyn Waiting>,
        decision: &mut Decision,
    ) {
        self.split_transaction(extent, cause);
        // The command may have refused the `reset` or the `ready`, and not the row.
        let must_isolate = extent.rows == 1 && extent.has_marks && cause == Cause::Refused;
        self.isolates_marks |= must_isolate;
        let may_cut = extent.starts_in_state || self.split != Split::No;
        if extent.groups > 1 || (may_cut && extent.rows > 1) || must_isolate {
            // The input has several rows, and any of them may be the cause. Each step is a failed run, and a quarter
            // needs half as many steps as a half. Successes double the size again.
            self.search(extent.rows.min(self.limit.rows()).div_ceil(4));
            // A command that refuses a row is working, so a pause would only delay the search.
            if self.is_refusal(cause) {
                decision.pause = Pause::None;
            }
        } else if extent.is_one_row && cause == Cause::Refused && self.mode.has_dead_letters {
            decision.effect = Effect::SetAside;
            self.state = State::Flowing;
            self.leave(extent);
        } else {
            decision.notices.push(Notice::FailsOnFirst);
            if !matches!(self.state, State::Stuck { .. }) {
                self.state = State::Stuck {
                    failures: self.failures(),
                    detour: Detour::default(),
                };
            }
            if let Some(waiting) = waiting.filter(|_| extent.rows == 1) {
                self.take_detour(cause, waiting, decision);
            }
        }
    }

    fn search(&mut self, rows: usize) {
        self.limit.lower(rows);
        if !matches!(self.state, State::Stuck { .. }) {
            self.state = State::Searching {
                failures: self.failures(),
            };
        }
    }

    /// Lets the first transaction come in parts, if the run had no other.
    fn split_transaction(&mut self, extent: Extent, cause: Cause) {
        let is_allowed = if self.mode.has_ledger {
            extent.rows > 0 && !extent.starts_in_state
        } else {
            extent.rows > 1 && cause == Cause::Refused && self.mode.may_split()
        };
        if is_allowed && extent.groups <= 1 && self.split == Split::No {
            self.split = if cause == Cause::TimedOut {
                Split::AfterTimeout
            } else {
                Split::AfterFailure
            };
        }
    }

    fn take_detour(&mut self, cause: Cause, waiting: &dyn Waiting, decision: &mut Decision) {
        let State::Stuck { detour, .. } = &mut self.state else {
            return;
        };
        waiting.expect_detour();
        decision.effect = detour.note_failure_of_first(waiting);
        match decision.effect {
            Effect::Skip { before } => {
                decision.notices.push(Notice::Skipped);
                // One statement often spoils many rows, and each would otherwise wait out an outage first.
                self.refusal = Refusal::Expected;
                if (0..waiting.first_group())
                    .all(|row| row < before && waiting.key(row) == waiting.key(0))
                {
                    self.split = Split::No;
                }
            }
            Effect::Postpone { .. } => {
                // A rate limit can look the same, for each row of a load.
                self.refusal = Refusal::Unexpected;
                self.state = State::Flowing;
            }
            _ => {
                decision.notices.extend(detour::obstacle(waiting));
                if !matches!(detour.next_step(waiting), Step::Trial(_)) || !self.is_refusal(cause) {
                    return;
                }
                decision.notices.push(Notice::TriesLater);
            }
        }
        if self.is_refusal(cause) {
            decision.pause = Pause::None;
        }
    }

    fn end_detour(&mut self) {
        if let State::Stuck { detour, .. } = &mut self.state {
            *detour = Detour::default();
        }
    }

    /// Whether the command has refused a row, so that a different run may follow at once.
    fn is_refusal(&self, cause: Cause) -> bool {
        cause == Cause::Refused || (cause == Cause::Unknown && self.refusal != Refusal::Unexpected)
    }

    /// Returns whether a refusal is expected among the rows of a failed run.
    fn suspect(&mut self, rows: usize) -> bool {
        self.refusal = match self.refusal {
            Refusal::Unexpected => return false,
            Refusal::Expected => Refusal::Among(rows),
            Refusal::Among(left) => Refusal::Among(left.min(rows)),
        };
        true
    }

    fn failures(&self) -> u32 {
        match self.state {
            State::Flowing => 0,
            State::Outage { failures }
            | State::Searching { failures }
            | State::Stuck { failures, .. } => failures,
        }
    }

    /// Counts a failure whose status tells nothing. Returns whether the input is blamed.
    fn count_failure(&mut self, decision: &mut Decision) -> bool {
        let count = self.failures().saturating_add(1);
        match &mut self.state {
            State::Flowing => self.state = State::Outage { failures: count },
            State::Outage { failures }
            | State::Searching { failures }
            | State::Stuck { failures, .. } => *failures = count,
        }
        if count == OUTAGE_FAILURES + 1 {
            decision.notices.push(Notice::StatusTellsNothing);
            if self.mode.shrinks {
                // The search takes several steps, and each would wait for up to 30 seconds.
                decision.pause = Pause::Shortest;
            }
        }
        if !self.mode.shrinks {
            return false;
        }
        let is_lasting = count > OUTAGE_FAILURES;
        // If a run fails right after the limit has grown, the receiver may have a limit on sizes. Returning to the last
        // size that worked makes progress without a search.
        let has_undone = self.limit.undo_raise(is_lasting);
        is_lasting && !has_undone
    }
}
