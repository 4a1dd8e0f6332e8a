//! The service that clients connect to.

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::task::{Context, Poll};

use kvwatch::Hub;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};

use super::endless;
use super::host::{ProxyHost, Shared, State};
use super::members::{self, AdvertisedMembers};
use super::upstream::{LASTING, Upstream};
use crate::services::{BoundsLayer, answer, open_stream, peer};
use crate::source::SourceHandle;

/// A connected proxy: from [`EtcdProxy::connect`](super::EtcdProxy::connect). Cheap to clone.
///
/// - *If a client is slow:* it is paused by HTTP/2, and what waits for it is bounded, as
///   [`Limits`](crate::Limits) says. Others are not delayed, and etcd is not either.
/// - *If etcd is away:* open watches are quiet, and go on with what they missed. Streams that ask for a
///   leader end with UNAVAILABLE, and so do other calls.
/// - *If a member is silent:* it is given up after 11 seconds. Then its calls end with UNAVAILABLE, and later
///   ones go to the next member. Watches are created all the same.
/// - *If the driver ends or is dropped:* watches get what was published, and then UNAVAILABLE. Open keep-alive
///   streams, observers, and calls that wait for a lock or an election get that status at once.
///
/// ```no_run
/// use kvwatch_etcd::proxy::Proxy;
/// use tonic::transport::{Identity, Server, ServerTlsConfig};
///
/// # async fn serve(proxy: Proxy, identity: Identity) -> Result<(), Box<dyn std::error::Error>> {
/// // One proxy can serve several addresses: here one without TLS, for this machine only.
/// let tls = ServerTlsConfig::new().identity(identity);
/// let (mut local, mut public) = (Server::builder(), Server::builder().tls_config(tls)?);
/// tokio::try_join!(
///     local.layer(proxy.layer()).serve("127.0.0.1:2379".parse()?, proxy.service()),
///     public.layer(proxy.layer()).serve("10.0.1.1:2379".parse()?, proxy.service()),
/// )?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Proxy {
    pub(super) shared: Arc<Shared>,
    pub(super) upstream: Upstream,
    /// The URLs that clients are told. If there are none, they are told etcd's.
    pub(super) advertised: Arc<[String]>,
}

impl Proxy {
    /// The service, for [`Server::serve`](tonic::transport::Server::serve). It answers every path.
    ///
    /// Clients in the same process can call it directly:
    ///
    /// ```no_run
    /// use kvwatch_etcd::proxy::Proxy;
    /// use kvwatch_etcd::wire::etcdserverpb::{RangeRequest, kv_client::KvClient};
    ///
    /// # async fn read(proxy: Proxy) -> Result<(), tonic::Status> {
    /// let mut client = KvClient::new(proxy.service());
    /// let read = RangeRequest { key: "app/port".into(), ..RangeRequest::default() };
    /// println!("{:?}", client.range(read).await?.into_inner().kvs);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn service(&self) -> ProxyService {
        ProxyService(self.clone())
    }

    /// The layer that bounds the bytes of requests that arrived in part, as
    /// [`Etcd::layer`](crate::Etcd::layer) does.
    #[must_use]
    pub fn layer(&self) -> BoundsLayer {
        BoundsLayer::new(&self.shared.bounds)
    }

    /// Waits until the hub has everything that etcd had when the proxy connected. Watches that clients
    /// create before wait too. Returns at once if the driver has ended.
    ///
    /// Cancel safe.
    ///
    /// ```no_run
    /// use kvwatch_etcd::proxy::EtcdProxy;
    /// use tonic::transport::Server;
    ///
    /// # async fn serve() -> Result<(), Box<dyn std::error::Error>> {
    /// let (proxy, driver) = EtcdProxy::to(["http://10.0.0.1:2379"]).connect().await?;
    /// tokio::spawn(driver.run());
    /// // A load balancer that probes the port sends no clients before.
    /// proxy.ready().await;
    /// let address = "0.0.0.0:2379".parse()?;
    /// Server::builder().layer(proxy.layer()).serve(address, proxy.service()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn ready(&self) {
        let mut state = self.shared.state.clone();
        let _ = state.wait_for(|state| state.is_ready).await;
    }

    /// Whether watches are up to date, for a readiness probe.
    ///
    /// Once per second, the proxy reads etcd's revision. This is false before the hub has first reached that
    /// revision, while its age exceeds 5 seconds, and after the driver has ended.
    ///
    /// ```
    /// fn readiness(proxy: &kvwatch_etcd::proxy::Proxy) -> u16 {
    ///     if proxy.is_current() { 200 } else { 503 }
    /// }
    /// ```
    #[must_use]
    pub fn is_current(&self) -> bool {
        let state = &self.shared.state;
        let freshness = self.shared.followed.source.freshness();
        let is_fresh = freshness.is_some_and(|freshness| !freshness.is_stale());
        state.has_changed().is_ok() && state.borrow().is_ready && is_fresh
    }

    /// The source that feeds the watches: its status, and its end.
    ///
    /// ```no_run
    /// use kvwatch_etcd::proxy::EtcdProxy;
    /// use kvwatch_etcd::source::SourceEnd;
    ///
    /// # async fn stop() -> Result<(), Box<dyn std::error::Error>> {
    /// let (proxy, driver) = EtcdProxy::to(["http://10.0.0.1:2379"]).connect().await?;
    /// let driving = tokio::spawn(driver.run());
    /// println!("{:?}", proxy.source().status().state);
    ///
    /// // Watches get what was published, and then end. Their clients go on at another proxy.
    /// proxy.source().close();
    /// assert_eq!(driving.await?, SourceEnd::Closed);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn source(&self) -> &SourceHandle {
        &self.shared.source
    }

    /// The hub that all watches hang on. After a reset it is another one. Its values are
    /// [records](crate::record).
    ///
    /// ```no_run
    /// use kvwatch::Selector;
    /// use kvwatch_etcd::{proxy::Proxy, record};
    ///
    /// # async fn follow(proxy: Proxy) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut events = proxy.hub().watch(Selector::prefix("app/"))?;
    /// loop {
    ///     // The hub also ends when a backup of etcd was restored. Then there is another one.
    ///     let event = events.recv_async().await?;
    ///     println!("{:?}", record::event(event.as_ref()).kv);
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.shared.source.hub()
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state: &State = &self.shared.state.borrow();
        f.debug_struct("Proxy")
            .field("state", state)
            .finish_non_exhaustive()
    }
}

/// etcd's API through a [`Proxy`]: from [`Proxy::service`].
#[derive(Clone, Debug)]
pub struct ProxyService(Proxy);

impl Service<Request<Body>> for ProxyService {
    type Response = Response<Body>;
    type Error = std::convert::Infallible;
    type Future = BoxFuture<Response<Body>, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let proxy = &self.0;
        let mut hasher = DefaultHasher::new();
        peer(request.extensions_mut()).hash(&mut hasher);
        let mut upstream = proxy.upstream.for_client(hasher.finish() as usize);
        match request.uri().path() {
            "/etcdserverpb.Watch/Watch" => {
                let shared = Arc::clone(&proxy.shared);
                let stream = open_stream(&ProxyHost { shared, upstream }, request);
                Box::pin(async { Ok(answer(stream).await.unwrap_or_else(Status::into_http)) })
            }
            members::PATH if !proxy.advertised.is_empty() => {
                let urls = Arc::clone(&proxy.advertised);
                let members = AdvertisedMembers { upstream, urls };
                Box::pin(async { Ok(members.answer(request).await) })
            }
            "/etcdserverpb.KV/Compact" => {
                let shared = Arc::clone(&proxy.shared);
                Box::pin(async move {
                    let answer = upstream.call(request).await;
                    shared.compaction.forget().await;
                    answer
                })
            }
            path if LASTING.contains(&path) => {
                endless::until_end(proxy.shared.state.clone(), upstream.call(request))
            }
            _ => upstream.call(request),
        }
    }
}
