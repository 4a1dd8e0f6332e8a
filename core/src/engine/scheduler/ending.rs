//! The end of an engine: after the publisher has closed, the dispatcher was dropped, or a step has panicked.

use std::mem;
use std::sync::atomic::Ordering::SeqCst;

use super::{FailOnPanic, Scheduler, StepOutcome};
use crate::end::EndReason;
use crate::engine::deferred::Deferred;
use crate::engine::pipeline::DispatchState;
use crate::sync::trace::emit;

impl Scheduler {
    /// Ends the engine once everything published is dispatched. The publisher calls it, and publishes nothing more.
    pub(crate) fn close(&self, reason: EndReason) {
        // Races with `abandon`. Each sets its flag and then reads the other's, so at least one ends the engine.
        self.pipeline.mark_closing(reason);
        self.finish_soon();
    }

    /// Ends the engine because its dispatcher is dropped. If the publisher has closed, everything published is
    /// dispatched first. Otherwise the engine fails at once.
    ///
    /// It does not wait for a reset, because a read of the store's log may be under way on this very thread. The engine
    /// then ends when that read returns.
    pub(crate) fn abandon(&self) {
        self.abandoned.store(true, SeqCst);
        if self.pipeline.closing().is_some() {
            self.finish_soon();
        } else {
            emit!(
                error,
                "the dispatcher was dropped before the publisher; every watcher ends"
            );
            self.fail();
        }
    }

    /// Asks the dispatcher to [finish](Self::finish) a closing engine. Without a dispatcher, this thread does it.
    pub(in crate::engine) fn finish_soon(&self) {
        if let Some(reason) = self.pipeline.closing()
            && (self.is_callers_job() || self.abandoned.load(SeqCst))
        {
            self.finish(reason);
        }
        self.parker.notify();
    }

    /// Dispatches everything that was published, and then ends the engine. The publisher must be gone.
    pub(super) fn finish(&self, reason: EndReason) {
        let mut deferred = Deferred::default();
        loop {
            let guard = FailOnPanic {
                scheduler: self,
                deferred: &mut deferred,
            };
            let mut state = self.pipeline.dispatch.lock();
            let more = self.step(&mut state, guard.deferred) != StepOutcome::Idle;
            // A reset waits for the reads of the store's log. Races with the last `ReplayCall`, which requests another
            // `finish` when it ends.
            if !more && (reason != EndReason::SourceReset || self.pipeline.config.replay.is_idle())
            {
                self.end(&state, reason, guard.deferred);
            }
            drop(state);
            mem::forget(guard);
            deferred.run(&self.pipeline.ingress);
            if !more {
                return;
            }
        }
    }

    /// Ends the engine because dispatching cannot continue.
    pub(in crate::engine) fn fail(&self) {
        let mut deferred = Deferred::default();
        self.end(
            &self.pipeline.dispatch.lock(),
            EndReason::Failed,
            &mut deferred,
        );
        // The dispatcher may sleep, and the publisher does not close an engine that has ended.
        self.parker.notify();
        deferred.run(&self.pipeline.ingress);
    }

    fn end(&self, state: &DispatchState, reason: EndReason, deferred: &mut Deferred) {
        if self.pipeline.ended().is_some() {
            return;
        }
        let reason = if state.is_poisoned {
            EndReason::Failed
        } else {
            reason
        };
        self.pipeline.mark_ended(reason);
        // The dispatcher may be gone. Races with `hand_over`, which appends and then checks for the end.
        deferred.wakes.append(&mut self.handed_over.lock());
        self.pipeline.end_watchers(reason, deferred);
    }
}
