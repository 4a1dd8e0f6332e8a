//! The handle for readers of a mirror.

use std::fmt;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use kvwatch_core::Listener;

use super::entry::Raw;
use super::error::{Health, MirrorEnd, MirrorWaitError};
use super::shared::{Shared, Wanted};
use super::view::View;
use crate::thread_waker::{block_until, deadline_after};
use crate::{Hub, Revision, Selector};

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
    pub(super) shared: Arc<Shared<T>>,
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
        self.shared.has_view()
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
        self.shared.view()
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
        self.shared.view_at(revision)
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
        Applied {
            shared: Arc::clone(&self.shared),
            wanted,
            listener: self.shared.listen(wanted),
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

    /// The keys that this mirror holds.
    #[doc(hidden)]
    #[must_use]
    pub fn selector(&self) -> &Selector {
        &self.shared.selector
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
        self.shared.end_reason()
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
    listener: Listener,
}

impl<T> Applied<T> {
    /// Waits on this thread.
    fn block(mut self, timeout: Duration) -> Result<View<T>, MirrorWaitError> {
        let waited = block_until(deadline_after(timeout), |cx| Pin::new(&mut self).poll(cx));
        waited.unwrap_or_else(|| match self.shared.view() {
            // It came at the last moment.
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
        self.shared.poll_wait(self.wanted, &self.listener, cx)
    }
}

impl<T> fmt::Debug for Applied<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Applied")
            .field("wanted", &self.wanted)
            .finish_non_exhaustive()
    }
}
