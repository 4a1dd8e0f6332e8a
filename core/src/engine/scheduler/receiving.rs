//! Before a receive waits: does the watcher dispatch or spin first?
//!
//! While the publisher is [batching](super::baton), it relies on the holder of the baton. That watcher fetches the next
//! events itself, so that nobody has to wake it. A `try_` receive dispatches in any case, because it must find every
//! published event.

use std::time::{Duration, Instant};

use super::Scheduler;
use super::StepOutcome;
use super::parker::Mode;
use super::tuning::{CREDIT, LINGER, POLL_INTERVAL, WAKE, linger_after};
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

impl Scheduler {
    /// Called by a thread with an empty queue, which will wait for up to `timeout`. Returns whether the queue has news.
    pub(crate) fn before_thread_waits(
        &self,
        watcher: Slot,
        queue: &Queue,
        timeout: Duration,
    ) -> bool {
        self.fetch_or_release(watcher, queue, timeout.min(CREDIT))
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
        if self.relies_on(watcher) && !receiver.has_yielded {
            receiver.has_yielded = true;
            return IdleTask::Yield;
        }
        if self.fetch_or_release(watcher, queue, WAKE) {
            IdleTask::Receive
        } else {
            IdleTask::Wait
        }
    }

    /// Takes one step for a `try_` receive that must find everything up to this published revision. Returns whether it did.
    pub(crate) fn step_for_try(&self, revision: Revision) -> bool {
        self.allows_inline() && self.step_towards(revision)
    }

    /// Dispatches one segment for any watcher that has run out of events, if that stalls no publisher: a full batch,
    /// or what this thread has published. Returns whether it did.
    pub(crate) fn dispatch_for_receiver(&self) -> bool {
        if !self.baton.is_batching() {
            return false;
        }
        // Beside a dispatcher's task, no thread could take over the wakes.
        let may_help = || self.parker.mode() == Mode::Thread && self.pipeline.ingress.has_batch();
        if self.baton.is_batching_on_this_thread() || may_help() {
            return self.dispatch_left(None);
        }
        false
    }

    /// Whether another thread leaves its events to this watcher.
    fn relies_on(&self, watcher: Slot) -> bool {
        // A publisher on this very thread cannot run while the watcher spins.
        self.baton.is_batching()
            && self.baton.is_held_by(watcher)
            && !self.baton.is_batching_on_this_thread()
            && !self.parker.is_parked()
    }

    /// Takes one step for a watcher that needs this published revision to be dispatched. Returns whether it did.
    fn step_towards(&self, revision: Revision) -> bool {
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
        self.wake_from_receiver(&mut deferred.wakes, false);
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
        let max_spin = if permit.is_some() { CREDIT } else { WAKE };
        if sync::spin_until(sync::now() + max_spin, has_ended) {
            return;
        }
        drop(permit);
        // That thread may need this core. A yield would give it away for a whole time slice, and parking could
        // consume a wake that the caller waits for next.
        sync::sleep(POLL_INTERVAL);
    }

    /// Takes one step for a draining watcher whose thread has registered as its waiter. Returns whether it did.
    ///
    /// Only a dispatcher with a thread of its own is sure to run while another thread blocks.
    pub(crate) fn advance_drain(&self, queue: &Queue) -> bool {
        if self.parker.mode() == Mode::Thread && !self.parker.is_this_thread() {
            return false;
        }
        queue
            .draining_up_to()
            .is_some_and(|last| self.step_towards(last))
    }

    /// Fetches the next events for the holder, or else gives up its baton. Returns whether its queue has news.
    fn fetch_or_release(&self, watcher: Slot, queue: &Queue, max_spin: Duration) -> bool {
        if !self.relies_on(watcher) {
            self.baton.release(watcher);
            return false;
        }
        if !max_spin.is_zero()
            && let Some(_permit) = self.spinners.begin()
        {
            let start = sync::now();
            let gathered = self.baton.next_fetch().min(start + max_spin);
            self.linger_until(gathered);
            let end = gathered.max(start + max_spin.min(WAKE));
            if self.fetch_until(end, watcher, queue) {
                return true;
            }
            // A step has passed the baton on, so the new holder fetches the rest.
            if !self.baton.is_held_by(watcher) {
                return false;
            }
        }
        self.baton.release(watcher);
        // Races with `after_publish`, which may have left events until it saw the release.
        self.dispatch_left(None) && !queue.is_idle()
    }

    /// Lets the open batch grow until `end`, until it is full, or until the publisher pauses.
    fn linger_until(&self, end: Instant) {
        let mut seen = 0;
        loop {
            // Each check of the revision takes a cache line from the publisher.
            let check = end.min(sync::now() + LINGER);
            if sync::spin_until(check, || self.pipeline.ingress.has_batch()) || check == end {
                return;
            }
            let published = self.pipeline.revisions.published();
            if published == seen {
                return;
            }
            seen = published;
        }
    }

    /// Dispatches events as they come, until `end` or until the baton moves on. Returns whether the queue has news.
    fn fetch_until(&self, end: Instant, watcher: Slot, queue: &Queue) -> bool {
        loop {
            self.dispatch_left(Some(queue));
            // Read before the queue, which then has everything up to this revision.
            let dispatched = self.pipeline.revisions.dispatched();
            if !queue.is_idle() {
                return true;
            }
            if !self.baton.is_held_by(watcher) {
                return false;
            }
            if !sync::spin_until(end, || self.pipeline.revisions.published() > dispatched) {
                return false;
            }
        }
    }

    /// Dispatches one segment of what the publisher has left, unless another thread dispatches. Returns
    /// whether it did. A caller that passes its queue will wait if that stays idle.
    fn dispatch_left(&self, awaited: Option<&Queue>) -> bool {
        if self.pipeline.revisions.published() <= self.pipeline.revisions.dispatched() {
            return false;
        }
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
        let events = self.pipeline.counters.dispatched_events.get() - before;
        self.baton
            .set_next_fetch(sync::now() + linger_after(events as usize));
        if !deferred.wakes.is_empty() {
            let will_wait = awaited.is_some_and(Queue::is_idle);
            self.wake_from_receiver(&mut deferred.wakes, will_wait);
        }
        deferred.run(&self.pipeline.ingress);
        true
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests;
