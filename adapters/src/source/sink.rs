//! The follower's end of a followed store.

use std::any::Any;
use std::fmt::{self, Display};
use std::hash::{BuildHasher as _, RandomState};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{mem, thread};

use bytes::Bytes;

use super::freshness::Freshness;
use super::handle::Source;
use super::reader::SourceReader;
use super::shared::{LAYER_TARGET, Observed, Shared, SourceState};
use super::status::{SourceError, Status};
use crate::mirror::{Snapshot, SnapshotReader, SnapshotRequest};
use crate::thread_waker::{block_until, deadline_after, race};
use crate::{Backoff, Change, EndReason, Hub, PublishError, PublishErrorKind, Publisher, Revision};

/// A source that stays live for this long starts its backoff anew.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// What a follower has read from its store. Pass it to [`Sink::apply`].
#[derive(Debug)]
#[non_exhaustive]
pub enum Update {
    /// Whole transactions, with rising revisions. One without changes only advances the hub.
    Transactions(Vec<(Revision, Vec<Change>)>),
    /// The difference between the published state and the state at this revision. See [`Publisher::resync`].
    ///
    /// Watchers get a healing lag for the revisions that this update skips. If it skips none, it is an ordinary
    /// transaction.
    Resync(Revision, Vec<Change>),
    /// The changes up to this revision are unknown. See [`Publisher::lost`].
    Lost(Revision),
    /// The store was restored or replaced. The hub ends, and the source is stale.
    Reset,
    /// The publisher of the next hub. A hub that still runs is reset first.
    Start(Box<Publisher>),
}

/// The follower's end of a [`Source`]. It owns the publisher, the status and the backoff.
///
/// Dropping it ends the source: watchers get what was published, and end.
///
/// ```
/// use kvwatch::source::{Freshness, Sink, Update};
/// # use std::{io, time::Duration};
///
/// fn follow(mut sink: Sink, mut read: impl FnMut() -> io::Result<Update>) {
///     let mut delay = Duration::ZERO;
///     while !sink.wait(delay) {
///         let noted = Freshness::now();
///         delay = match read().map(|update| sink.apply(update)) {
///             Ok(Ok(())) => {
///                 sink.fresh(noted);
///                 sink.live();
///                 Duration::ZERO
///             }
///             Ok(Err(refused)) => return sink.end(refused),
///             Err(outage) => sink.failed(outage),
///         };
///     }
/// }
/// ```
#[must_use = "dropping a sink ends its source"]
pub struct Sink {
    source: Source,
    /// `None` between a reset and the next start.
    publisher: Option<Publisher>,
    retries: Retries,
    /// Whether the log has said that the source is not live.
    has_warned: bool,
}

impl Sink {
    /// Starts a source on this publisher's hub. It is stale until the first call of [`live`](Self::live).
    ///
    /// A source reports its own gaps, so the sink turns on [sparse revisions](crate::Builder::sparse_revisions) for
    /// each of its publishers.
    pub fn new(mut publisher: Publisher) -> Self {
        publisher.declare_sparse_store_revisions();
        let mut sink = Self::without_publisher(publisher.hub());
        sink.publisher = Some(publisher);
        sink
    }

    fn without_publisher(hub: Hub) -> Self {
        let no_state = |_: SnapshotRequest| Err::<Snapshot, _>("the source has no state to read");
        let shared = Shared::new(hub, SourceReader::new(no_state));
        Self {
            source: Source { shared },
            publisher: None,
            retries: Retries::default(),
            has_warned: false,
        }
    }

    /// Sets the delays that [`failed`](Self::failed) returns. Default: from 100 ms to 30 seconds.
    ///
    /// ```
    /// # use kvwatch::{Backoff, Builder, source::Sink};
    /// # use std::time::Duration;
    /// # let (publisher, _) = Builder::new().spawn()?;
    /// let second = Duration::from_secs(1);
    /// let mut sink = Sink::new(publisher).backoff(Backoff::new(second, 60 * second));
    /// assert!(sink.failed("connection refused") <= second);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn backoff(mut self, backoff: Backoff) -> Self {
        self.retries.backoff = backoff;
        self
    }

    /// Sets the reader for mirrors, which clone it for each read. Without one, their reads fail.
    ///
    /// If the store was restored or replaced since the current hub started, the reader must fail instead of returning
    /// the new state.
    ///
    /// The reader may hold a clone of the [`Source`] without leaking it, because dropping the sink removes the reader
    /// from the source. Mirrors that start after that get a reader that always fails.
    ///
    /// ```
    /// # use kvwatch::mirror::{Snapshot, SnapshotRequest};
    /// # use kvwatch::{Builder, source::Sink};
    /// # use std::sync::{Arc, Mutex};
    /// # let (publisher, _) = Builder::new().spawn()?;
    /// // The follower updates this copy before it publishes.
    /// let state = Arc::new(Mutex::new(Snapshot::at(0)));
    /// let read = move |_: SnapshotRequest| Ok::<_, String>(state.lock().unwrap().clone());
    /// let sink = Sink::new(publisher).reader(read);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn reader<R>(self, reader: R) -> Self
    where
        R: SnapshotReader<Error: Send + Sync> + Clone + Send + Sync + 'static,
    {
        self.state()
            .set(|state| &mut state.reader, SourceReader::new(reader));
        self
    }

    /// The consumers' end.
    #[must_use]
    pub fn source(&self) -> Source {
        self.source.clone()
    }

    /// The current publisher, for what no [`Update`] covers. `None` between a reset and the next start.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// sink.apply(Update::Lost(7))?;
    /// assert_eq!(sink.publisher().unwrap().revision(), 7);
    /// sink.apply(Update::Reset)?;
    /// assert!(sink.publisher().is_none());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn publisher(&mut self) -> Option<&mut Publisher> {
        self.publisher.as_mut()
    }

    /// Publishes an update. Blocks while the publisher's queue is full.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// let mut watcher = source.hub().watch("port")?;
    /// // Revisions 1 to 8 were missed, and have only changed the port.
    /// sink.apply(Update::Resync(9, vec![Change::put("port", "81")]))?;
    /// assert!(matches!(watcher.recv(), Err(kvwatch::RecvError::Lagged(lag)) if lag.heals));
    /// assert_eq!(watcher.recv()?.revision(), 9);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The publisher's errors, and [`Closed`](PublishErrorKind::Closed) between a reset and the next start.
    pub fn apply(&mut self, update: Update) -> Result<(), PublishErrorKind> {
        self.retries.has_reloaded |= !matches!(update, Update::Transactions(_));
        match update {
            Update::Transactions(all) => done(self.running()?.publish_transactions(all)),
            Update::Resync(at, changes) => done(self.running()?.resync(at, changes)),
            Update::Lost(upto) => done(self.running()?.lost(upto)),
            Update::Reset => {
                self.reset();
                Ok(())
            }
            Update::Start(mut publisher) => {
                publisher.declare_sparse_store_revisions();
                self.reset();
                self.state().set(|state| &mut state.origin, None);
                self.source.shared.set_hub(publisher.hub());
                self.publisher = Some(*publisher);
                Ok(())
            }
        }
    }

    /// The async version of [`apply`](Self::apply). If the future is dropped, nothing is published. Watchers get a lag if
    /// a later update skips its revisions.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Update};
    /// use futures::{Stream, StreamExt};
    ///
    /// async fn follow(mut sink: Sink, updates: impl Stream<Item = Update>) {
    ///     let mut updates = std::pin::pin!(updates.take_until(sink.closed()));
    ///     while let Some(update) = updates.next().await {
    ///         match sink.apply_async(update).await {
    ///             Ok(()) => sink.live(),
    ///             Err(error) => return sink.end(error),
    ///         }
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    pub fn apply_async(
        &mut self,
        update: Update,
    ) -> impl Future<Output = Result<(), PublishErrorKind>> {
        enum Pending<'a, T, R> {
            Transactions(T),
            Resync(R),
            NeverWaits(&'a mut Sink, Update),
        }
        self.retries.has_reloaded |= !matches!(update, Update::Transactions(_));
        // The publish is created now, so that it notes its revisions even if `select!` drops it before the first poll.
        let pending = match update {
            Update::Transactions(all) => {
                let publisher = self.running();
                Pending::Transactions(publisher.map(|open| open.publish_transactions_async(all)))
            }
            Update::Resync(at, changes) => {
                Pending::Resync(self.running().map(|open| open.resync_async(at, changes)))
            }
            other => Pending::NeverWaits(self, other),
        };
        async move {
            match pending {
                Pending::Transactions(publish) => done(publish?.await),
                Pending::Resync(publish) => done(publish?.await),
                Pending::NeverWaits(sink, update) => sink.apply(update),
            }
        }
    }

    fn running(&mut self) -> Result<&mut Publisher, PublishErrorKind> {
        let reset = PublishErrorKind::Closed(EndReason::SourceReset);
        self.publisher.as_mut().ok_or(reset)
    }

    fn reset(&mut self) {
        self.retries.has_reloaded = true;
        let Some(publisher) = self.publisher.take() else {
            return;
        };
        tracing::warn!(target: LAYER_TARGET, "the store was restored or replaced: watchers end");
        // A watcher that ends finds the reason in the status.
        let status = self.source.status();
        if self.retries.interrupt() || status.is_behind() {
            let error = SourceError::new("the store was restored or replaced");
            self.set_status(status.stale(error));
        }
        publisher.start_reset();
    }

    /// Sets the resume token that [`Source::proof`] returns: the bytes that a later run needs in order to resume. Call
    /// it before publishing the events that the token covers. It does not affect [freshness](Self::fresh).
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// sink.prove("cursor 7".into());
    /// sink.apply(Update::Transactions(vec![(7, vec![Change::delete("port")])]))?;
    /// assert_eq!(source.proof().unwrap(), "cursor 7");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn prove(&self, proof: Bytes) {
        let old = self.source.shared.resume_token.lock().replace(proof);
        drop(old);
    }

    /// Renews the source's freshness with a proof that the hub has every commit from before the noted time. It is cheap.
    ///
    /// From now on, a live source turns stale whenever its last proof is older than that proof's
    /// [`stale_after`](Freshness::stale_after). If the store cannot give a proof, pass `None`: the source then has no
    /// age.
    ///
    /// A proof does not end an outage, so call [`live`](Self::live) after it. Between an [`Update::Reset`] and the
    /// next [`Update::Start`], this call has no effect.
    ///
    /// ```
    /// # use kvwatch::source::{Freshness, Sink, Update};
    /// # let mut sink = Sink::new(kvwatch::Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// sink.fresh(Freshness::now().earlier(std::time::Duration::from_secs(60)));
    /// sink.live();
    /// assert!(source.status().is_behind());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn fresh(&mut self, noted: impl Into<Option<Freshness>>) {
        if let Some(revision) = self.running_revision() {
            self.source.shared.set_freshness(revision, noted.into());
        }
    }

    /// The revision of the hub, unless the source is between two hubs.
    fn running_revision(&self) -> Option<Revision> {
        if let Some(publisher) = &self.publisher {
            return Some(publisher.revision());
        }
        let hub = self.source.hub();
        let is_running = self.source.origin().is_some() && hub.end_reason().is_none();
        is_running.then(|| hub.revision())
    }

    /// Reports that the source follows its store, and has caught up. It is cheap to call again.
    ///
    /// Without a [proof](Self::fresh), the source stays live until the follower reports a problem, even if the
    /// follower is stuck. Between an [`Update::Reset`] and the next [`Update::Start`], this call has no effect.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// assert!(!source.status().is_live());
    /// sink.live();
    /// assert_eq!(source.status(), Status::Live);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn live(&mut self) {
        if self.retries.live_since.is_none() && self.running_revision().is_some() {
            self.retries.live_since = Some(Instant::now());
            self.source.shared.set_live();
            if mem::take(&mut self.has_warned) && self.source.status().is_live() {
                tracing::info!("the source is live again");
            }
        }
    }

    /// Reports an outage, and returns the delay before the next attempt. A refused source stays refused.
    ///
    /// The delay doubles with each failure. It starts over once the source has been live for a second, or once an
    /// attempt has published new revisions with only [`Update::Transactions`]. Each delay is shortened by up to half
    /// at random, so that the followers of a restarted store do not all reconnect at once.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// let delay = sink.failed("connection refused");
    /// assert_eq!(source.status().to_string(), "stale: connection refused");
    /// let is_closed = sink.wait(delay);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn failed(&mut self, error: impl Display + Send + Sync + 'static) -> Duration {
        let is_from_other_source = is_from_other_source(&error);
        let status = match self.source.status() {
            // An outage does not give the permission back.
            refused @ Status::Refused { .. } => refused,
            status => status.stale(SourceError::new(error)),
        };
        self.fail(status, is_from_other_source)
    }

    /// Reports that the store responds, but that the source is not current yet. The source becomes stale, even if it
    /// was refused before.
    ///
    /// This does not count as a failure for the backoff. Pass [`Behind`](super::Behind) as the reason if nothing has
    /// failed and the source is only late.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// sink.refused("wrong password");
    /// sink.behind("reading the tables");
    /// assert_eq!(source.status().to_string(), "stale: reading the tables");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn behind(&mut self, reason: impl Display + Send + Sync + 'static) {
        let is_from_other_source = is_from_other_source(&reason);
        let status = self.source.status().stale(SourceError::new(reason));
        self.report(status, is_from_other_source);
    }

    /// Reports that the store itself refuses the follower. Returns a delay, like [`failed`](Self::failed).
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// sink.refused("wrong password");
    /// sink.failed("connection refused");
    /// assert_eq!(source.status().to_string(), "refused: wrong password");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn refused(&mut self, error: impl Display + Send + Sync + 'static) -> Duration {
        let is_from_other_source = is_from_other_source(&error);
        let (since, error) = (self.source.status().since(), SourceError::new(error));
        self.fail(Status::Refused { since, error }, is_from_other_source)
    }

    fn fail(&mut self, status: Status, is_from_other_source: bool) -> Duration {
        self.report(status, is_from_other_source);
        self.retries.fail(self.source.hub().revision())
    }

    fn report(&mut self, status: Status, is_from_other_source: bool) {
        if status != self.source.status() {
            if is_from_other_source || status.is_behind() {
                tracing::warn!(target: LAYER_TARGET, "the source is {status}");
            } else {
                tracing::warn!("the source is {status}");
            }
            self.has_warned = true;
        }
        self.show(status);
    }

    /// Sets a status that is not live.
    fn show(&mut self, status: Status) {
        self.retries.interrupt();
        if self.state().read(|state| state.status != status) {
            self.set_status(status);
        }
    }

    /// Ends the source because of an error that no retry fixes.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// sink.end("the tables are too large");
    /// assert_eq!(source.status().to_string(), "ended: the tables are too large");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn end(self, error: impl Display + Send + Sync + 'static) {
        tracing::error!(target: LAYER_TARGET, %error, "the source has ended");
        let error = Some(SourceError::new(error));
        self.set_status(Status::Ended { error });
    }

    /// Blocks for `timeout`, or until a consumer [closes](Source::close) the source. Returns whether it is closed.
    ///
    /// ```
    /// # use kvwatch::source::{Sink, Status, Update};
    /// # use kvwatch::{Builder, Change};
    /// # let mut sink = Sink::new(Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// assert!(!sink.wait(std::time::Duration::ZERO));
    /// source.close();
    /// assert!(sink.wait(std::time::Duration::MAX));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn wait(&self, timeout: Duration) -> bool {
        let mut closed = pin!(self.closed());
        block_until(deadline_after(timeout), |cx| closed.as_mut().poll(cx)).is_some()
    }

    /// Waits until a consumer [closes](Source::close) the source. The future does not borrow the sink.
    ///
    /// Cancel safe: it only waits.
    pub fn closed(&self) -> impl Future<Output = ()> + Send + Sync + use<> {
        let source = self.source();
        async move {
            let state = &source.shared.state;
            state.wait(|state| state.is_closed.then_some(())).await;
        }
    }

    fn state(&self) -> &Observed<SourceState> {
        &self.source.shared.state
    }

    fn set_status(&self, status: Status) {
        self.state().set(|state| &mut state.status, status);
    }
}

// A source that opens other sources, one after the other, and shows their hubs.
impl Sink {
    /// Starts a source that exposes the hub of another source, its *origin*, and can later switch to a new origin.
    /// Dropping the sink closes the current origin.
    ///
    /// Use it to open a store again, for example with new credentials, while consumers keep one handle. Their
    /// watchers end when an origin ends. [`hub_after`](Source::hub_after) and mirrors then continue with the next
    /// origin.
    ///
    /// ```
    /// use kvwatch::source::{Sink, Source};
    ///
    /// async fn keep_open(mut sink: Sink, open: impl AsyncFn() -> std::io::Result<Source>) {
    ///     let closed = sink.closed();
    ///     let reopening = async {
    ///         loop {
    ///             sink.forward().await;
    ///             match open().await {
    ///                 Ok(next) => sink.adopt(&next),
    ///                 Err(error) => tokio::time::sleep(sink.failed(error)).await,
    ///             }
    ///         }
    ///     };
    ///     // Returning drops the sink, which ends the source with the reason of `close_with`.
    ///     tokio::select! {
    ///         biased;
    ///         () = closed => {}
    ///         () = reopening => {}
    ///     }
    /// }
    /// # use futures::FutureExt as _;
    /// # // Closes the source while it forwards, and while it waits for the next origin.
    /// # for is_opening in [false, true] {
    /// #     let mut origin = Sink::new(kvwatch::Builder::new().spawn()?.0);
    /// #     origin.live();
    /// #     let sink = Sink::from_origin(&origin.source());
    /// #     let source = sink.source();
    /// #     if is_opening {
    /// #         drop(origin);
    /// #         futures::executor::block_on(source.hub().ended());
    /// #     }
    /// #     let mut running = Box::pin(keep_open(sink, std::future::pending));
    /// #     assert!(running.as_mut().now_or_never().is_none());
    /// #     source.close_with("revoked");
    /// #     running.as_mut().now_or_never();
    /// #     assert_eq!(source.status().to_string(), "ended: revoked");
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn from_origin(origin: &Source) -> Self {
        let mut sink = Self::without_publisher(origin.hub());
        sink.adopt(origin);
        sink
    }

    /// Switches to a new origin, and takes over its hub, its reader, its freshness, its
    /// [resume token](Source::proof) and its status. End the previous origin's hub first.
    ///
    /// ```
    /// # use kvwatch::{Builder, source::Sink};
    /// # let (first, second) = (Sink::new(Builder::new().spawn()?.0), Sink::new(Builder::new().spawn()?.0));
    /// let mut sink = Sink::from_origin(&first.source());
    /// drop(first);
    /// sink.adopt(&second.source());
    /// assert_eq!(sink.source().hub().epoch(), second.source().hub().epoch());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn adopt(&mut self, origin: &Source) {
        self.reset();
        let shared = Some(Arc::clone(&origin.shared));
        self.state().set(|state| &mut state.origin, shared);
        // A mirror that finds the new hub must find its reader.
        self.state().set(|state| &mut state.reader, origin.reader());
        self.source().shared.set_hub(origin.hub());
        self.copy_status(origin);
    }

    /// Copies the origin's status and freshness to this source, until the origin's hub ends. The source is not live
    /// afterwards. Without an origin, it returns at once.
    ///
    /// It does not return when a consumer closes the source. Wait for [`closed`](Self::closed) at the same time, as
    /// the example of [`from_origin`](Self::from_origin) does.
    ///
    /// Cancel safe. While this future is not polled, the source gets no new proofs of freshness, so its age grows.
    pub async fn forward(&mut self) {
        let source = self.source();
        let Some(origin) = source.origin() else {
            return;
        };
        let hub = source.hub();
        while hub.end_reason().is_none() {
            let freshness = origin.freshness();
            let status = self.copy_status(&origin);
            let changed = race(
                origin.status_after_async(&status),
                origin.freshness_after_async(freshness),
            );
            race(hub.ended(), changed).await;
        }
        let status = source.status();
        if status.is_live() || status.is_behind() {
            self.show(status.stale(SourceError::new("the source is being opened again")));
        }
    }

    /// Copies the origin's freshness and status, and returns that status. The origin has logged it already.
    fn copy_status(&mut self, origin: &Source) -> Status {
        // A follower gives its proof before it reports that it is live.
        let status = origin.status();
        self.fresh(origin.freshness());
        match &status {
            Status::Live => self.live(),
            Status::Stale { error, .. } => self.show(self.source().status().stale(error.clone())),
            Status::Refused { .. } => self.show(status.clone()),
            Status::Ended { .. } => {}
        }
        status
    }
}

/// Whether the error comes from the status of another source.
fn is_from_other_source(error: &dyn Any) -> bool {
    error.is::<SourceError>()
}

fn done<T, I>(published: Result<T, PublishError<I>>) -> Result<(), PublishErrorKind> {
    published.map(drop).map_err(|refused| refused.kind())
}

/// The publisher is dropped afterwards, so a watcher that ends finds the final status.
impl Drop for Sink {
    fn drop(&mut self) {
        // Closing a source may cancel its publish. That is no loss to report: the store outlives the source anyway.
        if let Some(publisher) = &mut self.publisher {
            publisher.forget_commits();
        }
        let status = self.source.status();
        if !status.has_ended() {
            let error = match status {
                Status::Refused { error, .. } => Some(error),
                _ => thread::panicking().then(|| SourceError::new("the follower has panicked")),
            };
            let error = self
                .state()
                .read(|state| state.close_reason.clone())
                .or(error);
            self.set_status(Status::Ended { error });
        }
        if let Some(origin) = self.source.origin() {
            origin.close();
        }
        let ended = |_: SnapshotRequest| Err::<Snapshot, _>("the source has ended");
        self.state()
            .set(|state| &mut state.reader, SourceReader::new(ended));
    }
}

impl fmt::Debug for Sink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sink").field(&self.source).finish()
    }
}

/// The delay before a follower's next attempt.
#[derive(Default)]
struct Retries {
    backoff: Backoff,
    /// `None` while the follower does not report that it is live.
    live_since: Option<Instant>,
    /// Whether this attempt has skipped changes. The next one may have to repeat its work, so it is no progress.
    has_reloaded: bool,
    failures: u32,
    /// The hub's revision at the last failure.
    failed_at: Revision,
}

impl Retries {
    /// Notes that the source is not live. Returns whether it was.
    fn interrupt(&mut self) -> bool {
        let live_since = self.live_since.take();
        if live_since.is_some_and(|since| since.elapsed() >= STABLE_AFTER) {
            self.failures = 0;
        }
        live_since.is_some()
    }

    /// Counts a failure at this revision of the hub, and returns the delay with its jitter.
    fn fail(&mut self, revision: Revision) -> Duration {
        let has_advanced = mem::replace(&mut self.failed_at, revision) != revision;
        let has_reloaded = mem::take(&mut self.has_reloaded);
        if has_advanced && !has_reloaded {
            self.failures = 0;
        }
        self.failures = self.failures.saturating_add(1);
        let part = RandomState::new().hash_one(()) as u32 % 33;
        self.backoff.delay(self.failures) / 64 * (32 + part)
    }
}
