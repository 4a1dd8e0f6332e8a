//! How an engine ends: behind everything published, and, if the store is put back to another state,
//! once the store's own log is not read any more.

use std::sync::atomic::Ordering::SeqCst;

use crate::end::{End, EndReason};
use crate::engine::Engine;
use crate::replay::Replay;
use crate::sync::trace::emit;

impl Engine {
    /// Ends the engine once everything published is dispatched. Called by the publisher, which publishes
    /// nothing more.
    pub(crate) fn close(&self, reason: EndReason) {
        self.closing.store(End::of(reason).0, SeqCst);
        self.finish_soon();
    }

    /// Ends the engine because its dispatcher is dropped: behind everything published if the publisher
    /// is gone, and otherwise at once.
    ///
    /// A read of the store's own log may be under way, even on this thread. So a reset is not waited for:
    /// the end of that read sees that the dispatcher is gone, and finishes the engine.
    pub(crate) fn abandon(&self) {
        self.abandoned.store(true, SeqCst);
        if self.closing().is_some() {
            self.finish_soon();
        } else {
            emit!(
                error,
                "the dispatcher was dropped before the publisher; every watcher ends"
            );
            self.fail();
        }
    }

    /// Has the dispatcher's thread [finish](Self::finish) the engine. If no thread runs the dispatcher,
    /// this one does it.
    fn finish_soon(&self) {
        if let Some(reason) = self.closing()
            && (self.is_callers_job() || self.abandoned.load(SeqCst))
        {
            self.finish(reason);
        }
        self.parker.notify();
    }

    /// Calls the store's own log. `None` if there is none, or if it is closed.
    pub(crate) fn call_replay<T>(
        &self,
        call: impl FnOnce(&(dyn Replay + 'static)) -> T,
    ) -> Option<T> {
        let _call = Call(self);
        self.config.replay.begin_call().map(call)
    }
}

/// A call of the store's own log under way. The end of the last one ends an engine that waits for it,
/// after a panic of the store's code too.
struct Call<'a>(&'a Engine);

impl Drop for Call<'_> {
    fn drop(&mut self) {
        if self.0.config.replay.end_call() {
            self.0.finish_soon();
        }
    }
}
