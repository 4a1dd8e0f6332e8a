//! A gRPC server with every service, for programs that have no tonic server of their own.

use std::convert::Infallible;
use std::fmt::Debug;
use std::future::{pending, ready};
use std::io;
use std::time::Duration;

use kvwatch::EndReason;
use kvwatch::source::{Source, Status};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, ToSocketAddrs};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tonic::service::Routes;
use tonic::transport::server::{Connected, TcpConnectInfo};
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, health_reporter};
use tower_layer::Layer;

use super::etcd::Etcd;
use super::http2::serve_http2;
use super::layer::Bounded;
use super::stop::Stop;
use crate::refusal_log::is_due;
use crate::store::Store;

/// How long the clients of [`Etcd::serve`] may take to read the rest of their streams.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The open requests of one connection.
const MAX_REQUESTS: u32 = 10_000;
/// The pause after the system has failed to accept a connection.
const ERROR_PAUSE: Duration = Duration::from_millis(50);
const NOT_ACCEPTED: &str = "a connection was not accepted";
const HANDSHAKE_FAILED: &str = "a client's handshake failed";

impl<S: Store> Etcd<S> {
    /// Serves all services and `grpc.health.v1` over gRPC, without TLS, until the hub ends. It needs a tokio runtime.
    ///
    /// A node with a [`read_barrier`](crate::EtcdBuilder::read_barrier) accepts clients only after one barrier has succeeded.
    /// It doubles the barrier's timeout each time that expires.
    ///
    /// To shut down gracefully, drop or close the publisher, or the source, and await this future. Clients then have
    /// 2 seconds to read everything that was published. Dropping the future closes all connections at once.
    /// [`serve_on`](Self::serve_on) gives you more control.
    ///
    /// The [`Limits`](crate::Limits) apply, and these:
    ///
    /// | limit | beyond it |
    /// | --- | --- |
    /// | connections take half of the process's limit of open files | new ones are closed, so that the store can still open files |
    /// | 10,000 open requests per connection | the client waits |
    /// | 30 seconds until the first request, and 5.5 minutes without reading or answering a ping | the connection is closed |
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let address = "127.0.0.1:0";
    /// let (publisher, hub) = kvwatch::Builder::new().start_revision(kvwatch_etcd::clock_revision()?).spawn()?;
    /// let serving = tokio::spawn(kvwatch_etcd::Etcd::for_hub(hub).build().serve(address));
    /// drop(publisher);
    /// serving.await??;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If it cannot listen on `address`, for example because another program uses the port. Also the errors of
    /// [`serve_on`](Self::serve_on).
    pub async fn serve(self, address: impl ToSocketAddrs + Debug) -> io::Result<()> {
        let failure = format!("cannot listen on {address:?}");
        let listener = TcpListener::bind(address).await;
        let listener = listener
            .map_err(|error| io::Error::new(error.kind(), format!("{failure}: {error}")))?;
        self.serve_on(
            listener,
            |stream| ready(Ok(stream)),
            pending(),
            SHUTDOWN_GRACE,
        )
        .await?;
        Ok(())
    }

    /// Like [`serve`](Self::serve), with your own listener, TLS, stop signal and grace period.
    ///
    /// `handshake` wraps each connection, for example with `|stream| acceptor.accept(stream)` of `tokio-rustls`, which must
    /// offer the ALPN protocol `h2`. Handshakes run concurrently, and each may take 30 seconds.
    ///
    /// The server stops when `stop` completes or the hub ends. Watches then deliver everything that was published, and end
    /// with UNAVAILABLE. The hub, its other watchers and other servers are unaffected by `stop`. If clients may wait for locks,
    /// end `stop` with [`cancel_waiters`](Self::cancel_waiters).
    ///
    /// Returns the number of connections that were still open after `grace`, and were cut off. Their clients may lack events, or may
    /// only have kept their sockets open.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
    /// # let stop = async {};
    /// let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    /// println!("listening on {}", listener.local_addr()?);
    /// let without_tls = async |stream| Ok(stream);
    /// let etcd = kvwatch_etcd::Etcd::for_hub(hub).build();
    /// let cut_off = etcd.serve_on(listener, without_tls, stop, Duration::from_secs(30)).await?;
    /// assert_eq!(cut_off, 0);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// - At once, if the hub's builder got neither a [`last_commit`](kvwatch::Builder::last_commit) nor a `start_revision`. Its revisions would
    ///   start over at each restart, and clients would miss changes.
    /// - At once, if a store from [`builder`](Self::builder) is at revision 0.
    /// - If the hub ends with [`EndReason::Failed`] or [`EndReason::PublisherPanicked`].
    pub async fn serve_on<F, T>(
        mut self,
        listener: TcpListener,
        mut handshake: impl FnMut(TcpStream) -> F,
        stop: impl Future<Output = ()>,
        grace: Duration,
    ) -> io::Result<usize>
    where
        F: Future<Output = io::Result<T>> + Send + 'static,
        T: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        // As text, because `main` and `unwrap` print an error's `Debug` form.
        self.check_revisions()
            .map_err(|refusal| io::Error::other(refusal.to_string()))?;
        let address = listener.local_addr()?;
        let (asks_for_logins, _) = self.users.state();
        if !address.ip().is_loopback() && !asks_for_logins {
            tracing::warn!(%address, "every client that can reach this address is served: add a user");
        }
        let (running, stopped) = Stop::new();
        self.stop = stopped.clone();
        let (mut health, health_service) = health_reporter();
        let service = self
            .layer()
            .layer(self.routes().add_service(health_service).prepare());
        let serve = move |stream: TcpStream| {
            // This fails only for a connection that is already closed.
            drop(stream.set_nodelay(true));
            let peer = stream.connect_info();
            serve_connection(handshake(stream), peer, service.clone(), stopped.clone())
        };
        let mut connections = JoinSet::new();
        let serving = async {
            // A node that is still catching up would send old changes as new events.
            if let Some(barrier) = &self.barrier {
                barrier.catch_up().await;
            }
            accept(listener, serve, &mut connections).await
        };
        tokio::select! {
            // The first status precedes the first client.
            biased;
            never = self.report_health(&health) => match never {},
            () = stop => {}
            () = self.ended() => {}
            never = serving => match never {},
        }
        health
            .set_service_status("", ServingStatus::NotServing)
            .await;
        // This ends the streams that watch the status.
        health.clear_service_status("").await;
        drop(running);
        let closed = async { while connections.join_next().await.is_some() {} };
        if timeout(grace, closed).await.is_err() {
            tracing::warn!(
                clients = connections.len(),
                "slow clients were cut off at the shutdown"
            );
        }
        let cut_off = connections.len();
        connections.shutdown().await;
        match self.current().hub.end_reason() {
            Some(reason @ (EndReason::Failed | EndReason::PublisherPanicked)) => {
                Err(io::Error::other(format!(
                    "the watch engine has ended, because {reason}: start a new one"
                )))
            }
            _ => Ok(cut_off),
        }
    }

    pub(crate) fn routes(&self) -> Routes {
        Routes::new(self.kv())
            .add_service(self.watch())
            .add_service(self.lease())
            .add_service(self.maintenance())
            .add_service(self.cluster())
            .add_service(self.auth())
            .add_service(self.lock())
            .add_service(self.election())
    }

    /// Reports SERVING while the node has a leader, and its source is live.
    async fn report_health(&self, health: &HealthReporter) -> Infallible {
        let source = self.followed.as_ref().map(|followed| &followed.source);
        let mut reported = ServingStatus::Serving;
        loop {
            let has_leader = self.leader.exists();
            let status = source.map(Source::status);
            let serving = if has_leader && status.as_ref().is_none_or(Status::is_live) {
                ServingStatus::Serving
            } else {
                ServingStatus::NotServing
            };
            if serving != reported {
                health.set_service_status("", serving).await;
                reported = serving;
            }
            let status = status.filter(|status| !matches!(status, Status::Ended { .. }));
            let source_changed = async { Some(source?.status_after_async(&status?).await) };
            tokio::select! {
                () = self.leader.until(!has_leader) => {}
                Some(_) = source_changed => {}
            }
        }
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

async fn accept<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    mut serve: impl FnMut(TcpStream) -> F,
    connections: &mut JoinSet<()>,
) -> Infallible {
    loop {
        let accepted = listener.accept().await;
        while connections.try_join_next().is_some() {}
        let error = match accepted {
            Ok((stream, _)) if (connections.len() as u64) < open_file_limit() / 2 => {
                connections.spawn(serve(stream));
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

async fn serve_connection<T: AsyncRead + AsyncWrite + Unpin>(
    handshake: impl Future<Output = io::Result<T>>,
    peer: TcpConnectInfo,
    service: Bounded<Routes>,
    stop: Stop,
) {
    let secured = tokio::select! {
        biased;
        secured = timeout(HANDSHAKE_TIMEOUT, handshake) => secured,
        () = stop.fired() => return,
    };
    match secured {
        Ok(Ok(io)) => serve_http2(io, peer, service, MAX_REQUESTS, stop.fired()).await,
        Ok(Err(error))
            if error.kind() != io::ErrorKind::UnexpectedEof && is_due(HANDSHAKE_FAILED) =>
        {
            tracing::warn!(peer = ?peer.remote_addr, %error, "{HANDSHAKE_FAILED}");
        }
        // The client has left or stayed silent, like the check of a load balancer.
        _ => {}
    }
}
