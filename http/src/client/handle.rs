//! The handle of a connected client.

use std::fmt;
use std::sync::Arc;

use kvwatch::mirror::MirrorDriver;
use kvwatch::source::{Source, Status};
use kvwatch::{Hub, Mirror, Selector, WatchError};
use tokio::sync::Notify;

use super::error::ClientError;
use super::reader::StateReader;
use super::shared::Shared;

/// A local [`Hub`] that follows a server: from [`HttpSource`](crate::HttpSource).
///
/// The hub has the server's revisions and epochs, so bookmarks are valid on both sides.
///
/// | when | watchers |
/// | --- | --- |
/// | the connection fails, or the server restarts with its history | continue once the client has reconnected |
/// | the server no longer has changes that the client missed | get a lag, and mirrors read the state again |
/// | the server's store was restored or replaced, or keeps no [`Lineage`](kvwatch::Lineage) across a restart | end with [`SourceReset`](kvwatch::EndReason::SourceReset). [`hub_after`](Self::hub_after) returns the next hub |
/// | the client is closed or dropped | get what has arrived, and end with [`ShutDown`](kvwatch::EndReason::ShutDown) |
///
/// A slow watcher delays neither the client nor the server. It catches up from the local history.
#[must_use = "a client that is dropped is closed"]
pub struct Client {
    pub(super) shared: Arc<Shared>,
    pub(super) stop: Stop,
}

/// Ends the client's thread when it is dropped.
#[derive(Default)]
pub(super) struct Stop(pub(super) Arc<Notify>);

impl Drop for Stop {
    fn drop(&mut self) {
        self.0.notify_one();
    }
}

impl Client {
    /// The followed server, as a [`Source`]. It ends with this client.
    ///
    /// It is refused after a refusal by the server itself, until the server accepts it again. It is stale after any
    /// other [`ClientError`], while it catches up, and while the server's own source is stale.
    ///
    /// From this call on, the client's hubs fetch changes that their history lacks from the server, as their
    /// [`Replay`](kvwatch::Replay). A fetch may block the receiving thread for 5 ms. A watch of revisions that the
    /// server no longer has then gets a lag in place of [`Compacted`](WatchError::Compacted).
    ///
    /// ```
    /// # fn check(client: &kvwatch_http::Client) {
    /// let status = client.source().status();
    /// if !status.is_live() {
    ///     println!("the settings may be old, because their source is {status}");
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn source(&self) -> Source {
        (self.shared.link).get_or_init(|| Arc::downgrade(&self.shared));
        self.shared.source.clone()
    }

    /// The current hub. It refuses watches beyond [`keys`](Self::keys).
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.shared.source.hub()
    }

    /// Waits until `hub` has ended and a new one follows the server. Returns `None` once the client is closed.
    ///
    /// It works on any executor. Cancel safe: it only waits.
    ///
    /// ```
    /// # async fn follow(client: kvwatch_http::Client) -> Result<(), kvwatch::WatchError> {
    /// let mut next = Some(client.hub());
    /// while let Some(hub) = next {
    ///     let (mirror, mut driver) = kvwatch::Mirror::watch(&hub, client.keys(), client.reader())?;
    ///     // Hand `mirror` to its readers here.
    ///     let end = driver.run_retrying_async(Default::default(), tokio::time::sleep).await;
    ///     println!("the mirror has ended: {end:?}");
    ///     next = client.hub_after(&hub).await;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn hub_after(&self, hub: &Hub) -> Option<Hub> {
        self.shared.source.hub_after_async(hub).await
    }

    /// The keys that the client follows.
    #[must_use]
    pub fn keys(&self) -> &Selector {
        &self.shared.keys
    }

    /// Keeps some of the keys in memory, while the driver runs. The server needs a
    /// mirror of them too. Run the driver with [`run_retrying`](MirrorDriver::run_retrying), so that it outlasts a
    /// failed read.
    ///
    /// # Errors
    /// See [`WatchError`].
    pub fn mirror(
        &self,
        keys: impl Into<Selector>,
    ) -> Result<(Mirror, MirrorDriver<StateReader>), WatchError> {
        Mirror::watch(&self.hub(), keys, self.reader())
    }

    /// Reads the server's state, for a mirror with options or with decoded values.
    #[must_use]
    pub fn reader(&self) -> StateReader {
        StateReader(Arc::clone(&self.shared))
    }

    /// The reason for which the client is disconnected, or `None` while it follows the server. The status of
    /// its [`source`](Self::source) also tells whether the server's own data is current.
    ///
    /// The client retries after every error, refusals included, and reports each new one to `tracing`.
    #[must_use]
    pub fn error(&self) -> Option<ClientError> {
        match self.shared.source.status() {
            Status::Ended { .. } => Some(ClientError::Closed),
            status => status.error()?.downcast().map(Arc::unwrap_or_clone),
        }
    }

    /// Closes the connection and ends the hub. It does not wait for that.
    pub fn close(&self) {
        self.stop.0.notify_one();
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client")
            .field("keys", self.keys())
            .field("bookmark", &self.hub().bookmark())
            .field("error", &self.error())
            .finish_non_exhaustive()
    }
}
