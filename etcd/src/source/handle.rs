//! The handle of a source, and its status.
//!
//! The driver writes its state to [`Shared`], and each *handle* reads it from there. For example, when a member fails,
//! the driver sets the state to `Away`, and [`SourceHandle::status_changed`] returns.

use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch::source::Source;
use kvwatch::{EndReason, Hub, Revision, WaitError};
use tokio::sync::watch;

use super::cursor::Cursor;
use super::error::{SourceEnd, SyncError, ValueTooLarge};
use super::reads::{Reads, SourceReader};

/// The state of a source: from [`SourceHandle::status`].
///
/// ```
/// use kvwatch_etcd::source::SourceState;
/// use std::time::{Duration, Instant};
///
/// /// For a probe of the process: a new leader of etcd, or a restarted member, is no reason to fail.
/// fn is_ready(state: &SourceState) -> bool {
///     match state {
///         SourceState::Live { .. } => true,
///         SourceState::Away { since, .. } => since.elapsed() < Duration::from_secs(30),
///         _ => false,
///     }
/// }
///
/// let (since, error) = (Instant::now(), "Unavailable: connection refused".to_owned());
/// assert!(is_ready(&SourceState::Away { since, attempts: 1, error }));
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SourceState {
    /// The source is connected, and follows etcd.
    Live {
        /// The member that it watches.
        endpoint: String,
    },
    /// The source is not connected, or reads what it has missed. Watchers get nothing new meanwhile.
    Away {
        /// When this began.
        since: Instant,
        /// The number of consecutive errors. It restarts once a watch has stayed open for more than 30 seconds.
        attempts: u32,
        /// The last error.
        error: String,
    },
    /// The source has ended, or its driver was dropped.
    Ended(SourceEnd),
}

/// The state of a source and its counters, since the start.
///
/// ```no_run
/// # use kvwatch_etcd::source::SourceHandle;
/// # fn check(source: &SourceHandle) {
/// let status = source.status();
/// match status.fresh_as_of {
///     Some(moment) => println!("at most {} s behind etcd", moment.elapsed().as_secs()),
///     None => println!("not compared with etcd yet"),
/// }
/// println!("{} events, {} reconnects", status.received_events, status.reconnects);
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SourceStatus {
    /// The state.
    pub state: SourceState,
    /// etcd's id of the cluster.
    pub cluster_id: u64,
    /// How often the watch was opened again.
    pub reconnects: u64,
    /// How often watchers got a difference instead of single events: after a compaction, or after etcd's
    /// history was replaced, with [`OnDivergence::Resync`](super::OnDivergence::Resync).
    pub resyncs: u64,
    /// How often a hub ended because etcd's history was replaced.
    pub resets: u64,
    /// The events received from etcd. A change of this field, `received_bytes` or `fresh_as_of` wakes no waiter.
    pub received_events: u64,
    /// The bytes of their keys and values.
    pub received_bytes: u64,
    /// The last moment at which the hub had everything that etcd had committed. The source checks it at each
    /// [interval](super::EtcdSource::silence), so it is normally at most two intervals old.
    pub fresh_as_of: Option<Instant>,
    /// The values that do not fit into a message, by key. Watchers got a lag up to the revision of each, and
    /// mirrors that have the key stay as they were. [`EtcdSource::message_bytes`](super::EtcdSource::message_bytes)
    /// raises the limit. A key is listed until it is written or deleted again.
    ///
    /// With [`SourceCache::Keys`](super::SourceCache::Keys), these are only values that were put since the
    /// source was connected.
    pub left_out: Vec<ValueTooLarge>,
}

impl SourceStatus {
    pub(super) fn new(cluster_id: u64) -> Self {
        Self {
            cluster_id,
            state: SourceState::Away {
                since: Instant::now(),
                attempts: 0,
                error: "the watch is not open yet".to_owned(),
            },
            reconnects: 0,
            resyncs: 0,
            resets: 0,
            received_events: 0,
            received_bytes: 0,
            fresh_as_of: None,
            left_out: Vec::new(),
        }
    }
}

pub(super) struct Shared {
    pub(super) status: watch::Sender<SourceStatus>,
    /// Whether nothing can advance a quiet watch: the member ignores requests for the watch's revision, and the source has no
    /// *fence*, which is a key that it writes to force an event.
    pub(super) lacks_progress: watch::Sender<bool>,
    /// How long `sync` waits for such a watch before it fails.
    pub(super) silence: Duration,
    pub(super) source: Source,
    pub(super) reads: Arc<Reads>,
}

/// Shows what a source does, and ends it. Cheap to clone; it keeps nothing open.
#[derive(Clone)]
pub struct SourceHandle {
    pub(super) shared: Arc<Shared>,
    status: watch::Receiver<SourceStatus>,
    /// The hub that [`hub_changed`](Self::hub_changed) waits to replace.
    known: Hub,
}

impl SourceHandle {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            status: shared.status.subscribe(),
            known: shared.source.hub(),
            shared,
        }
    }

    /// This source as a [`Source`], for code that works with every kind of store.
    ///
    /// Its [proof](Source::proof), which consumers store, is the encoded [cursor](Self::cursor). The errors in its status are a
    /// `String` during an outage or a refusal, and a [`SourceEnd`] at the end. Those of its reader are a
    /// [`tonic::Status`].
    ///
    /// ```
    /// fn is_ready(etcd: &kvwatch_etcd::source::SourceHandle) -> bool {
    ///     etcd.source().status().is_live()
    /// }
    /// ```
    #[must_use]
    pub fn source(&self) -> Source {
        self.shared.source.clone()
    }

    /// The state now.
    #[must_use]
    pub fn status(&self) -> SourceStatus {
        self.status.borrow().clone()
    }

    /// Waits until the status is another one than at the last call on this handle, and returns it.
    ///
    /// Once the source has ended, nothing changes any more, and it waits for ever.
    ///
    /// Cancel safe: a change is not lost.
    ///
    /// ```no_run
    /// # use kvwatch_etcd::source::{SourceHandle, SourceState};
    /// # async fn log(mut source: SourceHandle) {
    /// loop {
    ///     let status = source.status_changed().await;
    ///     println!("{:?}", status.state);
    ///     if let SourceState::Ended(_) = status.state {
    ///         break;
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn status_changed(&mut self) -> SourceStatus {
        // The sender lives as long as this handle.
        let _ = self.status.changed().await;
        self.status.borrow_and_update().clone()
    }

    /// The hub. After etcd's history was replaced it is a new one, and the watchers of the old one have ended
    /// with [`SourceReset`](kvwatch::EndReason::SourceReset).
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.shared.source.hub()
    }

    /// Waits until there is another hub than the one that this handle knows, and returns it. A handle from
    /// [`connect`](super::EtcdSource::connect) knows the hub that came with it, and a clone the hub that the
    /// original knew. Once the source has ended, there is no new hub, and it waits for ever.
    ///
    /// Cancel safe: a change is not lost.
    ///
    /// ```no_run
    /// use kvwatch::{EndReason, RecvError, WatcherExt};
    /// use kvwatch_etcd::source::EtcdSource;
    ///
    /// # async fn follow() -> Result<(), Box<dyn std::error::Error>> {
    /// let source = EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/");
    /// let (hub, mut source, driver) = source.connect().await?;
    /// tokio::spawn(driver.run());
    /// let mut events = hub.watch("app/port")?;
    /// loop {
    ///     match events.recv_async().await {
    ///         Ok(event) => println!("{event:?}"),
    ///         Err(RecvError::Lagged(missed)) => println!("{missed}"),
    ///         Err(RecvError::Closed(EndReason::SourceReset)) => {
    ///             let hub = source.hub_changed().await;
    ///             events = hub.watch("app/port")?;
    ///         }
    ///         Err(ended) => return Err(ended.into()),
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn hub_changed(&mut self) -> Hub {
        self.shared.source.hub_after_async(&self.known).await;
        // The wait also returns when the source ends. No new hub can follow then.
        if self.hub().epoch() == self.known.epoch() {
            pending::<()>().await;
        }
        self.known = self.hub();
        self.known.clone()
    }

    /// Where the source stands, to go on there after a restart: see
    /// [`EtcdSource::resume`](super::EtcdSource::resume). It covers every event that a watcher of the hub has
    /// received. `None` until the watch was open for the first time.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        Cursor::from_bytes(&self.shared.source.proof()?).ok()
    }

    /// Waits until the hub has everything that etcd had committed when this was called, and returns that
    /// revision. A mirror that has applied it then shows what a linearizable read of etcd would.
    ///
    /// While etcd is away, or the driver does not run, it waits: there is no time limit.
    ///
    /// Concurrent callers share one read of etcd's revision. On an old cluster or behind `etcd grpc-proxy`, a range
    /// without writes needs a [`fence`](super::EtcdSource::fence). Without one, this fails there with
    /// [`NoProgress`](SyncError::NoProgress) after [10 seconds](super::EtcdSource::silence).
    ///
    /// Cancel safe: it only reads and waits.
    ///
    /// ```no_run
    /// # use kvwatch_etcd::source::SourceHandle;
    /// # use std::time::Duration;
    /// # async fn start(source: SourceHandle) -> Result<(), Box<dyn std::error::Error>> {
    /// // Another process has written `app/port`, and said so. This watch begins after that write.
    /// tokio::time::timeout(Duration::from_secs(5), source.sync()).await??;
    /// let watcher = source.hub().watch("app/port")?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`SyncError`].
    pub async fn sync(&self) -> Result<Revision, SyncError> {
        self.sync_hub(&self.hub()).await
    }

    /// [`sync`](Self::sync) for this hub.
    pub(super) async fn sync_hub(&self, hub: &Hub) -> Result<Revision, SyncError> {
        let published = hub.revision();
        let revision = self.shared.reads.revision().await;
        let wanted = revision.map_err(|status| SyncError::Etcd(Box::new(status)))?;
        if self.hub().epoch() != hub.epoch() || wanted < published {
            // etcd's history was replaced: the hub is new, or etcd went back and the driver has not noticed yet.
            // The old hub may have passed `wanted` with other events, so waiting for it would prove nothing.
            let reason = EndReason::SourceReset;
            return Err(SyncError::Hub(WaitError::Closed { wanted, reason }));
        }
        tokio::select! {
            biased;
            reached = hub.wait_for_async(wanted) => reached.map_err(SyncError::Hub)?,
            () = self.progress_timeout() => return Err(SyncError::NoProgress { wanted }),
        };
        Ok(wanted)
    }

    /// Returns once the watch has lacked progress responses for a whole `silence`.
    ///
    /// If the wanted revision changed only keys outside the range, such a watch may not reach it for minutes. The
    /// delay leaves time for events that are still on their way.
    async fn progress_timeout(&self) {
        let mut lacks_progress = self.shared.lacks_progress.subscribe();
        loop {
            // The sender lives as long as this handle.
            let _ = lacks_progress.wait_for(|lacks| *lacks).await;
            tokio::select! {
                biased;
                _ = lacks_progress.wait_for(|lacks| !lacks) => {}
                () = self.shared.reads.pause(self.shared.silence) => return,
            }
        }
    }

    /// Reads etcd for a [`Mirror`](kvwatch::Mirror) of the hub.
    ///
    /// ```no_run
    /// use kvwatch::{Mirror, Selector};
    /// use kvwatch_etcd::source::EtcdSource;
    ///
    /// # async fn mirror() -> Result<(), Box<dyn std::error::Error>> {
    /// let source = EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/");
    /// let (hub, source, driver) = source.connect().await?;
    /// tokio::spawn(driver.run());
    /// let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("app/"), source.snapshot())?;
    /// tokio::spawn(async move { driver.run_async().await });
    ///
    /// let view = mirror.wait_for_async(source.sync().await?).await?;
    /// println!("{:?}", view.get("app/port"));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn snapshot(&self) -> SourceReader {
        SourceReader {
            reads: Arc::clone(&self.shared.reads),
        }
    }

    /// Ends the source. Everything published is still delivered; then watchers end with
    /// [`ShutDown`](kvwatch::EndReason::ShutDown), and the driver returns [`SourceEnd::Closed`].
    ///
    /// ```no_run
    /// # use kvwatch_etcd::source::{EtcdSource, SourceEnd};
    /// # async fn stop(source: EtcdSource) -> Result<(), Box<dyn std::error::Error>> {
    /// let (_hub, source, driver) = source.connect().await?;
    /// let driving = tokio::spawn(driver.run());
    /// // Later, when the program is told to stop:
    /// source.close();
    /// assert_eq!(driving.await?, SourceEnd::Closed);
    /// # Ok(())
    /// # }
    /// ```
    pub fn close(&self) {
        self.shared.source.close();
    }
}

impl std::fmt::Debug for SourceHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SourceHandle")
            .field("status", &self.status())
            .finish_non_exhaustive()
    }
}
