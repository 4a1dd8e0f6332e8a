//! The builder of the router.

use std::fmt;
use std::future::ready;
use std::hash::RandomState;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::middleware::from_fn_with_state;
use axum::routing::get;
use futures_util::{FutureExt, TryFutureExt as _};
use http::StatusCode;
use http::request::Parts;
use kvwatch::source::{Source, SourceMirror};
use kvwatch::{Hub, Mirror, Selector};
use tokio::sync::Semaphore;

use super::database::Database;
use super::followed::Followed;
use super::grant::Grant;
use super::guard::{Guard, guard};
use super::health::{metrics, probes};
use super::module::module;
use super::quota::MAX_STREAMS;
use super::refusal::Refusal;
use super::shared::{Authorize, OnWatch, Served, Shared};
use super::start::LOG_CHECKS;
use super::timers::Shutdown;
use super::watch::watch;
use crate::protocol::PATH;

/// Builds a read-only axum router that serves a hub at `/v1/watch`, as server-sent events.
///
/// Finish it with [`public`](Self::public) or [`authorize`](Self::authorize), and merge or nest the router in your own.
///
/// - **Slow clients** delay nobody. They catch up from the hub's history, and beyond it get a lag or a new state. Serve
///   through a [`Listener`](crate::Listener) to disconnect clients that stop reading.
/// - **Closing:** when the hub ends, each stream delivers everything published and ends too. Clients then reconnect.
///
/// ```
/// use kvwatch::{Builder, Change};
/// use kvwatch_http::{Feed, Listener};
/// use tokio::net::TcpListener;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let (mut publisher, hub) = Builder::new().spawn()?;
///
/// let app = axum::Router::new().nest("/live", Feed::new(hub).public());
/// let listener = Listener::new(TcpListener::bind("127.0.0.1:0").await?);
/// tokio::spawn(axum::serve(listener, app).into_future());
///
/// // curl -N 'http://127.0.0.1:PORT/live/v1/watch?prefix=settings/'
/// publisher.publish(Change::put("settings/theme", "dark"))?;
/// # Ok(())
/// # }
/// ```
#[must_use = "a feed serves nothing until `public` or `authorize` turns it into a router"]
pub struct Feed {
    served: Served,
    /// Set if the router has probes and metrics.
    monitored: Option<Arc<Followed>>,
    guard: Guard,
    heartbeat: Duration,
    max_streams: usize,
    shutdown: Option<Shutdown>,
    /// Further routes behind the same guard.
    page: Router,
    on_watch: Option<OnWatch>,
    database: Option<Arc<dyn Database>>,
}

impl Feed {
    /// Serves the changes of a hub. Requests for the state are refused.
    pub fn new(hub: Hub) -> Self {
        Self::from_fn(move || (hub.clone(), None))
    }

    /// Serves the state of a mirror, and the changes of its hub. Clients share the mirror's memory, and none reads the
    /// store. The mirror's driver must run.
    pub fn with_state(mirror: Mirror) -> Self {
        Self::from_fn(move || (mirror.hub(), Some(mirror.clone())))
    }

    /// Serves the changes of a source, across outages and restores. Requests for the state are refused.
    ///
    /// | the source's [`Status`](kvwatch::source::Status) | clients | `/livez` | `/readyz` |
    /// | --- | --- | --- | --- |
    /// | live | get every change | 200 | 200 |
    /// | stale | are told so, and get what the source has | 200 | 503 |
    /// | refused | get nothing: streams end, and requests wait | 200 | 503 |
    /// | ended | get what was published, unless it has an error, and their streams end | 503 | 503 |
    ///
    /// `/readyz?exclude=fresh` also passes while a stale source has data to serve.
    ///
    /// Everybody may use these probes. `/metrics`, for Prometheus, needs a [`Grant`] for all served keys. If your own
    /// router has one of the three paths, nest the feed in it.
    ///
    /// ```
    /// # let sink = kvwatch::source::Sink::new(kvwatch::Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// let app: axum::Router = kvwatch_http::Feed::from_source(source).public();
    /// # Ok::<(), kvwatch::BuildError>(())
    /// ```
    pub fn from_source(source: Source) -> Self {
        Self::from_mirrors(source, || None)
    }

    /// Like [`from_source`](Self::from_source) for the mirror's source, and also serves the state. The mirror's driver
    /// must run. `/readyz` also fails while the state is being read.
    ///
    /// ```
    /// # let sink = kvwatch::source::Sink::new(kvwatch::Builder::new().spawn()?.0);
    /// # let source = sink.source();
    /// let (mirror, driver) = source.mirror(source.keys())?;
    /// std::thread::spawn(|| driver.run());
    /// let app: axum::Router = kvwatch_http::Feed::from_mirror(mirror).public();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn from_mirror(mirror: SourceMirror) -> Self {
        Self::from_mirrors(mirror.source().clone(), move || Some(mirror.clone()))
    }

    /// Like [`from_mirror`](Self::from_mirror), for a source whose keys change. `mirror` must not block.
    #[doc(hidden)]
    pub fn from_mirrors(
        source: Source,
        mirror: impl Fn() -> Option<SourceMirror> + Send + Sync + 'static,
    ) -> Self {
        let mut feed = Self::following(source, mirror);
        if let Served::Source(followed) = &feed.served {
            feed.monitored = Some(Arc::clone(followed));
        }
        feed
    }

    /// Adds the barrier and the column types of the source's database.
    #[doc(hidden)]
    pub fn database(mut self, database: impl Database) -> Self {
        self.database = Some(Arc::new(database));
        self
    }

    pub(crate) fn following(
        source: Source,
        mirror: impl Fn() -> Option<SourceMirror> + Send + Sync + 'static,
    ) -> Self {
        let mirror = Box::new(mirror);
        Self::serving(Served::Source(Arc::new(Followed { source, mirror })))
    }

    /// Serves a source that replaces its hub after a restore. Each request calls `current` for the hub, and for a
    /// mirror of that hub if there is one. It must not block.
    pub fn from_fn(current: impl Fn() -> (Hub, Option<Mirror>) + Send + Sync + 'static) -> Self {
        Self::serving(Served::Hub(Box::new(current)))
    }

    fn serving(served: Served) -> Self {
        Self {
            served,
            monitored: None,
            guard: Guard::default(),
            heartbeat: Duration::from_secs(15),
            max_streams: MAX_STREAMS,
            shutdown: None,
            page: Router::new(),
            on_watch: None,
            database: None,
        }
    }

    /// Answers requests for this host name too, on any port. `*` stands for every name.
    ///
    /// By default, the router answers only to IP addresses, `localhost`, its subdomains, and names without a dot. This
    /// stops web pages that point a name of their own at a private server.
    pub fn allow_host(mut self, name: &str) -> Self {
        self.guard.allow_host(name);
        self
    }

    /// Lets web pages of this origin read, with their cookies: for example `https://app.example.com`. `*` stands for
    /// every origin, without cookies. By default, only pages of the server's own origin may read.
    pub fn allow_origin(mut self, origin: &str) -> Self {
        self.guard.allow_origin(origin);
        self
    }

    /// Sets the time between heartbeats, from 10 milliseconds to an hour. Default: 15 seconds.
    ///
    /// Keep it below the idle timeout of any proxy. Clients reconnect after two missed heartbeats.
    pub fn heartbeat(mut self, interval: Duration) -> Self {
        self.heartbeat = interval.clamp(Duration::from_millis(10), Duration::from_secs(3_600));
        self
    }

    /// Sets the maximum number of open streams. Further requests get status 503. Default: 10,000.
    pub fn max_streams(mut self, limit: usize) -> Self {
        self.max_streams = limit.min(Semaphore::MAX_PERMITS);
        self
    }

    /// Ends all streams once `signal` completes. Without it, axum's graceful shutdown waits for them for ever.
    ///
    /// ```
    /// # use kvwatch_http::{Feed, Listener};
    /// use futures::FutureExt;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_publisher, hub) = kvwatch::Builder::new().spawn()?;
    /// # let listener = Listener::new(tokio::net::TcpListener::bind("127.0.0.1:0").await?);
    /// # let ctrl_c = async {};
    /// let stop = ctrl_c.shared();
    /// let app = Feed::new(hub).shutdown(stop.clone()).public();
    /// axum::serve(listener, app).with_graceful_shutdown(stop).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn shutdown(mut self, signal: impl Future<Output = ()> + Send + 'static) -> Self {
        self.shutdown = Some(signal.boxed().shared());
        self
    }

    /// Adds the routes of the live page, and labels each watch for it.
    #[cfg(feature = "page")]
    #[doc(hidden)]
    pub fn page(mut self, routes: Router, labels: crate::page::Labels) -> Self {
        self.page = match &self.served {
            Served::Source(followed) => {
                routes.route_layer(axum::middleware::map_response_with_state(
                    followed.source.clone(),
                    super::page_gate::end_when_refused,
                ))
            }
            Served::Hub(_) => routes,
        };
        self.on_watch = Some(Box::new(move |watcher, selection, request| {
            let client = request.extensions.get::<axum::extract::ConnectInfo<_>>();
            let translator = selection.translator.as_ref();
            let keys = translator.map(|translator| translator.client_keys(&selection.watched));
            let keys = keys.as_ref().unwrap_or(&selection.watched);
            labels.add_as(watcher, keys, client.map(|address| address.0));
        }));
        self
    }

    /// Returns a router that lets everybody who can connect read every key.
    pub fn public<S: Clone + Send + Sync + 'static>(self) -> Router<S> {
        self.authorize(|_| ready(Ok(Grant::new(Selector::all()))))
    }

    /// Returns a router that calls `decide` for each request. It returns the keys that the client may read, or the
    /// status of the refusal.
    ///
    /// The head of the request has the extensions that your own middleware has added. Revisions count the commits to
    /// all keys, so a client learns how busy the others are.
    ///
    /// ```
    /// use axum::http::{StatusCode, request::Parts};
    /// use kvwatch::Selector;
    /// use kvwatch_http::{Feed, Grant};
    /// use std::time::Duration;
    ///
    /// /// Added by the application's login middleware.
    /// #[derive(Clone)]
    /// struct User(u64);
    ///
    /// # let (_publisher, hub) = kvwatch::Builder::new().spawn()?;
    /// let app: axum::Router = Feed::new(hub).authorize(async |request: Parts| {
    ///     let User(id) = request.extensions.get().ok_or(StatusCode::UNAUTHORIZED)?;
    ///     let own = Selector::prefix(format!("users/{id}/"));
    ///     Ok(Grant::new(own).expires_in(Duration::from_secs(900)))
    /// });
    /// # Ok::<(), kvwatch::BuildError>(())
    /// ```
    pub fn authorize<S, F>(self, decide: impl Fn(Parts) -> F + Send + Sync + 'static) -> Router<S>
    where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Result<Grant, StatusCode>> + Send + 'static,
    {
        let message = "the server does not accept the request's credentials: send a valid token";
        let denied = move |status| Refusal::new(status, "denied", message);
        self.into_router(Box::new(move |it| decide(it).map_err(denied).boxed()))
    }

    /// Like [`authorize`](Self::authorize), with a message for the client in each refusal.
    #[doc(hidden)]
    pub fn authorize_explained<S: Clone + Send + Sync + 'static>(
        self,
        decide: impl Fn(&Parts) -> Result<Grant, (StatusCode, String)> + Send + Sync + 'static,
    ) -> Router<S> {
        let refuse = |(status, message): (StatusCode, String)| match status {
            StatusCode::BAD_REQUEST => Refusal::bad_request(message),
            _ => Refusal::new(status, "denied", message),
        };
        self.into_router(Box::new(move |it| {
            ready(decide(&it).map_err(refuse)).boxed()
        }))
    }

    fn into_router<S: Clone + Send + Sync + 'static>(self, authorize: Authorize) -> Router<S> {
        let shared = Shared {
            served: self.served,
            authorize,
            heartbeat: self.heartbeat,
            shutdown: self.shutdown,
            max_streams: self.max_streams,
            slots: Arc::new(Semaphore::new(self.max_streams)),
            full_log: parking_lot::Mutex::default(),
            log_checks: Arc::new(Semaphore::new(LOG_CHECKS)),
            accounts: Arc::default(),
            frames: Arc::default(),
            hub_names: RandomState::new(),
            on_watch: self.on_watch,
            database: self.database,
        };
        let preflight = async || StatusCode::NO_CONTENT;
        let declarations = async || include_str!("../../js/kvwatch.d.ts");
        let mut guarded = Router::new()
            .route(PATH, get(watch).post(watch).options(preflight))
            .route("/v1/kvwatch.js", get(module))
            .route("/v1/kvwatch.d.ts", get(declarations))
            .merge(self.page.with_state(()));
        let open = self.monitored.as_ref().map(probes).unwrap_or_default();
        if let Some(followed) = self.monitored {
            let scrape = move |State(shared), request| metrics(shared, followed, request);
            guarded = guarded.route("/metrics", get(scrape));
        }
        guarded
            .route_layer(from_fn_with_state(Arc::new(self.guard), guard))
            .merge(open)
            .with_state(Arc::new(shared))
    }
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Feed")
            .field("guard", &self.guard)
            .field("heartbeat", &self.heartbeat)
            .field("max_streams", &self.max_streams)
            .finish_non_exhaustive()
    }
}
