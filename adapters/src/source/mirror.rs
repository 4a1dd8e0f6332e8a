//! A mirror that continues with the next hub after a restore.

use std::fmt;
use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::freshness::Freshness;
use super::handle::Source;
use super::reader::SourceReader;
use super::shared::Observed;
use super::status::{SourceError, Status};
use crate::mirror::{Mirror, MirrorDriver, MirrorError, MirrorOptions, Step, View};
use crate::thread_waker::{block_on, block_until, deadline_after, race};
use crate::{Backoff, Hub, Selector, WatchError};

/// The delays between failed reads. The longest one bounds how long a mirror stays stale after an outage.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// After a slow read has failed, the store gets at least this many times as long to rest, up to [`LONGEST_REST`].
const REST: u32 = 4;
const LONGEST_REST: Duration = Duration::from_secs(10);

/// The current state of some keys of a [`Source`], across outages and restores: from [`Source::mirror`].
///
/// After a restore, readers keep the last state until the new one is read. The new state may have a lower revision, so
/// compare the epochs in [`View::bookmark`] to tell the two states apart. The handle is cheap to clone. The driver ends
/// once the last clone and the last [state watcher](Self::watch_state) are dropped.
///
/// ```
/// use kvwatch::source::Source;
/// use kvwatch::Selector;
/// use std::time::Duration;
///
/// fn port(source: &Source) -> Result<Option<bytes::Bytes>, Box<dyn std::error::Error>> {
///     let (settings, driver) = source.mirror(Selector::prefix("app/"))?;
///     std::thread::spawn(|| driver.run());
///     let loaded = settings.mirror_after(None, Duration::from_secs(10));
///     let view = loaded.and_then(|it| it.view()).ok_or_else(|| settings.status().to_string())?;
///     Ok(view.get("app/port").cloned())
/// }
/// ```
#[derive(Clone)]
#[must_use = "the driver ends when the last clone is dropped"]
pub struct SourceMirror(Arc<Readers>);

/// Shared by all clones of the handle. Dropping it ends the driver.
struct Readers(Arc<Shared>);

struct Shared {
    source: Source,
    keys: Selector,
    state: Observed<ReadState>,
    /// Since when readers have found the mirror behind its live source.
    behind_since: Mutex<Option<Instant>>,
}

struct ReadState {
    /// The first mirror from its start, and each later one once it has a state.
    mirror: Option<Mirror>,
    /// The status of the reads, apart from that of the source.
    status: Status,
    is_wanted: bool,
}

impl Drop for Readers {
    fn drop(&mut self) {
        self.0.state.set(|state| &mut state.is_wanted, false);
    }
}

impl Source {
    /// Mirrors the keys that `selector` matches, while the returned driver runs.
    ///
    /// ```
    /// # use kvwatch::mirror::{Snapshot, SnapshotRequest};
    /// # use kvwatch::{Builder, Selector, source::Sink};
    /// # use std::{thread, time::Duration};
    /// # let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0).reader(read);
    /// # sink.live();
    /// # let source = sink.source();
    /// let (mirror, driver) = source.mirror(Selector::prefix("app/"))?;
    /// thread::spawn(|| driver.run());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// If the hub refuses these keys: see [`WatchError`]. An outage or a restore is no error.
    pub fn mirror(
        &self,
        selector: impl Into<Selector>,
    ) -> Result<(SourceMirror, SourceMirrorDriver), WatchError> {
        let (hub, keys) = (self.hub(), selector.into());
        let (mirror, driver) = match self.mirror_hub(&hub, keys.clone()) {
            Err(WatchError::Closed(_)) => (None, None),
            watched => watched.map(Some)?.unzip(),
        };
        let state = Observed::new(ReadState {
            mirror,
            status: Status::Live.stale(SourceError::new(Loading)),
            is_wanted: true,
        });
        let source = self.clone();
        let shared = Arc::new(Shared {
            source,
            keys,
            state,
            behind_since: Mutex::default(),
        });
        let handle = SourceMirror(Arc::new(Readers(Arc::clone(&shared))));
        let driver = SourceMirrorDriver {
            shared,
            hub,
            driver,
        };
        Ok((handle, driver))
    }

    /// Mirrors one hub. Readers keep its last state while the next hub's state is read.
    fn mirror_hub(
        &self,
        hub: &Hub,
        keys: Selector,
    ) -> Result<(Mirror, MirrorDriver<SourceReader>), WatchError> {
        Mirror::watch_with(hub, keys, MirrorOptions::new().keep_view(), self.reader())
    }
}

/// The reason for which a mirror is stale before any read has failed.
struct Loading;

impl fmt::Display for Loading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the state is being read")
    }
}

impl SourceMirror {
    fn shared(&self) -> &Shared {
        &self.0.0
    }

    /// The current state. Returns `None` until the first one is read, and once the source has ended with an error,
    /// because nothing keeps that state right. It returns the last state of a source that is stale, refused or closed,
    /// so check the [`status`](Self::status) before you serve it.
    #[must_use]
    pub fn view(&self) -> Option<View> {
        match self.source().status() {
            Status::Ended { error: Some(_) } => None,
            _ => self.mirror()?.view(),
        }
    }

    /// The status of the mirrored data.
    ///
    /// This is the source's status, with two exceptions. The mirror of a live source is stale while the state is being
    /// read or cannot be read, and while the mirror's own [age](Self::freshness) exceeds `stale_after`. Once the driver
    /// is dropped, the mirror of a running source is ended without an error, unless the store refuses that source.
    ///
    /// ```
    /// # use kvwatch::mirror::{Snapshot, SnapshotRequest};
    /// # use kvwatch::{Builder, Selector, source::Sink};
    /// # use std::{thread, time::Duration};
    /// # let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0).reader(read);
    /// # sink.live();
    /// # let source = sink.source();
    /// let (mirror, driver) = source.mirror(Selector::all())?;
    /// assert_eq!(mirror.status().to_string(), "stale: the state is being read");
    /// drop(driver);
    /// assert_eq!(mirror.status().to_string(), "ended");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn status(&self) -> Status {
        let own = self.shared().state.read(|state| state.status.clone());
        match self.shared().source.status() {
            Status::Live if own.is_live() => self.status_by_age(),
            Status::Live => own,
            refused @ Status::Refused { .. } => refused,
            source if source.is_behind() && !own.is_live() => own,
            source if own.has_ended() && !source.has_ended() => own,
            source => source,
        }
    }

    fn status_by_age(&self) -> Status {
        let has_age = self.source().freshness().is_some();
        let freshness = self.freshness();
        let mut behind_since = self.shared().behind_since.lock();
        if freshness.map_or(has_age, |freshness| freshness.is_stale()) {
            let since = freshness
                .as_ref()
                .map_or_else(Instant::now, Freshness::stale_since);
            Status::behind(*behind_since.get_or_insert(since))
        } else {
            *behind_since = None;
            Status::Live
        }
    }

    /// The age of the mirrored state, and the age above which it is stale. It comes from the source's newest proof of
    /// freshness whose changes the mirror has applied.
    ///
    /// ```
    /// # use kvwatch::source::SourceMirror;
    /// fn age(mirror: &SourceMirror) -> Option<std::time::Duration> {
    ///     Some(mirror.freshness()?.age())
    /// }
    /// ```
    #[must_use]
    pub fn freshness(&self) -> Option<Freshness> {
        let mirror = self.mirror()?;
        self.source()
            .freshness_at(&mirror.hub(), mirror.view()?.revision())
    }

    /// The error of the last read of the state, if it has failed. The driver tries again.
    ///
    /// ```
    /// # use kvwatch::source::SourceMirror;
    /// fn is_denied(mirror: &SourceMirror) -> bool {
    ///     let error = mirror.read_error().and_then(|it| it.downcast::<std::io::Error>());
    ///     error.is_some_and(|it| it.kind() == std::io::ErrorKind::PermissionDenied)
    /// }
    /// ```
    #[must_use]
    pub fn read_error(&self) -> Option<SourceError> {
        let status = self.shared().state.read(|state| state.status.clone());
        let is_of_a_read = |error: &&SourceError| error.downcast::<Loading>().is_none();
        status.error().filter(is_of_a_read).cloned()
    }

    /// The [`Mirror`] behind this handle, for example to wait for a revision. It belongs to one hub, and ends with
    /// that hub. After a restore, call this method again.
    ///
    /// Returns `None` only if mirroring began after one hub had ended and before the next one started, and no state
    /// has been read yet.
    #[must_use]
    pub fn mirror(&self) -> Option<Mirror> {
        self.shared().state.read(|state| state.mirror.clone())
    }

    /// Blocks until this handle has a [`Mirror`] that has read its state and is not `known`. Returns `None` after
    /// `timeout`, or once the driver has ended.
    ///
    /// Pass `None` to wait for the first state. Pass the previous mirror to wait for the state after a restore.
    ///
    /// ```
    /// # use kvwatch::mirror::{Snapshot, SnapshotRequest};
    /// # use kvwatch::{Builder, Selector, source::Sink};
    /// # use std::{thread, time::Duration};
    /// # let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0).reader(read);
    /// # sink.live();
    /// # let source = sink.source();
    /// let (mirror, driver) = source.mirror(Selector::all())?;
    /// thread::spawn(|| driver.run());
    /// let first = mirror.mirror_after(None, Duration::from_secs(60)).unwrap();
    /// assert!(first.view().is_some());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn mirror_after(&self, known: Option<&Mirror>, timeout: Duration) -> Option<Mirror> {
        let mut next = pin!(self.mirror_after_async(known));
        block_until(deadline_after(timeout), |cx| next.as_mut().poll(cx))?
    }

    /// The async version of [`mirror_after`](Self::mirror_after), without a timeout.
    ///
    /// Cancel safe: it only waits.
    ///
    /// ```
    /// # use kvwatch::source::SourceMirror;
    /// async fn log_loads(mirror: SourceMirror) {
    ///     let mut known = None;
    ///     while let Some(next) = mirror.mirror_after_async(known.as_ref()).await {
    ///         println!("loaded {:?}", known.insert(next).view());
    ///     }
    /// }
    /// ```
    pub async fn mirror_after_async(&self, known: Option<&Mirror>) -> Option<Mirror> {
        let is_next =
            |it: &&Mirror| !known.is_some_and(|known| known.is_same(it)) && it.has_state();
        let next = |state: &ReadState| match state.mirror.as_ref().filter(is_next) {
            Some(mirror) => Some(Some(mirror.clone())),
            None => state.status.has_ended().then_some(None),
        };
        self.shared().state.wait(next).await
    }

    /// The mirrored source.
    #[must_use]
    pub fn source(&self) -> &Source {
        &self.shared().source
    }

    pub(super) fn keys(&self) -> &Selector {
        &self.shared().keys
    }
}

impl fmt::Debug for SourceMirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceMirror")
            .field("view", &self.view())
            .field("status", &self.status())
            .finish()
    }
}

/// Keeps a [`SourceMirror`] current while it [runs](Self::run). If it is dropped, readers keep the last state.
#[must_use = "a mirror is only kept up to date while its driver runs"]
pub struct SourceMirrorDriver {
    shared: Arc<Shared>,
    hub: Hub,
    /// `None` until `hub` has accepted the watch.
    driver: Option<MirrorDriver<SourceReader>>,
}

impl SourceMirrorDriver {
    /// Blocks until the source has ended, or the last [`SourceMirror`] and its last state watcher are dropped. Failed
    /// reads are retried.
    ///
    /// ```
    /// # use kvwatch::mirror::{Snapshot, SnapshotRequest};
    /// # use kvwatch::{Builder, Selector, source::Sink};
    /// # use std::{thread, time::Duration};
    /// # let read = |_: SnapshotRequest| Ok::<_, String>(Snapshot::at(0));
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0).reader(read);
    /// # sink.live();
    /// # let source = sink.source();
    /// let (mirror, driver) = source.mirror(Selector::all())?;
    /// let driving = thread::spawn(|| driver.run());
    /// drop(mirror);
    /// driving.join().unwrap();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn run(self) {
        let shared = Arc::clone(&self.shared);
        // The thread has nothing else to do, so the delay may block it.
        block_on(self.run_async(|delay| {
            let mut over = pin!(race(shared.unwanted(), shared.source.hub().ended()));
            block_until(deadline_after(delay), |cx| over.as_mut().poll(cx));
            ready(())
        }));
    }

    /// The async version of [`run`](Self::run), with the runtime's `sleep`. Some sources, such as SQLite, block the
    /// thread while they read. For those, call `run` on a thread instead.
    ///
    /// ```
    /// # use kvwatch::source::{Source, SourceMirror};
    /// fn start(source: &Source) -> Result<SourceMirror, kvwatch::WatchError> {
    ///     let (mirror, driver) = source.mirror(source.keys())?;
    ///     tokio::spawn(driver.run_async(tokio::time::sleep));
    ///     Ok(mirror)
    /// }
    /// ```
    pub async fn run_async<S: Future>(mut self, mut sleep: impl FnMut(Duration) -> S) {
        let shared = Arc::clone(&self.shared);
        let following = async {
            loop {
                self.follow(&mut sleep).await;
                shared.report(SourceError::new(Loading));
                let Some(next) = shared.source.hub_after_async(&self.hub).await else {
                    return;
                };
                (self.hub, self.driver) = (next, None);
            }
        };
        race(
            shared.unwanted(),
            race(following, shared.request_progress()),
        )
        .await;
    }

    /// Follows the current hub to its end.
    async fn follow<S: Future>(&mut self, sleep: &mut impl FnMut(Duration) -> S) {
        let mut failures = 0_u32;
        loop {
            let began = Instant::now();
            let error = match self.step().await {
                Ok(Step::Ended(_)) | Err(MirrorError::Ended(_)) => return,
                Ok(Step::Loaded { .. } | Step::Resynced { .. }) => {
                    let (state, mirror) = (&self.shared.state, self.driver.as_ref());
                    state.set(|state| &mut state.mirror, mirror.map(MirrorDriver::mirror));
                    state.set(|state| &mut state.status, Status::Live);
                    failures = 0;
                    continue;
                }
                Ok(Step::Lagged(lag)) if !lag.heals => {
                    self.shared.report(SourceError::new(Loading));
                    continue;
                }
                Ok(_) => continue,
                Err(_) if self.hub.end_reason().is_some() => return,
                Err(MirrorError::Read(error)) => error,
                Err(other) => SourceError::new(other),
            };
            failures = failures.saturating_add(1);
            if self.shared.report(error.clone()) {
                tracing::warn!(%error, "a mirror cannot read its store");
            }
            let rest = began.elapsed().saturating_mul(REST).min(LONGEST_REST);
            race(self.hub.ended(), sleep(BACKOFF.delay(failures).max(rest))).await;
        }
    }

    async fn step(&mut self) -> Result<Step, MirrorError<SourceError>> {
        let driver = match &mut self.driver {
            Some(driver) => driver,
            none => {
                let keys = self.shared.keys.clone();
                let watched = self.shared.source.mirror_hub(&self.hub, keys);
                none.insert(watched.map_err(MirrorError::Watch)?.1)
            }
        };
        driver.step_async().await
    }
}

impl Shared {
    async fn unwanted(&self) {
        (self.state.wait(|state| (!state.is_wanted).then_some(()))).await;
    }

    /// Waits for the revision of each proof. While only other keys change, a view advances only for a waiter.
    async fn request_progress(&self) {
        let mut known = None;
        loop {
            known = self.source.freshness_after_async(known).await;
            if let Some(mirror) = self.state.read(|state| state.mirror.clone()) {
                let _ended = mirror.wait_for_async(mirror.hub().revision()).await;
            }
        }
    }

    /// Marks the mirror as stale. Returns whether that is news.
    fn report(&self, error: SourceError) -> bool {
        let old = self.state.read(|state| state.status.clone());
        let new = old.stale(error);
        let is_news = new != old;
        self.state.set(|state| &mut state.status, new);
        is_news
    }
}

impl Drop for SourceMirrorDriver {
    fn drop(&mut self) {
        let ended = Status::Ended { error: None };
        self.shared.state.set(|state| &mut state.status, ended);
    }
}

impl fmt::Debug for SourceMirrorDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SourceMirrorDriver")
            .field(&self.driver)
            .finish()
    }
}
