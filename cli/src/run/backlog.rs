//! The lines that the command has not yet handled.
//!
//! # Terms
//!
//! - The *backlog* is one buffer of lines. The follower appends to it, and each run takes a [`Part`] from its front.
//! - A line is *handled* once its run has succeeded, or it has become a dead letter.
//! - A *group* is a transaction, a state, or a `reset` alone. The position can pass only whole groups.
//! - The *prefix* is the handled part of the first group.
//! - A *break* is a state, or a reset for a [`Gap::BeforeHub`], as after a restore. A replay from an earlier position
//!   may not bring it again, so the position must not move to a line before it.
//!
//! The backlog is only in memory. After a restart, a replay from the position brings its changes again, but may miss
//! the cause of a reset. `follow/position.rs` defines those terms, and lists the five forms of a due reset.
//!
//! # Example
//!
//! The position is 4, and the backlog is `put 5, reset, put 9`. With `--max-rows 1`, there are three runs:
//!
//! | run | if `run` is killed during it, the next start gets | after its success, the position is |
//! | --- | --- | --- |
//! | `put 5` | the replay after 4 | 5 |
//! | `reset` | a reset, and the replay after 8 | 8 |
//! | `put 9` | the replay after 8 | 9 |
//!
//! The reset covers everything before the next change, which here is up to revision 8.
//! If the reset is a break, a kill during the first run gives a reset too, and its success leaves the position at 4.

use std::hash::Hasher as _;
use std::mem;
use std::time::Instant;

use kvwatch::Batch;
use kvwatch::mirror::View;
use siphasher::sip128::{Hasher128 as _, SipHasher13};

use super::followed::FollowedWork;
use super::input::Content;
use super::part::{Part, revision};
use super::planner::{Effect, NextRun};
use super::schedule::Schedule;
use super::work::{Portion, Rest, Work, WorkError};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{AT_START, Gap, Handled, Intake, Lines, Midway, Output, Repeat};
use crate::source::Origin;
use crate::terminal::{notify, say};

pub(super) const TOO_LARGE: &str = "the backlog exceeded --max-backlog";

/// The command may ignore its input, and the operator must still learn of a gap.
pub(super) fn report_reset(reason: &str) {
    let report = if reason == AT_START { notify } else { say };
    report(format_args!("the command gets a reset: {reason}"));
}

/// The size and hash of the handled lines of the first group.
#[derive(Default)]
struct Prefix {
    bytes: usize,
    hasher: SipHasher13,
}

impl Prefix {
    fn extend(&mut self, lines: &[u8]) {
        self.bytes += lines.len();
        self.hasher.write(lines);
    }

    fn digest(&self) -> Option<Handled> {
        (self.bytes > 0).then(|| Handled {
            bytes: self.bytes,
            hash: format!("{:032x}", self.hasher.finish128().as_u128()),
        })
    }
}

pub(super) struct Backlog {
    lines: Lines<Vec<u8>>,
    /// The offset of the first waiting line in the buffer. All other offsets count from there.
    start: usize,
    /// The number of waiting lines, except for those of type `commit`.
    rows: usize,
    /// Writes the `commit` line that ends a run within a group.
    partial_commit: Lines<Vec<u8>>,
    /// Whether an overflow has dropped the lines since the runner last asked.
    is_replaced: bool,
    /// The value of `--max-backlog`.
    max_bytes: usize,
    /// The size of the last state among the lines. It does not count, because a reset would bring it again.
    state_bytes: usize,
    /// The offset at which the last reset or state ends, or 0.
    reset_end: usize,
    /// The offset at which the last break ends, or 0.
    break_end: usize,
    prefix: Prefix,
    /// See [`Midway::owes_reset`].
    owes_reset: bool,
    /// The lines that the command has.
    running: Option<Part>,
    schedule: Schedule,
}

impl Backlog {
    pub(super) fn new(args: &Run) -> Self {
        Self {
            start: 0,
            rows: 0,
            partial_commit: Lines::new(Vec::new(), false, &args.follow),
            is_replaced: false,
            lines: Lines::new(Vec::new(), false, &args.follow),
            max_bytes: args.max_backlog,
            state_bytes: 0,
            reset_end: 0,
            break_end: 0,
            prefix: Prefix::default(),
            owes_reset: false,
            running: None,
            schedule: Schedule::new(args),
        }
    }

    fn lines(&self) -> &[u8] {
        &self.lines.out[self.start..]
    }

    /// Removes the first lines. It frees their memory once they are half of the buffer, which bounds the copying.
    fn remove(&mut self, bytes: usize) {
        self.start += bytes;
        if self.start >= self.lines().len() {
            self.lines.out = self.lines.out.split_off(self.start);
            self.start = 0;
        }
        self.reset_end = self.reset_end.saturating_sub(bytes);
        self.break_end = self.break_end.saturating_sub(bytes);
        // A state ends at or before `reset_end`, so no more of it can remain.
        self.state_bytes = self.state_bytes.min(self.reset_end);
    }

    /// Drops all lines if those that count exceed the limit. A reset must follow then.
    ///
    /// Older lines could stay, but their runs would delay the reset and the newer lines, which then overflow in turn.
    fn drop_on_overflow(&mut self, uncounted: usize) -> bool {
        let is_above = self.lines().len().saturating_sub(uncounted) > self.max_bytes;
        if is_above {
            self.remove(self.lines().len());
            self.is_replaced = true;
            self.rows = 0;
            self.prefix = Prefix::default();
        }
        is_above
    }

    /// Whether the last line is a reset that the command does not have at the moment. A running command may have
    /// reloaded before the new gap, so its reset cannot cover that gap.
    fn can_merge_reset(&self) -> bool {
        let running = self.running.unwrap_or_default().bytes as usize;
        self.reset_end == self.lines().len() && self.reset_end > running
    }

    /// What the next start must repeat if the next run does not succeed.
    fn repeat(&self) -> Repeat {
        let lines = self.lines().split_inclusive(|byte| *byte == b'\n');
        let leading_resets = lines.take_while(|line| revision(line).is_none());
        let resets_end: usize = leading_resets.map(<[u8]>::len).sum();
        if self.break_end > resets_end {
            // A break waits behind a change, or is a state. A replay may not bring it again.
            return Repeat::Reset;
        }
        if resets_end == 0 {
            // The run starts with a change. If it also gets a later reset, `begin` notes that in `owes_reset`.
            return Repeat::Changes;
        }
        // The run starts with resets, which cover everything before the next change.
        let next = revision(&self.lines()[resets_end..]);
        Repeat::FirstReset(next.map(|next| next - 1))
    }

    /// Removes the first lines if an earlier start has handled exactly these, and others follow.
    fn skip_handled(&mut self, handled: &Handled) {
        // The stored size may not fit the replay, as after the user adds `--prev`. It must end at the end of a line.
        // Another line must follow, because only a run that ends the group moves the position.
        let Some((lines @ [.., b'\n'], [_, ..])) = self.lines().split_at_checked(handled.bytes)
        else {
            return;
        };
        let mut prefix = Prefix::default();
        prefix.extend(lines);
        // Different lines can have the same size. Skipping them would lose rows, so the whole transaction repeats.
        if prefix.digest().as_ref() == Some(handled) {
            self.rows -= lines.split_inclusive(|byte| *byte == b'\n').count();
            self.remove(handled.bytes);
            self.prefix = prefix;
        }
    }

    fn prepend_reset(&mut self) -> Result<(), Error> {
        debug_assert!(self.start == 0 && self.reset_end == 0);
        let changes = mem::take(&mut self.lines.out);
        self.reset("an earlier run has not finished its reset", Gap::InHistory)?;
        self.lines.out.extend(changes);
        Ok(())
    }

    /// Notes the reset or state that ends the lines.
    fn note_reset(&mut self, reason: &str, is_break: bool) {
        report_reset(reason);
        self.reset_end = self.lines().len();
        if is_break {
            self.break_end = self.reset_end;
        }
        self.schedule.note_reset();
    }
}

impl Work for Backlog {
    fn schedule(&mut self) -> &mut Schedule {
        &mut self.schedule
    }

    fn rows(&self) -> usize {
        // A `commit` waits alone if its row became a dead letter. It still needs a run, so it counts as a row.
        self.rows.max((!self.lines().is_empty()).into())
    }

    fn take_replaced(&mut self) -> bool {
        mem::take(&mut self.is_replaced)
    }

    fn midway(&self) -> Midway {
        Midway {
            // While a break waits, the replay may have another history, in which the prefix means nothing.
            handled: self.prefix.digest().filter(|_| self.break_end == 0),
            search: None,
            owes_reset: self.owes_reset,
        }
    }

    fn begin(&mut self, run: NextRun, _: Option<&str>) -> Result<Portion, WorkError> {
        let waiting = Content::from_memory(&self.lines.out[self.start..]);
        let (part, portion) = Part::cut(&waiting, run, &mut self.partial_commit)?;
        self.running = Some(part);
        let repeat = self.repeat();
        // The run gets a reset behind a change, which `Repeat::Changes` does not record. If the command fails halfway
        // through its reload, it needs the reset again, even if the replay has no gap.
        self.owes_reset |= part.has_reset && matches!(repeat, Repeat::Changes);
        Ok(Portion { repeat, ..portion })
    }

    fn content<'a>(&'a self, composed: &'a [u8]) -> Content<'a> {
        let bytes = self.running.unwrap_or_default().bytes as usize;
        Content {
            spooled: None,
            memory: [&self.lines()[..bytes], composed],
        }
    }

    fn finish(&mut self, portion: &Portion, effect: Effect, _: usize) -> Result<Rest, WorkError> {
        let Some(handled) = self
            .running
            .take()
            .and_then(|part| part.leaving(portion, effect))
        else {
            // The run has failed, so all its lines wait for the next run.
            return Ok(Rest::Remainder(None));
        };
        let is_last = portion.extent.has_all_rows;
        // An overflow has dropped the lines during the run, so there is nothing to remove. The checkpoint from the
        // start of the run is confirmed only if the run had all lines up to it.
        if portion.extent.is_outdated {
            return Ok(if is_last {
                Rest::Nothing
            } else {
                Rest::Remainder(None)
            });
        }
        let bytes = handled.bytes as usize;
        // A run that ends within a group cannot move the position. The prefix records its progress instead.
        if handled.groups == 0 {
            self.prefix.extend(&self.lines.out[self.start..][..bytes]);
        } else {
            self.prefix = Prefix::default();
        }
        self.remove(bytes);
        self.rows -= handled.rows;
        self.owes_reset &= !handled.has_reset;
        // A dead letter has no whole group, and its `commit` line may still wait.
        if is_last && handled.groups > 0 {
            return Ok(Rest::Nothing);
        }
        // If a break still waits, the handled revisions may belong to the history before a restore. The position stays,
        // because the keeper would otherwise put an old revision into the new history's bookmark.
        let position = handled.resumes_after().filter(|_| self.break_end == 0);
        Ok(Rest::Remainder(position))
    }
}

impl FollowedWork for Backlog {
    fn due(&self) -> Option<Instant> {
        // After an overflow, the backlog is empty until its reset arrives. A run would have no input.
        self.schedule.due().filter(|_| !self.lines().is_empty())
    }

    fn resume(&mut self, midway: &Midway) -> Result<(), Error> {
        self.owes_reset = midway.owes_reset;
        if self.owes_reset && self.reset_end == 0 {
            // An earlier run has not finished its reset, and the replay has not met the gap again. The reset goes
            // first, because the command may fail on the changes until it has reloaded.
            self.prepend_reset()?;
        } else if let Some(handled) = &midway.handled {
            self.skip_handled(handled);
        }
        Ok(())
    }
}

impl Output for Backlog {
    fn has_waiting(&self) -> bool {
        !self.lines().is_empty() || self.running.is_some()
    }

    fn reset(&mut self, reason: &str, gap: Gap) -> Result<(), Error> {
        // Two resets in a row need only one reload, so they share the first line and its reason.
        if !self.can_merge_reset() {
            self.drop_on_overflow(self.state_bytes);
            self.lines.reset(reason)?;
            self.rows += 1;
        }
        self.note_reset(reason, gap == Gap::BeforeHub);
        Ok(())
    }

    fn state(&mut self, reason: &str, view: &View, origin: &Origin) -> Result<(), Error> {
        // An older state counts here, because the new state replaces it. Otherwise states could pile up without a
        // limit.
        self.drop_on_overflow(0);
        let start = self.lines().len();
        self.lines.state(reason, view, origin.has_rows)?;
        self.state_bytes = self.lines().len() - start;
        // The `reset` and the `ready` count as rows too.
        self.rows += view.len() + 2;
        self.note_reset(reason, true);
        Ok(())
    }

    fn changes(&mut self, batch: &Batch<'_>, origin: &Origin) -> Result<Intake, Error> {
        self.schedule.note_change();
        for transaction in batch.transactions() {
            self.lines.transaction(&transaction, origin.has_rows)?;
            self.rows += transaction.iter().count();
            if self.drop_on_overflow(self.state_bytes) {
                return Ok(Intake::Dropped(TOO_LARGE));
            }
        }
        Ok(Intake::Accepted)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::Command;

    const FIRST: &str = "{\"type\":\"delete\",\"revision\":\"1\",\"key\":\"a\"}\n";
    const SECOND: &str = "{\"type\":\"delete\",\"revision\":\"1\",\"key\":\"b\"}\n";

    /// Returns a backlog of two rows, after a start that claims to have handled this many bytes.
    fn resumed(bytes: usize) -> Backlog {
        let words = ["kvwatch", "run", "app.db", "--once", "--", "true"];
        let Command::Run(args) = Command::parse_from(words) else {
            unreachable!("the words name `run`");
        };
        let mut backlog = Backlog::new(&args);
        backlog.lines.out = [FIRST, SECOND].concat().into_bytes();
        backlog.rows = 2;
        let mut prefix = Prefix::default();
        prefix.extend(&backlog.lines()[..bytes]);
        let midway = Midway {
            handled: prefix.digest(),
            ..Midway::default()
        };
        backlog.resume(&midway).unwrap();
        backlog
    }

    #[test]
    fn skips_only_whole_lines_that_others_follow() {
        for bytes in 0..=FIRST.len() + SECOND.len() {
            let expected = if bytes == FIRST.len() {
                vec![SECOND]
            } else {
                vec![FIRST, SECOND]
            };
            let backlog = resumed(bytes);
            assert_eq!(backlog.lines(), expected.concat().as_bytes(), "{bytes}");
            assert_eq!(backlog.rows(), expected.len(), "{bytes}");
        }
    }

    #[test]
    fn a_later_restore_voids_the_handled_lines() {
        let mut backlog = resumed(FIRST.len());
        backlog.reset("a migration", Gap::InHistory).unwrap();
        assert!(backlog.midway().handled.is_some());
        backlog.reset("a restore", Gap::BeforeHub).unwrap();
        assert!(backlog.midway().handled.is_none());
    }
}
