//! The handle for readers of a mirror, and the state that the driver shows to them.
//!
//! One mutex guards that state. It is held to clone or swap a view, never while a view is built, dropped
//! or read. A reader checks the state under the lock of its list of wakers. The driver changes the state first, and
//! then takes the wakers, so a reader either sees a change or is woken for it.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, mem};

use kvwatch_core::{WakerList, WakerListener};
use parking_lot::Mutex;

use super::error::{Health, MirrorEnd, MirrorWaitError};
use super::map::Raw;
use super::signal::DriverSignal;
use super::view::View;
use crate::thread_waker::{block_until, deadline_after};
use crate::{EndReason, Hub, Revision, Selector};

/// A handle for reading a mirror. It is cheap to clone and usable from any thread.
///
/// - **Slow readers** delay nobody. An old view keeps its overwritten values in memory.
/// - **Dropping** a handle does not affect the driver or other handles.
/// - **If the driver lags or does not run,** readers see an older state, and
///   [`wait_for`](Self::wait_for) waits.
/// - **After the driver has ended** or was dropped, the last state stays readable.
///   [`end_reason`](Self::end_reason) returns the reason, and a wait for a later revision returns
///   [`MirrorWaitError::Closed`].
/// - **If that state is known to be wrong,** the mirror withdraws it: see [`view`](Self::view).
///
/// ```
/// use kvwatch::mirror::{Mirror, MirrorEnd, Snapshot, SnapshotRequest, Step};
/// use kvwatch::{Builder, Change, Selector};
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// assert!(mirror.view().is_none());
///
/// assert_eq!(driver.step()?, Step::Loaded { revision: 0 });
/// publisher.publish(Change::put("a", "1"))?;
/// assert_eq!(driver.step()?, Step::Applied { events: 1, revision: 1 });
///
/// drop(driver);
/// assert_eq!(mirror.end_reason(), Some(MirrorEnd::Dropped));
/// assert_eq!(mirror.view().unwrap().get("a").unwrap(), "1");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use]
pub struct Mirror<T = Raw> {
    shared: Arc<Shared<T>>,
}

impl<T> Clone for Mirror<T> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.shared))
    }
}

impl<T> Mirror<T> {
    pub(super) fn new(shared: Arc<Shared<T>>) -> Self {
        Self { shared }
    }

    /// Whether the store has been read. Unlike [`view`](Self::view), this can never free a map.
    pub(crate) fn has_state(&self) -> bool {
        self.shared.state.lock().view.is_some()
    }

    pub(super) fn is_withdrawn(&self) -> bool {
        self.shared.state.lock().is_withdrawn
    }

    /// Whether both handles belong to one driver.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.shared, &other.shared)
    }

    /// Returns the current state, or `None` until the initial read completes. To wait for that read,
    /// wait for revision 0.
    ///
    /// It returns `None` again, and every wait fails, once the state is wrong and nothing will repair it:
    ///
    /// - The driver was dropped after a failed reload, so the state lacks events.
    /// - The store was [reset](crate::Publisher::reset), so the state may hold rows that the store has lost.
    ///
    /// ```
    /// # use kvwatch::{Builder, Selector};
    /// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// assert!(mirror.view().is_none());
    /// driver.step()?;
    /// assert!(mirror.view().unwrap().is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn view(&self) -> Option<View<T>> {
        self.shared.state.lock().view.clone()
    }

    /// Returns the state at a revision. Returns `None` if the mirror has not reached that revision, no
    /// longer holds it ([`MirrorOptions::past_views`](super::MirrorOptions::past_views)), or skipped it
    /// because of a lag.
    ///
    /// ```
    /// use kvwatch::mirror::{Mirror, MirrorOptions, Snapshot, SnapshotRequest};
    /// use kvwatch::{Builder, Change, Selector};
    ///
    /// let (mut publisher, hub, _dispatcher) = Builder::new().build()?;
    /// let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// let options = MirrorOptions::new().past_views(100);
    /// let (mirror, mut driver) = Mirror::watch_with(&hub, Selector::all(), options, read)?;
    /// for value in ["1", "2", "3"] {
    ///     publisher.publish(Change::put("a", value))?;
    /// }
    /// driver.step()?;
    /// driver.step()?;
    /// assert_eq!(mirror.at(2).unwrap().get("a").unwrap(), "2");
    /// assert!(mirror.at(0).unwrap().is_empty());
    /// assert!(mirror.at(4).is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn at(&self, revision: Revision) -> Option<View<T>> {
        let state = self.shared.state.lock();
        let current = state.view.as_ref()?;
        if revision > current.revision {
            return None;
        }
        current.at(revision).or_else(|| state.past.at(revision))
    }

    /// Blocks for at most `timeout`, until every event up to `revision` has been applied. Returns a
    /// view at that revision or a later one.
    ///
    /// To read your own write, wait for its revision. The revision need not match the selector, and
    /// need not be published yet.
    ///
    /// ```
    /// use kvwatch::mirror::{Mirror, MirrorWaitError, Snapshot, SnapshotRequest};
    /// use kvwatch::{Builder, Selector};
    /// use std::time::Duration;
    ///
    /// let (_publisher, hub) = Builder::new().spawn()?;
    /// let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// driver.step()?;
    ///
    /// assert!(mirror.wait_for(0, Duration::ZERO)?.is_empty());
    /// let timeout = MirrorWaitError::Timeout { wanted: 1, applied: Some(0) };
    /// assert_eq!(mirror.wait_for(1, Duration::from_millis(1)).unwrap_err(), timeout);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](MirrorWaitError::Timeout) if the timeout expires, and
    /// [`Closed`](MirrorWaitError::Closed) if the mirror ends before that revision.
    pub fn wait_for(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> Result<View<T>, MirrorWaitError> {
        self.wait_for_async(revision).block(timeout)
    }

    /// The async version of [`wait_for`](Self::wait_for), for any executor and without a timeout.
    ///
    /// Cancel safe: it only waits.
    ///
    /// ```
    /// use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// use kvwatch::{Builder, Change, Selector};
    ///
    /// # futures::executor::block_on(async {
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("app/"), read)?;
    /// let written = publisher.publish(Change::put("app/a", "1"))?;
    /// drop(publisher);
    ///
    /// let (view, end) = futures::join!(mirror.wait_for_async(written), driver.run_async());
    /// assert_eq!(view?.get("app/a").unwrap(), "1");
    /// # let _ = end.unwrap();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`Closed`](MirrorWaitError::Closed) if the mirror ends before that revision.
    pub fn wait_for_async(&self, revision: Revision) -> Applied<T> {
        self.wait(Wanted::Revision(revision))
    }

    /// Blocks for at most `timeout`, until a key of this mirror has changed after `revision`, and
    /// returns the new view. Commits to other keys do not end the wait. The first state after a lag
    /// always does, because the mirror cannot know what changed.
    ///
    /// Pass the revision of the previous view, so that no change is missed:
    ///
    /// ```
    /// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// # use kvwatch::{Builder, Change, Selector};
    /// use std::time::Duration;
    ///
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// # let driving = std::thread::spawn(move || driver.run());
    /// let before = mirror.wait_for(0, Duration::from_secs(5))?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// let after = mirror.wait_for_change(before.revision(), Duration::from_secs(5))?;
    /// assert_eq!(after.get("a").unwrap(), "1");
    /// # drop(publisher);
    /// # let _ = driving.join().unwrap()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`wait_for`](Self::wait_for).
    pub fn wait_for_change(
        &self,
        revision: Revision,
        timeout: Duration,
    ) -> Result<View<T>, MirrorWaitError> {
        self.wait_for_change_async(revision).block(timeout)
    }

    /// The async version of [`wait_for_change`](Self::wait_for_change), for any executor and without a
    /// timeout.
    ///
    /// Cancel safe: it only waits.
    ///
    /// ```
    /// # use kvwatch::{Builder, Change, Selector};
    /// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// tokio::spawn(async move { driver.run_async().await });
    /// publisher.publish(Change::put("a", "1"))?;
    /// let view = mirror.wait_for_change_async(0).await?;
    /// assert_eq!(view.get("a").unwrap(), "1");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Closed`](MirrorWaitError::Closed) if the mirror ends before a key changes.
    pub fn wait_for_change_async(&self, revision: Revision) -> Applied<T> {
        self.wait(Wanted::ChangeAfter(revision))
    }

    fn wait(&self, wanted: Wanted) -> Applied<T> {
        let listener = match wanted {
            Wanted::Revision(revision) => self.shared.readers.listen(revision),
            Wanted::ChangeAfter(_) => self.shared.change_readers.listen(0),
        };
        Applied {
            shared: Arc::clone(&self.shared),
            wanted,
            listener,
        }
    }

    /// Reports whether the mirror is following its store. It never waits, so it suits health checks.
    ///
    /// ```
    /// use kvwatch::mirror::{Health, Mirror, Snapshot, SnapshotRequest};
    /// use kvwatch::{Builder, Selector};
    ///
    /// let (_publisher, hub) = Builder::new().spawn()?;
    /// let read = |_: SnapshotRequest| Err::<Snapshot, _>("the disk is gone");
    /// let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// assert_eq!(mirror.health(), Health::Loading);
    /// assert!(driver.step().is_err());
    /// match mirror.health() {
    ///     Health::Failing { reads: 1, error } => assert!(error.ends_with("the disk is gone")),
    ///     other => panic!("{other:?}"),
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn health(&self) -> Health {
        self.shared.health()
    }

    /// The hub that this mirror follows.
    #[must_use]
    pub fn hub(&self) -> Hub {
        Hub::clone(&self.shared.hub)
    }

    /// Why the mirror has ended, or `None` while it is kept up to date.
    ///
    /// ```
    /// # use kvwatch::{Builder, EndReason, Selector};
    /// # use kvwatch::mirror::{Mirror, MirrorEnd, Snapshot, SnapshotRequest};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// assert_eq!(mirror.end_reason(), None);
    /// drop(publisher);
    /// driver.run()?;
    /// assert_eq!(mirror.end_reason(), Some(MirrorEnd::Watch(EndReason::ShutDown)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn end_reason(&self) -> Option<MirrorEnd> {
        self.shared.state.lock().end
    }
}

impl<T> fmt::Debug for Mirror<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror")
            .field("view", &self.view())
            .field("end_reason", &self.end_reason())
            .finish()
    }
}

/// A future that resolves to a view once a revision has been applied or a key has changed. Returned by
/// [`Mirror::wait_for_async`] and [`Mirror::wait_for_change_async`].
///
/// Cancel safe: dropping it only ends the wait.
#[must_use = "a future does nothing until it is polled"]
pub struct Applied<T = Raw> {
    shared: Arc<Shared<T>>,
    wanted: Wanted,
    listener: WakerListener,
}

/// What a reader waits for.
#[derive(Clone, Copy, Debug)]
enum Wanted {
    /// A state at this revision or a later one.
    Revision(Revision),
    /// A state that has changed after this revision.
    ChangeAfter(Revision),
}

impl Wanted {
    fn is_met_by<T>(self, view: &View<T>) -> bool {
        match self {
            Self::Revision(wanted) => view.revision >= wanted,
            Self::ChangeAfter(revision) => view.changed > revision,
        }
    }

    /// The lowest revision at which the wait can end.
    fn revision(self) -> Revision {
        match self {
            Self::Revision(wanted) => wanted,
            Self::ChangeAfter(revision) => revision.saturating_add(1),
        }
    }
}

impl<T> Applied<T> {
    /// Waits on this thread.
    fn block(mut self, timeout: Duration) -> Result<View<T>, MirrorWaitError> {
        let waited = block_until(deadline_after(timeout), |cx| Pin::new(&mut self).poll(cx));
        let current = || self.shared.state.lock().view.clone();
        waited.unwrap_or_else(|| match current() {
            // The view arrived after the last poll.
            Some(view) if self.wanted.is_met_by(&view) => Ok(view),
            view => Err(MirrorWaitError::Timeout {
                wanted: self.wanted.revision(),
                applied: view.as_ref().map(View::revision),
            }),
        })
    }
}

impl<T> Future for Applied<T> {
    type Output = Result<View<T>, MirrorWaitError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut is_lowest = false;
        let polled = self.listener.poll(cx.waker(), |lowest| {
            if let Wanted::Revision(revision) = self.wanted {
                is_lowest = lowest.is_none_or(|lowest| revision < lowest);
            }
            self.shared.state.lock().outcome(self.wanted)
        });
        // The driver waits for the lowest revision only, and proceeds to the next by itself. It needs a wake only if
        // this revision is the new lowest.
        if polled.is_pending() && is_lowest {
            self.shared.driver.wake();
        }
        polled
    }
}

impl<T> fmt::Debug for Applied<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Applied")
            .field("wanted", &self.wanted)
            .finish_non_exhaustive()
    }
}

/// The state that the handles of a mirror share with its driver.
pub(super) struct Shared<T> {
    pub(super) hub: Arc<Hub>,
    pub(super) selector: Selector,
    pub(super) driver: Arc<DriverSignal>,
    state: Mutex<ShownState<T>>,
    /// The readers that wait for a revision.
    readers: WakerList,
    /// The readers that wait for a change. They have no order, because almost every change ends the wait of all.
    change_readers: WakerList,
}

struct ShownState<T> {
    /// The state that readers see. `None` before the first read of the store, and once it is withdrawn.
    view: Option<View<T>>,
    /// The revision of the last view, even if that is withdrawn.
    applied: Option<Revision>,
    /// The view was withdrawn, or the first read will never succeed.
    is_withdrawn: bool,
    past: PastViews<T>,
    /// The store is read again, because the view lacks events.
    is_resyncing: bool,
    /// How many reads of the store have failed in a row, and the last error.
    failing: Option<(u32, Arc<str>)>,
    /// Set once, by the driver.
    end: Option<MirrorEnd>,
}

impl<T> ShownState<T> {
    /// The outcome of a wait. `None` if the reader has to wait.
    fn outcome(&self, wanted: Wanted) -> Option<Result<View<T>, MirrorWaitError>> {
        if let Some(view) = &self.view
            && wanted.is_met_by(view)
        {
            return Some(Ok(view.clone()));
        }
        self.end.map(|end| {
            Err(MirrorWaitError::Closed {
                wanted: wanted.revision(),
                applied: self.applied,
                end,
            })
        })
    }
}

impl<T> Shared<T> {
    pub(super) fn new(hub: Hub, selector: Selector, past_views: usize) -> Self {
        let hub = Arc::new(hub);
        Self {
            driver: Arc::new(DriverSignal::new(Arc::downgrade(&hub))),
            hub,
            selector,
            state: Mutex::new(ShownState {
                view: None,
                applied: None,
                is_withdrawn: false,
                past: PastViews::new(past_views),
                is_resyncing: false,
                failing: None,
                end: None,
            }),
            readers: WakerList::default(),
            change_readers: WakerList::default(),
        }
    }

    pub(super) fn health(&self) -> Health {
        let state = self.state.lock();
        match (state.end, &state.failing) {
            (Some(end), _) => Health::Ended(end),
            (None, Some((reads, error))) => Health::Failing {
                reads: *reads,
                error: Arc::clone(error),
            },
            (None, None) if state.view.is_none() => Health::Loading,
            (None, None) if state.is_resyncing => Health::Resyncing,
            (None, None) => Health::Following,
        }
    }

    /// Shows a new view to readers, adds the `past` states before it, and wakes the readers that waited for it.
    /// It clears the failures under the same lock, so a reader that gets the view finds the mirror healthy.
    pub(super) fn set_view(&self, view: View<T>, past: Vec<PastView<T>>) {
        let mut state = self.state.lock();
        let revision = view.revision;
        let has_changed = state
            .view
            .as_ref()
            .is_none_or(|old| old.changed < view.changed);
        state.applied = Some(revision);
        let old = state.view.replace(view);
        let removed = state.past.add(past);
        let failing = state.failing.take();
        state.is_resyncing = false;
        drop(state);
        // Races with `Applied::poll`. A reader that has missed the new view is in its list by now.
        let reached = self.readers.take_up_to(revision);
        let changed = has_changed.then(|| self.change_readers.take_all());
        self.hub.wake(reached.chain(changed.into_iter().flatten()));
        // Only now, so that no reader waits while a large map is freed.
        drop((old, removed, failing));
    }

    /// Records that a reload has begun, which lasts until the next view.
    pub(super) fn start_resync(&self) {
        self.state.lock().is_resyncing = true;
    }

    /// Records that a read of the store failed.
    pub(super) fn read_failed(&self, error: String) {
        let mut state = self.state.lock();
        let reads = state.failing.as_ref().map_or(0, |(reads, _)| *reads);
        let old = state
            .failing
            .replace((reads.saturating_add(1), error.into()));
        drop(state);
        drop(old);
    }

    /// Records the end, unless one is recorded, and wakes every reader that waits. If `withdraws` is set, readers
    /// lose all views in the same step.
    pub(super) fn end(&self, end: MirrorEnd, withdraws: bool) {
        let mut state = self.state.lock();
        if state.end.is_some() {
            return;
        }
        state.end = Some(end);
        state.is_withdrawn = withdraws;
        let withdrawn = withdraws.then(|| {
            let past = mem::replace(&mut state.past, PastViews::new(0));
            (state.view.take(), past)
        });
        drop(state);
        let readers = self.readers.take_all();
        self.hub.wake(readers.chain(self.change_readers.take_all()));
        drop(withdrawn);
    }

    /// Completes with the reason once the mirror was asked to end, or the engine has ended.
    pub(super) async fn ended(&self) -> EndReason {
        self.ended_for(|_| true).await
    }

    /// Completes with the reason once the mirror must end whatever its driver does: it was asked to
    /// end, or the store is restored or replaced. After any other end of the engine, the store can still be read.
    pub(super) async fn interrupted(&self) -> EndReason {
        self.ended_for(|reason| reason == EndReason::SourceReset)
            .await
    }

    /// Completes once the mirror was asked to end, or the engine has ended for a reason that `counts` accepts.
    async fn ended_for(&self, counts: impl Fn(EndReason) -> bool) -> EndReason {
        let mut engine_ended = pin!(self.hub.ended());
        let mut end = None;
        poll_fn(|cx| {
            if self.driver.register(cx.waker()) {
                return Poll::Ready(EndReason::Closed);
            }
            if end.is_none()
                && let Poll::Ready(reason) = engine_ended.as_mut().poll(cx)
            {
                end = Some(reason);
            }
            end.filter(|reason| counts(*reason))
                .map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// The lowest revision that a reader waits for.
    pub(super) fn lowest_wanted(&self) -> Option<Revision> {
        self.readers.lowest()
    }
}

/// A state that readers saw, or could have seen, before the current one.
pub(super) struct PastView<T> {
    pub(super) view: View<T>,
    /// The last revision at which this was the state.
    pub(super) upto: Revision,
}

/// The newest past states, in order.
struct PastViews<T> {
    limit: usize,
    views: VecDeque<PastView<T>>,
}

impl<T> PastViews<T> {
    fn new(limit: usize) -> Self {
        let views = VecDeque::new();
        Self { limit, views }
    }

    /// Adds states. Returns the states over the limit, for the caller to drop outside of the lock.
    fn add(&mut self, newer: Vec<PastView<T>>) -> Vec<PastView<T>> {
        self.views.extend(newer);
        let over = self.views.len().saturating_sub(self.limit);
        self.views.drain(..over).collect()
    }

    /// The state at a revision, if it is still kept.
    fn at(&self, revision: Revision) -> Option<View<T>> {
        let index = self.views.partition_point(|past| past.upto < revision);
        self.views.get(index)?.view.at(revision)
    }
}

// Hidden methods, for the other crates of kvwatch. They are not part of the API.
impl<T> Mirror<T> {
    /// The keys that this mirror holds.
    #[doc(hidden)]
    #[must_use]
    pub fn selector(&self) -> &Selector {
        &self.shared.selector
    }
}
