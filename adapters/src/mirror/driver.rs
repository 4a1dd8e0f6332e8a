//! Running a mirror on a thread or in a task.

use std::fmt;
use std::future::{Future, poll_fn, ready};
use std::mem;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::thread;
use std::time::Duration;

use super::closer::MirrorCloser;
use super::decode::{Decode, DecodeWith, Undecoded};
use super::entry::Raw;
use super::error::{Health, MirrorError};
use super::handle::Mirror;
use super::options::MirrorOptions;
use super::signal::DriverSignal;
use super::snapshot::SnapshotReader;
use super::step::Step;
use super::updater::{Phase, Updater};
use crate::thread_waker::{block_on, block_until, deadline_after, poll_published, race};
use crate::{Backoff, EndReason, Hub, Selector, WatchError};

/// The number of steps after which a task yields.
const STEPS_PER_POLL: usize = 16;
/// The pauses of `run` between reads of a store that seems to be behind the engine.
const STORE_BEHIND: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(2));

/// Keeps a [`Mirror`] up to date while it runs: on a thread with [`run`](Self::run), in a task on any
/// executor with [`run_async`](Self::run_async), or step by step with [`step`](Self::step). You can mix
/// these methods.
///
/// - **Lagging:** a slow driver delays neither the publisher nor other watchers. It catches up like a
///   [`Watcher`](crate::Watcher), and readers see an older state meanwhile.
/// - **Dropping** it unregisters its watcher. Readers keep the last state, and a wait for a later state fails with
///   [`MirrorEnd::Dropped`](super::MirrorEnd::Dropped). If the driver's last read has failed, that state lacks events,
///   so the mirror *withdraws* it: [`Mirror::view`] returns `None`, and every wait fails.
/// - **Closing:** after the publisher is dropped, the driver applies everything published, and then the
///   mirror ends.
/// - **Resets:** after [`Publisher::reset`](crate::Publisher::reset), the driver applies everything published, and
///   then the mirror ends. If a lag would require a reload first, the mirror ends immediately, because the store may
///   already hold the restored state. In both cases, the mirror withdraws its state.
/// - **Without readers** the driver continues until it is dropped or [closed](Self::closer).
///
/// # When a read of the store fails
///
/// The step returns the error and changes nothing: readers keep the last state, the watcher stays
/// registered, and waiting readers keep waiting. The next step retries the read. You decide when and
/// how often, or leave that to [`run_retrying`](Self::run_retrying). A step also returns an error for a
/// read that is older than the current view: see [`MirrorError`].
///
/// If a read lacks revisions that the mirror has missed, the driver starts a new watch right after the read's revision.
/// Suppose that revisions 5 to 7 were [lost](crate::Publisher::lost), and the driver's first read after that lag comes
/// from a slow replica:
///
/// - If the replica is at 4, the new watch gets the same lag. Each further read at 4 makes the step return
///   [`MirrorError::Stale`], which [`Mirror::health`] reports too. A loop over `step` must pause by itself.
///   [`run`](Self::run) does not return this error, but reads again after pauses of up to 2 s. In
///   [`run_async`](Self::run_async), a short-lived thread times each pause.
/// - If the replica is at 5, the hub refuses the new watch as compacted, and `run` returns [`MirrorError::Stale`].
///   Call `run` again, or use `run_retrying`.
///
/// ```
/// use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
/// use kvwatch::{Backoff, Builder, Selector};
/// use std::thread;
/// use std::time::Duration;
///
/// let (_publisher, hub) = Builder::new().spawn()?;
/// let mut reads = 0;
/// let read = move |_: SnapshotRequest| {
///     reads += 1;
///     if reads < 3 { Err("the store is starting") } else { Ok(Snapshot::at(0)) }
/// };
/// let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
///
/// assert!(driver.run().is_err());
/// thread::spawn(move || driver.run_retrying(Backoff::default()));
/// assert!(mirror.wait_for(0, Duration::from_secs(10))?.is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # When the watcher lags
///
/// A lag that [heals](crate::Lagged::heals) needs no reload. The next transaction makes up for it, and
/// readers move from the state before the lag to the state after it in one step. A
/// [`Publisher::resync`](crate::Publisher::resync) therefore does not make every mirror reload at once.
///
/// If the history no longer holds the events that the watcher needs, the driver reloads from the store.
/// If more is published during that read than the queue and the history can hold, the watcher lags
/// again, although each reload still gives readers a newer state. To avoid repeated reloads, size the
/// queue or the history for the events published during one read.
#[must_use = "a mirror is only kept up to date while its driver runs"]
pub struct MirrorDriver<R, T = Raw> {
    updater: Updater<R, T>,
    /// The number of steps since the driver last yielded.
    steps: usize,
}

impl Mirror {
    /// Mirrors the keys that `selector` matches. The watch is registered immediately, and the driver
    /// reads the store with `reader` when it runs.
    ///
    /// ```
    /// # use kvwatch::{Builder, Selector};
    /// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let read = |request: SnapshotRequest| {
    ///     let mut snapshot = Snapshot::at(request.at_least());
    ///     snapshot.insert("app/port", "80"); // All keys that `request.selector()` matches.
    ///     Ok::<_, std::io::Error>(snapshot)
    /// };
    /// let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("app/"), read)?;
    /// driver.step()?;
    /// assert_eq!(mirror.view().unwrap().len(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// See [`WatchError`].
    pub fn watch<R: SnapshotReader>(
        hub: &Hub,
        selector: impl Into<Selector>,
        reader: R,
    ) -> Result<(Self, MirrorDriver<R>), WatchError> {
        Self::watch_with(hub, selector, MirrorOptions::new(), reader)
    }

    /// Like [`watch`](Self::watch), with options.
    ///
    /// # Errors
    /// See [`WatchError`].
    pub fn watch_with<R: SnapshotReader>(
        hub: &Hub,
        selector: impl Into<Selector>,
        options: MirrorOptions,
        reader: R,
    ) -> Result<(Self, MirrorDriver<R>), WatchError> {
        let decode = Box::new(Undecoded);
        MirrorDriver::new(hub, selector.into(), options, reader, decode)
    }
}

impl<T> Mirror<T> {
    /// Like [`watch_with`](Mirror::watch_with), but decodes each value once for all readers. The driver
    /// calls `decode` with each key and its new value. Readers find the result in
    /// [`Entry::decoded`](super::Entry::decoded). If it is `None`, the mirror omits the key. A reload
    /// decodes every value again. If `decode` panics, the step panics too, and the next step reloads.
    ///
    /// Return the error for a value that fails to decode, so that readers see it in place of the value.
    ///
    /// ```
    /// use kvwatch::mirror::{Entry, Mirror, MirrorOptions, Snapshot, SnapshotRequest};
    /// use kvwatch::{Builder, Selector};
    /// use std::num::ParseIntError;
    ///
    /// let (_publisher, hub) = Builder::new().spawn()?;
    /// let read = |request: SnapshotRequest| {
    ///     let mut snapshot = Snapshot::at(request.at_least());
    ///     snapshot.extend([("port/http", "80"), ("port/ssh", "twenty-two"), ("port/old", "")]);
    ///     Ok::<_, std::io::Error>(snapshot)
    /// };
    /// let decode = |_: &[u8], value: &[u8]| -> Option<Result<u16, ParseIntError>> {
    ///     let text = str::from_utf8(value).unwrap_or("?");
    ///     (!text.is_empty()).then(|| text.parse())
    /// };
    /// let options = MirrorOptions::new();
    /// let ports = Selector::prefix("port/");
    /// let (mirror, mut driver) = Mirror::watch_decoded(&hub, ports, options, read, decode)?;
    /// driver.step()?;
    /// let view = mirror.view().unwrap();
    /// assert_eq!(view.entry("port/http").unwrap().decoded(), &Ok(80));
    /// assert!(view.entry("port/ssh").unwrap().decoded().is_err());
    /// assert!(view.entry("port/old").is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// See [`WatchError`].
    pub fn watch_decoded<R: SnapshotReader>(
        hub: &Hub,
        selector: impl Into<Selector>,
        options: MirrorOptions,
        reader: R,
        decode: impl FnMut(&[u8], &[u8]) -> Option<T> + Send + 'static,
    ) -> Result<(Self, MirrorDriver<R, T>), WatchError> {
        let decode = Box::new(DecodeWith(decode));
        MirrorDriver::new(hub, selector.into(), options, reader, decode)
    }
}

impl<R: SnapshotReader, T> MirrorDriver<R, T> {
    fn new(
        hub: &Hub,
        selector: Selector,
        options: MirrorOptions,
        reader: R,
        decode: Box<dyn Decode<T>>,
    ) -> Result<(Mirror<T>, Self), WatchError> {
        let updater = Updater::new(hub, selector, options, reader, decode)?;
        let driver = Self { updater, steps: 0 };
        Ok((driver.mirror(), driver))
    }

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
        let hub = Arc::downgrade(&self.updater.shared().hub);
        let sleep = |delay| sleep_on_thread(hub.clone(), delay);
        self.run_sleeping(None, sleep).await
    }

    /// Like [`run`](Self::run), but retries a failed read of the store after a delay. When the engine
    /// ends, it retries once more, immediately. [`Mirror::health`] reports the last error, and every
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
        let shared = Arc::clone(self.updater.shared());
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
            race(self.updater.shared().ended(), sleep(delay)).await;
        }
    }

    /// The time until the next read after this failure. `None` if the caller gets the error instead.
    fn retry_delay(
        &self,
        backoff: Option<Backoff>,
        error: &MirrorError<R::Error>,
    ) -> Option<Duration> {
        let shared = self.updater.shared();
        // Once the engine has ended, a store that fails may be closed.
        if !error.is_retryable() || shared.hub.end_reason().is_some() {
            return None;
        }
        let backoff = backoff.or(self.updater.is_store_behind().then_some(STORE_BEHIND))?;
        let failures = match shared.health() {
            Health::Failing { reads, .. } => reads,
            _ => 1,
        };
        let delay = backoff.delay(failures);
        tracing::warn!(%error, failures, ?delay, "a mirror could not read its store");
        Some(delay)
    }

    /// Runs one step, blocking the thread: waits until there is something to do, then reads the
    /// store, applies the available events, or reports a lag or the end.
    ///
    /// ```
    /// use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest, Step};
    /// use kvwatch::{Builder, Change, EndReason, Selector};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// let (_mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// drop(publisher);
    ///
    /// assert_eq!(driver.step()?, Step::Loaded { revision: 0 });
    /// assert_eq!(driver.step()?, Step::Applied { events: 1, revision: 1 });
    /// assert_eq!(driver.step()?, Step::Ended(EndReason::ShutDown));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn step(&mut self) -> Result<Step, MirrorError<R::Error>> {
        block_on(self.step_async())
    }

    /// Runs one step without waiting for events: returns [`Step::Idle`] if none is available. If
    /// the step reads the store, it waits for that read, blocking the thread.
    ///
    /// It also advances the view to the last dispatched revision, even if no commit matched the
    /// selector.
    ///
    /// ```
    /// use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest, Step};
    /// use kvwatch::{Builder, Change, Selector};
    ///
    /// // No thread is started: this thread publishes, dispatches and drives the mirror.
    /// let (mut publisher, hub, _dispatcher) = Builder::new().build()?;
    /// let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("app/"), read)?;
    /// publisher.publish(Change::put("app/a", "1"))?;
    ///
    /// while driver.try_step()? != Step::Idle {}
    /// assert_eq!(mirror.view().unwrap().get("app/a").unwrap(), "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub fn try_step(&mut self) -> Result<Step, MirrorError<R::Error>> {
        loop {
            let step = match self.updater.phase {
                Phase::Reading { at_least } => block_on(self.updater.read_store(at_least))?,
                _ => poll_published(
                    &mut self.updater,
                    Waker::noop(),
                    |updater| Some(&mut updater.watcher),
                    Updater::poll_following,
                )
                .unwrap_or(Ok(Some(Step::Idle)))?,
            };
            if let Some(step) = step {
                return Ok(step);
            }
        }
    }

    /// The async version of [`step`](Self::step), for any executor.
    ///
    /// Cancel safe, like [`run_async`](Self::run_async).
    ///
    /// # Errors
    /// As [`run`](Self::run).
    pub async fn step_async(&mut self) -> Result<Step, MirrorError<R::Error>> {
        if self.steps == STEPS_PER_POLL {
            self.steps = 0;
            yield_now().await;
        }
        self.steps += 1;
        self.updater.step().await
    }
}

impl<R, T> MirrorDriver<R, T> {
    /// Returns a handle for readers.
    pub fn mirror(&self) -> Mirror<T> {
        Mirror::new(Arc::clone(self.updater.shared()))
    }

    /// Returns a handle that ends the mirror from another thread or task while this driver runs.
    ///
    /// ```
    /// # use kvwatch::{Builder, EndReason, Selector};
    /// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// driver.closer().close();
    /// assert_eq!(driver.run()?, EndReason::Closed);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn closer(&self) -> MirrorCloser {
        MirrorCloser::new(Arc::clone(&self.updater.shared().driver))
    }
}

/// Lets other tasks of the executor run.
async fn yield_now() {
    let mut yielded = false;
    poll_fn(|cx| {
        if mem::replace(&mut yielded, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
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

impl<R, T> fmt::Debug for MirrorDriver<R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorDriver")
            .field("watcher", &self.updater.watcher)
            .field("view", &self.updater.view)
            .field("phase", &self.updater.phase)
            .finish_non_exhaustive()
    }
}
