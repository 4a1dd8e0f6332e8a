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
//!
//! The [`Policy`] shrinks runs that fail, down to one row. From there, a [`Detour`] looks for a way past that row.

mod compose;
mod conclude;
mod detour;
mod ledger;
mod order;
mod queue;

use std::mem;
use std::path::{Path, PathBuf};
use std::time::Instant;

use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch::{Batch, EventRef, Revision};

use self::detour::{Detour, Step};
use self::ledger::{Edit, Ledger, LedgerError, Phase, Update};
use self::order::Tables;
use self::queue::{Change, Queue};
use super::backlog::TOO_LARGE;
use super::policy::{Policy, USUAL_ROWS};
use super::schedule::{Retry, Schedule};
use super::work::{Portion, Rest, Verdict, Work, WorkError};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{AT_START, Intake, Keeper, Lines, Output, Repeat};
use crate::source::Origin;
use crate::terminal::say;

/// The largest limit on the rows of a run, without `--max-rows`.
const MAX_ROWS: usize = 100_000;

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
    tables: Tables,
    policy: Policy,
    max_backlog: usize,
    max_rows: Option<usize>,
    split: Option<Split>,
    /// Whether `reset` and `ready` get runs of their own, because one of them was refused together with a row.
    isolates_rows: bool,
    /// A transaction whose last row was set aside. The command may wait for its `commit` line.
    owed_commit: Option<Revision>,
    detour: Detour,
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

/// A transaction that has failed by itself, and comes in parts.
#[derive(Clone, Copy)]
struct Split {
    revision: Revision,
    has_timed_out: bool,
}

struct Attempt {
    step: Step,
    /// Whether a state has replaced the queue meanwhile.
    is_outdated: bool,
    /// The number of rows in the queue at its start.
    waiting: usize,
    updates: Vec<Update>,
    earlier_phase: Phase,
    /// The phase after a success.
    phase: Phase,
    /// The limit on rows that applied to it.
    limit: usize,
    /// That of its first row, or else its first line. Empty if the command need not run.
    first_line: Vec<u8>,
}

impl Attempt {
    /// The limit after a failure that the next attempt knows nothing else about.
    fn lower_limit(&self) -> usize {
        self.limit
            .min(self.updates.len().max(USUAL_ROWS))
            .div_ceil(4)
    }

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
            tables: Tables::default(),
            policy: Policy::new(args, header.max_rows, MAX_ROWS)?,
            max_backlog: args.max_backlog,
            max_rows: args.max_rows.map(usize::from),
            split: None,
            isolates_rows: false,
            owed_commit: None,
            detour: Detour::default(),
            attempt: None,
            has_started: false,
            schedule: Schedule::new(args),
        })
    }

    fn has_work(&self) -> bool {
        self.state.is_some() || self.queue.len() > 0 || self.owed_commit.is_some()
    }

    fn push(&mut self, event: EventRef<'_>) -> Result<(), Error> {
        let has_rows = self.tables.has_rows;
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
        self.queue = Queue::default();
        self.split = None;
        self.detour = Detour::default();
        if let Some(attempt) = &mut self.attempt {
            attempt.is_outdated = true;
        }
    }

    fn compare(&mut self) -> Result<(), LedgerError> {
        if let Some(state) = self.state.as_mut().filter(|state| !state.is_compared) {
            let mut keys = self.ledger.differing_keys(&state.view, state.has_rows)?;
            self.tables
                .deletes_first(&mut keys, |(key, _)| key, |(_, edit)| *edit == Edit::Delete);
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

    fn due(&self) -> Option<Instant> {
        self.schedule.due().filter(|_| self.has_work())
    }

    fn begin(&mut self, stamp: Option<&str>) -> Result<Portion<'_>, WorkError> {
        let header = self.compare().and_then(|()| self.ledger.header());
        let header = header.map_err(|error| explain(&self.path, &error))?;
        let mut attempt = Attempt {
            step: self.detour.next_step(&self.queue, &self.tables),
            is_outdated: false,
            waiting: self.queue.len(),
            updates: Vec::new(),
            earlier_phase: header.phase,
            phase: header.phase,
            limit: self.policy.limit(),
            first_line: Vec::new(),
        };
        self.compose(&mut attempt)?;
        let lines = mem::take(&mut self.lines.out);
        let mut repeat = Repeat::Nothing;
        let has_reset_and_row = header.phase == Phase::Reset && !attempt.updates.is_empty();
        if let Some(line) = lines
            .split_inclusive(|byte| *byte == b'\n')
            .nth(has_reset_and_row.into())
        {
            attempt.first_line = line.to_vec();
            // The lower limit is stored in advance, so that it also holds after a kill, and for the next `--once`.
            let marked = self
                .ledger
                .mark(&attempt.updates, stamp, attempt.lower_limit());
            repeat = Repeat::Difference(marked.map_err(|error| explain(&self.path, &error))?);
        }
        self.policy.note_start();
        self.attempt = Some(attempt);
        Ok(Portion {
            lines: lines.into(),
            repeat,
        })
    }

    fn finish(&mut self, verdict: Verdict) -> Result<Rest, WorkError> {
        match (self.attempt.take(), verdict) {
            (Some(attempt), Verdict::Handled) => return self.note_success(&attempt),
            (Some(attempt), Verdict::Failed(cause)) => return self.note_failure(&attempt, cause),
            // A smaller input may fit on the disk.
            (Some(attempt), Verdict::Abandoned) => self.policy.lower_limit(attempt.lower_limit()),
            (None, _) => {}
        }
        Ok(Rest::Retry(Retry::default()))
    }
}

impl Output for Incremental {
    fn has_waiting(&self) -> bool {
        self.has_work() || self.attempt.is_some()
    }

    fn note_watch(&mut self, origin: &Origin) {
        self.tables = Tables::from_origin(origin);
        self.has_started = true;
    }

    fn reset(&mut self, reason: &str) -> Result<(), Error> {
        Err(format!("--incremental got a reset without a state: {reason}").into())
    }

    fn state(&mut self, reason: &str, view: &View, origin: &Origin) -> Result<(), Error> {
        // At a start, a comparison is the usual way, and cron would mail this line.
        if self.has_started {
            say(format_args!("comparing all rows with the ledger: {reason}"));
        }
        self.clear();
        self.tables = Tables::from_origin(origin);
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
                self.tables.deletes_first(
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
