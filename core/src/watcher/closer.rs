//! Ending a watcher from another thread.

use std::fmt;

use crate::engine::receiver::QueueHandle;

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
    pub(super) handle: QueueHandle,
}

impl Closer {
    /// Ends the watcher immediately: unregisters it, drops its queued events, and makes a waiting
    /// receive return [`EndReason::Closed`](crate::EndReason::Closed). Events that an earlier receive
    /// has already buffered can still be received. Closing again has no effect.
    pub fn close(&self) {
        self.handle.close(None);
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
        self.handle.drain();
    }
}

impl fmt::Debug for Closer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Closer")
            .field(&self.handle.queue.id.0)
            .finish()
    }
}
