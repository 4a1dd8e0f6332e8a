//! `run --slot`: it collects a batch of lines, and passes it on in one run, or after failures in several.
//!
//! Each success confirms the transactions that the command has handled. Nothing is received meanwhile. The slot
//! keeps the rest, and a lost connection only drops what was collected.

use std::mem;
use std::num::NonZeroUsize;
use std::ops::{DerefMut, Range};
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvwatch_postgres::{Consumer, Error as PostgresError, SlotEvent};
use tokio::time::{sleep, sleep_until, timeout_at};

use super::input::Content;
use super::part::Part;
use super::planner::{Effect, NextRun, USUAL_ROWS};
use super::probe::{Link, Probe};
use super::schedule::Schedule;
use super::spool::{MEMORY_BYTES, Spool};
use super::work::{Feed, Portion, Rest, Work, WorkError};
use crate::args::Run;
use crate::database::postgres::require_loaded;
use crate::error::Error;
use crate::follow::{Lines, LoadReporter, SlotSource};
use crate::terminal::{Escaped, notify, say};

/// A batch takes no further transaction once it has this size.
const USUAL_BYTES: u64 = 16 << 20;

/// The pause after the spool has met a full disk.
const DISK_PAUSE: Duration = Duration::from_secs(5);

/// Why a connection was left.
enum Break {
    Lost(PostgresError),
    Failed(Error),
}

/// One connection after the other.
pub(super) struct SlotFeed<'a> {
    args: &'a Run,
    source: SlotSource<'a>,
    probe: &'a Probe,
    collector: Option<Collector<'a>>,
}

impl<'a> SlotFeed<'a> {
    pub(super) fn new(args: &'a Run, name: &'a str, probe: &'a Probe) -> Result<Self, Error> {
        let state_flag = args
            .incremental
            .then_some("--incremental")
            .or(args.whole_state.then_some("--whole-state"));
        let mut source = SlotSource::new(&args.follow, name, args.once, state_flag)?;
        // Only a whole page can be confirmed. With several runs per page, a rate limit would end each `--once` without progress.
        source.page_rows = Some(args.max_rows.map_or(USUAL_ROWS, NonZeroUsize::get));
        Ok(Self {
            args,
            source,
            probe,
            collector: None,
        })
    }
}

impl<'a> Feed for SlotFeed<'a> {
    type Work = Collector<'a>;

    async fn wait(&mut self) -> Result<bool, Error> {
        loop {
            let collector = match &mut self.collector {
                Some(collector) => collector,
                None => {
                    let consumer = self
                        .source
                        .connect(|error| note_wait(self.probe, error))
                        .await?;
                    self.probe.note_link(Link::Slot(consumer.monitor()));
                    self.collector
                        .insert(Collector::new(self.args, consumer, self.probe))
                }
            };
            match collector.wait().await {
                Ok(has_work) => return Ok(has_work),
                Err(Break::Failed(error)) => return Err(error),
                Err(Break::Lost(error)) => {
                    // The consumer ends here, so that a spare can take the slot during a pause.
                    self.collector = None;
                    note_wait(self.probe, &error);
                    self.probe.note_waiting(0);
                    self.source.note_end(error)?;
                }
            }
        }
    }

    fn work(&mut self) -> impl DerefMut<Target = Self::Work> {
        self.collector
            .as_mut()
            .expect("a run is due only with a connection")
    }
}

fn note_wait(probe: &Probe, error: &PostgresError) {
    let link = match error {
        PostgresError::SlotInUse { .. } => {
            probe.forget_rows();
            Link::Spare
        }
        PostgresError::Table { .. } | PostgresError::NotGranted { .. } => Link::Stopped,
        _ => Link::Disconnected,
    };
    probe.note_link(link);
}

/// The collected lines that the command gets before any more are received.
struct Batch {
    /// The bytes of the spool that are not handled yet.
    rest: Range<u64>,
    /// The first of those, which the command has.
    running: Part,
}

impl Batch {
    fn up_to(end: Offset) -> Self {
        let bytes = if end.rows == 0 { 0 } else { end.bytes };
        Self {
            rest: 0..bytes,
            running: Part::default(),
        }
    }
}

/// A place in the spool.
#[derive(Clone, Copy, Default)]
struct Offset {
    bytes: u64,
    rows: usize,
}

/// Passes the changes of one connection to the command.
pub(super) struct Collector<'a> {
    args: &'a Run,
    consumer: Consumer,
    probe: &'a Probe,
    /// Whether the planner has yet to learn of this connection.
    is_new: bool,
    batch: Batch,
    ending: Lines<Vec<u8>>,
    lines: Lines<Spool>,
    rows: usize,
    /// The end of the last whole transaction.
    committed: Offset,
    /// A change that has not fit into the last run.
    held: Option<SlotEvent>,
    /// The last key of the load's open page, which names the page's table.
    page_key: Option<Bytes>,
    has_caught_up: bool,
    progress: LoadReporter,
    schedule: Schedule,
}

impl<'a> Collector<'a> {
    fn new(args: &'a Run, consumer: Consumer, probe: &'a Probe) -> Self {
        Self {
            args,
            consumer,
            probe,
            is_new: true,
            batch: Batch::up_to(Offset::default()),
            ending: Lines::new(Vec::new(), false, &args.follow),
            lines: Lines::new(Spool::default(), false, &args.follow),
            rows: 0,
            committed: Offset::default(),
            held: None,
            page_key: None,
            has_caught_up: false,
            progress: LoadReporter::new(false),
            schedule: Schedule::new(args),
        }
    }

    async fn wait(&mut self) -> Result<bool, Break> {
        if !self.batch.rest.is_empty()
            && let Some(due) = self.schedule.due().filter(|due| *due > Instant::now())
        {
            sleep_until(due.into()).await;
        }
        while self.batch.rest.is_empty() {
            if self.has_caught_up {
                require_loaded(&self.consumer).map_err(Break::Failed)?;
                return Ok(false);
            }
            self.batch = Batch::up_to(self.collect().await?);
        }
        self.require_connection().await?;
        Ok(true)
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
                SlotEvent::CaughtUp if self.rows == 0 => {
                    self.probe.forget_rows();
                    continue;
                }
                SlotEvent::Stopping => return Ok(self.committed),
                _ => continue,
            };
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
            self.probe.note_waiting(self.rows);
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

    fn write(&mut self, event: &SlotEvent) -> Result<(), Break> {
        match event {
            SlotEvent::Reset { .. } => notify("loading the existing rows"),
            SlotEvent::State { key, .. } => self.page_key = Some(key.clone()),
            SlotEvent::Commit { .. } => self.page_key = None,
            SlotEvent::Ready { .. } => {
                let key = self.page_key.as_deref();
                match key.and_then(|key| key.split(|byte| *byte == b'/').next()) {
                    Some(table) => notify(format_args!(
                        "the load has read its last page, of table {}",
                        Escaped(table)
                    )),
                    None => notify("the load has read its last page, which is empty"),
                }
            }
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
            self.probe.note_waiting(self.rows);
            self.probe.note_failure();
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
}

impl Work for Collector<'_> {
    fn schedule(&mut self) -> &mut Schedule {
        &mut self.schedule
    }

    fn rows(&self) -> usize {
        self.rows.max((!self.batch.rest.is_empty()).into())
    }

    fn take_replaced(&mut self) -> bool {
        mem::take(&mut self.is_new)
    }

    fn begin(&mut self, run: NextRun, _: Option<&str>) -> Result<Portion, WorkError> {
        let waiting = self.lines.out.content(self.batch.rest.clone(), b"");
        let (part, portion) = Part::cut(&waiting, run, &mut self.ending)?;
        self.batch.running = part;
        Ok(portion)
    }

    fn content<'a>(&'a self, composed: &'a [u8]) -> Content<'a> {
        let start = self.batch.rest.start;
        self.lines
            .out
            .content(start..start + self.batch.running.bytes, composed)
    }

    fn finish(&mut self, portion: &Portion, effect: Effect, _: usize) -> Result<Rest, WorkError> {
        let handled = self
            .batch
            .running
            .leaving(portion, effect)
            .unwrap_or_default();
        self.batch.rest.start += handled.bytes;
        self.rows -= handled.rows;
        if !self.batch.rest.is_empty() {
            if let Some(commit) = handled.next_revision {
                self.consumer.confirm_before(commit);
            }
            return Ok(Rest::Remainder(None));
        }
        self.consumer.confirm();
        self.committed = Offset::default();
        self.lines.out.remove_first(self.batch.rest.end);
        Ok(Rest::Nothing)
    }
}
