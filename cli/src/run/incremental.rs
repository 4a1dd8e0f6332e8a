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
//! Each failure shrinks the runs, down to one row. From there, a [`Detour`] looks for a way past that row.

mod compose;
mod detour;
mod ledger;
mod order;
mod queue;

use std::mem;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch::{Batch, Revision};
use kvwatch_rows::schema::Schema;

use self::detour::{Detour, Trial};
use self::ledger::{Ledger, LedgerError, Phase, Update};
use self::queue::{Change, Queue};
use super::backlog::TOO_LARGE;
use super::schedule::Schedule;
use super::work::{Portion, Verdict, Work, WorkError};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Intake, Keeper, Lines, Output, Repeat};
use crate::source::Origin;
use crate::terminal::{Escaped, say};

/// The limit on the rows of a run: its first value, and its largest without `--max-rows`.
const FIRST_ROWS: usize = 1000;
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
    schema: Option<Schema>,
    max_backlog: usize,
    max_rows: Option<usize>,
    split: Option<Split>,
    /// Whether the first row has failed alone, and next comes with the rest of its transaction or difference. Some
    /// constraints hold only at a commit.
    is_rejoined: bool,
    detour: Detour,
    attempt: Option<Attempt>,
    /// Whether the follower has been past its start.
    has_started: bool,
    timeout: Option<Duration>,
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

/// The rows of a run.
enum Rows {
    First(usize),
    Trial(Trial),
    /// A state has replaced the queue meanwhile.
    Gone,
}

struct Attempt {
    rows: Rows,
    updates: Vec<Update>,
    /// The phase after a success.
    phase: Phase,
    /// The limit on rows that applied to it.
    limit: usize,
    has_lines: bool,
    started: Instant,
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
        let (ledger, phase, reset_reason) = opened.map_err(|error| explain(&path, &error))?;
        if phase != Phase::Ready {
            keeper.require_state();
        }
        Ok(Self {
            lines: Lines::new(Vec::new(), false, &args.follow),
            ledger,
            path,
            reset_reason,
            state: None,
            queue: Queue::default(),
            schema: None,
            max_backlog: args.max_backlog,
            max_rows: args.max_rows.map(usize::from),
            split: None,
            is_rejoined: false,
            detour: Detour::default(),
            attempt: None,
            has_started: false,
            timeout: args.timeout,
            schedule: Schedule::new(args),
        })
    }

    fn has_work(&self) -> bool {
        self.state.is_some() || self.queue.len() > 0
    }

    fn largest_limit(&self) -> usize {
        self.max_rows.unwrap_or(MAX_ROWS)
    }

    /// Drops the waiting work. A state must follow.
    fn clear(&mut self) {
        self.state = None;
        self.queue = Queue::default();
        self.split = None;
        self.is_rejoined = false;
        self.detour.first_left(&self.queue);
        if let Some(attempt) = &mut self.attempt {
            attempt.rows = Rows::Gone;
        }
    }

    fn compare(&mut self) -> Result<(), LedgerError> {
        if let Some(state) = self.state.as_mut().filter(|state| !state.is_compared) {
            let mut keys = self.ledger.differing_keys(&state.view, state.has_rows)?;
            order::deletes_first(&mut keys, &state.view, state.has_rows, self.schema.as_ref());
            self.queue.set_difference(keys);
            state.is_compared = true;
        }
        Ok(())
    }

    /// Returns the limit on rows after a success. It grows slowly once runs come near `--timeout`.
    fn next_limit(&self, attempt: &Attempt) -> usize {
        if let Rows::Trial(_) = attempt.rows {
            return attempt.limit;
        }
        let rows = attempt.updates.len();
        let is_slow = self
            .timeout
            .is_some_and(|limit| attempt.started.elapsed() > limit / 2);
        let grown = if is_slow {
            rows + rows.div_ceil(16)
        } else {
            // Outages lower the limit too, so even small runs raise it back to its first value.
            (rows * 2).max(attempt.limit.saturating_mul(2).min(FIRST_ROWS))
        };
        grown.max(attempt.limit).min(self.largest_limit())
    }

    fn note_success(&mut self, attempt: Attempt) -> Result<(), LedgerError> {
        if attempt.has_lines {
            let limit = self.next_limit(&attempt);
            self.ledger
                .confirm(&attempt.updates, attempt.phase, limit)?;
        }
        match attempt.rows {
            Rows::First(count) => {
                self.queue.remove_first(count);
                self.is_rejoined = false;
                self.state.take_if(|_| self.queue.difference_len() == 0);
                self.detour.first_left(&self.queue);
            }
            Rows::Trial(trial) => self.detour.trial_succeeded(trial, &mut self.queue),
            Rows::Gone => {}
        }
        Ok(())
    }

    fn note_failure(&mut self, attempt: &Attempt) {
        match attempt.rows {
            Rows::First(count) => self.note_failure_of_first(count, attempt),
            Rows::Trial(_) => self.detour.trial_failed(attempt.updates.len()),
            Rows::Gone => {}
        }
    }

    fn note_failure_of_first(&mut self, count: usize, attempt: &Attempt) {
        let group = self.queue.rest_of_group(0).len();
        if let Some(&Change { revision, .. }) = self.queue.change(0)
            && count <= group
            && self.split.is_none_or(|split| split.revision != revision)
        {
            let has_timed_out = self
                .timeout
                .is_some_and(|limit| attempt.started.elapsed() >= limit);
            self.split = Some(Split {
                revision,
                has_timed_out,
            });
        }
        // A trial after each hiccup would show newer values early without need.
        let has_failed_alone = count == 1 && attempt.limit == 1;
        let was_rejoined = mem::take(&mut self.is_rejoined);
        if has_failed_alone && !was_rejoined && group.min(self.largest_limit()) > 1 {
            self.is_rejoined = true;
        } else if (has_failed_alone || was_rejoined)
            && let Some(key) = self.detour.first_failed(&mut self.queue)
        {
            self.note_refusal(&key);
        }
    }

    fn note_refusal(&mut self, key: &[u8]) {
        say(format_args!(
            "skipping a change of {} that the command refuses: a later one replaces it",
            Escaped(key)
        ));
        // The difference may have many more values that were corrected since, and it has no order to keep.
        if let Some(state) = self.state.take() {
            self.clear();
            self.state = Some(State {
                view: state.newest.clone(),
                is_compared: false,
                ..state
            });
        }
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
            rows: Rows::Gone,
            updates: Vec::new(),
            phase: header.phase,
            limit: header.max_rows.min(self.largest_limit()),
            has_lines: false,
            started: Instant::now(),
        };
        if header.phase == Phase::Reset && self.state.is_some() {
            say(format_args!(
                "the command gets a reset: {}",
                self.reset_reason
            ));
            self.lines.reset(self.reset_reason)?;
            attempt.phase = Phase::Loading;
        }
        let max_rows = self.largest_limit();
        if let Some(trial) = self
            .detour
            .next_trial(&self.queue, max_rows, self.schema.as_ref())
        {
            self.write_trial(trial, &mut attempt)?;
        } else if let Some(state) = &self.state {
            self.write_difference(state.view.revision(), &mut attempt)?;
        } else {
            self.write_transactions(&mut attempt)?;
        }
        let lines = mem::take(&mut self.lines.out);
        attempt.has_lines = !lines.is_empty();
        let mut repeat = Repeat::Nothing;
        if attempt.has_lines {
            // The lower limit is stored in advance, so that it also holds after a kill, and for the next `--once`.
            let after_failure = attempt
                .limit
                .min(attempt.updates.len().max(FIRST_ROWS))
                .div_ceil(4);
            let marked = self.ledger.mark(&attempt.updates, stamp, after_failure);
            repeat = Repeat::Difference(marked.map_err(|error| explain(&self.path, &error))?);
        }
        let is_last = matches!(attempt.rows, Rows::First(count) if count == self.queue.len());
        attempt.started = Instant::now();
        self.attempt = Some(attempt);
        Ok(Portion {
            lines: lines.into(),
            repeat,
            is_last,
        })
    }

    fn finish(&mut self, verdict: Verdict) -> Result<(), WorkError> {
        match (self.attempt.take(), verdict) {
            (Some(attempt), Verdict::Handled) => {
                self.note_success(attempt)
                    .map_err(|error| explain(&self.path, &error))?;
            }
            (Some(attempt), Verdict::Failed) => self.note_failure(&attempt),
            (None, _) | (_, Verdict::NotStarted) => {}
        }
        Ok(())
    }
}

impl Output for Incremental {
    fn has_waiting(&self) -> bool {
        self.has_work() || self.attempt.is_some()
    }

    fn note_watch(&mut self, origin: &Origin) {
        self.schema.clone_from(&origin.schema);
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
        self.schema.clone_from(&origin.schema);
        self.state = Some(State {
            view: view.clone(),
            newest: view.clone(),
            has_rows: origin.has_rows,
            is_compared: false,
        });
        self.schedule.note_reset();
        Ok(())
    }

    fn changes(&mut self, batch: &Batch<'_>, has_rows: bool) -> Result<Intake, Error> {
        for event in batch.iter() {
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
) -> Result<(Ledger, Phase, &'static str), LedgerError> {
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
                return Ok((ledger, header.phase, "the last state is incomplete"));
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
        "the start"
    };
    Ok((Ledger::create(path, FIRST_ROWS)?, Phase::Reset, reason))
}

fn explain(path: &Path, error: &LedgerError) -> WorkError {
    let reason = format!("{}: {error}", path.display());
    match error {
        LedgerError::Damaged => WorkError::DamagedLedger(reason),
        LedgerError::Io(_) => Error::Unavailable(reason).into(),
        LedgerError::InUse | LedgerError::LaterFormat(_) => Error::Failed(reason).into(),
    }
}
