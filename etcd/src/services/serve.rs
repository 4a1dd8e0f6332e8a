//! A gRPC server with every service, for programs that have no tonic server of their own.

use std::convert::Infallible;
use std::fmt::Debug;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{copy, sink};
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::service::Routes;
use tonic::transport::server::Connected;
use tower_layer::Layer;

use super::any_authority::AnyAuthority;
use super::etcd::Etcd;
use super::layer::Bounded;
use crate::refusal_log::is_due;
use crate::store::Store;

/// How long clients may take to read the rest of their streams.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
/// How long a client may be silent before its first request. After that, it gets a ping instead.
const SILENCE: Duration = Duration::from_secs(30);
/// A slow reader gets a ping only after all earlier bytes.
const PING_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// The open requests of one connection.
const MAX_REQUESTS: u32 = 10_000;
/// h2 derives its limit on unread frames from this.
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;
/// The pause after the system has failed to accept a connection.
const ERROR_PAUSE: Duration = Duration::from_millis(50);
const NOT_ACCEPTED: &str = "a connection was not accepted";

impl<S: Store> Etcd<S> {
    /// Serves all services over gRPC, without TLS, until the hub ends. It needs a tokio runtime.
    ///
    /// To shut down gracefully, drop or close the publisher, or the source, and await this future. Clients then have
    /// 2 seconds to read everything that was published. Dropping the future closes all connections at once.
    ///
    /// The [`Limits`](crate::Limits) apply, and these:
    ///
    /// | limit | beyond it |
    /// | --- | --- |
    /// | connections take half of the process's limit of open files | new ones are closed, so that the store can still open files |
    /// | 10,000 open requests per connection | the client waits |
    /// | 30 seconds until the first request, and 5 minutes to answer a ping | the connection is closed |
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let address = "127.0.0.1:0";
    /// let (publisher, hub) = kvwatch::Builder::new().spawn()?;
    /// let serving = tokio::spawn(kvwatch_etcd::Etcd::for_hub(hub).build().serve(address));
    /// drop(publisher);
    /// serving.await??;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If it cannot listen on `address`, for example because another program uses the port.
    pub async fn serve(self, address: impl ToSocketAddrs + Debug) -> io::Result<()> {
        let failure = format!("cannot listen on {address:?}");
        let listener = TcpListener::bind(address).await;
        let listener = listener
            .map_err(|error| io::Error::new(error.kind(), format!("{failure}: {error}")))?;
        let address = listener.local_addr()?;
        let (asks_for_logins, _) = self.users.state();
        if !address.ip().is_loopback() && !asks_for_logins {
            tracing::warn!(%address, "every client that can reach this address is served: add a user");
        }
        let routes = Routes::new(self.kv())
            .add_service(self.watch())
            .add_service(self.lease())
            .add_service(self.maintenance())
            .add_service(self.cluster())
            .add_service(self.auth())
            .add_service(self.lock())
            .add_service(self.election());
        let service = self.layer().layer(routes.prepare());
        let (stop, stopping) = watch::channel(());
        let mut connections = JoinSet::new();
        tokio::select! {
            never = accept(listener, service, stopping, &mut connections) => match never {},
            () = self.ended() => {}
        }
        drop(stop);
        let closed = async { while connections.join_next().await.is_some() {} };
        if timeout(SHUTDOWN_GRACE, closed).await.is_err() {
            let clients = connections.len();
            tracing::warn!(clients, "slow clients were cut off at the shutdown");
        }
        connections.shutdown().await;
        Ok(())
    }

    /// Waits for the end of the last hub. A source has a new hub after each restore.
    async fn ended(&self) {
        let mut hub = self.current().hub;
        while let Some(followed) = &self.followed
            && let Some(next) = followed.source.hub_after_async(&hub).await
        {
            hub = next;
        }
        hub.ended().await;
    }
}

async fn accept(
    listener: TcpListener,
    service: Bounded<Routes>,
    stopping: watch::Receiver<()>,
    connections: &mut JoinSet<()>,
) -> Infallible {
    loop {
        let accepted = listener.accept().await;
        while connections.try_join_next().is_some() {}
        let error = match accepted {
            Ok((stream, _)) if (connections.len() as u64) < open_file_limit() / 2 => {
                connections.spawn(serve_connection(stream, service.clone(), stopping.clone()));
                continue;
            }
            Ok(_) => io::Error::other("clients have half of the open files: raise `ulimit -n`"),
            Err(error) => {
                sleep(ERROR_PAUSE).await;
                error
            }
        };
        if is_due(NOT_ACCEPTED) {
            tracing::warn!(%error, "{NOT_ACCEPTED}");
        }
    }
}

#[cfg(unix)]
fn open_file_limit() -> u64 {
    use rustix::process::{Resource, getrlimit};
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}

#[cfg(not(unix))]
fn open_file_limit() -> u64 {
    u64::MAX
}

async fn serve_connection(
    mut stream: TcpStream,
    service: Bounded<Routes>,
    stopping: watch::Receiver<()>,
) {
    // This fails only for a connection that is already closed.
    drop(stream.set_nodelay(true));
    if let Err(error) = serve_requests(&mut stream, service, stopping).await {
        return tracing::debug!(%error, "a connection failed");
    }
    // A closed socket answers the client's next frame with a reset, which discards the events that are still on their way.
    drop(timeout(SHUTDOWN_GRACE, copy(&mut stream, &mut sink())).await);
}

/// Uses hyper directly, because tonic's `Server` cannot close the connection of a client that has stopped reading.
async fn serve_requests(
    stream: &mut TcpStream,
    service: Bounded<Routes>,
    mut stopping: watch::Receiver<()>,
) -> hyper::Result<()> {
    let peer = stream.connect_info();
    let is_used = &AtomicBool::new(false);
    let service = service_fn(move |mut request: http::Request<hyper::body::Incoming>| {
        is_used.store(true, Relaxed);
        request.extensions_mut().insert(peer.clone());
        let mut service = service.clone();
        async move {
            poll_fn(|cx| service.poll_ready(cx)).await?;
            service.call(request.map(Body::new)).await
        }
    });
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_REQUESTS)
        // By default, 21 requests that time out during a pause close their connection.
        .max_pending_accept_reset_streams(MAX_REQUESTS as usize)
        .max_local_error_reset_streams(None)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .keep_alive_interval(SILENCE)
        .keep_alive_timeout(PING_TIMEOUT)
        .serve_connection(TokioIo::new(AnyAuthority::new(stream)), service);
    let mut connection = pin!(connection);
    let unused = async {
        sleep(SILENCE).await;
        if is_used.load(Relaxed) {
            pending::<()>().await;
        }
    };
    tokio::select! {
        served = &mut connection => served,
        () = unused => Ok(()),
        _ = stopping.changed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    }
}
