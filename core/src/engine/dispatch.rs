//! Dispatching: from the ingress into the history and the queues.
//!
//! One *step* moves one segment or one gap. The [scheduler](super::scheduler) holds the dispatch lock meanwhile.

use std::time::Instant;

use crate::change::Revision;
use crate::engine::deferred::{Deferred, TraceEvent};
use crate::engine::message_batch::{MessageBatch, Sealed};
use crate::engine::pipeline::DispatchState;
use crate::engine::pipeline::Pipeline;
use crate::log::gap::{Gap, Repair};
use crate::log::segment::{Copies, Run, Segment};
use crate::options::{Filter, Overflow};
use crate::registry::Registry;
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;
use crate::sync::RwLockReadGuard;

/// The outcome of a step. Its `Scratch` lists the watchers that it cancelled on overflow.
pub(super) struct Queued<'a> {
    /// Everything up to this revision is in the queues.
    pub(super) last: Revision,
    pub(super) recipient: Option<Recipient<'a>>,
}

/// The watcher that got events, and is the likeliest to ask for more soon.
pub(super) struct Recipient<'a> {
    pub(super) slot: Slot,
    /// Keeps the watcher registered.
    _registry: RwLockReadGuard<'a, Registry>,
}

impl Pipeline {
    /// Moves the next segment or gap into the history and the queues. `None` if nothing waits.
    #[inline(always)]
    pub(super) fn dispatch_next(
        &self,
        state: &mut DispatchState,
        deferred: &mut Deferred,
    ) -> Option<Queued<'_>> {
        debug_assert!(state.scratch.cancelled.is_empty());
        match self.next_few(state) {
            Some(few) => Some(self.dispatch_segment(state, few, deferred)),
            None => self.dispatch_batch(state, deferred),
        }
    }

    #[inline(never)]
    fn dispatch_batch(
        &self,
        state: &mut DispatchState,
        deferred: &mut Deferred,
    ) -> Option<Queued<'_>> {
        let mut batch = self.next_batch(state)?;
        let gap = batch.gap.take();
        let sealed = batch.seal(self.config.epochs.current());
        let Some(gap) = gap else {
            return Some(self.dispatch_segment(state, sealed, deferred));
        };
        state.more_waits = true;
        Some(self.dispatch_gap(state, gap.with_events(sealed.segment), deferred))
    }

    /// Takes the waiting events if there are only a few.
    #[inline(always)]
    fn next_few(&self, state: &mut DispatchState) -> Option<Sealed> {
        if state.rest.is_some() {
            return None;
        }
        let few = self
            .ingress
            .receive_few(&mut state.scratch.buffer, self.config.epochs.current())?;
        state.more_waits = false;
        Some(few)
    }

    /// Takes up to one segment of events, or one gap. `None` if nothing waits.
    fn next_batch(&self, state: &mut DispatchState) -> Option<MessageBatch> {
        if state.rest.is_none() {
            let mut batch = self.ingress.receive()?;
            state.more_waits = batch.closed;
            match &batch.gap {
                None if !batch.is_large(state.segment_events) => return Some(batch),
                None => state.rest = Some(batch),
                // The batch holds the gap's repair, so both go in one step.
                Some(gap) if gap.has_repair() => return Some(batch),
                // The gap is a step of its own, before the messages.
                Some(gap) => {
                    let last = gap.last();
                    let gap = batch.gap.take();
                    state.rest = (batch.last > last).then_some(batch);
                    return Some(MessageBatch {
                        gap,
                        last,
                        ..MessageBatch::default()
                    });
                }
            }
        }
        self.next_of_rest(state)
    }

    /// Takes the next segment of a batch that is larger than a segment, or that follows a gap.
    #[cold]
    fn next_of_rest(&self, state: &mut DispatchState) -> Option<MessageBatch> {
        let mut rest = state.rest.take()?;
        let next = rest.split_off_segment(state.segment_events);
        state.rest = (!rest.is_exhausted()).then_some(rest);
        // More messages may have arrived meanwhile. The publisher has already requested a step, and does not ask
        // again.
        state.more_waits = true;
        Some(next)
    }

    /// Queues a segment for the watchers that it concerns.
    fn match_segment(
        &self,
        state: &mut DispatchState,
        segment: &Segment,
        deferred: &mut Deferred,
    ) -> Option<Recipient<'_>> {
        if !state.stragglers.is_empty() {
            state
                .stragglers
                .settle(&self.registry, &self.interest, &self.hasher);
        }
        let registry = self.registry.read();
        let mut queued = 0;
        let mut last_served = None;
        let mut last_woken = None;
        let mut copies = Copies::new(segment);
        for (watcher, matches) in
            state
                .scratch
                .matcher
                .find(&registry, &self.hasher, &segment.records)
        {
            let queue = registry.queue(watcher);
            let enqueued = queue.enqueue(Run::new(segment, matches), &mut copies);
            if enqueued.waiter.is_some() {
                deferred.wakes.push(enqueued.waiter);
                last_woken = Some(watcher);
            } else {
                if enqueued.queued > 0 && (last_served.is_none() || enqueued.was_empty) {
                    last_served = Some(watcher);
                }
                if enqueued.was_behind {
                    state.stragglers.add(&registry, watcher);
                }
                if queue.overflow == Overflow::Cancel
                    && let Some(backup_wakes) = &mut deferred.backup_wakes
                {
                    // Another thread may have taken this watcher's waker, and lost its core before the wake.
                    backup_wakes.push(queue.take_backup_waker());
                }
            }
            queued += enqueued.queued;
            if let Some(revision) = enqueued.overflowed {
                if enqueued.is_cancelled {
                    let trace = TraceEvent::Cancelled(queue.id, revision);
                    deferred.traces.push(trace);
                    self.counters.cancelled.add_unshared(1);
                    state.scratch.cancelled.push((watcher, queue.id));
                } else {
                    self.counters.fell_behind.add_unshared(1);
                    deferred.traces.push(TraceEvent::Behind(queue.id, revision));
                }
            }
        }
        self.counters.queued_events.add_unshared(queued);
        // A watcher that has waited for events, or has at least taken its last ones, is the likeliest to return soon.
        let slot = last_woken.or(last_served)?;
        Some(Recipient {
            slot,
            _registry: registry,
        })
    }

    #[inline(always)]
    fn dispatch_segment(
        &self,
        state: &mut DispatchState,
        sealed: Sealed,
        deferred: &mut Deferred,
    ) -> Queued<'_> {
        let Sealed {
            segment,
            last,
            wanted,
        } = sealed;
        deferred.wakes.push(self.ingress.take_waiter_if_half_free());
        let age = self.config.history_age.map(|max| (Instant::now(), max));
        let mut history = self.history.write();
        history.append(segment.as_ref(), last, &mut deferred.retired);
        if let Some((now, max_age)) = age {
            history.expire(now, max_age, &mut deferred.retired);
        }
        drop(history);
        // Races with `Queue::advance`: a watcher that is behind either sees this revision and stays behind, or is live
        // when the match below reaches its queue.
        self.revisions.mark_appended(last);
        let mut recipient = None;
        if let Some(segment) = segment {
            debug_assert!(segment.last() <= last);
            self.counters
                .dispatched_events
                .add_unshared(segment.records.len());
            // Races with `Hub::watch_with`: a watch from the past may want events that the publisher found unwanted.
            if wanted || self.revisions.must_match(segment.first()) {
                recipient = self.match_segment(state, &segment, deferred);
            }
            // Without a history this may be the last reference.
            deferred.retired.push(segment);
        }
        Queued { last, recipient }
    }

    /// Moves a gap into the history, and into every live queue that it concerns.
    fn dispatch_gap(
        &self,
        state: &mut DispatchState,
        mut gap: Gap,
        deferred: &mut Deferred,
    ) -> Queued<'_> {
        let keeps_history = self.config.keeps_history();
        if !keeps_history {
            gap.forget_difference();
        }
        let events = gap.events().map_or(0, |events| events.records.len());
        self.counters.dispatched_events.add_unshared(events);
        deferred.wakes.push(self.ingress.take_waiter_if_half_free());
        let last = gap.last();
        self.history.write().append_gap(&gap, &mut deferred.retired);
        // Races with `Queue::advance`, as for a segment.
        self.revisions.mark_appended(last);

        // Readers of the history do not ask the store's log for a repaired gap, so live watchers must not either.
        let may_be_filled = self.config.replay.is_open() && !(gap.has_repair() && keeps_history);
        let mut enqueue = |queue: &Queue, difference, copies: &mut Copies| {
            if queue.enqueue_gap(&gap, may_be_filled, difference, copies, &mut deferred.wakes) {
                self.counters.fell_behind.add_unshared(1);
            }
        };
        let registry = self.registry.read();
        if let (Repair::Difference, Some(events)) = (gap.repair(), gap.events()) {
            // A watcher gets its lag and its part of the difference under one lock, or else reads both from the history.
            let mut copies = Copies::new(events);
            for (watcher, matches) in
                state
                    .scratch
                    .matcher
                    .find(&registry, &self.hasher, &events.records)
            {
                let difference = Run::new(events, matches);
                enqueue(registry.queue(watcher), Some(difference), &mut copies);
            }
        }
        // A queue that has got the gap has moved past it, and ignores it from now on.
        for queue in registry.concerned_by(&gap) {
            enqueue(queue, None, &mut Copies::default());
        }
        drop(registry);
        let mut recipient = None;
        if !matches!(gap.repair(), Repair::AllBut(_)) {
            let lag = gap.lag_for(Filter::All, 0);
            deferred.traces.push(TraceEvent::Gap(lag));
        } else if let Some(events) = gap.events() {
            recipient = self.match_segment(state, events, deferred);
        }
        // Without a history this may be the last reference.
        deferred.retired.extend(gap.into_events());
        Queued { last, recipient }
    }
}
