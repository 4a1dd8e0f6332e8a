//! What a blocked thread does while it waits for an event, capacity, a revision or the end.

use std::time::Instant;

use super::Scheduler;
use super::StepOutcome;
use super::parker::Mode;
use super::tuning::STALL;
use crate::change::Revision;
use crate::engine::deferred::Deferred;
use crate::sync;
use crate::sync::executor::Worker;

/// What a blocked thread waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Awaited {
    /// An event that may never be published.
    Event,
    /// Capacity, a revision or the end: each needs the dispatcher's work.
    Dispatch,
}

impl Scheduler {
    /// Called by a thread or task that has registered as a waiter for this revision.
    pub(crate) fn before_revision_wait(&self, revision: Revision) {
        // The publisher sees the waiter when it claims a later revision. Waking the dispatcher for that one would
        // never end if both futures are in one task.
        if revision <= self.pipeline.revisions.claimed() || self.is_callers_job() {
            self.wake_dispatcher();
        }
    }

    /// Whether only this thread could dispatch, once it has returned to the dispatcher.
    pub(crate) fn would_deadlock(&self) -> bool {
        !self.allows_inline() && self.parker.is_this_thread()
    }

    /// Blocks until `check` has an outcome. `None` once the deadline has passed. A `check` without an outcome
    /// must leave this thread registered as a waiter.
    ///
    /// A blocked thread may hold the dispatcher back: it may be the dispatcher's own, inside a waker, or the
    /// dispatcher's task may be queued on it. It then does the dispatcher's work.
    pub(crate) fn block<T>(
        &self,
        awaited: Awaited,
        deadline: Option<Instant>,
        mut check: impl FnMut() -> Option<T>,
    ) -> Option<T> {
        if self.leaves_all_to_task() {
            // An async publish may have left the dispatcher's task with this worker.
            Worker::share_woken_tasks();
        }
        loop {
            if let Some(outcome) = check() {
                return Some(outcome);
            }
            // Whether this thread must work in the dispatcher's place.
            let stands_in = awaited == Awaited::Dispatch
                && self.allows_inline()
                && (self.parker.mode() == Mode::Task || self.parker.is_this_thread());
            let step = stands_in.then(|| self.dispatcher_step(&mut Deferred::default()));
            let has_worked = step.is_some_and(|step| step.outcome != StepOutcome::Idle);
            let left = deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()));
            match left {
                Some(left) if left.is_zero() => return check(),
                // The step may have brought the outcome, so check again.
                _ if has_worked => {}
                // Nothing tells this thread about new work, and a waker may have consumed its wake-up.
                _ if stands_in => sync::park_timeout(left.map_or(STALL, |left| left.min(STALL))),
                Some(left) => sync::park_timeout(left),
                None => sync::park(),
            }
        }
    }
}
