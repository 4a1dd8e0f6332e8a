//! A mirror that survives resets.
//!
//! A *mirror* holds the current values of some keys in memory, and follows one hub. A *reset* ends that hub when
//! etcd's history is replaced, and the source starts a new hub with another *epoch* (the ID of a history). For
//! example, a backup takes etcd from revision 90 back to 50. Readers keep the state at 90 until the mirror has
//! loaded the new hub's keys, and then see the state at 50.
//!
//! `kvwatch::source` does the switching. This module adds [`SourceMirror::sync`], and reports oversized values.

use std::error::Error;
use std::fmt;
use std::time::{Duration, Instant};

use kvwatch::mirror::{MirrorEnd, MirrorWaitError, View, WatchStateError};
use kvwatch::source::{self, SourceStateWatcher};
use kvwatch::{EndReason, Hub, Mirror, Revision, Selector, WaitError, WatchError};
use tokio::sync::watch;
use tonic::Status;

use super::error::{SyncError, ValueTooLarge};
use super::handle::SourceHandle;

/// The longest time that a sync waits for a new hub before it retries.
const RETRY: Duration = Duration::from_millis(500);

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
    mirror: source::SourceMirror,
    unreadable: watch::Receiver<Option<Unreadable>>,
}

/// A snapshot read that has failed because a value is too large. Retries fail until the key is written again.
#[derive(Clone)]
struct Unreadable {
    /// The read began at this time or later.
    began: Instant,
    error: ValueTooLarge,
}

impl SourceMirror {
    /// The state now. `None` until etcd was read for the first time, and once the source has ended with an error.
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
        loop {
            let hub = self.source.hub();
            match self.sync_hub(&hub).await {
                // The history was replaced, so retry on the next hub. If the source publishes the new history as a
                // difference, no new hub comes, so also retry after a pause.
                Err(error) if error.is_reset() => tokio::select! {
                    biased;
                    next = self.mirror.source().hub_after_async(&hub) => drop(next.ok_or(error)?),
                    () = self.source.shared.reads.pause(RETRY) => {}
                },
                synced => return synced,
            }
        }
    }

    /// Syncs within the history of one hub.
    async fn sync_hub(&self, hub: &Hub) -> Result<View, SyncError> {
        let asked = Instant::now();
        let wanted = self.source.sync_hub(hub).await?;
        let mut unreadable = self.unreadable.clone();
        // Ignore failures of reads that began before this call. The value may have been replaced since.
        let is_later = |it: &Option<Unreadable>| it.as_ref().is_some_and(|it| it.began >= asked);
        let failed = async { unreadable.wait_for(is_later).await.ok()?.clone() };
        tokio::select! {
            biased;
            view = self.view_of(hub, wanted) => view,
            Some(failed) = failed => Err(SyncError::ValueTooLarge(failed.error)),
        }
    }

    /// Waits until the mirror follows `hub` and has reached the revision `wanted`.
    async fn view_of(&self, hub: &Hub, wanted: Revision) -> Result<View, SyncError> {
        let mut mirror = self.mirror();
        // Right after a reset, the mirror still follows the old hub, whose revisions mean other changes.
        while mirror.hub().epoch() != hub.epoch() {
            let next = tokio::select! {
                biased;
                next = self.mirror.mirror_after_async(Some(&mirror)) => next,
                reason = hub.ended() => return Err(SyncError::Hub(WaitError::Closed { wanted, reason })),
            };
            mirror = next.ok_or(SyncError::Mirror(MirrorWaitError::Closed {
                wanted,
                applied: None,
                end: MirrorEnd::Dropped,
            }))?;
        }
        let view = mirror.wait_for_async(wanted).await;
        view.map_err(SyncError::Mirror)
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
        self.mirror.mirror().expect("it began on a running hub")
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
        self.mirror.watch_state(selector)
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
    /// Keeps the driver running without readers.
    mirror: SourceMirror,
    driver: source::SourceMirrorDriver,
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
        let hub = self.hub();
        let (mirror, driver) = self.shared.source.mirror(selector)?;
        if mirror.mirror().is_none() {
            // The source has no running hub: it has ended, or is in the middle of a reset.
            let reason = hub.end_reason().unwrap_or(EndReason::SourceReset);
            return Err(WatchError::Closed(reason));
        }
        let unreadable = watch::Sender::new(None);
        let mirror = SourceMirror {
            source: self.clone(),
            mirror,
            unreadable: unreadable.subscribe(),
        };
        let driver = SourceMirrorDriver {
            mirror: mirror.clone(),
            driver,
            unreadable,
        };
        Ok((mirror, driver))
    }
}

/// The mirror's last error, if that is an oversized value.
fn too_large(mirror: &source::SourceMirror) -> Option<ValueTooLarge> {
    let status = mirror.status().error()?.downcast::<Status>()?;
    Status::source(&status)?.downcast_ref().cloned()
}

impl SourceMirrorDriver {
    /// Follows until the source has ended, and returns the reason for which its last hub has. It can run on
    /// any executor.
    ///
    /// A read of etcd that fails is tried again for ever, within 2 seconds. If the mirror has a key whose
    /// value is too large, readers keep the last state until the key is written again, and
    /// [`sync`](SourceMirror::sync) returns the error. Then reads are up to 10 seconds apart.
    pub async fn run(self) -> EndReason {
        let SourceMirror { source, mirror, .. } = &self.mirror;
        let mut began = Instant::now();
        let after_failure = |delay| {
            if let Some(error) = too_large(mirror) {
                let unreadable = Some(Unreadable { began, error });
                self.unreadable.send_replace(unreadable);
            }
            // The next read starts after the pause. `sync_hub` compares this time with its own start.
            began = Instant::now() + delay;
            source.shared.reads.pause(delay)
        };
        self.driver.run_async(after_failure).await;
        source.hub().ended().await
    }
}

impl fmt::Debug for SourceMirrorDriver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("SourceMirrorDriver")
            .field(&self.driver)
            .finish()
    }
}
