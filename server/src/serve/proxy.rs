//! Serving an etcd cluster: a watch proxy in front of it.

use std::convert::Infallible;
use std::env;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use kvwatch::Backoff;
use kvwatch_etcd::proxy::{EtcdProxy, Proxy, ProxyDriver, ProxyError, ProxyService, UpstreamTls};
use kvwatch_etcd::source::ConnectError;
use kvwatch_etcd::wire::etcdserverpb::auth_client::AuthClient;
use kvwatch_etcd::wire::etcdserverpb::maintenance_client::MaintenanceClient;
use kvwatch_etcd::wire::etcdserverpb::{AuthenticateRequest, StatusRequest};
use kvwatch_etcd::{RequestError, gateway};
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tower_layer::Layer as _;

use crate::auth::users;
use crate::config::{ProxyArgs, ServerOptions};
use crate::error::AnyError;
use crate::metrics::Metrics;
use crate::net::http::{self, Health, HttpOrGrpc, Problem, Severity, Starting, WithTls};
use crate::net::listener::Listener;

/// The variable of the environment with the proxy's own user at etcd.
const VARIABLE: &str = "KVWATCH_UPSTREAM_USER";

/// The time between two attempts to reach etcd at the start.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(10));

/// How often the health service learns the state of the proxy.
const HEALTH_INTERVAL: Duration = Duration::from_millis(500);

/// Serves until `stop` is ready. If etcd cannot be reached yet, clients wait, and health checks say so.
pub(crate) async fn serve(
    options: EtcdProxy,
    listener: Listener,
    stop: impl Future<Output = ()>,
) -> Result<(), AnyError> {
    let (health, health_service) = tonic_health::server::health_reporter();
    health
        .set_service_status("", ServingStatus::NotServing)
        .await;
    let health_service = Routes::new(health_service).prepare();
    let connected = Arc::new(Connected::default());
    let (started, service) = watch::channel(None);
    let starting = Starting {
        health: HttpOrGrpc {
            grpc: health_service.clone(),
            http: http::probes(Arc::clone(&connected) as _),
        },
        service,
    };
    let (traffic, tls) = (Arc::clone(&listener.traffic), listener.tls.clone());
    let follow = async {
        let (proxy, driver) = connect(options).await?;
        let proxy = connected.0.get_or_init(|| proxy);
        let driving = tokio::spawn(driver.run());
        let (hub, version) = (proxy.clone(), version(proxy).await);
        let metrics = Metrics::new(move || hub.hub(), version.clone(), traffic);
        let metrics = Arc::new(metrics.with_source(proxy.source().source()));
        let grpc = metrics.count(WithHealth {
            proxy: proxy.service(),
            health: health_service,
        });
        let checked = WithTls(Arc::clone(&connected) as _, tls);
        let pages = http::pages(&version, Arc::new(checked), move || metrics.text());
        let calls = gateway::routes(grpc.clone(), &proxy.layer());
        let http = calls.merge(pages);
        started.send_replace(Some(proxy.layer().layer(HttpOrGrpc { grpc, http })));
        drop(started);
        let end = tokio::select! {
            end = driving => end,
            never = report_health(&health, proxy) => match never {},
        };
        Err(match end {
            Ok(end) => format!("the proxy no longer follows etcd: {end}").into(),
            Err(error) => format!("the proxy has failed: {error}").into(),
        })
    };
    let end = async {
        tokio::select! {
            failed = follow => failed,
            () = stop => Ok(()),
        }
    };
    // What was published is delivered; then clients go on at another proxy.
    let close = || {
        if let Some(proxy) = connected.0.get() {
            proxy.source().close();
        }
        Ok(())
    };
    listener.serve(starting, &health, end, close).await
}

/// The version of the etcd behind the proxy.
async fn version(proxy: &Proxy) -> String {
    /// The first one that the proxy works with. Later ones may tell theirs to administrators only.
    const LEAST: &str = "3.4.0";
    let mut request = tonic::Request::new(StatusRequest {});
    if let Some(token) = log_in(proxy).await {
        request.metadata_mut().insert("token", token);
    }
    let status = MaintenanceClient::new(proxy.service())
        .status(request)
        .await;
    status.map_or_else(
        |error| {
            tracing::warn!(
                "etcd does not tell its version, so /version says {LEAST}: {}",
                error.message()
            );
            LEAST.to_owned()
        },
        |status| status.into_inner().version,
    )
}

/// Returns a token of the proxy's own user, if it has one and etcd has logins.
async fn log_in(proxy: &Proxy) -> Option<AsciiMetadataValue> {
    let (name, password) = users::from_environment(VARIABLE).ok()??;
    let mut client = AuthClient::new(proxy.service());
    let login = client
        .authenticate(AuthenticateRequest { name, password })
        .await;
    login.ok()?.into_inner().token.parse().ok()
}

/// Tells clients of `grpc.health.v1` whether the proxy is up to date.
async fn report_health(health: &HealthReporter, proxy: &Proxy) -> Infallible {
    proxy.ready().await;
    let mut was_current = false;
    loop {
        if proxy.is_current() != was_current {
            was_current = !was_current;
            let status = match was_current {
                true => ServingStatus::Serving,
                false => ServingStatus::NotServing,
            };
            health.set_service_status("", status).await;
        }
        sleep(HEALTH_INTERVAL).await;
    }
}

/// The proxy, once it has reached etcd.
#[derive(Debug, Default)]
struct Connected(OnceLock<Proxy>);

impl Health for Connected {
    fn problems(&self) -> Vec<Problem> {
        let freshness = self
            .0
            .get()
            .and_then(|proxy| proxy.source().source().freshness());
        let problem = || Problem {
            severity: Severity::Unready,
            // A proxy that has never caught up admits no watches.
            names: if freshness.is_some() { &["fresh"] } else { &[] },
            reason: "the proxy has not caught up with etcd yet".to_owned(),
        };
        let is_current = self.0.get().is_some_and(Proxy::is_current);
        (!is_current).then(problem).into_iter().collect()
    }
}

/// The proxy that the command line and the environment ask for.
pub(crate) fn options(server: &ServerOptions) -> Result<EtcdProxy, AnyError> {
    let ProxyArgs {
        upstream,
        upstream_ca,
        upstream_cert,
        upstream_key,
        backfill,
        exact_start,
    } = &server.proxy;
    // Ignored, they would leave the proxy open to everybody.
    let users = env::var_os(users::VARIABLE).map(|_| users::VARIABLE);
    if let Some(users) = users.or(server.user_file.as_ref().map(|_| "--user-file")) {
        return Err(format!("{users} cannot be used with --upstream: etcd knows the users").into());
    }
    let mut options = EtcdProxy::to(upstream)
        .advertise(&server.advertise_client_urls)
        .backfill(*backfill)
        .history_events(server.history)
        .exact_start(*exact_start)
        .limits(server.limits())
        .progress_interval(server.progress_interval());
    let is_secure = upstream.iter().any(|url| url.starts_with("https:"));
    if is_secure || upstream_ca.is_some() || upstream_cert.is_some() {
        let ca = upstream_ca.as_ref();
        let mut tls = ca.map_or_else(UpstreamTls::system, UpstreamTls::new);
        if let (Some(cert), Some(key)) = (upstream_cert, upstream_key) {
            tls = tls.identity(cert, key);
        }
        options = options.tls(tls);
    }
    if let Some((name, password)) = users::from_environment(VARIABLE)? {
        options = options.user(name, password);
    }
    Ok(options)
}

async fn connect(options: EtcdProxy) -> Result<(Proxy, ProxyDriver), AnyError> {
    let mut failures = 0;
    loop {
        match options.clone().connect().await {
            // The machines of a cluster start in any order.
            Err(ProxyError::Connect(error)) if error.is_away() => {
                failures += 1;
                sleep(BACKOFF.delay(failures)).await;
            }
            Err(ProxyError::Connect(ConnectError::Failed { status, .. }))
                if status.message() == RequestError::UserEmpty.message() =>
            {
                let needed =
                    format!("etcd has users: {VARIABLE}=NAME:PASSWORD names the proxy's own");
                return Err(needed.into());
            }
            connected => return Ok(connected?),
        }
    }
}

/// The proxy with a health service of its own: etcd's says nothing of it.
#[derive(Clone)]
struct WithHealth {
    proxy: ProxyService,
    health: Routes,
}

impl Service<Request<Body>> for WithHealth {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Self::Response, Self::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if http::is_grpc_health(&request) {
            Box::pin(self.health.call(request))
        } else {
            self.proxy.call(request)
        }
    }
}
