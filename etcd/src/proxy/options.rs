//! The options of a proxy.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::Builder;
use tokio::sync::watch;

use super::compaction::Compaction;
use super::driver::ProxyDriver;
use super::earlier::EarlierWatches;
use super::host::{Shared, State};
use super::member::Member;
use super::permissions::Permissions;
use super::service::Proxy;
use super::tls::{InvalidTls, UpstreamTls};
use super::upstream::Upstream;
use crate::identity::Identity;
use crate::limits::Limits;
use crate::services::{Bounds, Followed, Node};
use crate::source::addresses::without_secrets;
use crate::source::{ConnectError, EtcdSource, endpoint_url};

/// The source probes five times per bound, so once per second.
const STALE_AFTER: Duration = Duration::from_secs(5);

/// The options of a proxy. [`proxy`](super) shows how to serve one.
///
/// ```
/// use kvwatch_etcd::proxy::{EtcdProxy, UpstreamTls};
///
/// let proxy = EtcdProxy::to(["https://10.0.0.1:2379", "https://10.0.0.2:2379"])
///     .tls(UpstreamTls::new("etcd-ca.pem"))
///     .user("proxy", "secret")
///     .exact_start(true);
/// # let _ = proxy;
/// ```
#[derive(Clone)]
#[must_use = "a proxy does nothing before it is connected"]
pub struct EtcdProxy {
    endpoints: Vec<String>,
    tls: Option<UpstreamTls>,
    user: Option<(String, String)>,
    advertised: Vec<String>,
    backfill: u64,
    history_events: usize,
    exact_start: bool,
    limits: Limits,
    progress_interval: Duration,
}

/// The error of [`EtcdProxy::connect`].
///
/// ```
/// use kvwatch_etcd::proxy::{EtcdProxy, ProxyError};
/// use kvwatch_etcd::source::ConnectError;
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() {
/// let refused = EtcdProxy::to(["http//10.0.0.1:2379"]).connect().await.unwrap_err();
/// assert!(matches!(refused, ProxyError::Connect(ConnectError::InvalidEndpoint { .. })));
/// # }
/// ```
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProxyError {
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(InvalidTls),
    /// etcd could not be reached, or refuses the proxy.
    #[error(transparent)]
    Connect(ConnectError),
}

impl EtcdProxy {
    /// Sets the members of the cluster: URLs such as `http://10.0.0.1:2379`.
    pub fn to<E: Into<String>>(endpoints: impl IntoIterator<Item = E>) -> Self {
        Self {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            tls: None,
            user: None,
            advertised: Vec::new(),
            backfill: 65_536,
            history_events: 65_536,
            exact_start: false,
            limits: Limits::default(),
            progress_interval: Duration::from_secs(10 * 60),
        }
    }

    /// Connects over TLS. The endpoints are `https://` URLs.
    pub fn tls(mut self, tls: UpstreamTls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// Sets the user with which the proxy watches etcd, if etcd has users. The user must be allowed to read
    /// every key. The calls of clients do not use it.
    ///
    /// ```sh
    /// etcdctl role add watcher
    /// etcdctl role grant-permission watcher read '' --prefix
    /// etcdctl user add proxy:secret
    /// etcdctl user grant-role proxy watcher
    /// ```
    pub fn user(mut self, name: impl Into<String>, password: impl Into<String>) -> Self {
        self.user = Some((name.into(), password.into()));
        self
    }

    /// Sets the URLs for clients that ask for the members: those of this proxy, and of others beside it. They
    /// take the place of each member's own. Without them, clients get etcd's URLs, and may leave the proxy.
    ///
    /// ```
    /// use kvwatch_etcd::proxy::EtcdProxy;
    ///
    /// // A client that loses one of two proxies goes on at the other.
    /// let proxy = EtcdProxy::to(["http://10.0.0.1:2379"])
    ///     .advertise(["http://proxy-1.example:2379", "http://proxy-2.example:2379"]);
    /// # let _ = proxy;
    /// ```
    pub fn advertise<U: Into<String>>(mut self, urls: impl IntoIterator<Item = U>) -> Self {
        self.advertised = urls.into_iter().map(Into::into).collect();
        self
    }

    /// Starts this many revisions before etcd's newest one, so that clients of another proxy can continue.
    /// Default: 65,536.
    ///
    /// If etcd has compacted some of them, the proxy starts with half as many, a quarter, and so on. Events
    /// beyond the [history](Self::history_events) are not kept, so raise both:
    ///
    /// ```
    /// use kvwatch_etcd::proxy::EtcdProxy;
    ///
    /// let proxy = EtcdProxy::to(["http://10.0.0.1:2379"])
    ///     .history_events(100_000)
    ///     .backfill(100_000);
    /// # let _ = proxy;
    /// ```
    pub fn backfill(mut self, revisions: u64) -> Self {
        self.backfill = revisions;
        self
    }

    /// Sets the number of events in memory for slow watches, within 32 MiB. Default: 65,536.
    ///
    /// The bytes count keys, values, previous values and about 100 bytes for each event. Older events come
    /// from etcd. 64 watches catch up at a time, and the others wait their turn.
    pub fn history_events(mut self, events: usize) -> Self {
        self.history_events = events;
        self
    }

    /// Sets whether a new watch starts after every write that etcd has answered before. Default: no.
    ///
    /// Otherwise a client may get the event of a write that it has just made, as from a member that is
    /// slightly behind. It costs one read for all watches that are created at the same time.
    pub fn exact_start(mut self, exact: bool) -> Self {
        self.exact_start = exact;
        self
    }

    /// Sets the limits for clients. Default: [`Limits::default`].
    ///
    /// ```
    /// use kvwatch_etcd::{Limits, proxy::EtcdProxy};
    ///
    /// // For a million watches, of which each stream has one.
    /// let mut limits = Limits::default();
    /// limits.watches = 1_000_000;
    /// limits.streams = 1_000_000;
    /// let proxy = EtcdProxy::to(["http://10.0.0.1:2379"]).limits(limits);
    /// # let _ = proxy;
    /// ```
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Sets how often a quiet watch that requests progress is notified, as
    /// [`EtcdBuilder::progress_interval`](crate::EtcdBuilder::progress_interval) does. At least 1 ms.
    /// Default: 10 minutes.
    pub fn progress_interval(mut self, interval: Duration) -> Self {
        self.progress_interval = interval.max(Duration::from_millis(1));
        self
    }

    /// Connects to the cluster. Then run the driver, and serve [`Proxy::service`].
    ///
    /// This starts the engine's thread, and a task for each connection to a member.
    ///
    /// If the proxy may start before etcd, try again:
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use kvwatch_etcd::proxy::{EtcdProxy, ProxyError};
    /// use kvwatch_etcd::source::ConnectError;
    ///
    /// # async fn connect() -> Result<(), Box<dyn std::error::Error>> {
    /// let options = EtcdProxy::to(["http://10.0.0.1:2379"]);
    /// let (proxy, driver) = loop {
    ///     match options.clone().connect().await {
    ///         Err(ProxyError::Connect(ConnectError::Failed { endpoint, status })) => {
    ///             println!("{endpoint} cannot be used yet: {status}");
    ///             tokio::time::sleep(Duration::from_secs(1)).await;
    ///         }
    ///         connected => break connected?,
    ///     }
    /// };
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ProxyError`].
    pub async fn connect(self) -> Result<(Proxy, ProxyDriver), ProxyError> {
        if let Some(tls) = &self.tls {
            // Said now, and not with the first connection.
            tls.connector().map_err(ProxyError::Tls)?;
        }
        let history_events = self.history_events;
        let mut source = EtcdSource::to(self.endpoints.clone())
            .everything()
            .records()
            .prev_value(true)
            .backfill(self.backfill)
            .stale_after(STALE_AFTER)
            .builder(move || Builder::new().history_events(history_events));
        if let Some(tls) = self.tls.clone() {
            source = source.tls_from(move || tls.for_source());
        }
        if let Some((name, password)) = self.user {
            source = source.user(name, password);
        }
        let (_, source, driver) = source.connect().await.map_err(ProxyError::Connect)?;
        let has_tls = self.tls.is_some();
        // The source has refused the others.
        let urls = self
            .endpoints
            .iter()
            .flat_map(|endpoint| endpoint_url(endpoint, has_tls));
        let members = urls.map(|url| Member::new(url, self.tls.clone()));
        let upstream = Upstream::new(members.collect());
        let handle = source.clone();
        let node = move || {
            Node::new(Identity {
                cluster_id: handle.status().cluster_id,
                name: "kvwatch-proxy".to_owned(),
                ..Identity::default()
            })
        };
        let (state, receiver) = watch::channel(State {
            is_ready: false,
            has_leader: true,
        });
        let shared = Arc::new(Shared {
            bounds: Bounds::new(self.limits, self.progress_interval),
            state: receiver,
            source: source.clone(),
            followed: Followed::new(source.source(), node),
            permissions: Permissions::new(),
            compaction: Compaction::new(),
            earlier: EarlierWatches::new(),
            exact_start: self.exact_start,
        });
        let proxy = Proxy {
            shared,
            upstream,
            advertised: self.advertised.into(),
        };
        let driver = ProxyDriver {
            driver,
            source,
            state,
        };
        Ok((proxy, driver))
    }
}

impl fmt::Debug for EtcdProxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoints = self.endpoints.iter().map(|it| without_secrets(it));
        f.debug_struct("EtcdProxy")
            .field("endpoints", &endpoints.collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}
