//! Before a receive waits: does the watcher dispatch or spin first?
//!
//! A receiver takes steps in three cases. Each has its own block below.
//!
//! | case | entry | if another thread dispatches |
//! | --- | --- | --- |
//! | it holds the [baton](super::baton), so the publisher relies on it | [`before_thread_waits`](Scheduler::before_thread_waits), [`before_task_waits`](Scheduler::before_task_waits) | it spins briefly, and then sleeps |
//! | its queue is empty, and it can take left events without stalling the publisher | [`help_publisher`](Scheduler::help_publisher) | it does nothing |
//! | it has promised to find a published event: a `try_` receive, or a drain | [`step_for_try`](Scheduler::step_for_try), [`advance_drain`](Scheduler::advance_drain) | it waits for that step |
//!
//! The first two cases arise only while the publisher is batching. They take the events that it has left in the ingress.

use std::time::{Duration, Instant};

use super::Scheduler;
use super::StepOutcome;
use super::parker::Mode;
use super::tuning::{LINGER, MAX_SPIN, POLL_INTERVAL, WAKE_LATENCY, linger_after};
use crate::change::Revision;
use crate::engine::deferred::Deferred;
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;
use crate::sync;

/// The scheduler's state for one watcher, since it last got events.
#[derive(Default)]
pub(crate) struct ReceiverState {
    has_yielded: bool,
}

/// The next action of a task whose queue was empty.
pub(crate) enum IdleTask {
    /// Let other tasks run, and poll again.
    Yield,
    /// The queue has news: events, a gap or the end.
    Receive,
    /// Wait for a wake.
    Wait,
}

/// # The holder of the baton
impl Scheduler {
    /// Called by a thread with an empty queue, which will wait for up to `timeout`. Returns whether the queue has news.
    pub(crate) fn before_thread_waits(
        &self,
        watcher: Slot,
        queue: &Queue,
        timeout: Duration,
    ) -> bool {
        self.spin_or_release_baton(watcher, queue, timeout.min(MAX_SPIN))
    }

    /// Called by a task with an empty queue.
    #[inline]
    pub(crate) fn before_task_waits(
        &self,
        watcher: Slot,
        queue: &Queue,
        receiver: &mut ReceiverState,
    ) -> IdleTask {
        // The holder lets other tasks run before each spin, above all those that got the same events.
        if self.is_relied_on(watcher) && !receiver.has_yielded {
            receiver.has_yielded = true;
            return IdleTask::Yield;
        }
        // A task spins for less time than a thread, because it holds up its executor.
        if self.spin_or_release_baton(watcher, queue, WAKE_LATENCY) {
            IdleTask::Receive
        } else {
            IdleTask::Wait
        }
    }

    /// Whether another thread leaves its events to this watcher.
    #[inline]
    fn is_relied_on(&self, watcher: Slot) -> bool {
        // A publisher on this very thread cannot run while the watcher spins.
        self.baton.is_batching()
            && self.baton.is_held_by(watcher)
            && !self.baton.is_batching_on_this_thread()
            && !self.parker.is_parked()
    }

    /// Spins for the holder's next events, or else gives up its baton. Returns whether its queue has news.
    #[inline]
    fn spin_or_release_baton(&self, watcher: Slot, queue: &Queue, max_spin: Duration) -> bool {
        // The watcher will sleep, so the publisher must not start to rely on it.
        if !self.is_relied_on(watcher) {
            self.baton.release(watcher);
            return false;
        }
        self.spin_as_holder(watcher, queue, max_spin)
    }

    #[inline(never)]
    fn spin_as_holder(&self, watcher: Slot, queue: &Queue, max_spin: Duration) -> bool {
        // Spinning needs both time and a spare core.
        if !max_spin.is_zero()
            && let Some(_permit) = self.spinners.begin()
        {
            let start = sync::now();
            // First let the batch grow, for at most `max_spin`. The last step has chosen the time, by its number of events.
            let linger_end = self.baton.next_fetch().min(start + max_spin);
            self.linger_until(linger_end);
            // Then take the batch. If it has nothing for this watcher, spin until `WAKE_LATENCY` after `start`: any longer
            // would gain nothing over sleeping.
            let spin_end = linger_end.max(start + max_spin.min(WAKE_LATENCY));
            if self.spin_for_events(spin_end, watcher, queue) {
                return true;
            }
            // A step has passed the baton on, so the new holder takes the rest.
            if !self.baton.is_held_by(watcher) {
                return false;
            }
        }
        self.baton.release(watcher);
        // Races with `after_publish`, which may have left events until it saw the release.
        let has_dispatched = self.try_take_left_events(None);
        has_dispatched && !queue.is_idle()
    }

    /// Lets the open batch grow until `end`, until it is full, or until the publisher pauses.
    fn linger_until(&self, end: Instant) {
        let mut seen = 0;
        loop {
            // Reading the revision takes a cache line from the publisher, so it is read only once per `LINGER`.
            let next_check = end.min(sync::now() + LINGER);
            let is_full = sync::spin_until(next_check, || self.pipeline.ingress.has_batch());
            if is_full || next_check == end {
                return;
            }
            // The publisher has paused, so the batch will not grow.
            let published = self.pipeline.revisions.published();
            if published == seen {
                return;
            }
            seen = published;
        }
    }

    /// Dispatches events as they come, until `end` or until the baton moves on. Returns whether the queue has news.
    fn spin_for_events(&self, end: Instant, watcher: Slot, queue: &Queue) -> bool {
        loop {
            self.try_take_left_events(Some(queue));
            // Read before the queue, which then has everything up to this revision.
            let dispatched = self.pipeline.revisions.dispatched();
            if !queue.is_idle() {
                return true;
            }
            // The events were for another watcher, which now has the baton.
            if !self.baton.is_held_by(watcher) {
                return false;
            }
            if !sync::spin_until(end, || self.pipeline.revisions.published() > dispatched) {
                return false;
            }
        }
    }
}

/// # Taking left events
impl Scheduler {
    /// Takes one step for any watcher that has run out of events, if that does not stall the publisher. Returns whether it did.
    #[inline]
    pub(crate) fn help_publisher(&self) -> bool {
        if !self.baton.is_batching() {
            return false;
        }
        // The publisher runs on this thread, so it is not publishing now.
        if self.baton.is_batching_on_this_thread() {
            return self.try_take_left_events(None);
        }
        // The publisher no longer touches a full batch. Only a dispatcher's thread can take over the wakes of that step.
        if self.parker.mode() == Mode::Thread && self.pipeline.ingress.has_batch() {
            return self.try_take_left_events(None);
        }
        false
    }

    /// Takes one step if the publisher has left events, unless another thread dispatches. Returns whether it did.
    ///
    /// Pass the caller's queue as `awaited` if it will wait while that queue stays empty.
    fn try_take_left_events(&self, awaited: Option<&Queue>) -> bool {
        if self.pipeline.revisions.published() <= self.pipeline.revisions.dispatched() {
            return false;
        }
        // Only the dispatcher may take the step. Spare the watcher the wait for its next poll.
        if !self.allows_inline() {
            self.parker.notify();
            return false;
        }
        let mut deferred = Deferred::default();
        let before = self.pipeline.counters.dispatched_events.get();
        let outcome = self.try_step(&mut deferred);
        if outcome.is_none_or(|outcome| outcome == StepOutcome::Idle) {
            return false;
        }
        // The more events this step has found, the longer the next batch may grow.
        let events = self.pipeline.counters.dispatched_events.get() - before;
        self.baton
            .set_next_fetch(sync::now() + linger_after(events as usize));
        if !deferred.wakes.is_empty() {
            let will_wait = awaited.is_some_and(Queue::is_idle);
            self.after_receiver_step(&mut deferred.wakes, will_wait);
        }
        deferred.run(&self.pipeline.ingress);
        true
    }
}

/// # Finding every published event
impl Scheduler {
    /// Takes one step for a `try_` receive that must find everything up to this published revision. Returns whether it did.
    pub(crate) fn step_for_try(&self, revision: Revision) -> bool {
        self.allows_inline() && self.force_step(revision)
    }

    /// Takes one step for a draining watcher whose thread has registered as its waiter. Returns whether it did.
    ///
    /// Only a dispatcher with a thread of its own is sure to run while another thread blocks.
    pub(crate) fn advance_drain(&self, queue: &Queue) -> bool {
        if self.parker.mode() == Mode::Thread && !self.parker.is_this_thread() {
            return false;
        }
        let last = queue.draining_up_to();
        last.is_some_and(|last| self.force_step(last))
    }

    /// Takes one step, unless this published revision gets dispatched first. Waits for the dispatch lock if it must.
    /// Returns whether it took the step.
    fn force_step(&self, revision: Revision) -> bool {
        let is_dispatched = || self.pipeline.revisions.dispatched() >= revision;
        if is_dispatched() {
            return false;
        }
        let mut deferred = Deferred::default();
        // The lock is unfair. In its queue, this thread could wait for many steps beyond its revision.
        let outcome = loop {
            if let Some(outcome) = self.try_step(&mut deferred) {
                break outcome;
            }
            self.wait_for_step(is_dispatched);
            if is_dispatched() {
                return false;
            }
        };
        self.after_receiver_step(&mut deferred.wakes, false);
        deferred.run(&self.pipeline.ingress);
        // A step is idle if another thread was faster, or if the engine has ended.
        outcome != StepOutcome::Idle
    }

    /// Waits a moment for the step of another thread. Nobody wakes this one, so the caller must check again.
    #[cold]
    fn wait_for_step(&self, is_done: impl Fn() -> bool) {
        let has_ended = || is_done() || !self.pipeline.dispatch.is_locked();
        // Most steps are far shorter than a sleep, so a thread spins briefly even without a spare core.
        let permit = self.spinners.begin();
        let max_spin = if permit.is_some() {
            MAX_SPIN
        } else {
            WAKE_LATENCY
        };
        if sync::spin_until(sync::now() + max_spin, has_ended) {
            return;
        }
        drop(permit);
        // That thread may need this core. A yield would give it away for a whole time slice, and parking could
        // consume a wake that the caller waits for next.
        sync::sleep(POLL_INTERVAL);
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests;
