//! The state machine that keeps a mirror up to date.
//!
//! | phase | what a step does | next phase |
//! | --- | --- | --- |
//! | reading | reads the store | following, if the read fits; reading, if it failed; ended, if closed or if the store is restored or replaced |
//! | following | waits for the watcher or for a request of a reader, and applies the available events | reading, on a lag of events not applied yet, or if decoding panicked; ended, on the end of the watcher or a close |
//! | ended | returns the end again | ended |
//!
//! No event is missed: the watcher is registered before the store is read, and delivers from
//! `at_least + 1` on, or from an earlier revision. A read at `at_least` or later connects to it.
//! The [judge](super::judge) decides about any other read.
//!
//! No event is applied twice: events up to the revision of the view are skipped.
//!
//! Both rules need the read's place among the events. If the engine assigns the revisions, that place is
//! unknown, and the read must first [catch up](super::catch_up). It does so at the start of the following phase.
//!
//! A lag that heals needs no read, if the view stands right before it: the next transaction brings
//! the difference. Until that is applied the view keeps its revision, because no state within the
//! lag is known. A view that was read within the lag is read again.
//!
//! Each view is a state of the engine's history. [`Publisher::reset`](crate::Publisher::reset) ends
//! the engine before the store is restored or replaced, so a read is discarded if the engine
//! has ended for that reason. After a shutdown the store stays valid, so the read continues.

mod run;

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::{fmt, mem, thread};

use super::catch_up::CatchUp;
use super::decode::{Decode, DecodeWith, Undecoded};
use super::error::{Health, MirrorEnd, MirrorError};
use super::handle::{Mirror, PastView, Shared};
use super::in_memory::{SelectorCoverage, published_state};
use super::judge::{Judge, Review, Span, place};
use super::map::Raw;
use super::options::MirrorOptions;
use super::signal::MirrorCloser;
use super::snapshot::{Snapshot, SnapshotReader, SnapshotRequest};
use super::view::View;
use crate::receives::next_poll_reads_history;
use crate::thread_waker::{block_on, poll_published};
use crate::{
    EndReason, Hub, Lagged, MAX_REVISION, Reached, RecvError, Revision, Selector, WatchError,
    Watcher,
};

/// The number of steps after which a task yields.
const STEPS_PER_POLL: usize = 16;

/// Keeps a [`Mirror`] up to date while it runs: on a thread with [`run`](Self::run), in a task on any
/// executor with [`run_async`](Self::run_async), or step by step with [`step`](Self::step). You can mix
/// these methods.
///
/// - **Lagging:** a slow driver delays neither the publisher nor other watchers. It catches up like a
///   [`Watcher`], and readers see an older state meanwhile.
/// - **Dropping** it unregisters its watcher. Readers keep the last state, and a wait for a later state fails with
///   [`MirrorEnd::Dropped`]. If the driver's last read has failed, that state lacks events,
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
    watcher: Watcher,
    options: MirrorOptions,
    reader: R,
    decode: Box<dyn Decode<T>>,
    shared: Arc<Shared<T>>,
    /// The state that readers see, and that the next step changes.
    view: View<T>,
    /// Whether readers have seen a first state.
    has_state: bool,
    phase: Phase,
    /// A read that readers do not see yet.
    catch_up: Option<CatchUp<T>>,
    judge: Judge,
    coverage: SelectorCoverage,
    /// The revision of the transaction that heals the last lag, until it is applied.
    healing: Option<Revision>,
    /// The dispatch of the lowest revision that a reader waits for. The watcher does not report
    /// revisions that its selector does not match.
    dispatched: Option<(Revision, Reached)>,
    /// The number of steps since the driver last yielded.
    steps: usize,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    Reading { at_least: Revision },
    Following,
    Ended(EndReason),
}

/// The result of one step of a [`MirrorDriver`].
///
/// ```
/// # use kvwatch::{Builder, Change, Selector};
/// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest, Step};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// publisher.publish(Change::put("a", "1"))?;
/// loop {
///     match driver.step()? {
///         Step::Applied { revision, .. } => break assert_eq!(revision, 1),
///         other => println!("{other:?}"),
///     }
/// }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// The store was read for the first time, and readers see that state.
    Loaded {
        /// The revision of the read.
        revision: Revision,
    },
    /// The events of one or more whole revisions were applied together.
    Applied {
        /// The number of events.
        events: usize,
        /// The revision that readers see now.
        revision: Revision,
    },
    /// Events were missed, and readers keep their current state. The next step reloads from the store. If the lag
    /// [heals](Lagged::heals), the next step applies the healing transaction instead, unless the mirror has read the
    /// store at one of the lag's revisions.
    Lagged(Lagged),
    /// The mirror reloaded after a lag, and readers see the new state.
    Resynced {
        /// The revision of the read.
        revision: Revision,
    },
    /// There was nothing to do. Only [`try_step`](MirrorDriver::try_step) returns this.
    Idle,
    /// The publisher was shut down, or the mirror was closed. Every further step returns the same.
    Ended(EndReason),
}

impl Step {
    /// The result of a step of a mirror that ended for this reason: an error if the end is
    /// abnormal.
    fn ended<E>(reason: EndReason) -> Result<Self, MirrorError<E>> {
        if reason.is_normal() {
            Ok(Self::Ended(reason))
        } else {
            Err(MirrorError::Ended(reason))
        }
    }
}

/// The result of a step, or `None` if the step must continue because it has nothing to report yet.
type Outcome<R> = Result<Option<Step>, MirrorError<<R as SnapshotReader>::Error>>;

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
        let watcher = hub.watch_with(&selector, options.watch_options())?;
        let at_least = watcher.start_revision() - 1;
        let shared = Shared::new(hub.clone(), selector, options.past_views);
        let driver = Self {
            watcher,
            options,
            reader,
            decode,
            shared: Arc::new(shared),
            view: View::empty(0),
            has_state: false,
            phase: Phase::Reading { at_least },
            catch_up: None,
            judge: Judge::default(),
            coverage: SelectorCoverage::default(),
            healing: None,
            dispatched: None,
            steps: 0,
        };
        Ok((driver.mirror(), driver))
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
            let step = match self.phase {
                Phase::Reading { at_least } => block_on(self.read_store(at_least))?,
                _ => poll_published(
                    self,
                    Waker::noop(),
                    |driver| Some(&mut driver.watcher),
                    Self::poll_following,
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
        loop {
            let step = match self.phase {
                Phase::Reading { at_least } => self.read_store(at_least).await?,
                _ => poll_fn(|cx| self.poll_following(cx)).await?,
            };
            if let Some(step) = step {
                return Ok(step);
            }
        }
    }
}

impl<R, T> MirrorDriver<R, T> {
    /// Returns a handle for readers.
    pub fn mirror(&self) -> Mirror<T> {
        Mirror::new(Arc::clone(&self.shared))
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
        MirrorCloser::new(Arc::clone(&self.shared.driver))
    }
}

// The reading phase, up to the moment at which readers see the result.
impl<R: SnapshotReader, T> MirrorDriver<R, T> {
    /// Reads the store, unless the mirror must end before the read does.
    async fn read_store(&mut self, at_least: Revision) -> Outcome<R> {
        if self.has_state {
            self.shared.start_resync();
        }
        self.judge.begin_read();
        let mut request = SnapshotRequest::new(self.shared.selector.clone(), at_least);
        request.has_state = self.has_state;
        let before = self.shared.hub.revision();
        let read = {
            let mut interrupted = pin!(self.shared.interrupted());
            // Checked before the read starts, because a blocking reader does all its work in the call.
            match poll_fn(|cx| Poll::Ready(interrupted.as_mut().poll(cx))).await {
                Poll::Ready(reason) => Err(reason),
                Poll::Pending => {
                    let mut reading = pin!(self.reader.read(request));
                    poll_fn(|cx| {
                        // Polled first, because it may block the thread. The store may be restored or
                        // replaced meanwhile.
                        let read = reading.as_mut().poll(cx);
                        match interrupted.as_mut().poll(cx) {
                            Poll::Ready(reason) => Poll::Ready(Err(reason)),
                            Poll::Pending => read.map(Ok),
                        }
                    })
                    .await
                }
            }
        };
        let read = match read {
            Ok(read) => read,
            Err(reason) => return self.end(reason).map(Some),
        };
        read.map_err(MirrorError::Read)
            .and_then(|snapshot| self.install(snapshot, at_least, before))
            .inspect_err(|error| self.shared.read_failed(error.to_string()))
    }

    /// Accepts a snapshot, if it is not older than the view and connects to a watcher. `before` is the hub's revision
    /// before the read.
    fn install(&mut self, snapshot: Snapshot, at_least: Revision, before: Revision) -> Outcome<R> {
        let hub = &self.shared.hub;
        let after = hub.begun_revision();
        if (self.catch_up.as_ref()).is_some_and(|first| first.revision() < after) {
            // The commit that the first read needed has begun. This read could need yet another one.
            self.phase = Phase::Following;
            return Ok(None);
        }
        let number = snapshot.revision();
        if number > MAX_REVISION {
            return Err(MirrorError::Revision { revision: number });
        }
        let read = snapshot.into_view();
        let span = Span {
            at_least,
            before,
            after,
        };
        let (revision, newest) = place(&read, span, hub.numbering());
        self.judge.accept(revision, self.view.revision, span, || {
            let options = self.options.watch_options().start_revision(revision + 1);
            self.watcher = hub.watch_with(&self.shared.selector, options)?;
            Ok(())
        })?;
        self.catch_up = None;

        let mut read = read.into_matching(&self.shared.selector);
        if self.has_state {
            read = self.view.keep_missing(read);
        }
        if (revision, newest) != (number, number) {
            read.revision = revision;
            read.changed = revision;
            read.may_contain_up_to = newest;
        }
        // If this panics, the next step reads the store again.
        let read = self.decode.read(read);
        self.phase = Phase::Following;
        if revision < newest.min(after) {
            // The read may contain commits above its revision, so readers must not see it yet.
            self.catch_up = Some(CatchUp::new(read, before, after));
            return Ok(None);
        }
        Ok(Some(self.show_read(read)))
    }

    /// Shows the result of a read to readers.
    fn show_read(&mut self, view: View<T>) -> Step {
        let revision = view.revision;
        self.healing = None;
        let old = mem::replace(&mut self.view, view);
        if !mem::replace(&mut self.has_state, true) {
            // Before the first read nothing was known.
            self.show(Vec::new());
            return Step::Loaded { revision };
        }
        let upto = old.revision;
        self.show(vec![PastView { view: old, upto }]);
        Step::Resynced { revision }
    }

    /// Applies what the watcher reports to a read that readers do not see yet, and shows it once it has caught up.
    fn poll_catch_up(
        &mut self,
        mut catch_up: CatchUp<T>,
        polled: Poll<Result<(), RecvError>>,
        cx: &mut Context<'_>,
    ) -> Poll<Outcome<R>> {
        let target = catch_up.target(self.shared.hub.begun_revision());
        match polled {
            Poll::Ready(Ok(())) => {
                if let Ok(batch) = self.watcher.try_recv_batch() {
                    // If decoding panics, the batch is lost, and the next step reads the store again.
                    let at_least = batch.last_revision();
                    self.phase = Phase::Reading { at_least };
                    catch_up.apply(&batch, &mut *self.decode);
                    self.phase = Phase::Following;
                }
            }
            Poll::Ready(Err(RecvError::Lagged(lagged))) => {
                let at_least = lagged.last + u64::from(lagged.heals);
                if !catch_up.skip_lag(at_least) {
                    // A store that outruns every read must still give readers a newer state each time.
                    self.phase = Phase::Reading { at_least };
                    return Poll::Ready(Ok(Some(self.show_read(catch_up.into_read()))));
                }
            }
            Poll::Ready(Err(RecvError::Closed(reason))) => {
                catch_up.advance(self.watcher.progress());
                if catch_up.revision() < target {
                    return Poll::Ready(self.end(reason).map(Some));
                }
            }
            Poll::Pending => {
                // The last revisions may not match the selector.
                let _ = self.poll_reached(target, cx);
                catch_up.advance(self.watcher.progress());
            }
        }
        if catch_up.revision() < target {
            self.catch_up = Some(catch_up);
            return polled.map(|_| Ok(None));
        }
        if catch_up.is_whole(self.shared.hub.numbering()) {
            return Poll::Ready(Ok(Some(self.show_read(catch_up.into_view()))));
        }
        let at_least = catch_up.revision();
        self.phase = Phase::Reading { at_least };
        self.catch_up = Some(catch_up);
        Poll::Ready(Ok(None))
    }

    /// Moves the view to the number of its read, or orders a new read, if later publishes call for that.
    fn review_read(&mut self) {
        match self.judge.review(&self.view, self.shared.hub.numbering()) {
            Review::Unchanged => {}
            Review::Confirmed => {
                self.view.revision = self.view.may_contain_up_to;
                self.view.changed = self.view.may_contain_up_to;
                self.show(Vec::new());
            }
            Review::Refuted => {
                let at_least = self.shared.hub.revision();
                self.phase = Phase::Reading { at_least };
            }
        }
    }
}

// The following phase, and the end.
impl<R: SnapshotReader, T> MirrorDriver<R, T> {
    /// Shows the view to readers, with the states before it that were not shown.
    fn show(&mut self, mut past: Vec<PastView<T>>) {
        // A hub that follows a remote store changes its epoch when that store restarts.
        self.view.epoch = self.shared.hub.epoch();
        for past in &mut past {
            past.view.epoch = self.view.epoch;
        }
        self.shared.set_view(self.view.clone(), past);
    }

    /// One step of the phases following and ended. Returns `None` if the store must be read first.
    fn poll_following(&mut self, cx: &mut Context<'_>) -> Poll<Outcome<R>> {
        loop {
            match self.phase {
                Phase::Ended(reason) => return Poll::Ready(Step::ended(reason).map(Some)),
                Phase::Reading { .. } => return Poll::Ready(Ok(None)),
                Phase::Following => {}
            }
            // Registered before the readers' waits are checked. A reader that starts to wait later wakes this task.
            if self.shared.driver.register(cx.waker()) {
                return Poll::Ready(self.end(EndReason::Closed).map(Some));
            }
            let polled = self.watcher.poll_ready(cx);
            let step = match self.catch_up.take() {
                Some(catch_up) => ready!(self.poll_catch_up(catch_up, polled, cx))?,
                None => ready!(self.receive(polled, cx))?,
            };
            if step.is_some() {
                return Poll::Ready(Ok(step));
            }
            if next_poll_reads_history(&self.watcher) {
                // After a long read, the watcher may have many events to skip. Let other tasks run in between.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
        }
    }

    /// Handles the watcher's events, lag or end. Returns `None` if the view needs none of them, or a read is due.
    fn receive(
        &mut self,
        polled: Poll<Result<(), RecvError>>,
        cx: &mut Context<'_>,
    ) -> Poll<Outcome<R>> {
        let Poll::Ready(polled) = polled else {
            self.advance_to_progress();
            self.poll_dispatched(cx);
            return Poll::Pending;
        };
        self.review_read();
        Poll::Ready(match polled {
            // The events stay in the watcher until the store is read.
            Ok(()) if matches!(self.phase, Phase::Reading { .. }) => Ok(None),
            Ok(()) => Ok(self.apply_batch()),
            Err(RecvError::Lagged(lagged)) => Ok(self.handle_lag(lagged)),
            Err(RecvError::Closed(reason)) => {
                self.advance_to_progress();
                self.end(reason).map(Some)
            }
        })
    }

    fn handle_lag(&mut self, lagged: Lagged) -> Option<Step> {
        // The lowest revision of a state that needs no event of the lag.
        let known = lagged.last + u64::from(lagged.heals);
        if known <= self.view.revision {
            // The last read contains the missed events.
            return None;
        }
        if lagged.heals && self.view.newest_commit() < lagged.first {
            // The view is the state right before the lag, so the next transaction repairs it.
            self.healing = Some(known);
        } else {
            self.phase = Phase::Reading { at_least: known };
        }
        Some(Step::Lagged(lagged))
    }

    /// Applies the available events, which are whole revisions, and shows them together.
    fn apply_batch(&mut self) -> Option<Step> {
        let keeps_past = self.options.past_views > 0;
        let batch = self.watcher.try_recv_batch().ok()?;
        let known = self.view.revision;
        if !keeps_past
            && batch.last_revision() > known
            && let Some(shown) = self.decode.undecoded(&self.view)
            && let Some(view) =
                published_state(&self.reader, &self.shared.hub, batch.last_revision())
            && self.coverage.covers(&view, shown, &self.shared.selector)
        {
            // The store's own state contains the batch, so share that state instead of applying the events.
            let events = batch.iter().filter(|new| new.revision() > known).count();
            let revision = view.revision;
            drop(batch);
            self.healing = None;
            self.view = self.decode.read(view);
            self.show(Vec::new());
            return Some(Step::Applied { events, revision });
        }
        // If decoding panics, the batch is lost, and the next step reads the store again.
        self.phase = Phase::Reading {
            at_least: batch.last_revision(),
        };
        let mut view = self.view.clone();
        let mut events = 0;
        let mut past = Vec::new();
        for transaction in batch.transactions() {
            let revision = transaction.revision();
            if revision <= view.revision {
                // The snapshot contains it.
                continue;
            }
            let old = keeps_past.then(|| view.clone());
            let known = view.revision;
            let mut has_changed = false;
            for event in transaction.iter() {
                let is_held = self.decode.insert(event, &mut view.map);
                has_changed |= is_held || view.map.remove(event.key());
                events += 1;
            }
            // No state within a lag is known.
            let upto = match self.healing.take() {
                Some(_) => known,
                None => revision - 1,
            };
            view.revision = revision;
            if has_changed || upto < revision - 1 {
                view.changed = revision;
                past.extend(old.map(|view| PastView { view, upto }));
            }
        }
        drop(batch);
        self.phase = Phase::Following;
        if events == 0 {
            return None;
        }
        self.view = view;
        self.show(past);
        let revision = self.view.revision;
        Some(Step::Applied { events, revision })
    }

    /// Moves the revision of the view to the watcher's progress. The watcher holds no event, so no
    /// revision up to its progress changes the view.
    fn advance_to_progress(&mut self) {
        let progress = self.watcher.progress();
        if self.healing.is_some_and(|healed| progress < healed) || progress <= self.view.revision {
            return;
        }
        let mut past = Vec::new();
        if self.healing.take().is_some() {
            let upto = self.view.revision;
            if self.options.past_views > 0 {
                let view = self.view.clone();
                past.push(PastView { view, upto });
            }
            self.view.changed = progress;
        }
        self.view.revision = progress;
        self.show(past);
    }

    /// Polls the dispatch of the revisions that readers wait for, so that this task is woken for a
    /// revision that the selector does not match too. The watcher holds no event at this point.
    fn poll_dispatched(&mut self, cx: &mut Context<'_>) {
        while let Some(wanted) = self.shared.lowest_wanted() {
            if self.poll_reached(wanted, cx).is_pending() {
                return;
            }
            self.advance_to_progress();
            if self.view.revision < wanted {
                // The watcher has received an event or its end since, and has woken this task.
                break;
            }
        }
        self.dispatched = None;
    }

    /// Polls until a revision is dispatched, or the engine has ended.
    fn poll_reached(&mut self, wanted: Revision, cx: &mut Context<'_>) -> Poll<()> {
        let (_, dispatched) = match self.dispatched.take() {
            Some(waiting) if waiting.0 == wanted => self.dispatched.insert(waiting),
            _ => self
                .dispatched
                .insert((wanted, self.shared.hub.wait_for_async(wanted))),
        };
        let _ended = ready!(Pin::new(dispatched).poll(cx));
        self.dispatched = None;
        Poll::Ready(())
    }

    fn end(&mut self, reason: EndReason) -> Result<Step, MirrorError<R::Error>> {
        self.phase = Phase::Ended(reason);
        self.dispatched = None;
        self.watcher.close();
        // After a reset, the view may hold rows that the store has lost.
        let withdraws = reason == EndReason::SourceReset && !self.options.keeps_view;
        self.shared.end(MirrorEnd::Watch(reason), withdraws);
        Step::ended(reason)
    }
}

impl<R, T> Drop for MirrorDriver<R, T> {
    fn drop(&mut self) {
        // A panic of the reader or the decoder leaves this phase behind.
        let has_panicked = thread::panicking() && matches!(self.phase, Phase::Reading { .. });
        let has_failed = has_panicked || matches!(self.shared.health(), Health::Failing { .. });
        let is_reset = self.shared.hub.end_reason() == Some(EndReason::SourceReset);
        let withdraws = (has_failed || is_reset) && !self.options.keeps_view;
        if withdraws && has_failed {
            tracing::error!(
                "a mirror has no state, because its driver was dropped after a failed read"
            );
        }
        self.shared.end(MirrorEnd::Dropped, withdraws);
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

impl<R, T> fmt::Debug for MirrorDriver<R, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorDriver")
            .field("watcher", &self.watcher)
            .field("view", &self.view)
            .field("phase", &self.phase)
            .finish_non_exhaustive()
    }
}
