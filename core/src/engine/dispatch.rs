//! Dispatching: from the ingress into the history and the queues.
//!
//! One step dispatches one segment or one gap, under the dispatch lock. Any thread may take it: the
//! publisher, at its [`pace`](crate::engine::pace); a [watcher](crate::engine::holder); the
//! [dispatcher](crate::engine::scheduling); and, if no thread runs the dispatcher, any thread
//! that waits for the result ([`Engine::wake_dispatcher`]).

mod gaps;

use std::mem;
use std::time::Instant;

use crate::change::Revision;
use crate::end::EndReason;
use crate::engine::Engine;
use crate::engine::deferred::{Deferred, TraceEvent};
use crate::engine::message_batch::{MessageBatch, Sealed};
use crate::engine::parker::Mode;
use crate::engine::scratch::DispatchState;
use crate::log::segment::{Run, Segment};
use crate::options::Overflow;
use crate::registry::Registry;
use crate::sync::trace::emit;

/// The outcome of one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StepOutcome {
    /// There was nothing to dispatch.
    Idle,
    /// More may wait.
    More,
    /// Everything that waited was dispatched.
    Last,
}

impl Engine {
    /// Takes what waits, if that is only a few events.
    #[inline(always)]
    fn next_few(&self, state: &mut DispatchState) -> Option<Sealed> {
        if state.rest.is_some() {
            return None;
        }
        let published = self.revisions.published();
        let few = self
            .ingress
            .receive_few(&mut state.buffer, self.config.epochs.current())?;
        // Revisions behind them may have sent no message.
        state.more_waits = few.last < published;
        Some(few)
    }

    /// Takes what waits, up to one segment or one gap. `None` if nothing waits.
    fn next_batch(&self, state: &mut DispatchState) -> Option<MessageBatch> {
        if state.rest.is_none() {
            // Read before the ingress is found empty: what was published by then has been received.
            let published = self.revisions.published();
            let Some(mut batch) = self.ingress.receive() else {
                state.more_waits = false;
                let is_unsent = published > self.revisions.dispatched();
                return is_unsent.then(|| MessageBatch::without_messages(None, published));
            };
            // Revisions behind it may have sent no message.
            state.more_waits = batch.closed || batch.last < published;
            match batch.gap {
                None if !batch.is_large(state.segment_events) => return Some(batch),
                None => state.rest = Some(batch),
                // The messages are the difference that heals it.
                Some(gap) if gap.heals => return Some(batch),
                // The gap is a step of its own, before the messages.
                Some(gap) => {
                    batch.gap = None;
                    state.rest = (batch.messages > 0).then_some(batch);
                    return Some(MessageBatch::without_messages(Some(gap), gap.last));
                }
            }
        }
        self.next_of_rest(state)
    }

    /// Takes the next segment of a batch that is larger than one, or that follows a gap.
    #[cold]
    fn next_of_rest(&self, state: &mut DispatchState) -> Option<MessageBatch> {
        let mut rest = state.rest.take()?;
        let next = rest.cut(state.segment_events);
        state.rest = (!rest.is_cut_up()).then_some(rest);
        // More may have come since. The publisher has asked for this step, and does not ask again.
        state.more_waits = true;
        Some(next)
    }

    /// Finds the watchers that a segment concerns, and the records that each of them matches.
    #[inline(always)]
    fn find_matches(&self, state: &mut DispatchState, registry: &Registry, segment: &Segment) {
        let changes = || self.revisions.returns() + registry.removals();
        state.stragglers.check(&mut state.slot_marks, changes);
        state.find_matches(registry, &self.hasher, &segment.records);
    }

    /// Queues a segment for the watchers that it concerns.
    fn match_segment(&self, state: &mut DispatchState, segment: &Segment, deferred: &mut Deferred) {
        let registry = self.registry.read();
        self.find_matches(state, &registry, segment);
        let mut queued = 0;
        let mut last_served = None;
        let mut last_woken = None;
        let mut cancelled = Vec::new();
        // Beyond the size of the segment, sharing it takes less memory than further copies.
        let mut copies = segment.bytes();
        for (watcher, picking) in state.matched.drain(..) {
            state.slot_marks[watcher as usize] = 0;
            let queue = registry.queue(watcher);
            let enqueued = queue.enqueue(Run::new(segment, picking), &mut copies);
            if enqueued.was_behind {
                state.stragglers.add(&mut state.slot_marks, watcher);
            }
            queued += enqueued.queued;
            if enqueued.waiter.is_some() {
                last_woken = Some(watcher);
            } else if enqueued.queued > 0 && (last_served.is_none() || enqueued.was_empty) {
                last_served = Some(watcher);
            }
            if enqueued.waiter.is_some() {
                deferred.wakes.push(enqueued.waiter);
            } else if queue.overflow == Overflow::Cancel
                && let Some(reminders) = &mut deferred.reminders
            {
                reminders.push(queue.take_reminder());
            }
            if let Some(revision) = enqueued.overflowed {
                if enqueued.is_cancelled {
                    let trace = TraceEvent::Cancelled(queue.id, revision);
                    deferred.traces.push(trace);
                    cancelled.push((watcher, queue.id));
                } else {
                    self.counters.fell_behind.add_unshared(1);
                    deferred.traces.push(TraceEvent::Behind(queue.id, revision));
                }
            }
        }
        // A watcher that has waited for events, or has at least taken its last ones, is the likeliest to return soon.
        if let Some(holder) = last_woken.or(last_served)
            && self.parker.mode() == Mode::Thread
        {
            self.baton.pass_to(holder);
        }
        drop(registry);
        self.counters.queued_events.add_unshared(queued);
        self.counters.cancelled.add_unshared(cancelled.len());
        for (watcher, id) in cancelled {
            let removed = self.unregister(watcher, id, &mut deferred.wakes);
            deferred.unregistered.extend(removed);
        }
    }

    /// Dispatches one segment or one gap.
    fn step(&self, state: &mut DispatchState, deferred: &mut Deferred) -> StepOutcome {
        if state.unfinished || self.ended().is_some() {
            return StepOutcome::Idle;
        }
        state.unfinished = true;
        let outcome = match self.next_few(state) {
            Some(few) => self.dispatch_segment(state, few, deferred),
            None => self.dispatch_batch(state, deferred),
        };
        state.unfinished = false;
        outcome
    }

    #[inline(never)]
    fn dispatch_batch(&self, state: &mut DispatchState, deferred: &mut Deferred) -> StepOutcome {
        let Some(batch) = self.next_batch(state) else {
            return StepOutcome::Idle;
        };
        let Some(gap) = batch.gap else {
            let sealed = batch.seal(self.config.epochs.current());
            return self.dispatch_segment(state, sealed, deferred);
        };
        if gap.heals {
            self.dispatch_resync(state, gap, batch, deferred);
        } else {
            self.dispatch_gap(state, gap, deferred);
        }
        StepOutcome::More
    }

    #[inline(always)]
    fn dispatch_segment(
        &self,
        state: &mut DispatchState,
        sealed: Sealed,
        deferred: &mut Deferred,
    ) -> StepOutcome {
        let Sealed {
            segment,
            last: upto,
            wanted,
        } = sealed;
        let events = segment.as_ref().map_or(0, |segment| segment.records.len());
        deferred.wakes.push(self.ingress.room_made());
        let age = self.config.history_age.map(|max| (Instant::now(), max));
        let mut history = self.history.write();
        history.append(segment.as_ref(), upto, &mut deferred.retired);
        if let Some((now, max_age)) = age {
            history.expire(now, max_age, &mut deferred.retired);
        }
        drop(history);
        self.revisions.mark_appended(upto);
        if let Some(segment) = segment {
            self.counters.dispatched_events.add_unshared(events);
            if wanted || self.revisions.must_match(segment.first()) {
                self.match_segment(state, &segment, deferred);
            }
            // Without a history this may be the last reference.
            deferred.retired.push(segment);
        }
        #[cfg(test)]
        tests::fault();
        self.mark_dispatched(upto, deferred);
        // A thread may wait for a revision that is not published yet: see `wait_for_claimed`.
        let is_waited_for = self.waiters.any_up_to(self.revisions.claimed());
        if state.more_waits || state.rest.is_some() || is_waited_for {
            StepOutcome::More
        } else {
            StepOutcome::Last
        }
    }

    #[inline(always)]
    fn mark_dispatched(&self, upto: Revision, deferred: &mut Deferred) {
        self.revisions.mark_dispatched(upto);
        if self.waiters.any_up_to(upto) {
            self.waiters.reached(upto, &mut deferred.wakes);
            self.end_drains(upto, deferred);
        }
    }

    /// Takes one step under the dispatch lock. The caller runs `deferred`.
    pub(crate) fn locked_step(&self, deferred: &mut Deferred) -> StepOutcome {
        let guard = FailOnPanic(self, deferred);
        let outcome = self.step(&mut self.dispatch.lock(), guard.1);
        mem::forget(guard);
        outcome
    }

    /// Like [`locked_step`](Self::locked_step), but [waits](Self::wait_for_claimed) for an awaited publish.
    pub(crate) fn step_for_waiters(&self, deferred: &mut Deferred) -> StepOutcome {
        loop {
            let outcome = self.locked_step(deferred);
            if outcome != StepOutcome::Idle || !self.wait_for_claimed() {
                return outcome;
            }
        }
    }

    /// Takes one step if the dispatch lock is free; `None` if another thread dispatches.
    pub(crate) fn try_step(&self, deferred: &mut Deferred) -> Option<StepOutcome> {
        let guard = FailOnPanic(self, deferred);
        let outcome = self
            .dispatch
            .try_lock()
            .map(|mut state| self.step(&mut state, guard.1));
        mem::forget(guard);
        outcome
    }

    /// Dispatches everything that waits, on this thread.
    pub(crate) fn drain(&self) {
        let mut deferred = Deferred::default();
        while self.step_for_waiters(&mut deferred) != StepOutcome::Idle {
            deferred.run(&self.ingress);
        }
    }

    /// Ensures that everything that waits gets dispatched soon.
    pub(crate) fn wake_dispatcher(&self) {
        if self.is_callers_job() {
            self.drain();
        }
        self.parker.notify();
    }

    /// Requests that everything up to `revision` is dispatched soon.
    pub(crate) fn request_dispatch(&self, revision: Revision) {
        if self.revisions.dispatched() < revision && self.ended().is_none() {
            self.waiters.request(revision);
            self.wake_dispatcher();
        }
    }

    /// Dispatches everything that was published, then ends the engine, unless the store's log is still
    /// read before a reset. Called once the publisher is gone, and again once that read has ended.
    pub(crate) fn finish(&self, reason: EndReason) {
        let mut deferred = Deferred::default();
        loop {
            let guard = FailOnPanic(self, &mut deferred);
            let mut state = self.dispatch.lock();
            let more = self.step(&mut state, guard.1) != StepOutcome::Idle;
            if !more && (reason != EndReason::SourceReset || self.config.replay.is_idle()) {
                self.end(&state, reason, guard.1);
            }
            drop(state);
            mem::forget(guard);
            deferred.run(&self.ingress);
            if !more {
                return;
            }
        }
    }

    /// Ends the engine because dispatching cannot go on.
    pub(crate) fn fail(&self) {
        let mut deferred = Deferred::default();
        self.end(&self.dispatch.lock(), EndReason::Failed, &mut deferred);
        // The dispatcher may sleep, and the publisher does not close an engine that has ended.
        self.parker.notify();
        deferred.run(&self.ingress);
    }
}

/// Dropped only by a panic while dispatching, after every other guard: a bug of ours must not
/// leave a thread waiting for ever.
struct FailOnPanic<'a>(&'a Engine, &'a mut Deferred);

impl Drop for FailOnPanic<'_> {
    fn drop(&mut self) {
        emit!(error, "dispatching panicked; every watcher ends");
        self.0.fail();
        // The step took these waiters out of their queues, and its `Deferred` may outlive the panic.
        self.1.wakes.wake_all();
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::sync::Arc;
    use std::task::{Context, Waker};
    use std::time::Duration;

    use crate::woken::Woken;
    use crate::{Builder, Change, EndReason, PublishErrorKind, RecvError};

    thread_local! {
        static FAULT: Cell<bool> = const { Cell::new(false) };
    }

    /// Simulates a bug of ours.
    pub(super) fn fault() {
        assert!(!FAULT.get(), "a fault on purpose");
    }

    #[test]
    fn dispatcher_stops_after_a_panic_on_another_thread() {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let _watcher = hub.watch("k").unwrap();
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let cx = Context::from_waker(&waker);
        assert!(hub.engine.poll_dispatcher(&cx).is_pending());
        FAULT.set(true);
        let publish = AssertUnwindSafe(|| drop(publisher.publish(Change::put("k", "1"))));
        assert!(catch_unwind(publish).is_err());
        FAULT.set(false);
        drop(publisher);
        assert!(woken.is_set());
        assert!(hub.engine.poll_dispatcher(&cx).is_ready());
    }

    /// A publisher that the store keeps under a lock outlives a panic.
    #[test]
    fn panic_in_a_publish_wakes_waiting_tasks() {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut cx = Context::from_waker(&waker);
        assert!(watcher.poll_recv(&mut cx).is_pending());
        FAULT.set(true);
        let publish = AssertUnwindSafe(|| drop(publisher.publish(Change::put("k", "1"))));
        assert!(catch_unwind(publish).is_err());
        FAULT.set(false);
        assert!(woken.is_set());
        assert_eq!(watcher.recv().unwrap().revision(), 1);
        assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::Failed)));
    }

    #[test]
    fn clean_a_waiting_task_is_woken_when_the_dispatcher_panics_before_it_wakes_anybody() {
        let (mut publisher, hub, dispatcher) =
            Builder::new().inline_dispatch(false).build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let mut cx = Context::from_waker(&waker);
        assert!(watcher.poll_recv(&mut cx).is_pending());
        publisher.publish(Change::put("k", "1")).unwrap();
        let thread = std::thread::spawn(move || {
            FAULT.set(true);
            dispatcher.run();
        });
        assert!(thread.join().is_err());
        assert!(woken.is_set());
        assert_eq!(watcher.recv().unwrap().revision(), 1);
        assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::Failed)));
    }

    /// The publisher's thread may dispatch between a panic on another thread and what follows it.
    #[test]
    fn reliable_nothing_is_dispatched_behind_a_step_that_panicked() {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        hub.engine.dispatch.lock().unfinished = true;
        publisher.publish(Change::put("k", "1")).unwrap();
        drop(publisher);
        assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::Failed)));
        assert_eq!(watcher.progress(), 0);
    }

    #[test]
    fn clean_every_watcher_ends_when_the_dispatcher_panics() {
        let (mut publisher, hub, dispatcher) =
            Builder::new().inline_dispatch(false).build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        publisher.publish(Change::put("k", "1")).unwrap();
        let thread = std::thread::spawn(move || {
            FAULT.set(true);
            dispatcher.run();
        });
        assert_eq!(watcher.recv().unwrap().revision(), 1);
        assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::Failed)));
        assert!(thread.join().is_err());
        assert!(hub.wait_for(1, Duration::from_secs(60)).is_err());
        let refused = publisher.publish(Change::put("k", "2")).unwrap_err();
        assert_eq!(refused.kind(), PublishErrorKind::Closed(EndReason::Failed));
        assert!(hub.watch("k").is_err());
        assert_eq!(hub.stats().watchers.total, 0);
    }
}
