//! Ending a watcher after the events that were published so far.
//!
//! Some of them may still wait in the ingress. The watcher then stops counting as registered, but stays in the index.
//! The step that dispatches its last revision removes it.

use crate::change::Revision;
use crate::engine::Engine;
use crate::engine::deferred::Deferred;
use crate::engine::parker::Mode;
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;

impl Engine {
    pub(crate) fn drain_watcher(&self, slot: Slot, queue: &Queue) {
        let revisions = &self.revisions;
        // Another thread may dispatch a message before the publisher has marked it as published.
        let Some((last, waiter)) = queue.drain(|| revisions.published().max(revisions.appended()))
        else {
            return;
        };
        let mut deferred = Deferred::default();
        // A blocked thread may have to advance the drain.
        deferred.wakes.push(waiter);
        let mut registry = self.registry.write();
        registry.mark_draining(slot, queue.id, last);
        registry.take_waiters_if_empty(&mut deferred.wakes);
        drop(registry);
        // A step marks its revision and then checks for requests. Either it sees this request, or this thread sees
        // its revision.
        self.request_dispatch(last);
        if revisions.dispatched() >= last {
            self.end_drain(slot, queue, &mut deferred);
        }
        self.wake(&mut deferred.wakes);
        deferred.run(&self.ingress);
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

    /// Removes the drained watchers that want nothing after this dispatched revision.
    pub(super) fn end_drains(&self, dispatched: Revision, deferred: &mut Deferred) {
        let drained = self.registry.read().drained(dispatched);
        for (slot, queue) in drained {
            self.end_drain(slot, &queue, deferred);
            // The watcher may be gone, and this reference the last one.
            deferred.unregistered.push(queue);
        }
    }

    fn end_drain(&self, slot: Slot, queue: &Queue, deferred: &mut Deferred) {
        deferred.wakes.push(queue.end_drain());
        let removed = self.unregister(slot, queue.id, &mut deferred.wakes);
        deferred.unregistered.extend(removed);
    }
}
