//! `--incremental`: changes as they come, and for each state only its difference from the [`Ledger`].
//!
//! Each run takes these steps. The first two are synced before the next one starts.
//!
//! | step | after a crash that follows it, the next start |
//! | --- | --- |
//! | 1. the ledger marks the run's keys as unknown, and gets a new stamp | accepts the old stamp too |
//! | 2. the position file gets that stamp, and says that a state is due | compares a state with the ledger |
//! | 3. the command runs | does the same, and so repeats the run's keys |
//! | 4. the ledger gets the hashes | does the same, and repeats nothing |
//! | 5. the position file gets the progress, if the run had all work | resumes from there |
//!
//! The ledger always describes the command's rows, so a state can replace all work that waits. A ledger whose stamp the
//! position file lacks may have missed a run: one of the files was restored, or the flag was left out. It is replaced,
//! and a new ledger begins with a `reset`.

mod compose;
mod ledger;
mod order;
mod queue;
#[cfg(test)]
mod tests;

use std::mem;
use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch::source::Source;
use kvwatch::{Batch, EventRef, Revision};

use self::ledger::{Ledger, LedgerError, Phase, Update};
use self::order::Tables;
use self::queue::{Change, Queue};
use super::backlog::TOO_LARGE;
use super::followed::FollowedWork;
use super::part::nth_line;
use super::planner::{Edit, Effect, Extent, NextRun, USUAL_ROWS, Waiting};
use super::schedule::Schedule;
use super::work::{Portion, Rest, Work, WorkError};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{AT_START, Gap, Intake, Keeper, Lines, Output, Repeat};
use crate::source::Origin;
use crate::terminal::say;

/// What a start does with the ledger that it finds.
#[derive(Clone, Copy)]
pub(super) enum Existing {
    Keep,
    /// Replaces it unread.
    Damaged,
}

pub(super) struct Incremental {
    /// Its buffer is empty between two calls.
    lines: Lines<Vec<u8>>,
    ledger: Ledger,
    path: PathBuf,
    reset_reason: &'static str,
    /// The state whose difference waits.
    state: Option<State>,
    queue: Queue,
    is_replaced: bool,
    /// The limit on rows that the last start has left.
    pub(super) stored_limit: usize,
    max_backlog: usize,
    /// A transaction whose last row was set aside. The command may wait for its `commit` line.
    owed_commit: Option<Revision>,
    attempt: Option<Attempt>,
    /// Whether the follower has been past its start.
    has_started: bool,
    schedule: Schedule,
}

struct State {
    view: View,
    /// The view with the changes of the queue.
    newest: View,
    has_rows: bool,
    /// Whether the queue has its keys. That waits for the next run, because the current one changes the ledger.
    is_compared: bool,
}

struct Attempt {
    run: NextRun,
    updates: Vec<Update>,
    /// The number of those that end in it.
    transactions: usize,
    earlier_phase: Phase,
    /// The phase after a success.
    phase: Phase,
}

impl Attempt {
    /// The type of a line with a row.
    fn kind(&self) -> &'static str {
        if self.phase == Phase::Ready {
            "put"
        } else {
            "state"
        }
    }
}

impl Incremental {
    pub(super) fn open(
        args: &Run,
        position: &Path,
        keeper: &mut Keeper,
        existing: Existing,
    ) -> Result<Self, WorkError> {
        let mut path = position.as_os_str().to_owned();
        path.push("-kvwatch-ledger");
        let path = PathBuf::from(path);
        let opened = open_ledger(&path, keeper, existing);
        let (ledger, reset_reason) = opened.map_err(|error| explain(&path, &error))?;
        let header = ledger.header().map_err(|error| explain(&path, &error))?;
        if header.phase != Phase::Ready {
            keeper.require_state();
        }
        Ok(Self {
            lines: Lines::new(Vec::new(), false, &args.follow),
            ledger,
            path,
            reset_reason,
            state: None,
            queue: Queue::default(),
            is_replaced: false,
            stored_limit: header.max_rows,
            max_backlog: args.max_backlog,
            owed_commit: None,
            attempt: None,
            has_started: false,
            schedule: Schedule::new(args),
        })
    }

    fn has_work(&self) -> bool {
        self.state.is_some() || self.queue.len() > 0 || self.owed_commit.is_some()
    }

    fn push(&mut self, event: EventRef<'_>) -> Result<(), Error> {
        let has_rows = self.queue.tables.has_rows;
        self.lines.change(&event, has_rows)?;
        // A copy does not keep the event's value in memory.
        let key = Bytes::copy_from_slice(event.key());
        let value = event.value().map(AsRef::as_ref);
        self.queue.push(Change {
            update: self.ledger.hasher.update(key, value, has_rows),
            revision: event.revision(),
            line: self.lines.out[..].into(),
        });
        self.lines.out.clear();
        if let Some(state) = &mut self.state {
            state.newest.apply(event);
        }
        Ok(())
    }

    /// Drops the waiting work. A state must follow.
    fn clear(&mut self) {
        self.state = None;
        self.queue.clear();
        self.is_replaced = true;
    }

    /// Compares the newest rows instead, because the difference may have many more values that were corrected since.
    fn renew_difference(&mut self) {
        if let Some(state) = self
            .state
            .take_if(|_| !self.queue.may_cascade(self.queue.len()))
        {
            self.clear();
            self.state = Some(State {
                view: state.newest.clone(),
                is_compared: false,
                ..state
            });
        }
    }

    fn remove_first(&mut self, attempt: &Attempt) {
        self.queue.remove_first(attempt.updates.len());
        if attempt.phase == Phase::Ready && self.queue.difference_len() == 0 {
            self.state = None;
        }
    }

    /// Records what the command has. Any other row of the run stays unknown, so the next comparison brings it again.
    fn confirm(
        &mut self,
        attempt: &Attempt,
        effect: Effect,
        limit: usize,
    ) -> Result<(), LedgerError> {
        match effect {
            Effect::Done
            | Effect::Tried {
                may_be_undone: false,
            } => self.ledger.confirm(&attempt.updates, attempt.phase, limit),
            Effect::Tried {
                may_be_undone: true,
            } => self.ledger.confirm(&[], attempt.phase, limit),
            // This takes back the lower limit that was stored in advance.
            Effect::Wait => self.ledger.confirm(&[], attempt.earlier_phase, limit),
            Effect::SetAside | Effect::Skip { .. } | Effect::Postpone { .. } | Effect::Repeat => {
                Ok(())
            }
        }
    }

    fn compare(&mut self) -> Result<(), LedgerError> {
        if let Some(state) = self.state.as_mut().filter(|state| !state.is_compared) {
            let mut keys = self.ledger.differing_keys(&state.view, state.has_rows)?;
            self.queue.tables.deletes_first(
                &mut keys,
                |(key, _)| key,
                |(_, edit)| *edit == Edit::Delete,
            );
            self.queue.set_difference(keys);
            state.is_compared = true;
        }
        Ok(())
    }
}

impl Work for Incremental {
    fn schedule(&mut self) -> &mut Schedule {
        &mut self.schedule
    }

    fn rows(&self) -> usize {
        let uncompared = self.state.as_ref().filter(|state| !state.is_compared);
        let rows = self.queue.len() + uncompared.map_or(0, |state| state.view.len());
        rows.max(self.has_work().into())
    }

    fn take_replaced(&mut self) -> bool {
        mem::take(&mut self.is_replaced)
    }

    fn prepare(&mut self) -> Result<(), WorkError> {
        self.compare().map_err(|error| explain(&self.path, &error))
    }

    fn waiting(&self) -> Option<&dyn Waiting> {
        Some(&self.queue)
    }

    fn begin(&mut self, run: NextRun, stamp: Option<&str>) -> Result<Portion, WorkError> {
        let phase = self
            .ledger
            .header()
            .map_err(|error| explain(&self.path, &error))?
            .phase;
        let mut attempt = Attempt {
            run,
            updates: Vec::new(),
            transactions: 0,
            earlier_phase: phase,
            phase,
        };
        self.compose(&mut attempt)?;
        let composed = mem::take(&mut self.lines.out);
        let rows = attempt.updates.len();
        let mut repeat = Repeat::Nothing;
        if !composed.is_empty() {
            // The lower limit is stored in advance, so that it also holds after a kill, and for the next `--once`.
            let marked = self
                .ledger
                .mark(&attempt.updates, stamp, run.limit_after_kill(rows));
            repeat = Repeat::Difference(marked.map_err(|error| explain(&self.path, &error))?);
        }
        let has_marks = attempt.phase != phase;
        let extent = Extent {
            rows,
            groups: attempt.transactions,
            starts_in_state: self.state.is_some(),
            is_one_row: rows == 1 && !has_marks,
            has_marks,
            has_all_rows: rows == self.queue.len(),
            is_outdated: false,
        };
        self.attempt = Some(attempt);
        let has_reset_and_row = phase == Phase::Reset && rows > 0;
        Ok(Portion {
            extent,
            first_line: nth_line(&composed, has_reset_and_row.into()),
            composed,
            repeat,
        })
    }

    fn finish(
        &mut self,
        portion: &Portion,
        effect: Effect,
        limit: usize,
    ) -> Result<Rest, WorkError> {
        let attempt = self.attempt.take().expect("a run begins before it ends");
        if !portion.first_line.is_empty() {
            self.confirm(&attempt, effect, limit)
                .map_err(|error| explain(&self.path, &error))?;
        }
        if effect.is_success() {
            self.owed_commit = None;
        }
        match effect {
            Effect::Done if !portion.extent.is_outdated => self.remove_first(&attempt),
            Effect::SetAside => {
                if self.queue.first_group() == 1 {
                    self.owed_commit = self.queue.change(0).map(|change| change.revision);
                }
                self.remove_first(&attempt);
            }
            Effect::Skip { before } => {
                self.queue.remove_first_key(before);
                self.renew_difference();
            }
            Effect::Postpone { trial, end } => self.queue.postpone(trial, end),
            Effect::Done | Effect::Tried { .. } | Effect::Repeat | Effect::Wait => {}
        }
        let had_all = portion.extent.has_all_rows && attempt.phase == Phase::Ready;
        Ok(
            if effect.is_success() && had_all && self.owed_commit.is_none() {
                Rest::Nothing
            } else {
                Rest::Remainder(None)
            },
        )
    }
}

impl FollowedWork for Incremental {
    fn due(&self) -> Option<Instant> {
        self.schedule.due().filter(|_| self.has_work())
    }
}

impl Output for Incremental {
    fn has_waiting(&self) -> bool {
        self.has_work() || self.attempt.is_some()
    }

    fn note_watch(&mut self, _: &Source, origin: &Origin) {
        self.queue.tables = Tables::from_origin(origin);
        self.has_started = true;
    }

    fn reset(&mut self, reason: &str, _: Gap) -> Result<(), Error> {
        Err(format!("--incremental got a reset without a state: {reason}").into())
    }

    fn state(&mut self, reason: &str, view: &View, origin: &Origin) -> Result<(), Error> {
        // At a start, a comparison is the usual way, and cron would mail this line.
        if self.has_started {
            say(format_args!("comparing all rows with the ledger: {reason}"));
        }
        self.clear();
        self.queue.tables = Tables::from_origin(origin);
        self.state = Some(State {
            view: view.clone(),
            newest: view.clone(),
            has_rows: origin.has_rows,
            is_compared: false,
        });
        self.schedule.note_reset();
        Ok(())
    }

    fn changes(&mut self, batch: &Batch<'_>, origin: &Origin) -> Result<Intake, Error> {
        let is_polled = origin.is_polled();
        for transaction in batch.transactions() {
            let mut events = Vec::from_iter(transaction.iter());
            if is_polled {
                self.queue.tables.deletes_first(
                    &mut events,
                    |event| event.key(),
                    |event| event.value().is_none(),
                );
            }
            for event in events {
                self.push(event)?;
            }
        }
        self.schedule.note_change();
        if self.queue.bytes() > self.max_backlog {
            self.clear();
            return Ok(Intake::Dropped(TOO_LARGE));
        }
        Ok(Intake::Accepted)
    }
}

/// Opens the ledger if it belongs to the position file, and replaces it otherwise. Also returns the reason for a reset.
fn open_ledger(
    path: &Path,
    keeper: &Keeper,
    existing: Existing,
) -> Result<(Ledger, &'static str), LedgerError> {
    let found = match existing {
        Existing::Keep => Ledger::open(path),
        Existing::Damaged => Err(LedgerError::Damaged),
    };
    let reason = match found {
        Ok(Some(ledger)) => {
            let header = ledger.header()?;
            if header
                .stamps
                .iter()
                .any(|stamp| Some(&**stamp) == keeper.stamp())
            {
                return Ok((ledger, "the last state is incomplete"));
            }
            // Windows deletes no file that is open.
            drop(ledger);
            "the ledger does not belong to the position file"
        }
        Ok(None) => "the ledger is missing",
        Err(LedgerError::Damaged) => "the ledger is damaged",
        Err(error) => return Err(error),
    };
    let reason = if keeper.has_position() {
        reason
    } else {
        AT_START
    };
    // The speed of the command is unknown, so the first load starts with runs of the usual size, which then grow.
    Ok((Ledger::create(path, USUAL_ROWS)?, reason))
}

fn explain(path: &Path, error: &LedgerError) -> WorkError {
    let reason = format!("{}: {error}", path.display());
    match error {
        LedgerError::Damaged => WorkError::DamagedLedger(reason),
        LedgerError::Io(_) => Error::Unavailable(reason).into(),
        LedgerError::InUse | LedgerError::LaterFormat(_) => Error::Failed(reason).into(),
    }
}
