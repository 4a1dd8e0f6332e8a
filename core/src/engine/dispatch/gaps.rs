//! Dispatching revisions that never came in: into the history, and into [every live queue](crate::registry::queue::gaps).

use std::sync::Arc;

use crate::engine::Engine;
use crate::engine::deferred::{Deferred, TraceEvent};
use crate::engine::message_batch::MessageBatch;
use crate::engine::scratch::DispatchState;
use crate::lagged::Lagged;
use crate::log::entry::Resync;
use crate::log::segment::{Run, Segment};
use crate::registry::queue::Queue;
use crate::registry::queue::gaps::Gap;

impl Engine {
    pub(super) fn dispatch_gap(
        &self,
        state: &mut DispatchState,
        gap: Lagged,
        deferred: &mut Deferred,
    ) {
        self.history.write().append_gap(gap);
        self.revisions.mark_appended(gap.last);
        self.queue_gap(state, self.replayable(gap), None, deferred);
        self.mark_dispatched(gap.last, deferred);
    }

    pub(super) fn dispatch_resync(
        &self,
        state: &mut DispatchState,
        gap: Lagged,
        mut batch: MessageBatch,
        deferred: &mut Deferred,
    ) {
        if batch.lost_keys.is_some() {
            batch.records.find_spans();
        }
        let resync = Resync {
            gap,
            difference: Segment::non_empty(self.config.epochs.current(), batch.records),
            lost_keys: batch.lost_keys,
        };
        let events = resync.difference.as_ref().map(|it| it.records.len());
        self.counters
            .dispatched_events
            .add_unshared(events.unwrap_or(0));
        deferred.wakes.push(self.ingress.room_made());
        self.history
            .write()
            .append_resync(resync.clone(), &mut deferred.retired);
        self.revisions.mark_appended(resync.revision());
        // Live watchers get what the history would give them. Without one, the difference is part of the gap.
        let mut gap = self.replayable(resync.unhealed(0));
        gap.may_be_filled &= !self.config.keeps_history();
        if let Some(keys) = &resync.lost_keys {
            self.queue_lag(self.registry.read().overlapping(keys), gap, deferred);
            if let Some(segment) = &resync.difference {
                self.match_segment(state, segment, deferred);
            }
        } else if self.config.keeps_history() {
            gap.lag = resync.gap;
            self.queue_gap(state, gap, resync.difference.as_ref(), deferred);
        } else {
            self.queue_gap(state, gap, None, deferred);
        }
        self.mark_dispatched(resync.revision(), deferred);
        // Without a history this may be the last reference.
        deferred.retired.extend(resync.difference);
    }

    /// A gap for which watchers ask the store's log, if there is one.
    fn replayable(&self, lag: Lagged) -> Gap {
        let may_be_filled = self.config.replay.is_open();
        Gap { lag, may_be_filled }
    }

    /// Queues a gap for every live watcher, with its part of the difference.
    fn queue_gap(
        &self,
        state: &mut DispatchState,
        gap: Gap,
        difference: Option<&Segment>,
        deferred: &mut Deferred,
    ) {
        let registry = self.registry.read();
        if let Some(segment) = difference {
            self.find_matches(state, &registry, segment);
            let mut copies = segment.bytes();
            for (watcher, picking) in state.matched.drain(..) {
                state.slot_marks[watcher as usize] = 0;
                let run = Some(Run::new(segment, picking));
                let queue = registry.queue(watcher);
                if queue.enqueue_gap(gap, run, &mut copies, &mut deferred.wakes) {
                    self.counters.fell_behind.add_unshared(1);
                }
            }
        }
        // The queues above have moved past the gap, and ignore it now.
        self.queue_lag(registry.watchers().map(|(_, queue)| queue), gap, deferred);
        deferred.traces.push(TraceEvent::Gap(gap.lag));
    }

    fn queue_lag<'a>(
        &self,
        queues: impl Iterator<Item = &'a Arc<Queue>>,
        gap: Gap,
        deferred: &mut Deferred,
    ) {
        for queue in queues {
            if queue.enqueue_gap(gap, None, &mut 0, &mut deferred.wakes) {
                self.counters.fell_behind.add_unshared(1);
            }
        }
    }
}
