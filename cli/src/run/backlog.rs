//! The lines that the command has not yet handled.

use std::time::Instant;

use kvwatch::Batch;
use kvwatch::mirror::View;

use super::schedule::Schedule;
use super::work::{Portion, Verdict, Work, WorkError};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Intake, Lines, Output, Repeat};
use crate::source::Origin;
use crate::terminal::say;

pub(super) const TOO_LARGE: &str = "the backlog exceeded --max-backlog";

pub(super) struct Backlog {
    lines: Lines<Vec<u8>>,
    max_bytes: usize,
    /// The offset at which the last reset or state ends, or 0.
    reset_end: usize,
    /// The size of the last state among the lines. It does not count, because a reset would bring it again.
    state_bytes: usize,
    /// The size of the first lines, which the running command has.
    running: Option<usize>,
    schedule: Schedule,
}

impl Backlog {
    pub(super) fn new(args: &Run) -> Self {
        Self {
            lines: Lines::new(Vec::new(), false, &args.follow),
            max_bytes: args.max_backlog,
            reset_end: 0,
            state_bytes: 0,
            running: None,
            schedule: Schedule::new(args),
        }
    }

    fn lines(&self) -> &[u8] {
        &self.lines.out
    }

    /// Removes the first lines, and frees their memory.
    fn remove(&mut self, bytes: usize) {
        self.lines.out = self.lines.out.split_off(bytes);
        self.reset_end = self.reset_end.saturating_sub(bytes);
        if self.reset_end == 0 {
            self.state_bytes = 0;
        }
    }

    /// Drops all lines if those that count exceed the limit. A reset must follow then.
    fn drop_if_above_limit(&mut self, uncounted: usize) -> bool {
        let is_above = self.lines().len().saturating_sub(uncounted) > self.max_bytes;
        if is_above {
            self.remove(self.lines().len());
            self.running = self.running.map(|_| 0);
        }
        is_above
    }

    fn note_reset(&mut self, reason: &str) {
        // The command may ignore its input, and the operator must still learn of a gap.
        say(format_args!("the command gets a reset: {reason}"));
        self.reset_end = self.lines().len();
        self.schedule.note_reset();
    }
}

impl Work for Backlog {
    fn schedule(&mut self) -> &mut Schedule {
        &mut self.schedule
    }

    fn due(&self) -> Option<Instant> {
        // Dropped lines leave nothing until their reset arrives.
        self.schedule.due().filter(|_| !self.lines().is_empty())
    }

    fn begin(&mut self, _: Option<&str>) -> Result<Portion<'_>, WorkError> {
        self.running = Some(self.lines().len());
        Ok(Portion {
            lines: self.lines().into(),
            repeat: if self.reset_end == 0 {
                Repeat::Changes
            } else {
                Repeat::Reset
            },
            is_last: true,
        })
    }

    fn finish(&mut self, verdict: Verdict) -> Result<(), WorkError> {
        if let Some(bytes) = self.running.take().filter(|_| verdict == Verdict::Handled) {
            self.remove(bytes);
        }
        Ok(())
    }
}

impl Output for Backlog {
    fn has_waiting(&self) -> bool {
        !self.lines().is_empty() || self.running.is_some()
    }

    fn reset(&mut self, reason: &str) -> Result<(), Error> {
        self.drop_if_above_limit(0);
        self.lines.reset(reason)?;
        self.note_reset(reason);
        Ok(())
    }

    fn state(&mut self, reason: &str, view: &View, origin: &Origin) -> Result<(), Error> {
        self.drop_if_above_limit(0);
        let start = self.lines().len();
        self.lines.state(reason, view, origin.has_rows)?;
        self.state_bytes = self.lines().len() - start;
        self.note_reset(reason);
        Ok(())
    }

    fn changes(&mut self, batch: &Batch<'_>, has_rows: bool) -> Result<Intake, Error> {
        self.lines.changes(batch, has_rows)?;
        self.schedule.note_change();
        if self.drop_if_above_limit(self.state_bytes) {
            return Ok(Intake::Dropped(TOO_LARGE));
        }
        Ok(Intake::Accepted)
    }
}
