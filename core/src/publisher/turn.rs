//! The share of a thread that a publishing task takes before it yields.

use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use crate::engine::Engine;
use crate::engine::scheduler::tuning::STALL;
use crate::sync;
use crate::sync::worker::Worker;

/// Half of what a watcher receives in one turn, so that a watcher on the same thread keeps up.
const EVENTS_PER_TURN: u64 = 128;

/// The work of a publishing task since it last yielded.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The number of events that were published before this turn.
    events_before: u64,
    /// Counted too, because a call may publish no event.
    calls: u64,
    /// When the last pause ended. After a cancelled one, the next call sets it.
    resumed: Option<Instant>,
    /// How long the last two pauses of this turn took.
    pauses: [Duration; 2],
    /// The worker that the task got when it last resumed.
    worker: Option<Worker>,
    /// The number of events that had been queued for watchers by then.
    queued_before: u64,
}

impl Turn {
    /// Lets other tasks run if the publishing task has held its thread for too long.
    pub(super) async fn yield_if_due(&mut self, engine: &Engine) {
        let events = engine.pipeline().counters.published_events.get();
        if self.worker.as_ref().is_some_and(Worker::has_moved_on) {
            // The task has waited for something else, which is as good as a yield.
            *self = Self {
                events_before: events,
                ..Self::default()
            };
        }
        let mut has_resumed = self.resumed.is_none();
        let now = sync::now();
        if self.must_pause(now) && is_in_a_task().await {
            if !self.have_woken_tasks_run(engine) {
                pause(engine).await;
                if engine.scheduler.leaves_all_to_task() {
                    // The dispatcher may be a part of this task, and have left a watcher with this worker.
                    Worker::clear_lifo_slot();
                }
            }
            self.resume(now, sync::now());
            has_resumed = true;
        }
        if self.is_over(events) {
            yield_once(Waker::wake_by_ref).await;
            has_resumed = true;
        }
        if has_resumed {
            self.worker = Worker::current();
            self.queued_before = engine.pipeline().counters.queued_events.get();
        }
    }

    /// Whether this turn has woken watchers, and all of them wait again. That shows nothing if another worker may
    /// have stolen them.
    fn have_woken_tasks_run(&self, engine: &Engine) -> bool {
        let has_woken = engine.pipeline().counters.queued_events.get() > self.queued_before;
        has_woken && !Worker::has_siblings() && engine.scheduler.are_all_tasks_waiting()
    }

    /// Counts a call, given the number of events published so far. Returns whether the task must yield
    /// first.
    fn is_over(&mut self, events: u64) -> bool {
        let is_over = self.calls.max(events - self.events_before) >= EVENTS_PER_TURN;
        if is_over {
            (self.events_before, self.calls, self.pauses) = (events, 0, Default::default());
        } else {
            self.calls += 1;
        }
        is_over
    }

    /// Whether the task must pause, because it may have blocked its thread since the last time. If other tasks
    /// keep taking long, it first runs for as long as they do.
    fn must_pause(&mut self, now: Instant) -> bool {
        let Some(resumed) = self.resumed else {
            self.resumed = Some(now);
            return false;
        };
        let earned = self.pauses[0].min(self.pauses[1]);
        let due = resumed + STALL.max(earned);
        self.resumed.take_if(|_| now >= due).is_some()
    }

    fn resume(&mut self, paused: Instant, now: Instant) {
        (self.resumed, self.pauses) = (Some(now), [self.pauses[1], now - paused]);
    }
}

/// Lets the tasks run that wait for this thread.
///
/// tokio's `yield_now` does not serve: it leaves the task with its worker, where a blocking handler would hold it.
async fn pause(engine: &Engine) {
    if Worker::current().is_some() {
        let end = sync::now() + STALL;
        // With siblings, the global queue is the better place: there, no blocking handler holds this task back.
        if !Worker::has_siblings() {
            yield_once(Waker::wake_by_ref).await;
        }
        // A wake from the dispatcher would put this task behind the whole backlog. Each yield moves that along.
        while Worker::has_global_backlog() {
            if sync::now() >= end {
                return;
            }
            yield_once(Waker::wake_by_ref).await;
        }
    }
    yield_once(|task| engine.scheduler.wake_behind_others(task)).await;
}

/// False for a poll with a waker that does nothing, as in `now_or_never`: no executor would run other tasks.
async fn is_in_a_task() -> bool {
    poll_fn(|cx| Poll::Ready(!cx.waker().data().is_null())).await
}

/// Returns `Pending` once. `wake` must wake the task.
async fn yield_once(wake: impl FnOnce(&Waker)) {
    let mut wake = Some(wake);
    poll_fn(|cx| match wake.take() {
        Some(wake) => {
            wake(cx.waker());
            Poll::Pending
        }
        None => Poll::Ready(()),
    })
    .await;
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(feature = "tokio")]
#[cfg(test)]
mod worker_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_long_pauses_earn_a_long_turn() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        let at = |millis| start + STALL * millis;
        assert_eq!([0, 1].map(|it| turn.must_pause(at(it))), [false, true]);
        turn.resume(at(1), at(101));
        assert!(turn.must_pause(at(102)));
        turn.resume(at(102), at(202));
        assert_eq!([301, 302].map(|it| turn.must_pause(at(it))), [false, true]);
        turn.resume(at(302), at(402));
        assert!(turn.is_over(EVENTS_PER_TURN) && turn.must_pause(at(403)));
    }

    #[test]
    fn cancelled_pause_is_not_repeated() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        let pauses = [0, 2, 4, 6].map(|it| turn.must_pause(start + STALL * it));
        assert_eq!(pauses, [false, true, false, true]);
    }
}
