//! A source that opens other sources, one after the other, and shows their hubs.

use std::sync::Arc;

use super::handle::Source;
use super::sink::Sink;
use super::status::{SourceError, Status};
use crate::thread_waker::race;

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

    /// Switches to a new origin, and takes over its hub, its reader, its freshness, its [`proof`](Source::proof) and
    /// its status. End the previous origin's hub first.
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
        self.pass_on(origin);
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
            let status = self.pass_on(&origin);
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

    /// Returns the origin's status. The origin has logged it already.
    fn pass_on(&mut self, origin: &Source) -> Status {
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
