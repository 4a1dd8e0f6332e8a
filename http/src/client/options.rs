//! The builder of a client, and the start of its thread.

use std::sync::{Arc, mpsc};
use std::time::Duration;
use std::{fmt, io, thread};

use kvwatch::{Backoff, Bookmark, Builder, Selector};
use tokio::sync::{Notify, oneshot};

use super::endpoint::{Endpoint, Token};
use super::error::ClientError;
use super::follower::{Follower, Plan};
use super::handle::{Client, Stop};
use super::session::{Server, Session};
use super::shared::Shared;
use crate::protocol::query::{Barrier, Query};

type Connected = Result<Arc<Shared>, ClientError>;

/// Connects to a server's `Feed`, and gives a [`Client`] with a local hub.
///
/// All watchers of that hub share one connection. The client runs on a thread of its own, so it serves blocking
/// programs and any executor alike.
///
/// ```
/// use kvwatch::{Change, Selector};
/// use kvwatch_http::HttpSource;
///
/// # #[cfg(not(feature = "server"))] fn main() {}
/// # #[cfg(feature = "server")] fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (mut publisher, hub) = kvwatch::Builder::new().spawn()?;
/// # let runtime = tokio::runtime::Runtime::new()?;
/// # let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"))?;
/// # let url = format!("http://{}", listener.local_addr()?);
/// # runtime.spawn(axum::serve(listener, kvwatch_http::Feed::new(hub).public()).into_future());
/// let client = HttpSource::to(url).keys(Selector::prefix("settings/")).connect_blocking()?;
/// let mut watcher = client.hub().watch("settings/theme")?;
///
/// // In the server's process:
/// publisher.publish(Change::put("settings/theme", "dark"))?;
///
/// assert_eq!(watcher.recv()?.value().unwrap(), "dark");
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use]
pub struct HttpSource {
    url: String,
    ca: Option<Vec<u8>>,
    token: Option<Token>,
    bookmarks: Vec<Bookmark>,
    plan: Plan,
    timeout: Duration,
    stale_after: Option<Duration>,
    transaction_bytes: usize,
    state_bytes: usize,
}

impl HttpSource {
    /// Follows the server whose router is mounted at this URL: `http://host:8080`, or `https://host/path`.
    pub fn to(url: impl Into<String>) -> Self {
        let query = Query {
            progress: Some(Duration::from_millis(100)),
            lineage: true,
            ..Query::default()
        };
        Self {
            url: url.into(),
            ca: None,
            token: None,
            bookmarks: Vec::new(),
            plan: Plan {
                query,
                engine: Arc::new(Builder::new),
                backoff: Backoff::new(Duration::from_millis(100), Duration::from_secs(5)),
            },
            timeout: Duration::from_secs(10),
            stale_after: None,
            transaction_bytes: 256 << 20,
            state_bytes: 1 << 30,
        }
    }

    /// Follows only these keys. Default: every key that the server permits.
    pub fn keys(mut self, keys: impl Into<Selector>) -> Self {
        self.plan.query.keys = Some(keys.into());
        self
    }

    /// Starts the hub at the oldest of these bookmarks that the server accepts, so that consumers can
    /// [resume](kvwatch::WatchOptions::after) from any of them. Default: the hub starts at the present.
    ///
    /// The missed changes pass through the local history at the speed of the network. A consumer for which the history
    /// is too small gets a lag or a refusal: enlarge it with [`builder`](Self::builder).
    pub fn resume(mut self, bookmarks: impl IntoIterator<Item = Bookmark>) -> Self {
        self.bookmarks.extend(bookmarks);
        self
    }

    /// Sets whether the server sends previous values, where its store provides them. Default: no.
    pub fn prev_value(mut self, wanted: bool) -> Self {
        self.plan.query.prev = wanted;
        self
    }

    /// Sets whether [`connect`](Self::connect) waits until the server has everything that was committed before the call.
    /// Default: no.
    ///
    /// The wait lasts for as long as the server's source is live. It is skipped if that source stays stale for 5
    /// seconds, and on servers that have no barrier, such as relays.
    pub fn sync(mut self, wanted: bool) -> Self {
        self.plan.query.barrier = if wanted {
            Barrier::Always
        } else {
            Barrier::Never
        };
        self
    }

    /// Sends this bearer token with each request.
    pub fn token(self, token: impl Into<String>) -> Self {
        let token = token.into();
        self.token_from(move || Ok(token.clone()))
    }

    /// Calls `fetch` before each request, for a bearer token that expires. It may block.
    pub fn token_from(
        mut self,
        fetch: impl Fn() -> io::Result<String> + Send + Sync + 'static,
    ) -> Self {
        self.token = Some(Arc::new(fetch));
        self
    }

    /// Trusts only the certificate authorities in this PEM text, and requires `https`. Default: those of the system.
    ///
    /// A server's self-signed certificate counts as its own authority.
    pub fn ca_certificates(mut self, pem: impl Into<Vec<u8>>) -> Self {
        self.ca = Some(pem.into());
        self
    }

    /// Sets the sizes of each local hub. The client sets its start revision, its epoch, and its
    /// [replay](Client::source) unless it has one.
    pub fn builder(mut self, builder: impl Fn() -> Builder + Send + Sync + 'static) -> Self {
        self.plan.engine = Arc::new(builder);
        self
    }

    /// Sets the delay before the first reconnect, which doubles up to `longest`. Each delay is shortened at random, by
    /// up to half. Default: 100 milliseconds and 5 seconds.
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.plan.backoff = Backoff::new(first, longest);
        self
    }

    /// Sets the time in which the server must accept a request. Default: 10 seconds.
    ///
    /// If its name has several addresses, each gets this time. The address that has worked last comes first.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the [age](kvwatch::source::Source::freshness) above which the client is stale. Default: the server's bound
    /// plus a second.
    ///
    /// The age includes that of the server. The client is also stale whenever the server is.
    pub fn stale_after(mut self, bound: Duration) -> Self {
        self.stale_after = Some(bound);
        self
    }

    /// Sets how far the hub's revision may trail commits to other keys, from 10 milliseconds to an hour. Default: 100
    /// milliseconds.
    ///
    /// Waits for such a revision, and reads of a state, may take this long. While other keys change, the server sends one
    /// small message per interval. Changes of followed keys never wait.
    pub fn progress(mut self, interval: Duration) -> Self {
        self.plan.query.progress = Some(interval);
        self
    }

    /// Sets the maximum size of a transaction: its text, and 128 bytes for each change. Watchers get a lag in place of
    /// a larger one. Default: 256 MiB.
    pub fn transaction_bytes(mut self, limit: usize) -> Self {
        self.transaction_bytes = limit;
        self
    }

    /// Sets the maximum size of a mirror's state: keys, values and 128 bytes for each key. The read of a larger one
    /// fails. Default: 1 GiB.
    pub fn state_bytes(mut self, limit: usize) -> Self {
        self.state_bytes = limit;
        self
    }

    /// Connects. The hub gets every change that the server publishes after this returns.
    ///
    /// It works on any executor. Cancel safe: dropping the future closes the connection.
    ///
    /// # Errors
    /// See [`ClientError`]. The first request is not retried, so that a wrong URL or token shows at once.
    pub async fn connect(self) -> Result<Client, ClientError> {
        let (report, connected) = oneshot::channel();
        let stop = self.spawn(|result| drop(report.send(result)))?;
        let shared = connected.await.map_err(|_| panicked())??;
        Ok(Client { shared, stop })
    }

    /// Like [`connect`](Self::connect), but blocks the thread.
    ///
    /// # Errors
    /// As [`connect`](Self::connect).
    pub fn connect_blocking(self) -> Result<Client, ClientError> {
        let (report, connected) = mpsc::channel();
        let stop = self.spawn(move |result| drop(report.send(result)))?;
        let shared = connected.recv().map_err(|_| panicked())??;
        Ok(Client { shared, stop })
    }

    fn spawn(self, report: impl FnOnce(Connected) + Send + 'static) -> Result<Stop, ClientError> {
        let stop = Stop::default();
        let stopped = Arc::clone(&stop.0);
        let thread = thread::Builder::new().name("kvwatch-http".to_owned());
        let spawned = thread.spawn(move || self.run(report, &stopped));
        spawned.map_err(ClientError::start)?;
        Ok(stop)
    }

    fn run(self, report: impl FnOnce(Connected), stopped: &Notify) {
        let runtime = match tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
        {
            Ok(runtime) => runtime,
            Err(error) => return report(Err(ClientError::start(error))),
        };
        let follow = async {
            match self.open().await {
                Ok((follower, session)) => {
                    report(Ok(Arc::clone(&follower.shared)));
                    tokio::select! {
                        () = follower.publishing.sink.closed() => {}
                        never = follower.run(session) => match never {},
                    }
                }
                Err(error) => report(Err(error)),
            }
        };
        runtime.block_on(async {
            tokio::select! {
                biased;
                () = stopped.notified() => {}
                () = follow => {}
            }
        });
        // A lookup of a name, or of a token, may still block a thread.
        runtime.shutdown_background();
    }

    async fn open(self) -> Result<(Follower, Session), ClientError> {
        // An empty list of selectors would ask for every key.
        if self
            .plan
            .query
            .keys
            .as_ref()
            .is_some_and(|keys| keys.parts().next().is_none())
        {
            return Err(ClientError::start(kvwatch::WatchError::EmptyUnion));
        }
        let endpoint = Endpoint::new(&self.url, self.ca.as_deref(), self.token)?;
        let mut server = Server::new(endpoint, self.timeout, self.transaction_bytes);
        server.stale_after = self.stale_after;
        Follower::connect(server, self.plan, self.bookmarks, self.state_bytes).await
    }
}

fn panicked() -> ClientError {
    ClientError::start("its thread panicked")
}

impl fmt::Debug for HttpSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpSource")
            .field("keys", &self.plan.query.keys)
            .field("bookmarks", &self.bookmarks)
            .finish_non_exhaustive()
    }
}
