//! The lines that the command has not yet handled.
//!
//! After a restart, a replay from the stored position brings them again. It may miss the cause of a reset, so the
//! position also tells which reset is due:
//!
//! | at the start of a run | the next start gets |
//! | --- | --- |
//! | a [`Gap::BeforeHub`] or a state waits behind a change | a reset first. No position before it is valid, so none is stored |
//! | the run starts with resets | a reset first, and the lines behind their gaps |
//! | a run has had a later reset, and may have handled half of it | a reset first, or with a [`Midway`] in its place |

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

/// The lines that have left the first transaction.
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

    fn describe(&self) -> Option<Handled> {
        (self.bytes > 0).then(|| Handled {
            bytes: self.bytes,
            hash: format!("{:032x}", self.hasher.finish128().as_u128()),
        })
    }
}

pub(super) struct Backlog {
    lines: Lines<Vec<u8>>,
    /// The size of the handled lines at the start of the buffer. All other offsets count from there.
    handled: usize,
    /// The number of waiting lines, except for those of type `commit`.
    rows: usize,
    ending: Lines<Vec<u8>>,
    is_replaced: bool,
    max_bytes: usize,
    /// The size of the last state among the lines. It does not count, because a reset would bring it again.
    state_bytes: usize,
    /// The offset at which the last reset or state ends, or 0.
    reset_end: usize,
    /// The offset before which no position is valid, because a state or a [`Gap::BeforeHub`] ends there. Otherwise 0.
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
            handled: 0,
            rows: 0,
            ending: Lines::new(Vec::new(), false, &args.follow),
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
        &self.lines.out[self.handled..]
    }

    /// Removes the first lines. It frees their memory once they are half of the buffer, which bounds the copying.
    fn remove(&mut self, bytes: usize) {
        self.handled += bytes;
        if self.handled >= self.lines().len() {
            self.lines.out = self.lines.out.split_off(self.handled);
            self.handled = 0;
        }
        self.reset_end = self.reset_end.saturating_sub(bytes);
        self.break_end = self.break_end.saturating_sub(bytes);
        self.state_bytes = self.state_bytes.min(self.reset_end);
    }

    /// Drops all lines if those that count exceed the limit. A reset must follow then.
    ///
    /// Older lines could stay, but their runs would delay the reset and the newer lines, which then overflow in turn.
    fn drop_if_above_limit(&mut self, uncounted: usize) -> bool {
        let is_above = self.lines().len().saturating_sub(uncounted) > self.max_bytes;
        if is_above {
            self.remove(self.lines().len());
            self.is_replaced = true;
            self.rows = 0;
            self.prefix = Prefix::default();
        }
        is_above
    }

    /// Whether the last line is a reset that the command does not have at the moment.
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
            return Repeat::Reset;
        }
        if resets_end == 0 {
            return Repeat::Changes;
        }
        let next = revision(&self.lines()[resets_end..]);
        Repeat::FirstReset(next.map(|next| next - 1))
    }

    /// Removes the first lines if an earlier start has handled exactly these, and others follow.
    fn skip(&mut self, handled: &Handled) {
        let Some((lines @ [.., b'\n'], [_, ..])) = self.lines().split_at_checked(handled.bytes)
        else {
            return;
        };
        let mut prefix = Prefix::default();
        prefix.extend(lines);
        if prefix.describe().as_ref() == Some(handled) {
            self.rows -= lines.split_inclusive(|byte| *byte == b'\n').count();
            self.remove(handled.bytes);
            self.prefix = prefix;
        }
    }

    fn prepend_reset(&mut self) -> Result<(), Error> {
        debug_assert!(self.handled == 0 && self.reset_end == 0);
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
        self.rows.max((!self.lines().is_empty()).into())
    }

    fn take_replaced(&mut self) -> bool {
        mem::take(&mut self.is_replaced)
    }

    fn midway(&self) -> Midway {
        Midway {
            handled: self.prefix.describe().filter(|_| self.break_end == 0),
            search: None,
            owes_reset: self.owes_reset,
        }
    }

    fn begin(&mut self, run: NextRun, _: Option<&str>) -> Result<Portion, WorkError> {
        let waiting = Content::from_memory(&self.lines.out[self.handled..]);
        let (part, portion) = Part::cut(&waiting, run, &mut self.ending)?;
        self.running = Some(part);
        let repeat = self.repeat();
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
            return Ok(Rest::Remainder(None));
        };
        let is_last = portion.extent.has_all_rows;
        if portion.extent.is_outdated {
            return Ok(if is_last {
                Rest::Nothing
            } else {
                Rest::Remainder(None)
            });
        }
        let bytes = handled.bytes as usize;
        if handled.groups == 0 {
            self.prefix.extend(&self.lines.out[self.handled..][..bytes]);
        } else {
            self.prefix = Prefix::default();
        }
        self.remove(bytes);
        self.rows -= handled.rows;
        self.owes_reset &= !handled.has_reset;
        if is_last && handled.groups > 0 {
            return Ok(Rest::Nothing);
        }
        let position = handled.resumes_after().filter(|_| self.break_end == 0);
        Ok(Rest::Remainder(position))
    }
}

impl FollowedWork for Backlog {
    fn due(&self) -> Option<Instant> {
        // Dropped lines leave nothing until their reset arrives.
        self.schedule.due().filter(|_| !self.lines().is_empty())
    }

    fn resume(&mut self, midway: &Midway) -> Result<(), Error> {
        self.owes_reset = midway.owes_reset;
        if self.owes_reset && self.reset_end == 0 {
            // The replay has not met the gap again. Behind the changes, the reset could wait for ever.
            self.prepend_reset()?;
        } else if let Some(handled) = &midway.handled {
            self.skip(handled);
        }
        Ok(())
    }
}

impl Output for Backlog {
    fn has_waiting(&self) -> bool {
        !self.lines().is_empty() || self.running.is_some()
    }

    fn reset(&mut self, reason: &str, gap: Gap) -> Result<(), Error> {
        if !self.can_merge_reset() {
            self.drop_if_above_limit(self.state_bytes);
            self.lines.reset(reason)?;
            self.rows += 1;
        }
        self.note_reset(reason, gap == Gap::BeforeHub);
        Ok(())
    }

    fn state(&mut self, reason: &str, view: &View, origin: &Origin) -> Result<(), Error> {
        self.drop_if_above_limit(0);
        let start = self.lines().len();
        self.lines.state(reason, view, origin.has_rows)?;
        self.state_bytes = self.lines().len() - start;
        self.rows += view.len() + 2;
        self.note_reset(reason, true);
        Ok(())
    }

    fn changes(&mut self, batch: &Batch<'_>, origin: &Origin) -> Result<Intake, Error> {
        self.schedule.note_change();
        for transaction in batch.transactions() {
            self.lines.transaction(&transaction, origin.has_rows)?;
            self.rows += transaction.iter().count();
            if self.drop_if_above_limit(self.state_bytes) {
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
            handled: prefix.describe(),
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
