//! How a watcher that is behind catches up: from the history, or from the store's own log.

use std::mem;
use std::sync::Arc;
use std::task::Poll;

use crate::change::Revision;
use crate::engine::Engine;
use crate::engine::log_reads::step::Answer;
use crate::engine::log_reads::{LogReader, Task};
use crate::lagged::Lagged;
use crate::log::history::Step;
use crate::log::runs::Runs;
use crate::log::segment::{Run, SEGMENT_EVENTS, Segment};
use crate::registry::queue::{Advanced, Queue, Unread};
use crate::selector::{Part, Selector};
use crate::sync::trace::{MISSED, emit};

/// A watcher of one key stops gathering steps once its matches hold this much memory.
const MAX_GATHERED_BYTES: usize = 8 * 1024;

/// The outcome of one step.
pub(crate) enum CatchUp {
    Advanced,
    Lagged(Lagged),
    /// Another thread reads the store, and wakes the task.
    Waiting,
    /// The store cannot be read right now.
    Unavailable,
}

/// The watcher that reads a step.
#[derive(Clone, Copy)]
pub(crate) struct Reading<'a> {
    pub(crate) engine: &'a Arc<Engine>,
    pub(crate) queue: &'a Queue,
    pub(crate) selector: &'a Selector,
    pub(crate) task: Option<Task<'a>>,
}

impl Reading<'_> {
    fn deliver(self, run: Option<Run>, ready: &mut Runs) {
        if let Some(run) = run {
            ready.push_back(run.detach_if_sparse(self.queue.capacity_bytes));
        }
    }
}

/// The revisions that one step has covered.
struct Covered {
    upto: Revision,
    lag: Option<Lagged>,
    /// Whether the step should stay cached for other watchers, because it is too large to read twice.
    is_large: bool,
}

impl Covered {
    fn new(upto: Revision, lag: Option<Lagged>) -> Self {
        Self {
            upto,
            lag,
            is_large: false,
        }
    }
}

/// A watcher's position in the history, kept from step to step.
#[derive(Debug, Default)]
pub(crate) struct HistoryCursor {
    entry: u64,
    /// The watcher must read the store's log up to this revision, however far dispatching is. Without a history, the
    /// publisher did not send the events that no watcher wanted.
    unsent_up_to: Revision,
    /// Boxed, because few watchers need it.
    rare: Option<Box<Rare>>,
}

#[derive(Debug, Default)]
struct Rare {
    /// Held while the watcher reads from the store.
    log_reader: Option<LogReader>,
    /// The last lag that heals.
    healing: Option<Lagged>,
}

impl HistoryCursor {
    pub(crate) fn new(unsent_up_to: Revision) -> Self {
        Self {
            unsent_up_to,
            ..Self::default()
        }
    }

    /// The last lag that heals.
    pub(crate) fn healing(&self) -> Option<&Lagged> {
        self.rare.as_ref()?.healing.as_ref()
    }

    /// See [`LogReader::retry_inline`].
    pub(crate) fn retry_log_inline(&mut self) {
        if let Some(reader) = self.rare.as_mut().and_then(|rare| rare.log_reader.as_mut()) {
            reader.retry_inline();
        }
    }

    /// Releases the log reader, once the watcher has stopped reading from the store.
    #[inline]
    pub(crate) fn leave_log(&mut self) {
        if let Some(rare) = &mut self.rare {
            rare.log_reader = None;
            if rare.healing.is_none() {
                self.rare = None;
            }
        }
    }

    /// Does one step of bounded work, and adds the matching runs to `ready`.
    #[inline(never)]
    pub(crate) fn read(
        &mut self,
        reading: Reading<'_>,
        unread: Unread,
        ready: &mut Runs,
    ) -> CatchUp {
        match unread {
            Unread::History(next) => self.read_history(reading, next, ready),
            Unread::Gap(missing) => self.fill_gap(reading, missing, ready),
        }
    }

    /// Reads one step of the history at `next`.
    ///
    /// The history is locked only while its segments' reference counts are raised. Matching, and reading
    /// from the store, happen without a lock.
    fn read_history(&mut self, reading: Reading<'_>, next: Revision, ready: &mut Runs) -> CatchUp {
        let Reading {
            engine,
            queue,
            selector,
            ..
        } = reading;
        let step = engine.pipeline().history.read().read(next, &mut self.entry);
        if !matches!(step, Step::Lagged(_)) {
            self.leave_log();
        }
        let covered = match step {
            Step::Head(head) => Covered::new(head, None),
            Step::Segments(segments, skip) => {
                let upto = self.gather((engine, queue), selector, (segments, skip), ready);
                Covered::new(upto, None)
            }
            Step::Resync(resync) if resync.serves(queue.filter, selector, next) => {
                // This receive reports the lag, if any. The difference follows it.
                if let Some(difference) = &resync.difference {
                    reading.deliver(difference.select(queue.filter, selector, 0), ready);
                }
                let lag = resync.lost_keys.is_none().then_some(resync.gap);
                Covered::new(resync.revision(), lag)
            }
            Step::Resync(resync) => Covered::new(resync.revision(), Some(resync.unhealed(next))),
            Step::Lagged(missing) => match self.read_log(reading, missing, ready) {
                Ok(covered) => covered,
                Err(pending) => return pending,
            },
        };
        let next = next.max(covered.upto + 1);
        // A large step stays cached only while some watcher reads the log. Keep this watcher behind until it has
        // delivered the step, so that other watchers can share it.
        let unread = if covered.is_large {
            Revision::MAX
        } else {
            self.unsent_up_to
        };
        let appended = || {
            engine
                .pipeline()
                .revisions
                .appended_before_return(next)
                .max(unread)
        };
        let Advanced { went_live, last } = queue.advance(next, appended);
        if went_live {
            self.leave_log();
            engine.pipeline().counters.caught_up.add(1);
            emit!(debug, watcher = %queue.id, revision = covered.upto, "watcher caught up");
            // Events published before this watcher registered may still wait in the ingress, or may be sent late. The
            // publisher checked the interest without this watcher, so it may not have requested a dispatch.
            engine
                .scheduler
                .request_dispatch(engine.pipeline().revisions.claimed());
        }
        if last < covered.upto {
            ready.truncate(last);
        }
        match covered.lag {
            Some(lag) if lag.first <= last => CatchUp::Lagged(Lagged {
                last: lag.last.min(last),
                ..lag
            }),
            _ => CatchUp::Advanced,
        }
    }

    /// Reads one step of a live watcher's gap from the store's log.
    fn fill_gap(&mut self, reading: Reading<'_>, missing: Lagged, ready: &mut Runs) -> CatchUp {
        match self.read_log(reading, missing, ready) {
            Ok(covered) => {
                reading.queue.fill_gap(covered.upto);
                covered.lag.map_or(CatchUp::Advanced, CatchUp::Lagged)
            }
            Err(pending) => pending,
        }
    }

    /// Reads the first step of the `missing` revisions. The error says why the watcher must try again.
    fn read_log(
        &mut self,
        reading: Reading<'_>,
        missing: Lagged,
        ready: &mut Runs,
    ) -> Result<Covered, CatchUp> {
        let Reading {
            engine,
            queue,
            selector,
            task,
        } = reading;
        let join = || LogReader::join(&engine.log_reads, selector);
        let rare = self.rare.get_or_insert_default();
        let log = rare.log_reader.get_or_insert_with(join);
        match log.poll_step(engine, missing, queue.with_prev, task) {
            Poll::Pending => Err(CatchUp::Waiting),
            Poll::Ready(Answer::Unavailable) => Err(CatchUp::Unavailable),
            Poll::Ready(Answer::Lost(lag)) => Ok(Covered::new(lag.last, Some(lag))),
            Poll::Ready(Answer::Step(step)) => {
                reading.deliver(step.select(queue.filter, selector, missing.first), ready);
                Ok(Covered {
                    upto: step.upto(),
                    lag: None,
                    is_large: step.is_large(),
                })
            }
        }
    }

    /// Adds the matches of a step in the history to `ready`, and returns the last revision that it has covered.
    ///
    /// Once a step's keys are hashed, searching it for one key takes less time than waking the watcher again. Such a
    /// watcher therefore continues until it has done the work of scanning one step.
    fn gather(
        &mut self,
        (engine, queue): (&Engine, &Queue),
        selector: &Selector,
        (mut segments, mut skip): (Vec<Segment>, usize),
        ready: &mut Runs,
    ) -> Revision {
        let is_one_key = matches!(selector.as_parts(), [Part::Exact(_)]);
        let mut cost = 0;
        let mut bytes = 0;
        loop {
            for segment in &segments {
                let (found, scanned) = segment.search(queue.filter, selector, mem::take(&mut skip));
                cost += scanned;
                if let Some(run) = found {
                    let run = run.detach_if_sparse(queue.capacity_bytes);
                    bytes += run.bytes();
                    ready.push_back(run);
                }
            }
            let upto = segments[segments.len() - 1].last();
            if !is_one_key || cost >= SEGMENT_EVENTS || bytes >= MAX_GATHERED_BYTES {
                return upto;
            }
            let mut entry = self.entry;
            let step = engine.pipeline().history.read().read(upto + 1, &mut entry);
            // A gap must follow the delivery of these events, so the next call reads it again.
            let Step::Segments(next, first) = step else {
                return upto;
            };
            segments = next;
            skip = first;
            self.entry = entry;
        }
    }

    /// Records a lag that is about to be delivered.
    #[cold]
    pub(crate) fn report(&mut self, engine: &Engine, queue: &Queue, lagged: Lagged) -> Lagged {
        let Lagged {
            first,
            last,
            reason,
            heals,
        } = lagged;
        if heals {
            self.rare.get_or_insert_default().healing = Some(lagged);
        }
        engine.pipeline().counters.lagged.add(1);
        emit!(warn, target: MISSED, watcher = %queue.id, first, last, %reason, "watcher lagged");
        lagged
    }
}
