//! Flushing and shutting down.

use std::time::{Duration, Instant};

use super::Publisher;
use crate::change::Revision;
use crate::end::EndReason;
use crate::error::WaitError;
use crate::sync;

/// # Flushing and shutting down
impl Publisher {
    /// Waits until everything published is in the queues of the matching watchers. A task awaits
    /// [`Hub::wait_for_async`](crate::Hub::wait_for_async) with the current [`revision`](Self::revision) instead.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// publisher.flush(Duration::from_secs(5))?;
    /// assert_eq!(watcher.len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](WaitError::Timeout), or [`Closed`](WaitError::Closed) if the dispatcher is gone.
    pub fn flush(&mut self, timeout: Duration) -> Result<(), WaitError> {
        self.hub().wait_for(self.sender.last(), timeout)
    }

    /// Dispatches everything published, ends every watcher with [`EndReason::ShutDown`], and waits for the thread
    /// from [`Builder::spawn`](crate::Builder::spawn).
    ///
    /// Watchers can still receive the remaining events. Every later publish fails with
    /// [`Closed`](crate::PublishErrorKind::Closed).
    ///
    /// If the dispatcher has no thread of its own and [inline dispatch](crate::Builder::inline_dispatch) is on, the
    /// calling thread dispatches the remaining events. `timeout` does not interrupt that work.
    ///
    /// If the store may have [a commit that was never published](Self#shutdown), watchers end with
    /// [`EndReason::Unpublished`] instead. This call still returns `Ok`.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, EndReason, RecvError};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// publisher.close(Duration::from_secs(5))?;
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::ShutDown)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](WaitError::Timeout): the shutdown continues in the background. Call this again to wait longer.
    /// [`Closed`](WaitError::Closed): the dispatcher had already stopped.
    pub fn close(&mut self, timeout: Duration) -> Result<(), WaitError> {
        self.end(self.sender.shutdown_reason(), timeout)
    }

    /// Lets the shutdown end with [`EndReason::ShutDown`] even after a cancelled or refused publish. Sources need this.
    #[doc(hidden)]
    pub fn forget_commits(&mut self) {
        self.sender.forget_commits();
    }

    /// Ends the engine after everything published, and waits until it has ended.
    pub(super) fn end(&mut self, reason: EndReason, timeout: Duration) -> Result<(), WaitError> {
        let start = Instant::now();
        self.sender.close(reason);
        // No event has this revision, so the wait ends when the engine does.
        let wanted = Revision::MAX;
        match self.hub().wait_for(wanted, timeout) {
            Err(WaitError::Closed { reason: end, .. }) if end == reason => {}
            other => return other,
        }
        if let Some(thread) = self.thread.take() {
            // The thread only has wakers left to call. A waker may block, so a plain join could exceed the timeout.
            sync::wait_while(|| !thread.is_finished() && start.elapsed() < timeout);
            if !thread.is_finished() {
                return Err(WaitError::Timeout { wanted });
            }
            drop(thread.join());
        }
        Ok(())
    }
}
