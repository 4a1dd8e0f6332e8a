//! The end of one run: what leaves the queue, and what the next run tries.

use super::detour::{Detour, Exit, Step, may_cascade, needs_restart, withholds_delete};
use super::ledger::{Phase, Update};
use super::queue::Change;
use super::{Attempt, Incremental, Split, State, explain};
use crate::run::policy::{Load, Refusal, Remedy};
use crate::run::schedule::{Pause, Retry};
use crate::run::supervisor::Cause;
use crate::run::work::{Rest, WorkError};
use crate::terminal::{Escaped, say};

const RESTART_ADVICE: &str = ". If it refuses that value, restart `run`, because the newer one waits for a delete that may cascade";
const DELETE_ADVICE: &str = ". If it conflicts with a deleted row, delete that in your copy, because a delete that may cascade cannot come early";

impl Incremental {
    pub(super) fn note_success(&mut self, attempt: &Attempt) -> Result<Rest, WorkError> {
        if !attempt.first_line.is_empty() {
            let mut updates = &attempt.updates[..];
            match attempt.step {
                // The row stays unknown in the ledger, because a delete that it has passed may take it along.
                Step::Trial(index)
                    if attempt.is_outdated || may_cascade(&self.queue, &self.tables, index) =>
                {
                    updates = &[];
                }
                Step::Trial(_) => {}
                Step::First | Step::Rejoined => self.policy.note_success(updates.len()),
            }
            self.confirm(updates, attempt.phase)?;
        }
        self.owed_commit = None;
        match attempt.step {
            _ if attempt.is_outdated => {}
            Step::Trial(index) => self.detour.note_accepted(index),
            Step::First | Step::Rejoined => self.remove_first(attempt),
        }
        Ok(self.rest_after(attempt))
    }

    pub(super) fn note_failure(
        &mut self,
        attempt: &Attempt,
        cause: Cause,
    ) -> Result<Rest, WorkError> {
        if cause == Cause::TryLater {
            // This takes back the lower limit that was stored in advance.
            self.confirm(&[], attempt.earlier_phase)?;
        } else if attempt.is_outdated {
            // A busy source can outdate every run, and those that are too large must still shrink.
            self.policy.lower_limit(attempt.lower_limit());
        } else if attempt.step == Step::First {
            return self.note_failure_of_first(attempt, cause);
        } else {
            self.policy.refusal = Refusal::Unexpected;
            self.detour.note_failure(&mut self.queue, &self.tables);
        }
        Ok(Rest::Retry(Retry::default()))
    }

    fn note_failure_of_first(
        &mut self,
        attempt: &Attempt,
        cause: Cause,
    ) -> Result<Rest, WorkError> {
        let rows = attempt.updates.len();
        if cause == Cause::TimedOut && (rows > 1 || attempt.limit > 1) {
            // One hang must not split a small transaction, so a small run lowers the limit in several steps.
            self.policy.lower_limit(attempt.lower_limit());
            self.split_first(rows, true);
            return Ok(Rest::Retry(Retry::default()));
        }
        // The command may have refused the `reset` or the `ready`, and not the row.
        let has_marks = attempt.phase != attempt.earlier_phase;
        let must_isolate = rows == 1 && has_marks && cause == Cause::Refused;
        self.isolates_rows |= must_isolate;
        let load = Load {
            rows,
            is_divisible: rows > 1 || must_isolate,
            first_line: &attempt.first_line,
            is_one_row: rows == 1 && !has_marks,
        };
        let (remedy, mut retry) = self.policy.note_failure(cause, &load)?;
        if remedy != Remedy::Repeat {
            self.split_first(rows, cause == Cause::TimedOut);
        }
        match remedy {
            Remedy::SetAside => return Ok(self.set_aside(attempt)),
            Remedy::Stuck if rows == 1 => self.take_detour(cause, &mut retry),
            _ => {}
        }
        Ok(Rest::Retry(retry))
    }

    /// Lets the first transaction come in parts, if the run had no other.
    fn split_first(&mut self, rows: usize, has_timed_out: bool) {
        if let Some(&Change { revision, .. }) = self.queue.change(0)
            && (1..=self.queue.rest_of_group(0).len()).contains(&rows)
            && self.split.is_none_or(|split| split.revision != revision)
        {
            self.split = Some(Split {
                revision,
                has_timed_out,
            });
        }
    }

    /// The row stays unknown in the ledger, so the next comparison brings it again.
    fn set_aside(&mut self, attempt: &Attempt) -> Rest {
        if self.queue.rest_of_group(0).len() == 1 {
            self.owed_commit = self.queue.change(0).map(|change| change.revision);
        }
        self.remove_first(attempt);
        self.rest_after(attempt)
    }

    fn take_detour(&mut self, cause: Cause, retry: &mut Retry) {
        self.tables.refresh();
        let key = self.queue.key(0).clone();
        let exit = self.detour.note_failure(&mut self.queue, &self.tables);
        match exit {
            Some(Exit::Replaced) => {
                say(format_args!(
                    "skipping a change of {} that the command refuses: a later one replaces it",
                    Escaped(&key)
                ));
                // One statement often spoils many rows, and each would otherwise wait out an outage first.
                self.policy.refusal = Refusal::Expected;
                self.renew_difference();
            }
            // A rate limit can look the same, for each row of a load.
            Some(Exit::Postponed) => {
                self.policy.refusal = Refusal::Unexpected;
                self.policy.forget_failures();
            }
            None if needs_restart(&self.queue, &self.tables) => retry.detail += RESTART_ADVICE,
            None if withholds_delete(&self.queue, &self.tables) => retry.detail += DELETE_ADVICE,
            None => {}
        }
        let has_other_row = exit.is_some()
            || matches!(
                self.detour.next_step(&self.queue, &self.tables),
                Step::Trial(_)
            );
        if has_other_row && self.policy.is_refusal(cause) {
            if exit.is_none() {
                say(format_args!(
                    "the command refuses {}: trying a later line",
                    Escaped(&key)
                ));
            }
            retry.pause = Pause::None;
        }
    }

    /// Compares the newest rows instead, because the difference may have many more values that were corrected since.
    fn renew_difference(&mut self) {
        let is_safe = |_: &mut State| !may_cascade(&self.queue, &self.tables, self.queue.len());
        if let Some(state) = self.state.take_if(is_safe) {
            self.clear();
            self.state = Some(State {
                view: state.newest.clone(),
                is_compared: false,
                ..state
            });
        }
    }

    fn confirm(&mut self, updates: &[Update], phase: Phase) -> Result<(), WorkError> {
        let confirmed = self.ledger.confirm(updates, phase, self.policy.limit());
        confirmed.map_err(|error| explain(&self.path, &error))
    }

    fn remove_first(&mut self, attempt: &Attempt) {
        self.queue.remove_first(attempt.updates.len());
        self.detour = Detour::default();
        if attempt.updates.len() >= attempt.waiting {
            self.policy.refusal = Refusal::Unexpected;
        }
        if attempt.phase == Phase::Ready && self.queue.difference_len() == 0 {
            self.state = None;
        }
    }

    fn rest_after(&self, attempt: &Attempt) -> Rest {
        let had_all = attempt.updates.len() == attempt.waiting && attempt.phase == Phase::Ready;
        if had_all && self.owed_commit.is_none() {
            Rest::Nothing
        } else {
            Rest::Remainder(None)
        }
    }
}
