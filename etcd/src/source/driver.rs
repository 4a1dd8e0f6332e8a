//! The driver: the loop that keeps a source's hub up to date.
//!
//! Each round takes one step of the [`Session`], which talks to etcd. Its *machine* turns the result into updates, and
//! the driver applies those to the [`Sink`], which publishes them to the hub. For example, when a put arrives, the driver
//! saves the new cursor, updates the status, publishes the event, and then reports how fresh the hub is.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use kvwatch::source::{Sink, Update};
use kvwatch::{EndReason, Hub, PublishErrorKind};
use tokio::sync::watch;
use tonic::{Code, Status};
use tracing::Instrument;

use super::cursor::Cursor;
use super::error::{ConnectError, OnDivergence, SourceEnd};
use super::handle::{Shared, SourceHandle, SourceState, SourceStatus};
use super::machine::Begin;
use super::members::Members;
use super::options::EtcdSource;
use super::reads::SourceReader;
use super::session::{Session, StepError};
use crate::keys::KeyRange;

/// Keeps the hub of a source up to date while it runs: from [`EtcdSource::connect`].
///
/// - If the driver does not run, watchers get nothing new. It continues where it was when it runs again.
/// - If the driver is dropped, watchers receive everything that was published, and end with
///   [`ShutDown`](EndReason::ShutDown).
/// - If etcd is away, the driver tries again until it is back. [`SourceHandle::status`] shows the error.
///
/// ```no_run
/// # use kvwatch::Hub;
/// # use kvwatch_etcd::source::{ConnectError, EtcdSource};
/// # async fn serve(hub: Hub) {}
/// # async fn run() -> Result<(), ConnectError> {
/// let source = EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/");
/// let (hub, _source, driver) = source.connect().await?;
/// // In the program's own task. The driver is dropped when `serve` returns.
/// tokio::select! {
///     end = driver.run() => eprintln!("{end}"),
///     () = serve(hub) => {}
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "a source follows etcd only while its driver runs"]
pub struct SourceDriver {
    session: Session,
    shared: Arc<Shared>,
    // Dropped before the sink, so that a watcher that ends finds the final state.
    _end: EndOnDrop,
    sink: Sink,
}

impl EtcdSource {
    /// Connects to a member, and returns a hub that follows etcd while the driver runs.
    ///
    /// The hub starts at etcd's current revision, less the [backfill](Self::backfill). This starts one
    /// thread, as [`Builder::spawn`](kvwatch::Builder::spawn) does.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// use kvwatch_etcd::source::{ConnectError, EtcdSource};
    ///
    /// # async fn start() -> Result<(), ConnectError> {
    /// // The cluster may start later than this program.
    /// let (hub, source, driver) = loop {
    ///     match EtcdSource::to(["http://127.0.0.1:2379"]).prefix("app/").connect().await {
    ///         Err(ConnectError::Failed { status, .. }) => eprintln!("{status}"),
    ///         connected => break connected?,
    ///     }
    ///     tokio::time::sleep(Duration::from_secs(1)).await;
    /// };
    /// tokio::spawn(driver.run());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ConnectError`]. Each member was tried once.
    pub async fn connect(self) -> Result<(Hub, SourceHandle, SourceDriver), ConnectError> {
        let range = self.range.clone().filter(|range| !range.is_empty());
        let range = range.ok_or(ConnectError::NoRange)?;
        if self.cannot_audit() {
            return Err(ConnectError::NothingToAudit);
        }
        if let Some(fence) = &self.fence
            && !range.contains(fence)
        {
            let key = fence.clone();
            return Err(ConnectError::FenceOutside { key });
        }
        let members = Members::new(&self)?;
        SourceDriver::connect(self, range, members).await
    }
}

impl SourceDriver {
    async fn connect(
        options: EtcdSource,
        range: KeyRange,
        members: Members,
    ) -> Result<(Hub, SourceHandle, Self), ConnectError> {
        let mut session = Session::new(options, range, members);
        let revision = session.read_keys().await?;
        let publisher = session.start_engine(revision);
        let reads = Arc::new(session.reads());
        let reader = SourceReader {
            reads: Arc::clone(&reads),
        };
        let sink = Sink::new(publisher.map_err(ConnectError::Build)?).reader(reader);
        let shared = Arc::new(Shared {
            status: watch::Sender::new(SourceStatus::new(session.machine.cluster_id())),
            lacks_progress: watch::Sender::new(false),
            silence: session.options.silence,
            source: sink.source(),
            reads,
        });
        let handle = SourceHandle::new(Arc::clone(&shared));
        let mut driver = Self {
            session,
            _end: EndOnDrop(Arc::clone(&shared)),
            shared,
            sink,
        };
        driver.report_left_out();
        Ok((handle.hub(), handle, driver))
    }

    /// Follows etcd until the source is closed. It needs a tokio runtime.
    ///
    /// What it logs is within the span `etcd_source`.
    pub async fn run(mut self) -> SourceEnd {
        let span = tracing::info_span!("etcd_source", keys = ?self.session.range);
        let end = tokio::select! {
            biased;
            () = self.sink.closed() => SourceEnd::Closed,
            end = self.follow().instrument(span) => end,
        };
        let state = SourceState::Ended(end.clone());
        self.shared.status.send_modify(|it| it.state = state);
        if let SourceEnd::Diverged(_) = end {
            let _never_fails = self.sink.apply(Update::Reset);
        }
        if end != SourceEnd::Closed {
            self.sink.end(end.clone());
        }
        end
    }

    async fn follow(&mut self) -> SourceEnd {
        loop {
            self.report_lack_of_progress();
            let outcome = self.session.step(self.sink.publisher()).await;
            // The cursor and the status are updated before the events are published. A program that receives an
            // event then finds a cursor that covers it, and a status that is at least as new.
            self.save_cursor();
            self.report_metrics();
            self.report_left_out();
            if outcome.is_ok() {
                self.report_live();
            }
            // A step that fails may have received valid events first, so updates are applied in any case.
            if let Err(end) = self.apply_updates().await {
                return end;
            }
            self.session.share_values();
            match outcome {
                // The source is still connecting or listing, so it has no freshness to report.
                Ok(()) if self.session.live_since.is_none() || !self.session.machine.is_live() => {}
                Ok(()) => self.session.report(&mut self.sink),
                Err(StepError::Engine(reason)) => return SourceEnd::Engine(reason),
                Err(StepError::Etcd(status)) => {
                    if let Some(reason) = self.session.failed(&status) {
                        return SourceEnd::Refused { reason };
                    }
                    self.report_away(&status);
                }
            }
        }
    }

    /// Applies the machine's updates to the sink. If etcd's history was replaced, ends the hub, and starts a new
    /// hub once the machine has read the new keys.
    async fn apply_updates(&mut self) -> Result<(), SourceEnd> {
        for update in self.session.machine.take_updates() {
            if let Update::Resync(revision, _) | Update::Lost(revision) = update {
                let heals = matches!(update, Update::Resync(..));
                tracing::warn!(revision, heals, "watchers miss events of etcd");
                self.shared.status.send_modify(|status| status.resyncs += 1);
            }
            self.apply(update).await?;
        }
        if let Some(divergence) = self.session.machine.divergence.take() {
            tracing::error!(%divergence, "etcd's history was replaced: watchers end");
            self.shared.status.send_modify(|status| status.resets += 1);
            self.session.history_replaced();
            if self.session.options.on_divergence == OnDivergence::End {
                return Err(SourceEnd::Diverged(divergence));
            }
            self.apply(Update::Reset).await?;
        }
        if let Some(revision) = self.session.machine.start.take() {
            let publisher = self.session.start_engine(revision).map_err(|error| {
                tracing::error!(%error, "no engine for etcd's new history");
                SourceEnd::Engine(EndReason::Failed)
            })?;
            self.apply(Update::Start(Box::new(publisher))).await?;
        }
        Ok(())
    }

    async fn apply(&mut self, update: Update) -> Result<(), SourceEnd> {
        self.sink.apply_async(update).await.map_err(|refused| {
            tracing::error!(%refused, "the engine refuses etcd's events");
            SourceEnd::Engine(match refused {
                PublishErrorKind::Closed(reason) => reason,
                _ => EndReason::Failed,
            })
        })
    }

    /// Stores the cursor in the sink, where [`SourceHandle::cursor`] reads it.
    fn save_cursor(&self) {
        let Some(position) = self.session.machine.position() else {
            return;
        };
        let epoch = self.shared.source.hub().epoch();
        let cursor = match self.session.options.begin {
            // A resumed hub begins at the lowest bookmark. Until it has caught up, only the earlier cursor
            // covers the bookmarks of the other consumers.
            Begin::Resume { earlier, .. }
                if earlier.epoch == epoch && earlier.position.revision > position.revision =>
            {
                earlier
            }
            _ => Cursor { epoch, position },
        };
        self.sink.prove(Bytes::copy_from_slice(&cursor.to_bytes()));
    }

    /// Updates the counters in the status. They change with every event, so this wakes no waiting task.
    fn report_metrics(&self) {
        let (fresh_as_of, received) = (self.session.fresh_as_of, self.session.received);
        self.shared.status.send_if_modified(|status| {
            status.cluster_id = self.session.machine.cluster_id();
            status.fresh_as_of = fresh_as_of;
            (status.received_events, status.received_bytes) = received;
            false
        });
    }

    fn report_lack_of_progress(&self) {
        let lacks_progress = self.session.lacks_progress();
        if *self.shared.lacks_progress.borrow() != lacks_progress {
            self.shared.lacks_progress.send_replace(lacks_progress);
        }
    }

    /// Lists the values that exceed `message_bytes` in the status, and logs each new entry.
    fn report_left_out(&mut self) {
        let Some(left_out) = self.session.machine.take_left_out() else {
            return;
        };
        self.shared.status.send_modify(|status| {
            for error in left_out.iter().filter(|it| !status.left_out.contains(it)) {
                tracing::error!(%error, "a value is left out");
            }
            status.left_out = left_out;
        });
    }

    /// Marks the source as live, once per connection or new history.
    fn report_live(&mut self) {
        if !self.session.machine.is_live() || self.session.live_since.is_some() {
            return;
        }
        self.session.live_since = Some(Instant::now());
        self.session.share_connection();
        let (endpoint, revision) = (self.session.members.name(), self.session.machine.cursor());
        tracing::info!(endpoint, revision, "the source follows etcd");
        self.shared.status.send_modify(|status| {
            if self.session.was_live {
                status.reconnects += 1;
            }
            status.state = SourceState::Live {
                endpoint: self.session.members.name().to_owned(),
            };
        });
        self.session.was_live = true;
    }

    /// Shows a failure in the status. Repeated failures keep the start time of the outage.
    fn report_away(&mut self, status: &Status) {
        let error = format!("{:?}: {}", status.code(), status.message());
        // The sink's suggested delay is unused, because the session applies `EtcdSource::backoff` itself.
        let _delay = match status.code() {
            Code::InvalidArgument | Code::PermissionDenied | Code::Unauthenticated => {
                self.sink.refused(error.clone())
            }
            _ => self.sink.failed(error.clone()),
        };
        let attempts = self.session.failures;
        self.shared.status.send_modify(|status| {
            let since = match status.state {
                SourceState::Away { since, .. } => since,
                _ => Instant::now(),
            };
            status.state = SourceState::Away {
                since,
                attempts,
                error,
            };
        });
    }
}

/// Marks the source as closed, unless it has ended otherwise.
struct EndOnDrop(Arc<Shared>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.status.send_modify(|status| {
            if !matches!(status.state, SourceState::Ended(_)) {
                status.state = SourceState::Ended(SourceEnd::Closed);
            }
        });
    }
}

impl std::fmt::Debug for SourceDriver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SourceDriver")
            .field("status", &*self.shared.status.borrow())
            .finish_non_exhaustive()
    }
}
