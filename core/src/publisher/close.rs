//! Flushing, shutting down, and resetting.

use std::thread;
use std::time::{Duration, Instant};

use super::Publisher;
use crate::change::Revision;
use crate::end::EndReason;
use crate::engine::ingress::Capacity;
use crate::error::WaitError;
use crate::sync;

/// # Flushing, shutting down and restoring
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
        self.hub().wait_for(self.sequencer.last(), timeout)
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
        self.end(self.shutdown_reason(), timeout)
    }

    /// The async version of [`close`](Self::close), without a timeout. The shutdown begins with this
    /// call, and continues if the future is dropped. The thread from
    /// [`Builder::spawn`](crate::Builder::spawn) is not joined, but has no work left when the future
    /// completes.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, EndReason, RecvError};
    /// # futures::executor::block_on(async {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish_async(Change::put("a", "1")).await?;
    /// publisher.close_async().await?;
    /// assert_eq!(watcher.recv_async().await?.revision(), 1);
    /// assert_eq!(watcher.recv_async().await, Err(RecvError::Closed(EndReason::ShutDown)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`Closed`](WaitError::Closed) if the dispatcher had stopped for another reason.
    pub fn close_async(&mut self) -> impl Future<Output = Result<(), WaitError>> + Send + use<> {
        self.end_async(self.shutdown_reason())
    }

    /// Ends the engine before the store rolls back to an earlier state, such as a restored backup,
    /// where revisions refer to different commits. Call this *before* the store changes, and then build
    /// a new engine with a new [epoch](crate::Builder::epoch).
    ///
    /// Waits for any running read of the [`Replay`](crate::Replay) source, and starts no new one. Every
    /// watcher gets the events in the history and a lag for the rest, and then ends with
    /// [`EndReason::SourceReset`]. Iterators and streams report this end as an error.
    ///
    /// ```
    /// # use kvwatch_core as kvwatch;
    /// use kvwatch::{Builder, Change, EndReason, RecvError};
    /// use std::time::Duration;
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// publisher.reset(Duration::from_secs(5))?;
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::SourceReset)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](WaitError::Timeout): the reset continues in the background, and the replay source may still be read.
    /// **Do not change the store yet.** Keep a hub, and wait until [`Hub::ended`](crate::Hub::ended) or
    /// [`Hub::end_reason`](crate::Hub::end_reason) returns [`EndReason::SourceReset`]. The last read has then returned.
    /// If the hub ends for another reason, proceed as for `Closed`.
    ///
    /// [`Closed`](WaitError::Closed): the engine has ended for another reason, which watchers get instead of
    /// `SourceReset`. A read of the replay source may still be running, and the engine cannot tell you when it returns.
    /// **Before you change the store**, make your replay source fail all further reads, and wait for its running ones.
    /// Also close and discard the engine's mirrors, which do not learn of the reset.
    pub fn reset(mut self, timeout: Duration) -> Result<(), WaitError> {
        self.engine.pipeline().config.replay.close();
        self.end(EndReason::SourceReset, timeout)
    }

    /// The async version of [`reset`](Self::reset), without a timeout. The reset begins with this call,
    /// and continues if the future is dropped.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, EndReason, RecvError};
    /// # futures::executor::block_on(async {
    /// # let (publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.reset_async().await?;
    /// let reset = RecvError::Closed(EndReason::SourceReset);
    /// assert_eq!(watcher.recv_async().await, Err(reset));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`Closed`](WaitError::Closed) if the engine has ended for another reason. **Do not change the store yet**: see
    /// [`reset`](Self::reset).
    pub fn reset_async(mut self) -> impl Future<Output = Result<(), WaitError>> + Send {
        self.engine.pipeline().config.replay.close();
        self.end_async(EndReason::SourceReset)
    }

    /// Ends the engine after everything published, and waits until it has ended.
    fn end(&mut self, reason: EndReason, timeout: Duration) -> Result<(), WaitError> {
        let start = Instant::now();
        self.stop(reason);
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

    /// Ends the engine after everything published. The future waits for the end.
    fn end_async(
        &mut self,
        reason: EndReason,
    ) -> impl Future<Output = Result<(), WaitError>> + Send + use<> {
        // No event has this revision, so the wait ends when the engine does.
        let ended = self.hub().wait_for_async(Revision::MAX);
        self.stop(reason);
        async move {
            match ended.await {
                Err(WaitError::Closed { reason: end, .. }) if end == reason => Ok(()),
                other => other,
            }
        }
    }

    /// Ends the engine after everything published. From now on every publish fails.
    pub(crate) fn stop(&mut self, reason: EndReason) {
        // A publish that finds capacity here does not check whether the engine is closing.
        self.room = Capacity::default();
        if self.stopped().is_none() {
            self.engine.scheduler.close(reason);
        }
    }

    /// The end reason, if the engine has ended or is closing.
    pub(super) fn stopped(&self) -> Option<EndReason> {
        let pipeline = self.engine.pipeline();
        pipeline.ended().or_else(|| pipeline.closing())
    }

    fn shutdown_reason(&self) -> EndReason {
        if self.sequencer.may_lack_write_before(Revision::MAX) {
            EndReason::Unpublished
        } else {
            EndReason::ShutDown
        }
    }
}

impl Drop for Publisher {
    fn drop(&mut self) {
        if thread::panicking() {
            self.stop(EndReason::PublisherPanicked);
        } else {
            self.stop(self.shutdown_reason());
        }
    }
}
