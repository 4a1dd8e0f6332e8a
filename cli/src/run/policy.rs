//! What follows a failed run. The command's exit status tells, as in `sysexits.h`.
//!
//! | the command | `run` |
//! | --- | --- |
//! | exits with 75 | repeats the run |
//! | exits with 65 | searches for the refused row by smaller runs, without pauses |
//! | times out | shrinks the run |
//! | fails otherwise | undoes a raise of the limit, and repeats the run. From the sixth failure in a row, it shrinks the run |
//!
//! Plain `run` shrinks only for 65, and only if a flag allows it. Its command may be a reload, which should run once.

use std::time::{Duration, Instant};

use super::dead_letters::DeadLetters;
use super::part::subject;
use super::schedule::{Pause, Retry};
use super::supervisor::Cause;
use crate::args::Run;
use crate::error::Error;
use crate::terminal::say;

/// The rows of a usual run. Any series of successes brings the limit back to this.
pub(super) const USUAL_ROWS: usize = 1000;

/// This many failures in a row count as an outage, unless their status tells more.
const OUTAGE_FAILURES: u32 = 5;

const ADVICE: &str = "the exit status does not tell why. Let the command exit with 75 for \"try later\", and with 65 if it \
    refuses a row. If its input is too large, set --max-rows";
const PLAIN_ADVICE: &str =
    " on lines that --max-rows or --dead-letters would search for the refused row";

/// The input of a failed run.
pub(super) struct Load<'a> {
    pub(super) rows: usize,
    /// Whether a lower limit leads to a smaller run.
    pub(super) is_divisible: bool,
    pub(super) first_line: &'a [u8],
    /// Whether the input is one row, with at most a `commit` line.
    pub(super) is_one_row: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Remedy {
    /// The failure says nothing about the input.
    Repeat,
    /// The limit has fallen.
    Shrink,
    /// The input fails, and cannot shrink.
    Stuck,
    /// The row is among the dead letters, and counts as handled.
    SetAside,
}

/// Whether a status that tells nothing counts as a refusal. That only saves the wait for an outage to end.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    Unexpected,
    /// The command has refused a row with such a status.
    Expected,
    /// A run has failed since, and this many of its rows are left. If all pass, it was no refusal.
    Among(usize),
}

pub(super) struct Policy {
    /// The most rows in the next run.
    limit: usize,
    largest_limit: usize,
    /// The limit before the last success.
    earlier_limit: usize,
    /// How often a raise was undone.
    undone_raises: u32,
    /// Whether the first row or transaction fails alone. Newer lines would only hide that.
    is_stuck: bool,
    /// The failures since the last success whose status has told nothing.
    failures: u32,
    pub(super) refusal: Refusal,
    is_plain: bool,
    /// Whether a flag allows a transaction to come in parts.
    pub(super) may_split: bool,
    timeout: Option<Duration>,
    started: Instant,
    dead_letters: Option<DeadLetters>,
}

impl Policy {
    /// `--max-rows` replaces `largest_limit`.
    pub(super) fn new(args: &Run, limit: usize, largest_limit: usize) -> Result<Self, Error> {
        let largest_limit = args.max_rows.map_or(largest_limit, usize::from);
        Ok(Self {
            limit: limit.min(largest_limit),
            largest_limit,
            earlier_limit: limit,
            undone_raises: 0,
            is_stuck: false,
            failures: 0,
            refusal: Refusal::Unexpected,
            is_plain: !args.incremental && args.follow.slot.is_none(),
            may_split: args.max_rows.is_some() || args.dead_letters.is_some(),
            timeout: args.timeout,
            started: Instant::now(),
            dead_letters: DeadLetters::open(args)?,
        })
    }

    pub(super) fn limit(&self) -> usize {
        if self.is_stuck { 1 } else { self.limit }
    }

    pub(super) fn largest_limit(&self) -> usize {
        self.largest_limit
    }

    pub(super) fn lower_limit(&mut self, rows: usize) {
        self.limit = self.limit.min(rows.max(1));
    }

    pub(super) fn note_start(&mut self) {
        self.started = Instant::now();
    }

    /// Raises the limit. It grows slowly once runs come near `--timeout`.
    pub(super) fn note_success(&mut self, rows: usize) {
        let is_slow = self
            .timeout
            .is_some_and(|limit| self.started.elapsed() > limit / 2);
        let grown = if is_slow {
            rows + rows.div_ceil(16)
        } else {
            // Outages lower the limit too, so even small runs raise it.
            (rows * 2).max(self.limit.saturating_mul(2).min(USUAL_ROWS))
        };
        self.forget_failures();
        self.refusal = match self.refusal {
            Refusal::Among(left) if left > rows => Refusal::Among(left - rows),
            Refusal::Among(_) => Refusal::Unexpected,
            other => other,
        };
        // Plain `run` has lowered its limit only for a search, which says nothing about sizes.
        self.earlier_limit = if self.is_plain {
            usize::MAX
        } else {
            self.limit
        };
        self.limit = grown.clamp(self.limit, self.largest_limit);
    }

    /// Notes that another row comes first now.
    pub(super) fn forget_failures(&mut self) {
        self.failures = 0;
        self.is_stuck = false;
    }

    /// Whether the command has refused a row, so that a different run may follow at once.
    pub(super) fn is_refusal(&self, cause: Cause) -> bool {
        cause == Cause::Refused || (cause == Cause::Unknown && self.refusal != Refusal::Unexpected)
    }

    /// Decides what follows, and adjusts the limit. It fails if a dead letter cannot be written.
    pub(super) fn note_failure(
        &mut self,
        cause: Cause,
        load: &Load<'_>,
    ) -> Result<(Remedy, Retry), Error> {
        let mut retry = Retry::default();
        let blames_input = match cause {
            Cause::TryLater => return Ok((Remedy::Repeat, retry)),
            Cause::Refused => !self.is_plain || self.may_split,
            Cause::TimedOut => !self.is_plain,
            Cause::Unknown => self.suspect(load.rows) || self.count_failure(&mut retry),
        };
        if load.is_one_row || (blames_input && !load.is_divisible) {
            retry.detail = match load.rows {
                0 | 1 => format!(" on {}", subject(load.first_line)),
                rows => format!(
                    " on the transaction of {rows} rows that begins with {}",
                    subject(load.first_line)
                ),
            };
        } else if cause == Cause::Refused && !blames_input {
            PLAIN_ADVICE.clone_into(&mut retry.detail);
        }
        if !blames_input {
            return Ok((Remedy::Repeat, retry));
        }
        if load.is_divisible {
            self.lower_limit(load.rows.min(self.limit).div_ceil(4));
            if self.is_refusal(cause) {
                retry.pause = Pause::None;
            }
            return Ok((Remedy::Shrink, retry));
        }
        if let Some(dead_letters) = &mut self.dead_letters
            && cause == Cause::Refused
            && load.is_one_row
        {
            dead_letters.append(load.first_line)?;
            self.forget_failures();
            return Ok((Remedy::SetAside, retry));
        }
        self.is_stuck = true;
        Ok((Remedy::Stuck, retry))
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

    /// Counts a failure whose status tells nothing. Returns whether runs should shrink.
    fn count_failure(&mut self, retry: &mut Retry) -> bool {
        self.failures = self.failures.saturating_add(1);
        let shrinks = !self.is_plain && self.failures > OUTAGE_FAILURES;
        // A rate limit fails each raised run too, and would keep the runs small for ever. To tell it from a limit on sizes, a
        // raise gets all its attempts after 4, 16, 64 and so on were undone.
        let keeps_raise =
            self.undone_raises >= 4 && self.undone_raises == 4_u32.pow(self.undone_raises.ilog(4));
        let undoes_raise = self.earlier_limit < self.limit && (shrinks || !keeps_raise);
        if undoes_raise {
            self.lower_limit(self.earlier_limit);
            self.undone_raises = self.undone_raises.saturating_add(1);
        }
        if self.failures == OUTAGE_FAILURES + 1 {
            say(ADVICE);
            if shrinks {
                // The search takes several steps, and each would wait for up to 30 seconds.
                retry.pause = Pause::Shortest;
            }
        }
        shrinks && !undoes_raise
    }
}
