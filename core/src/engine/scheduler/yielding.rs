//! The time slice of a publishing task. No wake helps a task for which no thread is free, so the publisher yields.
//!
//! Each async publish first checks two limits:
//!
//! - After [`STALL`] of running, as with a commit that blocks, the task *pauses*: it yields until the other tasks have run.
//!   If its pauses keep taking longer than that, it earns as much time for itself.
//! - After [`EVENTS_PER_SLICE`] events, the *slice* is over, and the task yields once. Watchers on its thread then keep up.

use std::task::Waker;
use std::time::{Duration, Instant};

use super::Scheduler;
use super::parker::Mode;
use super::tuning::{FEW_WAITERS, STALL};
use crate::sync;
use crate::sync::executor::{self, Worker, is_in_a_task, yield_once};

/// Half of what a watcher receives in one turn, so that a watcher on the same thread keeps up.
const EVENTS_PER_SLICE: u64 = 128;

/// The work of a publishing task since it last yielded.
#[derive(Debug, Default)]
pub(crate) struct TimeSlice {
    /// The number of events that were published before this slice.
    events_before: u64,
    /// Counted too, because a call may publish no event.
    calls: u64,
    /// When the task last began to run. `None` before the first call, and during a pause, which may be cancelled.
    resumed: Option<Instant>,
    /// How long the last two pauses of this slice took.
    pauses: [Duration; 2],
    /// The worker that the task got when it last resumed.
    worker: Option<Worker>,
    /// The number of events that had been queued for watchers by then.
    queued_before: u64,
}

impl TimeSlice {
    /// Lets other tasks run if the publishing task has held its thread for too long.
    pub(crate) async fn yield_if_due(&mut self, scheduler: &Scheduler) {
        let events = scheduler.pipeline.counters.published_events.get();
        if self.worker.as_ref().is_some_and(Worker::has_moved_on) {
            // The task has waited for something else, which is as good as a yield.
            *self = Self {
                events_before: events,
                ..Self::default()
            };
        }
        // The first call counts as a resume, and so does the first one after a cancelled pause.
        let mut has_resumed = self.resumed.is_none();
        let now = sync::now();
        if self.begin_pause_if_due(now) && is_in_a_task().await {
            // If the watchers have run anyway, the task must have yielded elsewhere.
            if !self.have_woken_tasks_run(scheduler) {
                executor::yield_to_others(STALL, |task| scheduler.requeue_yielding_task(task))
                    .await;
                if scheduler.leaves_all_to_task() {
                    // The dispatcher may be a part of this task, and have left a watcher with this worker.
                    Worker::share_woken_tasks();
                }
            }
            self.resume(now, sync::now());
            has_resumed = true;
        }
        if self.count_call(events) {
            yield_once(Waker::wake_by_ref).await;
            has_resumed = true;
        }
        // The next call compares with these, to learn what has happened since.
        if has_resumed {
            self.worker = Worker::current();
            self.queued_before = scheduler.pipeline.counters.queued_events.get();
        }
    }

    /// Whether this slice has woken watchers, and all of them wait again. That shows nothing if another worker may
    /// have stolen them.
    fn have_woken_tasks_run(&self, scheduler: &Scheduler) -> bool {
        let has_woken = scheduler.pipeline.counters.queued_events.get() > self.queued_before;
        has_woken && !Worker::has_siblings() && scheduler.are_all_tasks_waiting()
    }

    /// Counts a call, given the number of events published so far. Returns whether the task must yield
    /// first.
    fn count_call(&mut self, events: u64) -> bool {
        let is_over = self.calls.max(events - self.events_before) >= EVENTS_PER_SLICE;
        if is_over {
            self.events_before = events;
            self.calls = 0;
            self.pauses = [Duration::ZERO; 2];
        } else {
            self.calls += 1;
        }
        is_over
    }

    /// Returns whether the task must pause, because it may have blocked its thread since the last time. If other tasks
    /// keep taking long, it first runs for as long as they do.
    fn begin_pause_if_due(&mut self, now: Instant) -> bool {
        let Some(resumed) = self.resumed else {
            self.resumed = Some(now);
            return false;
        };
        // The shorter of two pauses counts, so that a single slow one earns nothing.
        let earned = self.pauses[0].min(self.pauses[1]);
        let due = resumed + STALL.max(earned);
        // `resumed` stays empty until the pause has ended, so a cancelled pause is not repeated.
        self.resumed.take_if(|_| now >= due).is_some()
    }

    fn resume(&mut self, paused: Instant, now: Instant) {
        self.resumed = Some(now);
        self.pauses = [self.pauses[1], now - paused];
    }
}

impl Scheduler {
    /// Whether every watcher is a task that waits for events, and no dispatcher's task has work. False in doubt.
    fn are_all_tasks_waiting(&self) -> bool {
        if self.parker.mode() == Mode::Task && !self.parker.is_parked() {
            return false;
        }
        let registry = self.pipeline.registry.read();
        registry.slots() <= FEW_WAITERS
            && registry
                .watchers()
                .all(|(_, queue)| queue.has_waiting_task())
    }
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
        let mut turn = TimeSlice::default();
        let start = Instant::now();
        let at = |millis| start + STALL * millis;
        assert_eq!(
            [0, 1].map(|millis| turn.begin_pause_if_due(at(millis))),
            [false, true]
        );
        turn.resume(at(1), at(101));
        assert!(turn.begin_pause_if_due(at(102)));
        turn.resume(at(102), at(202));
        assert_eq!(
            [301, 302].map(|millis| turn.begin_pause_if_due(at(millis))),
            [false, true]
        );
        turn.resume(at(302), at(402));
        assert!(turn.count_call(EVENTS_PER_SLICE) && turn.begin_pause_if_due(at(403)));
    }

    #[test]
    fn cancelled_pause_is_not_repeated() {
        let mut turn = TimeSlice::default();
        let start = Instant::now();
        let pauses = [0, 2, 4, 6].map(|stalls| turn.begin_pause_if_due(start + STALL * stalls));
        assert_eq!(pauses, [false, true, false, true]);
    }
}
