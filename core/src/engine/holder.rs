//! Dispatching by a watcher that has run out of events, above all by the holder of the [baton](super::baton).

use std::time::{Duration, Instant};

use crate::engine::Engine;
use crate::engine::deferred::Deferred;
use crate::engine::dispatch::StepOutcome;
use crate::engine::parker::Mode;
use crate::engine::tuning::{GATHER, WAKE, gather_after};
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;
use crate::sync;

impl Engine {
    /// Dispatches one segment for any watcher that has run out of events, if that stalls no publisher: a full batch,
    /// or what this thread has published. Returns whether it did.
    pub(crate) fn dispatch_for_receiver(&self) -> bool {
        if !self.baton.is_stream() {
            return false;
        }
        // Beside a dispatcher's task, no thread could take over the wakes.
        let may_help = || self.parker.mode() == Mode::Thread && self.ingress.has_batch();
        if self.baton.is_stream_of_this_thread() || may_help() {
            return self.dispatch_left(None);
        }
        false
    }

    /// Whether another thread leaves its events to this watcher.
    pub(crate) fn relies_on(&self, watcher: Slot) -> bool {
        self.baton.is_stream()
            && self.baton.is_held_by(watcher)
            && !self.baton.is_stream_of_this_thread()
    }

    /// Whether this watcher holds the baton, and has dispatched only a moment ago.
    pub(crate) fn is_gathering(&self, watcher: Slot) -> bool {
        self.relies_on(watcher) && sync::now() < self.baton.next_fetch()
    }

    /// Fetches the next events for the holder, or else gives up its baton. Returns whether its queue has news.
    ///
    /// Every watcher calls this before it waits.
    pub(crate) fn fetch_or_release(
        &self,
        watcher: Slot,
        queue: &Queue,
        max_spin: Duration,
    ) -> bool {
        if !self.relies_on(watcher) {
            self.baton.release(watcher);
            return false;
        }
        if !max_spin.is_zero()
            && let Some(_turn) = self.spinners.begin()
        {
            let start = sync::now();
            let gathered = self.baton.next_fetch().min(start + max_spin);
            self.gather_until(gathered);
            let end = gathered.max(start + max_spin.min(WAKE));
            if self.fetch_until(end, watcher, queue) {
                return true;
            }
            if !self.baton.is_held_by(watcher) {
                return false;
            }
        }
        self.baton.release(watcher);
        // The publisher may have left events until it saw the release.
        self.dispatch_left(None) && !queue.is_idle()
    }

    /// Lets the open batch grow until `end`, until it is full, or until the publisher pauses.
    fn gather_until(&self, end: Instant) {
        let mut seen = 0;
        loop {
            // Each check of the revision takes a cache line from the publisher.
            let check = end.min(sync::now() + GATHER);
            if sync::spin_until(check, || self.ingress.has_batch()) || check == end {
                return;
            }
            let published = self.revisions.published();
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
            let dispatched = self.revisions.dispatched();
            if !queue.is_idle() {
                return true;
            }
            if !self.baton.is_held_by(watcher) {
                return false;
            }
            if !sync::spin_until(end, || self.revisions.published() > dispatched) {
                return false;
            }
        }
    }

    /// Dispatches one segment of what the publisher has left, unless another thread dispatches. Returns
    /// whether it did. A caller that passes its queue will wait if that stays idle.
    fn dispatch_left(&self, awaited: Option<&Queue>) -> bool {
        if self.revisions.published() <= self.revisions.dispatched() {
            return false;
        }
        if !self.may_dispatch() {
            self.parker.notify();
            return false;
        }
        let mut deferred = Deferred::default();
        let before = self.counters.dispatched_events.get();
        let outcome = self.try_step(&mut deferred);
        if outcome.is_none_or(|outcome| outcome == StepOutcome::Idle) {
            return false;
        }
        let events = self.counters.dispatched_events.get() - before;
        self.baton
            .set_next_fetch(sync::now() + gather_after(events as usize));
        if !deferred.wakes.is_empty() {
            let will_wait = awaited.is_some_and(Queue::is_idle);
            self.wake_from_receiver(&mut deferred.wakes, will_wait);
        }
        deferred.run(&self.ingress);
        true
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests;
