//! Dispatching by a watcher that has run out of events, above all by the holder of the [baton](super::baton).

use std::time::{Duration, Instant};

use crate::engine::Engine;
use crate::engine::deferred::Deferred;
use crate::engine::dispatch::StepOutcome;
use crate::engine::parker::Mode;
use crate::engine::tuning::{CREDIT, GATHER, WAKE};
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;
use crate::sync;

/// How long the holder waits for events without sleeping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Spin {
    /// For this long it takes only a full batch, because taking the open one stalls the publisher.
    gather: Duration,
    /// After this long it gives up.
    limit: Duration,
}

impl Spin {
    pub(crate) const NONE: Self = Self {
        gather: Duration::ZERO,
        limit: Duration::ZERO,
    };

    pub(crate) fn at_most(self, limit: Duration) -> Self {
        Self {
            gather: self.gather.min(limit),
            limit: self.limit.min(limit),
        }
    }
}

/// The length of a watcher's last run, and whether its task has yielded since. They share a byte, because a second
/// one would enlarge every watcher by eight.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LastRun(u8);

impl LastRun {
    const YIELDED: u8 = 1 << 7;

    pub(crate) fn new(events: usize) -> Self {
        Self(events.min(usize::from(!Self::YIELDED)) as u8)
    }

    /// Whether a task must yield now. It does so once after each run.
    pub(crate) fn take_yield(&mut self) -> bool {
        let is_due = self.0 & Self::YIELDED == 0;
        self.0 |= Self::YIELDED;
        is_due
    }

    /// The next spin. A longer run gathers for longer, so runs grow to full batches if they cannot stay short.
    pub(crate) fn spin(self) -> Spin {
        let events = u32::from(self.0 & !Self::YIELDED);
        let gather = (GATHER * events / 4).clamp(GATHER, CREDIT);
        Spin {
            gather,
            limit: gather.max(WAKE),
        }
    }
}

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
            return self.dispatch_left();
        }
        false
    }

    /// Whether another thread leaves its events to this watcher.
    pub(crate) fn relies_on(&self, watcher: Slot) -> bool {
        self.baton.is_stream()
            && self.baton.is_held_by(watcher)
            && !self.baton.is_stream_of_this_thread()
    }

    /// Fetches the next events for the holder, or else gives up its baton. Returns whether its queue has news.
    ///
    /// Every watcher calls this before it waits.
    pub(crate) fn fetch_or_release(&self, watcher: Slot, queue: &Queue, spin: Spin) -> bool {
        if !self.relies_on(watcher) {
            self.baton.release(watcher);
            return false;
        }
        if spin != Spin::NONE
            && let Some(_turn) = self.spinners.begin()
        {
            let start = sync::now();
            self.gather_until(start + spin.gather);
            if self.fetch_until(start + spin.limit, watcher, queue) {
                return true;
            }
            if !self.baton.is_held_by(watcher) {
                return false;
            }
        }
        self.baton.release(watcher);
        // The publisher may have left events until it saw the release.
        self.dispatch_left() && !queue.is_idle()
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
            self.dispatch_left();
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
    /// whether it did.
    fn dispatch_left(&self) -> bool {
        if self.revisions.published() <= self.revisions.dispatched() {
            return false;
        }
        if !self.may_dispatch() {
            self.parker.notify();
            return false;
        }
        let mut deferred = Deferred::default();
        let outcome = self.try_step(&mut deferred);
        self.wake_from_receiver(&mut deferred.wakes);
        deferred.run(&self.ingress);
        outcome.is_some_and(|outcome| outcome != StepOutcome::Idle)
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests;
