//! The three ends of a queue that come from outside: the engine's end, a drain and a close.

use std::mem;

use super::{Mode, Queue};
use crate::change::Revision;
use crate::end::{End, EndReason};
use crate::log::runs::Runs;
use crate::sync::wait::Waiter;

impl Queue {
    /// Ends this watcher after its remaining events, unless it has already ended. Called when the engine ends at
    /// revision `dispatched`.
    pub(crate) fn end(&self, reason: EndReason, dispatched: Revision) -> Option<Waiter> {
        let mut state = self.state.lock();
        if state.is_draining() && state.last() <= dispatched {
            state.end_drain();
        } else if state.is_draining() || state.end == End::NONE {
            state.end = End::of(reason);
        }
        state.waiter.take()
    }

    /// Ends this watcher after the revision that `last` reads, and returns that revision and the waiter. Returns
    /// `None` if the watcher has already ended. See [`close`](Self::close) for the reason to read under the lock.
    pub(crate) fn drain(&self, last: impl Fn() -> Revision) -> Option<(Revision, Option<Waiter>)> {
        let mut state = self.state.lock();
        if state.end != End::NONE {
            return None;
        }
        state.end = End::of(EndReason::Closed);
        let last = *state.rare().last.insert(last());
        Some((last, state.waiter.take()))
    }

    /// The last revision of an unfinished drain.
    pub(crate) fn draining_up_to(&self) -> Option<Revision> {
        let state = self.state.lock();
        state.is_draining().then(|| state.last())
    }

    /// Called once the last revision of a drain is dispatched.
    pub(crate) fn end_drain(&self) -> Option<Waiter> {
        let mut state = self.state.lock();
        state.end_drain();
        state.waiter.take()
    }

    /// Ends this watcher at once. `dispatched` reads the last dispatched revision. It runs under the lock, so that
    /// its result is at least the revision that an earlier [`progress`](Self::progress) saw. `dropped` is the first
    /// revision that the watcher has taken but will not deliver. Returns the waiter and the queued runs, which the
    /// caller must wake and drop outside all locks.
    pub(crate) fn close(
        &self,
        dispatched: impl Fn() -> Revision,
        dropped: Option<Revision>,
    ) -> (Option<Waiter>, Runs) {
        let mut state = self.state.lock();
        let first_dropped = dropped.or(state.first_queued());
        let drops_events = state.reads_history() || first_dropped.is_some();
        let is_broken = |end: EndReason| drops_events && end.follows_everything();
        if state.end.reason().is_none_or(is_broken) {
            state.end = End::of(EndReason::Closed);
        }
        if let Some(first) = first_dropped {
            state.next = first;
        } else if !state.reads_history() && !state.cut_off {
            state.next = state.next.max(dispatched().min(state.last()) + 1);
        }
        state.cut_off = true;
        state.mode = Mode::Live;
        state.events = 0;
        state.bytes = 0;
        let taken = (state.waiter.take(), mem::take(&mut state.runs));
        // Dropping the reminder runs user code.
        let rare = state.rare.take();
        drop(state);
        drop(rare);
        taken
    }
}
