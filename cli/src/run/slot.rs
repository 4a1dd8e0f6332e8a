//! `run --slot`: it collects a batch of lines, and passes it on in one run, or after failures in several.
//!
//! Each success confirms the transactions that the command has handled. Nothing is received meanwhile. The slot
//! keeps the rest, and a lost connection only drops what was collected.

use std::num::NonZeroUsize;
use std::ops::Range;
use std::time::{Duration, Instant};

use kvwatch_postgres::{Consumer, Error as PostgresError, SlotEvent};
use tokio::time::{sleep, timeout_at};

use super::cutter::Cutter;
use super::launcher::{End, Launcher};
use super::part::Part;
use super::policy::USUAL_ROWS;
use super::schedule::{Retry, Schedule};
use super::spool::{MEMORY_BYTES, Spool};
use super::supervisor::{Failure, Outcome};
use crate::args::Run;
use crate::error::Error;
use crate::follow::{Lines, LoadReporter, SlotSource};
use crate::os::stop::Stop;
use crate::terminal::{notify, say};

/// A batch takes no further transaction once it has this size.
const USUAL_BYTES: u64 = 16 << 20;

/// A page grows while the command handles it within this time, because each page costs the server several queries.
const PAGE_TIME: Duration = Duration::from_millis(500);
const MOST_RUNS_PER_PAGE: usize = 10;

/// The pause after the spool has met a full disk.
const DISK_PAUSE: Duration = Duration::from_secs(5);

/// Why a connection was left.
enum Break {
    End(End),
    Lost(PostgresError),
    Failed(Error),
}

pub(super) async fn run(args: &Run, name: &str, stop: Stop) -> Result<End, Error> {
    let state_flag = args
        .incremental
        .then_some("--incremental")
        .or(args.whole_state.then_some("--whole-state"));
    let mut source = SlotSource::new(&args.follow, name, args.once, state_flag)?;
    source.page_rows = Some(args.max_rows.map_or(USUAL_ROWS, NonZeroUsize::get));
    let mut launcher = Launcher::new(args, None, stop)?;
    let mut cutter = Cutter::new(args)?;
    while let Some(consumer) = launcher.idle(source.connect()).await {
        // The consumer ends here, so that a spare can take the slot during a pause.
        let left = Feeder::new(args, consumer?, &mut cutter)
            .run(&mut launcher)
            .await;
        match left {
            Break::End(end) => return Ok(end),
            Break::Lost(error) => source.note_end(error)?,
            Break::Failed(error) => return Err(error),
        }
    }
    Ok(End::Stopped)
}

/// A place in the spool.
#[derive(Clone, Copy, Default)]
struct Offset {
    bytes: u64,
    rows: usize,
}

/// Passes the changes of one connection to the command.
struct Feeder<'a> {
    args: &'a Run,
    consumer: Consumer,
    cutter: &'a mut Cutter,
    lines: Lines<Spool>,
    rows: usize,
    /// The end of the last whole transaction.
    committed: Offset,
    /// A change that has not fit into the last run.
    held: Option<SlotEvent>,
    has_caught_up: bool,
    /// The `state` lines in a row at the end of the spool.
    states: usize,
    progress: LoadReporter,
    schedule: Schedule,
}

impl<'a> Feeder<'a> {
    fn new(args: &'a Run, consumer: Consumer, cutter: &'a mut Cutter) -> Self {
        cutter.forget_lines();
        Self {
            args,
            consumer,
            cutter,
            lines: Lines::new(Spool::default(), false, &args.follow),
            rows: 0,
            committed: Offset::default(),
            held: None,
            has_caught_up: false,
            states: 0,
            progress: LoadReporter::new(false),
            schedule: Schedule::new(args),
        }
    }

    async fn run(&mut self, launcher: &mut Launcher<'_>) -> Break {
        while !self.has_caught_up {
            let Some(collected) = launcher.idle(self.collect()).await else {
                return Break::End(End::Stopped);
            };
            let passed = match collected {
                Ok(end) => self.pass_on(end, launcher).await,
                Err(left) => Err(left),
            };
            if let Err(left) = passed {
                return left;
            }
        }
        Break::End(End::CaughtUp)
    }

    /// Receives until a run is due, and returns the end of its lines.
    async fn collect(&mut self) -> Result<Offset, Break> {
        let max_rows = self.args.max_rows.map(NonZeroUsize::get);
        loop {
            let open_bytes = self.lines.out.len() - self.committed.bytes;
            if self.committed.rows == 0 || open_bytes == 0 {
                self.spill().await?;
            } else if open_bytes >= MEMORY_BYTES as u64 {
                // The whole transactions run first, because this one may fill the disk.
                return Ok(self.committed);
            }
            let Some(event) = self.next_event().await? else {
                return Ok(self.committed);
            };
            let commit = match &event {
                SlotEvent::Put { commit, .. }
                | SlotEvent::Delete { commit, .. }
                | SlotEvent::Truncate { commit, .. }
                | SlotEvent::Reset { commit, .. }
                | SlotEvent::State { commit, .. }
                | SlotEvent::Ready { commit, .. } => *commit,
                SlotEvent::Commit { ends_page, .. } => {
                    self.write(&event)?;
                    self.committed = self.end();
                    self.schedule.note_change();
                    if *ends_page {
                        self.progress.note_page(&self.consumer);
                    }
                    if *ends_page
                        || self.rows >= max_rows.unwrap_or(USUAL_ROWS)
                        || self.committed.bytes >= USUAL_BYTES
                    {
                        return Ok(self.committed);
                    }
                    continue;
                }
                SlotEvent::CaughtUp if self.args.once => {
                    self.has_caught_up = true;
                    return Ok(self.committed);
                }
                SlotEvent::Stopping => return Ok(self.committed),
                _ => continue,
            };
            let is_state = matches!(event, SlotEvent::State { .. });
            if is_state && self.states == USUAL_ROWS && self.may_grow_pages() {
                // A larger page makes no larger runs, which a service might refuse.
                self.held = Some(event);
                self.states = 0;
                return Ok(self.end());
            }
            if Some(self.rows) != max_rows {
                self.write(&event)?;
                self.rows += 1;
                continue;
            }
            self.held = Some(event);
            if self.committed.rows > 0 {
                return Ok(self.committed);
            }
            // The transaction alone exceeds the limit.
            self.lines.partial_commit(commit).map_err(Break::Failed)?;
            return Ok(self.end());
        }
    }

    /// Returns `None` once the whole transactions have settled.
    async fn next_event(&mut self) -> Result<Option<SlotEvent>, Break> {
        if let Some(held) = self.held.take() {
            return Ok(Some(held));
        }
        let mut due = None;
        if self.consumer.is_empty() {
            // A backlog that never runs dry must not starve the signals.
            tokio::task::yield_now().await;
            due = self
                .schedule
                .due()
                .filter(|_| self.committed.rows > 0 && !self.args.once);
        }
        let received = match due {
            Some(due) if !due.elapsed().is_zero() => return Ok(None),
            Some(due) => timeout_at(due.into(), self.consumer.recv_async())
                .await
                .ok(),
            None => Some(self.consumer.recv_async().await),
        };
        received.transpose().map_err(Break::Lost)
    }

    /// With `--commits`, a command may expect that each run ends with a `commit`.
    fn may_grow_pages(&self) -> bool {
        self.args.max_rows.is_none() && !self.args.follow.commits
    }

    /// Sizes the next page by the time that the command has taken for these rows. A kill repeats up to two pages.
    fn size_pages(&mut self, rows: usize, time: Duration) {
        if self.may_grow_pages() {
            let affordable = rows as f64 * PAGE_TIME.div_duration_f64(time);
            let runs = (affordable as usize / USUAL_ROWS).clamp(1, MOST_RUNS_PER_PAGE);
            self.consumer.set_page_rows(runs * USUAL_ROWS);
        }
    }

    fn write(&mut self, event: &SlotEvent) -> Result<(), Break> {
        let is_state = matches!(event, SlotEvent::State { .. });
        self.states = if is_state { self.states + 1 } else { 0 };
        match event {
            SlotEvent::Reset { .. } => notify("loading the existing rows"),
            SlotEvent::Ready { .. } => notify("the load has read its last page"),
            _ => {}
        }
        self.lines.slot_event(event).map_err(Break::Failed)
    }

    /// Frees memory. A full disk is waited out, with the lines and the connection.
    async fn spill(&mut self) -> Result<(), Break> {
        while let Err(reason) = self.lines.out.spill() {
            if self.args.once {
                return Err(Break::Failed(reason.into()));
            }
            say(format_args!("waiting, because {reason}"));
            sleep(DISK_PAUSE).await;
            self.require_connection().await?;
        }
        Ok(())
    }

    /// Another consumer may have the lines of a lost connection by now.
    async fn require_connection(&mut self) -> Result<(), Break> {
        while !self.consumer.is_connected() {
            self.consumer.recv_async().await.map_err(Break::Lost)?;
        }
        Ok(())
    }

    fn end(&self) -> Offset {
        Offset {
            bytes: self.lines.out.len(),
            rows: self.rows,
        }
    }

    /// Runs the command until it has handled the lines up to `end`.
    async fn pass_on(&mut self, end: Offset, launcher: &mut Launcher<'_>) -> Result<(), Break> {
        if end.rows == 0 {
            return Ok(());
        }
        let mut rest = 0..end.bytes;
        let start = Instant::now();
        while !rest.is_empty() {
            self.require_connection().await?;
            let pause = match self.attempt(rest.clone(), launcher).await {
                Attempt::Handled(part) => {
                    rest.start += part.bytes;
                    if rest.is_empty() {
                        self.size_pages(end.rows, start.elapsed());
                        self.consumer.confirm();
                    } else if let Some(commit) = part.next_revision {
                        self.consumer.confirm_before(commit);
                    }
                    self.schedule.note_success();
                    continue;
                }
                Attempt::Stopped => return Err(Break::End(End::Stopped)),
                Attempt::Failed(failure, retry) if retry.is_final(self.args) => {
                    return Err(Break::End(End::failed(failure, &retry)));
                }
                Attempt::Failed(failure, retry) => {
                    self.schedule.note_failure(&failure.reason, &retry)
                }
            };
            launcher
                .idle(sleep(pause))
                .await
                .ok_or(Break::End(End::Stopped))?;
        }
        self.rows -= end.rows;
        self.committed = Offset::default();
        self.lines.out.remove_first(end.bytes);
        Ok(())
    }

    /// Runs the command once, with the first of these lines. A full disk before or after it is a failure.
    async fn attempt(&mut self, rest: Range<u64>, launcher: &mut Launcher<'_>) -> Attempt {
        if launcher.idle(async {}).await.is_none() {
            return Attempt::Stopped;
        }
        let stop = launcher.stop.clone();
        let _held = stop.hold().await;
        self.schedule.note_start();
        let attempted = self.run_command(rest, launcher).await;
        attempted.unwrap_or_else(|error| {
            Attempt::Failed(Failure::new(error.to_string()), Retry::default())
        })
    }

    async fn run_command(
        &mut self,
        rest: Range<u64>,
        launcher: &mut Launcher<'_>,
    ) -> Result<Attempt, Error> {
        let spool = &self.lines.out;
        let (part, ending) = self.cutter.begin(&spool.content(rest.clone(), b""))?;
        let (job, input) =
            launcher.start(&spool.content(rest.start..rest.start + part.bytes, ending))?;
        Ok(match launcher.supervise(job, input).await {
            Outcome::Succeeded => {
                self.cutter.note_success(part);
                Attempt::Handled(part)
            }
            Outcome::Failed(failure) => match self.cutter.note_failure(part, failure.cause)? {
                Ok(set_aside) => Attempt::Handled(set_aside),
                Err(retry) => Attempt::Failed(failure, retry),
            },
            Outcome::Stopped => Attempt::Stopped,
        })
    }
}

enum Attempt {
    Handled(Part),
    Failed(Failure, Retry),
    Stopped,
}
