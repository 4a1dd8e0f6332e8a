//! A mirror that goes on with the next hub after a reset.

use std::error::Error;
use std::fmt;
use std::future::pending;
use std::time::{Duration, Instant};

use kvwatch::mirror::{
    MirrorDriver, MirrorEnd, MirrorError, MirrorWaitError, Step, View, WatchStateError,
};
use kvwatch::{EndReason, Hub, Mirror, Revision, Selector, WaitError, WatchError};
use tokio::sync::watch;
use tonic::Status;

use super::error::{SyncError, ValueTooLarge};
use super::handle::{SourceHandle, SourceState};
use super::reads::SourceReader;
use super::state_watcher::SourceStateWatcher;

/// The longest time between a read of etcd that has failed and the next.
const RETRY: Duration = Duration::from_millis(500);
/// A read that has met a value that is too large is followed by a pause of so many times its length.
const READ_PAUSE: u32 = 4;
/// But by none that is longer than this.
const LONGEST_PAUSE: Duration = Duration::from_secs(10);

/// The current state of some keys of etcd, for any number of readers: from [`SourceHandle::mirror`]. It is
/// cheap to clone.
///
/// - A slow or dropped handle affects nobody else.
/// - *If the driver does not run, or etcd is away:* readers see an older state.
/// - *If etcd's history was replaced:* readers see the last state of the old one until the new one was read.
///   Its revisions may be lower: [`View::bookmark`] tells the two apart.
///
/// ```
/// use kvwatch_etcd::source::SourceMirror;
///
/// /// For every request of a server: this reads memory, and does not wait for etcd.
/// fn greeting(settings: &SourceMirror) -> Option<String> {
///     let view = settings.view()?;
///     Some(String::from_utf8_lossy(view.get("app/greeting")?).into_owned())
/// }
/// ```
#[derive(Clone)]
#[must_use]
pub struct SourceMirror {
    source: SourceHandle,
    mirror: watch::Receiver<Mirror>,
    unreadable: watch::Receiver<Option<Unreadable>>,
}

/// A read of etcd that has failed, and will fail again.
#[derive(Clone)]
struct Unreadable {
    began: Instant,
    error: ValueTooLarge,
}

impl SourceMirror {
    /// The state now. `None` until etcd was read for the first time.
    #[must_use]
    pub fn view(&self) -> Option<View> {
        self.mirror().view()
    }

    /// Waits until the mirror has everything that etcd had committed when this was called, and returns the
    /// state: what a linearizable read of etcd would have returned, or a later one. It goes on if etcd's
    /// history is replaced meanwhile.
    ///
    /// While etcd is away, or a driver does not run, it waits: there is no time limit. It costs etcd what
    /// [`SourceHandle::sync`] does.
    ///
    /// Cancel safe: it only reads and waits.
    ///
    /// # Errors
    /// See [`SyncError`].
    pub async fn sync(&self) -> Result<View, SyncError> {
        let mut source = self.source.clone();
        loop {
            let hub = source.known_hub();
            match self.sync_hub(&hub).await {
                Err(error) if error.is_reset() => tokio::select! {
                    biased;
                    next = source.next_hub() => match next {
                        Some(_) => {}
                        None => return Err(error),
                    },
                    () = self.source.shared.reads.pause(RETRY) => {}
                },
                synced => return synced,
            }
        }
    }

    async fn sync_hub(&self, hub: &Hub) -> Result<View, SyncError> {
        let asked = Instant::now();
        let wanted = self.source.sync_hub(hub).await?;
        let mirror = tokio::select! {
            biased;
            mirror = self.mirror_of(hub) => mirror,
            Err(ended) = hub.wait_for_async(Revision::MAX) => return Err(SyncError::Hub(ended)),
        };
        let mut unreadable = self.unreadable.clone();
        let is_later = |it: &Option<Unreadable>| it.as_ref().is_some_and(|it| it.began >= asked);
        let failed = async {
            let failed = unreadable.wait_for(is_later).await.ok();
            match failed.and_then(|it| Some(it.as_ref()?.error.clone())) {
                Some(error) => error,
                // The driver was dropped, and with it the mirror's.
                None => pending().await,
            }
        };
        let view = match mirror {
            Some(mirror) => tokio::select! {
                biased;
                view = mirror.wait_for_async(wanted) => view,
                error = failed => return Err(SyncError::ValueTooLarge(error)),
            },
            None => Err(MirrorWaitError::Closed {
                wanted,
                applied: None,
                end: MirrorEnd::Dropped,
            }),
        };
        view.map_err(SyncError::Mirror)
    }

    /// Waits for the mirror of this hub. `None` if the driver was dropped before.
    async fn mirror_of(&self, hub: &Hub) -> Option<Mirror> {
        let mut mirrors = self.mirror.clone();
        let is_of_hub = |mirror: &Mirror| mirror.hub().epoch() == hub.epoch();
        let mirror = mirrors.wait_for(is_of_hub).await.ok()?.clone();
        Some(mirror)
    }

    /// The mirror that readers see now, to wait for revisions of its hub. It ends with that hub.
    ///
    /// ```no_run
    /// # use kvwatch_etcd::source::SourceMirror;
    /// # async fn read(mirror: SourceMirror, revision: u64) -> Result<(), Box<dyn std::error::Error>> {
    /// // `revision` is that of etcd's answer to a put. This state has it.
    /// let view = mirror.mirror().wait_for_async(revision).await?;
    /// assert!(view.revision() >= revision);
    /// # Ok(())
    /// # }
    /// ```
    pub fn mirror(&self) -> Mirror {
        self.mirror.borrow().clone()
    }
}

impl SourceMirror {
    /// Watches the state of some keys of this mirror, and then their changes. If etcd's history is replaced,
    /// the state comes anew: [`Mirror::watch_state`] would end.
    ///
    /// ```no_run
    /// use kvwatch::mirror::StateEvent;
    /// use kvwatch::Selector;
    /// use kvwatch_etcd::source::SourceMirror;
    ///
    /// # async fn watch(mirror: SourceMirror) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut events = mirror.watch_state(Selector::prefix("app/"))?;
    /// loop {
    ///     match events.recv_async().await? {
    ///         StateEvent::State(view) => println!("{} keys", view.len()),
    ///         StateEvent::Change(event) => println!("{event:?}"),
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Mirror::watch_state`].
    pub fn watch_state(
        &self,
        selector: impl Into<Selector>,
    ) -> Result<SourceStateWatcher, WatchStateError> {
        SourceStateWatcher::new(self.mirror.clone(), selector.into())
    }
}

impl fmt::Debug for SourceMirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SourceMirror").field(&self.mirror()).finish()
    }
}

/// Keeps a [`SourceMirror`] up to date while it [runs](Self::run). If it is dropped, readers keep the last
/// state.
#[must_use = "a mirror is only kept up to date while its driver runs"]
pub struct SourceMirrorDriver {
    source: SourceHandle,
    selector: Selector,
    driver: MirrorDriver<SourceReader>,
    readers: watch::Sender<Mirror>,
    unreadable: watch::Sender<Option<Unreadable>>,
}

impl SourceHandle {
    /// Mirrors the keys that `selector` matches, and goes on with the next hub after a reset. A [`Mirror`] of
    /// [`hub`](Self::hub) would end.
    ///
    /// ```no_run
    /// use kvwatch::Selector;
    /// use kvwatch_etcd::source::EtcdSource;
    ///
    /// # async fn mirror() -> Result<(), Box<dyn std::error::Error>> {
    /// let source = EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/");
    /// let (_hub, source, driver) = source.connect().await?;
    /// tokio::spawn(driver.run());
    /// let (mirror, driver) = source.mirror(Selector::all())?;
    /// tokio::spawn(driver.run());
    ///
    /// let view = mirror.sync().await?;
    /// println!("{:?}", view.get("app/port"));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`WatchError`].
    pub fn mirror(
        &self,
        selector: impl Into<Selector>,
    ) -> Result<(SourceMirror, SourceMirrorDriver), WatchError> {
        let mut source = self.clone();
        let (hub, selector) = (source.known_hub(), selector.into());
        let (mirror, driver) = Mirror::watch(&hub, selector.clone(), source.snapshot())?;
        let (readers, mirror) = watch::channel(mirror);
        let unreadable = watch::Sender::new(None);
        let mirror = SourceMirror {
            source: self.clone(),
            mirror,
            unreadable: unreadable.subscribe(),
        };
        let driver = SourceMirrorDriver {
            source,
            selector,
            driver,
            readers,
            unreadable,
        };
        Ok((mirror, driver))
    }

    /// The next hub. `None` if the source has ended.
    async fn next_hub(&mut self) -> Option<Hub> {
        let mut status = self.shared.status.subscribe();
        let ended = status.wait_for(|status| matches!(status.state, SourceState::Ended(_)));
        tokio::select! {
            biased;
            hub = self.hub_changed() => Some(hub),
            _ = ended => None,
        }
    }
}

/// The reason for which a mirror cannot be read, if it is the size of a value.
fn too_large(error: &MirrorError<Status>) -> Option<&ValueTooLarge> {
    match error {
        MirrorError::Read(status) => status.source()?.downcast_ref(),
        _ => None,
    }
}

impl SourceMirrorDriver {
    /// Follows until the source has ended, and returns the reason for which its last hub has. It can run on
    /// any executor.
    ///
    /// A read of etcd that fails is tried again after half a second, for ever. If the mirror has a key whose
    /// value is too large, readers keep the last state until the key is written again, and
    /// [`sync`](SourceMirror::sync) returns the error. Then reads are up to 10 seconds apart.
    pub async fn run(mut self) -> EndReason {
        loop {
            let end = self.follow().await;
            let Some(hub) = self.source.next_hub().await else {
                return end;
            };
            let reader = self.source.snapshot();
            match Mirror::watch(&hub, self.selector.clone(), reader) {
                Ok((_, driver)) => self.driver = driver,
                // Mostly because this hub has ended as well: then there will be another.
                Err(error) => tracing::warn!(%error, "the new hub refuses a mirror"),
            }
        }
    }

    /// Follows one hub to its end.
    async fn follow(&mut self) -> EndReason {
        loop {
            let began = Instant::now();
            match self.driver.step_async().await {
                Ok(Step::Ended(reason)) | Err(MirrorError::Ended(reason)) => return reason,
                // From now on readers see this hub.
                Ok(Step::Loaded { .. }) => drop(self.readers.send_replace(self.driver.mirror())),
                Ok(_) => {}
                Err(error) => {
                    tracing::warn!(%error, "a mirror could not be read");
                    let mut pause = RETRY;
                    if let Some(error) = too_large(&error) {
                        let error = error.clone();
                        // It is read up to this key each time.
                        pause = (began.elapsed() * READ_PAUSE).clamp(RETRY, LONGEST_PAUSE);
                        self.unreadable
                            .send_replace(Some(Unreadable { began, error }));
                    }
                    if let SourceState::Ended(_) = self.source.status().state {
                        // There is nobody to read from. The hub ends too.
                        let ended = self
                            .driver
                            .mirror()
                            .hub()
                            .wait_for_async(Revision::MAX)
                            .await;
                        if let Err(WaitError::Closed { reason, .. }) = ended {
                            return reason;
                        }
                    }
                    self.source.shared.reads.pause(pause).await;
                }
            }
        }
    }
}

impl fmt::Debug for SourceMirrorDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SourceMirrorDriver")
            .field(&self.driver)
            .finish()
    }
}
