//! The path of every receive: taking runs from the queue, catching up from the history, and waiting.

use std::mem;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use super::{Closer, Watcher};
use crate::batch::Batch;
use crate::change::Revision;
use crate::engine::catch_up::{CatchUp, HistoryCursor, Reading};
use crate::engine::log_reads::{PollingTask, RETRY_PAUSE, ReplayJob};
use crate::engine::scheduler::blocking::Awaited;
use crate::engine::scheduler::receiving::{IdleTask, ReceiverState};
use crate::error::{RecvError, RecvTimeoutError, TryRecvError};
use crate::event::Event;
use crate::lagged::Lagged;
use crate::log::runs::Runs;
use crate::options::Writer;
use crate::registry::queue::{Taken, Unread};
use crate::selector::Selector;
use crate::sync;
use crate::sync::wait::Waiter;

/// The most events that a task receives in a row. Then the watcher lets the other tasks run, and so the
/// timers of a runtime. It is a few microseconds of receiving.
const EVENTS_IN_A_ROW: u16 = 256;

/// From this many events on, a [proxy](crate::log::records::Records::proxy) saves more than its allocation costs.
const MIN_PROXIED: usize = 16;

/// The outcome of filling `ready`.
enum Filled {
    Ready,
    Empty {
        registered: bool,
    },
    /// One step of catching up found no event, and there is more to read.
    Again,
    /// The store's log cannot be read right now.
    Unavailable,
    /// Another thread reads the store's log, and wakes the task.
    Waiting,
}

impl Watcher {
    pub(crate) fn new(
        closer: Closer,
        selector: Selector,
        start: Revision,
        not_by: Option<Writer>,
    ) -> Self {
        Self {
            closer,
            selector,
            start,
            bookmark_limit: Revision::MAX,
            ready: Runs::default(),
            proxy: None,
            delivered: 0,
            not_by,
            passed: start - 1,
            read: None,
            cursor: HistoryCursor::default(),
            scheduling: ReceiverState::default(),
            terminated: false,
            in_a_row: 0,
        }
    }

    /// Fills `ready` if it is empty, without waiting.
    #[inline(always)]
    fn fill(
        &mut self,
        waker: Option<&Waker>,
        spawn: Option<fn(ReplayJob)>,
    ) -> Result<Filled, RecvError> {
        if !self.ready.is_empty() {
            return Ok(Filled::Ready);
        }
        if let Some(lag) = self.stale_lag() {
            // The reads may stay stale for good, as after a restore, and the consumer's loop must still end.
            return match self.closer.queue.end_other_than_shutdown() {
                Some(reason) => Err(RecvError::Closed(reason)),
                None => self.report(lag),
            };
        }
        let Closer { engine, queue, .. } = &self.closer;
        let dispatched = || engine.pipeline().revisions.dispatched();
        let mut may_help = true;
        loop {
            match queue.take(&mut self.ready, waker, dispatched) {
                Taken::Runs => return Ok(self.accept_runs()),
                Taken::Empty { .. } if may_help && engine.scheduler.help_publisher() => {
                    may_help = false;
                }
                Taken::Empty { registered } => {
                    // The log reader has kept the steps of a filled gap cached for other watchers. Release it now.
                    self.cursor.release();
                    return Ok(Filled::Empty { registered });
                }
                Taken::Gap(gap) => return self.report(gap),
                Taken::Ended(reason) => {
                    self.cursor.release();
                    return Err(RecvError::Closed(reason));
                }
                Taken::Unread(unread) => {
                    return self.catch_up(unread, waker.map(|waker| PollingTask { waker, spawn }));
                }
            }
        }
    }

    /// Fills `ready` with one step of the history or of the store's log.
    #[inline(never)]
    fn catch_up(
        &mut self,
        mut unread: Unread,
        task: Option<PollingTask<'_>>,
    ) -> Result<Filled, RecvError> {
        if let Unread::History(next) = &mut unread {
            // Reading what the consumer already has could take so long that the watcher lags again.
            self.passed = self.passed.max(self.covered());
            *next = (*next).max(self.passed + 1);
        }
        let Closer {
            engine,
            queue,
            slot,
        } = &self.closer;
        let reading = Reading {
            engine,
            queue,
            slot: *slot,
            selector: &self.selector,
            task,
        };
        match self.cursor.read(reading, unread, &mut self.ready) {
            CatchUp::Advanced => Ok(self.accept_runs()),
            CatchUp::Lagged(lag) => self.report(lag),
            CatchUp::Waiting => Ok(Filled::Waiting),
            CatchUp::Unavailable => Ok(Filled::Unavailable),
        }
    }

    /// Called once `ready` has got the runs of the queue or of one step. Returns whether it has events to deliver.
    #[inline(always)]
    fn accept_runs(&mut self) -> Filled {
        self.scheduling = ReceiverState::default();
        if let Some(run) = self.ready.back() {
            self.passed = run.last();
        }
        if self.read.is_some() {
            self.skip_covered_events();
        }
        if self.not_by.is_some() {
            self.leave_out_writer();
        }
        if self.ready.is_empty() {
            Filled::Again
        } else {
            Filled::Ready
        }
    }

    /// Reports a lag, unless the consumer's read of the store has covered it.
    #[cold]
    fn report(&mut self, lag: Lagged) -> Result<Filled, RecvError> {
        let Some(lag) = self.uncovered_part(lag) else {
            return Ok(Filled::Again);
        };
        let Closer { engine, queue, .. } = &self.closer;
        Err(RecvError::Lagged(self.cursor.report(engine, queue, lag)))
    }

    /// Removes the changes of the writer that this watcher skips.
    #[cold]
    fn leave_out_writer(&mut self) {
        let Some(writer) = &self.not_by else { return };
        let mut runs = mem::take(&mut self.ready);
        let epoch = self.closer.engine.pipeline().config.epochs.current();
        while let Some(run) = runs.pop_front() {
            for others in writer.others(epoch, run.first(), run.last()) {
                let end = run.count_before(others.end() + 1);
                let run = run.clone().slice(run.count_before(*others.start())..end);
                run.into_iter().for_each(|run| self.ready.push_back(run));
            }
        }
    }

    /// Fills `ready` with the next event that was published before this call, if there is one.
    pub(super) fn try_fill(&mut self) -> Result<(), TryRecvError> {
        if self.fill_dispatched()? {
            return Ok(());
        }
        let Closer {
            engine,
            queue,
            slot,
        } = &self.closer;
        if engine
            .scheduler
            .before_thread_waits(*slot, queue, Duration::ZERO)
            && self.fill_dispatched()?
        {
            return Ok(());
        }
        // The target is fixed, so a stream of other events cannot prolong this call.
        let published = self.closer.engine.pipeline().revisions.published();
        loop {
            // One step at a time: events that are dispatched far ahead have left the cache when they are received.
            let engine = &self.closer.engine;
            let may_have_more = engine.scheduler.step_for_try(published);
            // Check even if no step ran, because another thread may have dispatched since the queue was found empty.
            if self.fill_dispatched()? {
                return Ok(());
            }
            if !may_have_more {
                return Err(TryRecvError::Empty);
            }
        }
    }

    /// Fills `ready` without waiting for a dispatch. Returns `false` if the watcher has every dispatched event.
    pub(crate) fn fill_dispatched(&mut self) -> Result<bool, TryRecvError> {
        loop {
            match self.fill(None, None)? {
                Filled::Ready => return Ok(true),
                Filled::Empty { .. } => return Ok(false),
                Filled::Unavailable | Filled::Waiting => return Err(TryRecvError::Empty),
                Filled::Again => {}
            }
        }
    }

    /// Waits until `ready` is filled. Returns `false` if the deadline passes first.
    #[inline]
    pub(super) fn fill_until(&mut self, deadline: Option<Instant>) -> Result<bool, RecvError> {
        if !self.ready.is_empty() {
            return Ok(true);
        }
        self.refill_until(deadline)
    }

    /// Like [`fill_until`](Self::fill_until), with an error for the deadline.
    pub(super) fn wait(&mut self, deadline: Option<Instant>) -> Result<(), RecvTimeoutError> {
        if self.fill_until(deadline)? {
            Ok(())
        } else {
            Err(RecvTimeoutError::Timeout)
        }
    }

    fn refill_until(&mut self, deadline: Option<Instant>) -> Result<bool, RecvError> {
        let until = |end: Instant| end.saturating_duration_since(Instant::now());
        let left = || deadline.map_or(Duration::MAX, until);
        loop {
            match self.fill(None, None)? {
                Filled::Ready => return Ok(true),
                Filled::Again | Filled::Unavailable if left().is_zero() => {
                    return Ok(false);
                }
                Filled::Again => continue,
                Filled::Unavailable => {
                    sync::park_timeout(left().min(RETRY_PAUSE));
                    continue;
                }
                Filled::Empty { .. } | Filled::Waiting => {}
            }
            let Closer {
                engine,
                queue,
                slot,
            } = &self.closer;
            if engine.scheduler.before_thread_waits(*slot, queue, left()) {
                continue;
            }
            let has_news = || {
                // Races with `Queue::enqueue`. The queue's lock decides: either `wait` sees the events, or `enqueue`
                // finds this waiter.
                let waits = queue.wait(Waiter::this_thread());
                (!waits || engine.scheduler.advance_drain(queue)).then_some(())
            };
            if engine
                .scheduler
                .block(Awaited::Event, deadline, has_news)
                .is_none()
            {
                queue.stop_waiting();
                // A step may have taken the waiter just as the deadline passed.
                return Ok(matches!(self.fill(None, None)?, Filled::Ready));
            }
        }
    }

    /// Polls until `ready` is filled. With `spawn`, another thread reads the store's log.
    pub(crate) fn poll_fill(
        &mut self,
        cx: &mut Context<'_>,
        spawn: Option<fn(ReplayJob)>,
    ) -> Poll<Result<(), RecvError>> {
        self.poll_fill_inline(cx, spawn)
    }

    /// The body of [`poll_fill`](Self::poll_fill). Without a call, a woken task receives in a fifth fewer instructions.
    #[inline(always)]
    fn poll_fill_inline(
        &mut self,
        cx: &mut Context<'_>,
        spawn: Option<fn(ReplayJob)>,
    ) -> Poll<Result<(), RecvError>> {
        loop {
            match self.fill(Some(cx.waker()), spawn) {
                Err(error) => return Poll::Ready(Err(error)),
                Ok(Filled::Ready) => return Poll::Ready(Ok(())),
                // The next fill leaves the retry to another thread, and waits for it.
                Ok(Filled::Unavailable) => {}
                Ok(Filled::Again) => {
                    cx.waker().wake_by_ref();
                    return Poll::Pending;
                }
                Ok(Filled::Waiting) => {
                    let task = Waiter::Task(cx.waker().clone());
                    if self.closer.queue.wait_while_behind(task) {
                        return Poll::Pending;
                    }
                }
                Ok(Filled::Empty { registered }) => {
                    let Closer {
                        engine,
                        queue,
                        slot,
                    } = &self.closer;
                    match engine
                        .scheduler
                        .before_task_waits(*slot, queue, &mut self.scheduling)
                    {
                        IdleTask::Yield => {
                            cx.waker().wake_by_ref();
                            return Poll::Pending;
                        }
                        IdleTask::Receive => continue,
                        IdleTask::Wait => {}
                    }
                    // The waker is cloned here, outside of the queue's lock.
                    if registered || queue.wait(Waiter::Task(cx.waker().clone())) {
                        return Poll::Pending;
                    }
                }
            }
        }
    }

    /// Delivers the next event of `ready`, which must be filled.
    #[inline(always)]
    pub(super) fn pop(&mut self) -> Event {
        let with_prev = self.closer.queue.with_prev;
        let run = self.ready.front().expect("filled before");
        let nth = self.delivered as usize;
        debug_assert!(nth < run.len());
        let index = run.position(nth);
        if nth + 1 < run.len() {
            self.delivered += 1;
            if run.len() < MIN_PROXIED {
                return Event::new(Arc::clone(run.records()), index, with_prev);
            }
            let proxy = self.proxy.get_or_insert_with(|| run.records().proxy());
            debug_assert!(Arc::ptr_eq(proxy.resolve(), run.records()));
            return Event::new(Arc::clone(proxy), index, with_prev);
        }
        self.proxy = None;
        self.delivered = 0;
        let run = self.ready.pop_front().expect("filled before");
        Event::new(run.into_records(), index, with_prev)
    }

    /// Delivers all of `ready`, which must be filled.
    pub(crate) fn pop_all(&mut self) -> Batch<'_> {
        // The batch may remove the first run.
        self.proxy = None;
        Batch::new(
            &mut self.ready,
            &mut self.delivered,
            self.closer.queue.with_prev,
        )
    }

    /// The revision of the next event of `ready`, if there is one.
    pub(super) fn next_ready(&self) -> Option<Revision> {
        let run = self.ready.front()?;
        Some(run.revision(self.delivered as usize))
    }

    /// The number of events that the next receive finds without looking into the queue.
    pub(super) fn ready_len(&self) -> usize {
        self.ready.events() - self.delivered as usize
    }

    /// Polls for the next event, and lets other tasks run now and then.
    pub(super) fn poll_next_event(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Event, RecvError>> {
        if self.gives_way(cx) {
            return Poll::Pending;
        }
        let polled = self.poll_fill_inline(cx, None).map_ok(|()| self.pop());
        match polled {
            Poll::Ready(_) => self.count_received(1),
            Poll::Pending => self.in_a_row = 0,
        }
        polled
    }

    pub(super) fn count_received(&mut self, events: usize) {
        let events = u16::try_from(events).unwrap_or(u16::MAX);
        self.in_a_row = self.in_a_row.saturating_add(events);
    }

    /// Whether this task has received so much in a row that others should run first. Then it is woken, to
    /// poll again after them.
    pub(super) fn gives_way(&mut self, cx: &Context<'_>) -> bool {
        let gives_way = self.in_a_row >= EVENTS_IN_A_ROW;
        if gives_way {
            self.in_a_row = 0;
            cx.waker().wake_by_ref();
        }
        gives_way
    }
}

#[cfg(test)]
mod tests;
