//! Ending a watcher from another thread.

use std::fmt;
use std::sync::Arc;

use crate::change::Revision;
use crate::engine::Engine;
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;
use crate::sync::wait::Wakes;

/// A handle that ends a watcher from another thread. Returned by
/// [`Watcher::closer`](crate::Watcher::closer).
///
/// A closer does not keep the watcher registered. Once the watcher is gone, closing does nothing.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, EndReason, RecvError};
/// use std::thread;
///
/// let (_publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("app/port")?;
/// let closer = watcher.closer();
/// let waiting = thread::spawn(move || watcher.recv());
/// closer.close();
/// assert_eq!(waiting.join().unwrap(), Err(RecvError::Closed(EndReason::Closed)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Closer {
    pub(crate) engine: Arc<Engine>,
    pub(crate) queue: Arc<Queue>,
    pub(crate) slot: Slot,
}

impl Closer {
    /// Ends the watcher immediately: unregisters it, drops its queued events, and makes a waiting
    /// receive return [`EndReason::Closed`](crate::EndReason::Closed). Events that an earlier receive
    /// has already buffered can still be received. Closing again has no effect.
    pub fn close(&self) {
        self.close_from(None);
    }

    /// Ends the watcher after the events published so far. The watch ends for good, so later events never
    /// arrive. See [`Watcher::drain`](crate::Watcher::drain).
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// let closer = watcher.closer();
    /// std::thread::spawn(move || closer.drain());
    /// assert_eq!(watcher.iter().count(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn drain(&self) {
        self.engine.drain_watcher(self.slot, &self.queue);
    }

    /// Ends the watcher at once, and removes it from the registry. `dropped` is the revision of the
    /// first event that the watcher had taken and drops.
    pub(super) fn close_from(&self, dropped: Option<Revision>) {
        let dispatched = || self.engine.pipeline().revisions.dispatched();
        let (waiter, runs) = self.queue.close(dispatched, dropped);
        let removed = self.unregister();
        drop((runs, removed));
        self.engine.scheduler.wake_one(waiter);
    }

    /// Removes the watcher from the registry. Returns its queue, which must be dropped outside all locks.
    pub(super) fn unregister(&self) -> Option<Arc<Queue>> {
        let mut wakes = Wakes::default();
        let removed = self
            .engine
            .scheduler
            .unregister(self.slot, self.queue.id, &mut wakes);
        self.engine.scheduler.wake(&mut wakes);
        removed
    }
}

impl fmt::Debug for Closer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Closer").field(&self.queue.id.0).finish()
    }
}
