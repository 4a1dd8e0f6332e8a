//! The loops that step a mirror until it ends, and their pauses after a failed read.

use std::future::{poll_fn, ready};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::thread;
use std::time::Duration;

use super::{MirrorDriver, Step};
use crate::mirror::error::{Health, MirrorError};
use crate::mirror::signal::DriverSignal;
use crate::mirror::snapshot::SnapshotReader;
use crate::thread_waker::{block_on, block_until, deadline_after, race};
use crate::{Backoff, EndReason, Hub};

/// The pauses of `run` between reads of a store that seems to be behind the engine.
const STORE_BEHIND: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(2));

impl<R: SnapshotReader, T> MirrorDriver<R, T> {
    /// Keeps the mirror up to date until it ends, blocking the thread. Returns why it ended:
    /// [`ShutDown`](EndReason::ShutDown) or [`Closed`](EndReason::Closed).
    ///
    /// An async reader is polled on this thread, outside of any runtime.
    ///
    /// ```
    /// # use kvwatch::{Builder, EndReason, Selector};
    /// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// let driving = std::thread::spawn(move || driver.run());
    /// drop(publisher);
    /// assert_eq!(driving.join().unwrap()?, EndReason::ShutDown);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`MirrorError::Ended`] if the end is abnormal. After any other error the driver can be run
    /// again.
    pub fn run(&mut self) -> Result<EndReason, MirrorError<R::Error>> {
        self.run_blocking(None)
    }

    /// The async version of [`run`](Self::run), for any executor. A blocking reader blocks the
    /// executor's thread.
    ///
    /// Cancel safe: no event is lost. A read of the store that was in progress is dropped, and the
    /// next step starts it again.
    ///
    /// ```
    /// # use kvwatch::{Builder, EndReason, Selector};
    /// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// let driving = tokio::spawn(async move { driver.run_async().await });
    /// drop(publisher);
    /// assert_eq!(driving.await??, EndReason::ShutDown);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn run_async(&mut self) -> Result<EndReason, MirrorError<R::Error>> {
        let hub = Arc::downgrade(&self.shared.hub);
        let sleep = |delay| sleep_on_thread(hub.clone(), delay);
        self.run_sleeping(None, sleep).await
    }

    /// Like [`run`](Self::run), but retries a failed read of the store after a delay. When the engine
    /// ends, it retries once more, immediately. [`Mirror::health`](crate::Mirror::health) reports the last error, and every
    /// error is logged with `tracing`.
    ///
    /// # Errors
    /// [`MirrorError::Ended`] if the end is abnormal, or the error of a read that fails after the
    /// engine has ended.
    pub fn run_retrying(&mut self, backoff: Backoff) -> Result<EndReason, MirrorError<R::Error>> {
        self.run_blocking(Some(backoff))
    }

    /// The async version of [`run_retrying`](Self::run_retrying). Pass your runtime's `sleep` function
    /// for the delays.
    ///
    /// ```
    /// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// # use kvwatch::{Backoff, Builder, Selector};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// # drop((hub.clone(), read));
    /// let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// # drop(publisher);
    /// driver.run_retrying_async(Backoff::default(), tokio::time::sleep).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Cancel safe, like [`run_async`](Self::run_async).
    ///
    /// # Errors
    /// As [`run_retrying`](Self::run_retrying).
    pub async fn run_retrying_async<S: Future>(
        &mut self,
        backoff: Backoff,
        sleep: impl FnMut(Duration) -> S,
    ) -> Result<EndReason, MirrorError<R::Error>> {
        self.run_sleeping(Some(backoff), sleep).await
    }

    fn run_blocking(
        &mut self,
        backoff: Option<Backoff>,
    ) -> Result<EndReason, MirrorError<R::Error>> {
        let shared = Arc::clone(&self.shared);
        // The thread has nothing else to do, so the delay may block it.
        block_on(self.run_sleeping(backoff, |delay| {
            let mut ended = pin!(shared.ended());
            block_until(deadline_after(delay), |cx| ended.as_mut().poll(cx));
            ready(())
        }))
    }

    /// Steps until the end, or until an error that is not retried.
    async fn run_sleeping<S: Future>(
        &mut self,
        backoff: Option<Backoff>,
        mut sleep: impl FnMut(Duration) -> S,
    ) -> Result<EndReason, MirrorError<R::Error>> {
        loop {
            let delay = match self.step_async().await {
                Ok(Step::Ended(reason)) => return Ok(reason),
                Ok(_) => continue,
                Err(error) => self.retry_delay(backoff, &error).ok_or(error)?,
            };
            race(self.shared.ended(), sleep(delay)).await;
        }
    }

    /// The time until the next read after this failure. `None` if the caller gets the error instead.
    fn retry_delay(
        &self,
        backoff: Option<Backoff>,
        error: &MirrorError<R::Error>,
    ) -> Option<Duration> {
        // Once the engine has ended, a store that fails may be closed.
        if !error.is_retryable() || self.shared.hub.end_reason().is_some() {
            return None;
        }
        let backoff = backoff.or(self.judge.is_behind().then_some(STORE_BEHIND))?;
        let failures = match self.shared.health() {
            Health::Failing { reads, .. } => reads,
            _ => 1,
        };
        let delay = backoff.delay(failures);
        tracing::warn!(%error, failures, ?delay, "a mirror could not read its store");
        Some(delay)
    }
}

/// A timer for `run_async`, which knows no runtime. If no thread can be started, it completes at once.
async fn sleep_on_thread(hub: Weak<Hub>, delay: Duration) {
    let elapsed = Arc::new(DriverSignal::new(hub));
    let timer = Arc::clone(&elapsed);
    let sleeping = thread::Builder::new().spawn(move || {
        thread::sleep(delay);
        timer.close();
    });
    poll_fn(|cx| {
        if sleeping.is_err() || elapsed.register(cx.waker()) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}
