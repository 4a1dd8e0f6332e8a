//! `--whole-state`: the current keys, and those that the command has last handled.

use std::time::Instant;

use kvwatch::Batch;
use kvwatch::mirror::View;

use super::followed::FollowedWork;
use super::part::nth_line;
use super::planner::{Effect, Extent, NextRun};
use super::schedule::Schedule;
use super::work::{Portion, Rest, Work, WorkError};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Gap, Intake, Lines, Output, Repeat};
use crate::source::Origin;

pub(super) struct WholeState {
    lines: Lines<Vec<u8>>,
    schedule: Schedule,
    has_rows: bool,
    current: View,
    /// The input of the last run, unless it has failed. A failed run may have undone the work of the one before it.
    handled: Option<View>,
    has_state: bool,
    /// The changes and states that no run has handled.
    changes: usize,
}

impl WholeState {
    pub(super) fn new(args: &Run) -> Self {
        Self {
            lines: Lines::new(Vec::new(), false, &args.follow),
            schedule: Schedule::new(args),
            has_rows: false,
            current: View::default(),
            handled: None,
            has_state: false,
            changes: 0,
        }
    }

    /// Compares keys and values, but no revisions.
    fn is_current(&self, view: &View) -> bool {
        self.has_state && self.current.len() == view.len() && self.current.iter().eq(view)
    }
}

impl Work for WholeState {
    fn schedule(&mut self) -> &mut Schedule {
        &mut self.schedule
    }

    fn rows(&self) -> usize {
        self.changes
    }

    fn begin(&mut self, _: NextRun, _: Option<&str>) -> Result<Portion, WorkError> {
        let before = self.handled.replace(self.current.clone());
        if !before.is_some_and(|before| self.is_current(&before)) {
            self.lines
                .state("--whole-state", &self.current, self.has_rows)?;
        }
        let composed = std::mem::take(&mut self.lines.out);
        Ok(Portion {
            extent: Extent {
                rows: self.changes,
                ..Extent::default()
            },
            first_line: nth_line(&composed, 0),
            composed,
            repeat: Repeat::Nothing,
        })
    }

    fn finish(&mut self, portion: &Portion, effect: Effect, _: usize) -> Result<Rest, WorkError> {
        if effect.is_success() {
            self.changes -= portion.extent.rows;
            return Ok(Rest::Nothing);
        }
        self.handled = None;
        Ok(Rest::Remainder(None))
    }
}

impl FollowedWork for WholeState {
    fn due(&self) -> Option<Instant> {
        self.schedule.due()
    }
}

impl Output for WholeState {
    fn has_waiting(&self) -> bool {
        self.due().is_some()
    }

    fn reset(&mut self, reason: &str, _: Gap) -> Result<(), Error> {
        Err(format!("--whole-state got a reset without a state: {reason}").into())
    }

    fn state(&mut self, _: &str, view: &View, origin: &Origin) -> Result<(), Error> {
        if !self.is_current(view) {
            self.changes += 1;
            self.schedule.note_reset();
        }
        self.current = view.clone();
        self.has_rows = origin.has_rows;
        self.has_state = true;
        Ok(())
    }

    fn changes(&mut self, batch: &Batch<'_>, _: &Origin) -> Result<Intake, Error> {
        let earlier = self.changes;
        for event in batch.iter() {
            let old = self.current.get(event.key()).map(|value| &value[..]);
            self.changes += usize::from(old != event.value().map(AsRef::as_ref));
            self.current.apply(event);
        }
        if self.changes > earlier {
            self.schedule.note_change();
        }
        Ok(Intake::Accepted)
    }
}
