//! Serving clients, whatever is behind the service.

use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::server::Connected as _;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;

use super::connection::{self, Connection, Handshake, Incoming, Serves, Traffic};
use super::http::{Gate, Rules};
use super::sockets::Socket;
use super::tls::Tls;
use crate::config::{Args, ListenAddress};
use crate::error::AnyError;

/// How long clients may take to read the rest of their streams when the server stops.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(2);

/// A client that is quiet for this long is sent an HTTP/2 ping, to see whether it still answers.
const PING_AFTER: Duration = Duration::from_secs(30);

/// How long a client may take to answer a ping. The answer waits for every byte that is already on
/// its way to the client: several megabytes of window and socket buffers. So this bounds how slowly
/// a client may read, not how fast it must answer, and it is generous.
const PING_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The bytes of requests that a connection may have under way. The HTTP/2 library closes a
/// connection with too many small frames that are not read yet, and derives that limit from this
/// one: 16,000 requests on watch streams whose client does not read.
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;

/// The connections that wait until the HTTP/2 server takes them.
const READY_CONNECTIONS: usize = 128;

/// A service that a listener can serve.
pub(crate) trait Served:
    Service<
        http::Request<Body>,
        Response = http::Response<Body>,
        Error = Infallible,
        Future: Send + 'static,
    > + Clone
    + Send
    + 'static
{
}

impl<S> Served for S where
    S: Service<
            http::Request<Body>,
            Response = http::Response<Body>,
            Error = Infallible,
            Future: Send + 'static,
        > + Clone
        + Send
        + 'static
{
}

/// The protection that all addresses of a server share.
#[derive(Clone)]
pub(crate) struct Guards {
    pub(crate) tls: Option<Arc<Tls>>,
    pub(crate) rules: Arc<Rules>,
}

/// The addresses at which clients connect.
pub(crate) struct Listener {
    incoming: Vec<(Incoming, Handshake)>,
    addresses: Vec<(ListenAddress, Serves)>,
    rules: Arc<Rules>,
    pub(crate) tls: Option<Arc<Tls>>,
    max_concurrent_streams: u32,
    pub(crate) traffic: Arc<Traffic>,
}

impl Listener {
    /// From now on clients can connect. They wait until they are [served](Self::serve).
    pub(crate) fn listen(
        args: &Args,
        sockets: Vec<(Socket, Serves)>,
        guards: &Guards,
    ) -> Result<Self, AnyError> {
        let mut listener = Self {
            incoming: Vec::new(),
            addresses: Vec::new(),
            rules: Arc::clone(&guards.rules),
            tls: guards.tls.clone(),
            max_concurrent_streams: args.max_concurrent_streams,
            traffic: Arc::default(),
        };
        for (socket, serves) in sockets {
            let address = socket.address.clone();
            let handshake = Handshake {
                tls: guards
                    .tls
                    .clone()
                    .filter(|_| address.has_tls != Some(false)),
                serves,
                timeout: args.handshake_timeout,
                traffic: match serves {
                    // Scrapes are not the traffic of clients.
                    Serves::Metrics => Arc::default(),
                    _ => Arc::clone(&listener.traffic),
                },
            };
            if args.client_ca.is_some() && handshake.tls.is_none() && serves != Serves::Metrics {
                tracing::warn!(
                    "{address} has no TLS: it serves clients without a certificate, despite --client-ca"
                );
            }
            listener.incoming.push((socket.listen()?, handshake));
            listener.addresses.push((address, serves));
        }
        Ok(listener)
    }

    /// The addresses of some kinds, with the ports that the system chose.
    pub(crate) fn addresses(&self, is_wanted: impl Fn(Serves) -> bool) -> Vec<ListenAddress> {
        let wanted = self
            .addresses
            .iter()
            .filter(|(_, serves)| is_wanted(*serves));
        wanted.map(|(address, _)| address.clone()).collect()
    }

    /// Serves until `end` is ready, and returns its result. Before that `close` must end the streams;
    /// those that are open two seconds later are cut off.
    pub(crate) async fn serve(
        self,
        service: impl Served,
        health: &HealthReporter,
        end: impl Future<Output = Result<(), AnyError>>,
        close: impl FnOnce() -> Result<(), AnyError>,
    ) -> Result<(), AnyError> {
        let (stopped, stopping) = tokio::sync::oneshot::channel::<()>();
        let (serving, accepting) = self.start(service, async { drop(stopping.await) });
        tokio::pin!(serving);
        let end = tokio::select! {
            () = &mut serving => return Ok(()),
            never = accepting => match never {},
            end = end => end,
        };
        health
            .set_service_status("", ServingStatus::NotServing)
            .await;
        // Without a status the streams that watch it end, and do not delay the stop.
        health.clone().clear_service_status("").await;
        drop(stopped);
        let closed = close();
        drop(tokio::time::timeout(SHUTDOWN_GRACE, serving).await);
        end.and(closed)
    }

    /// Returns the work of serving connections, and that of accepting them. Once `stop` is ready or the first
    /// is dropped, connections close after their open requests.
    pub(crate) fn start(
        self,
        service: impl Served,
        stop: impl Future<Output = ()>,
    ) -> (impl Future<Output = ()>, impl Future<Output = Infallible>) {
        let (connections, accepting) = accept(self.incoming);
        let rules = self.rules;
        let (gate, http) = (
            Gate { rules, service },
            http_server(self.max_concurrent_streams),
        );
        let serving = async move {
            let stopping = watch::Sender::new(());
            let mut stop = pin!(stop);
            loop {
                let connection = tokio::select! {
                    () = &mut stop => break,
                    Ok(connection) = connections.recv_async() => connection,
                };
                let (http, gate) = (http.clone(), gate.clone());
                tokio::spawn(serve_connection(
                    http,
                    connection,
                    gate,
                    stopping.subscribe(),
                ));
            }
            drop(connections);
            stopping.send_replace(());
            stopping.closed().await;
        };
        (serving, accepting)
    }
}

/// The settings of HTTP/1.1 and HTTP/2.
///
/// tonic's `Server` would enforce `Grpc-Timeout` on every request with status 200, which a JSON client takes for
/// success: for a lock that it does not hold, for example.
fn http_server(max_concurrent_streams: u32) -> Builder<TokioExecutor> {
    let mut http = Builder::new(TokioExecutor::new());
    // With a timer, a client has 30 seconds for the headers of a request, and between two requests.
    http.http1().timer(TokioTimer::new());
    http.http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(max_concurrent_streams)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // One client's failed requests must not close a connection that a proxy shares among many.
        .max_local_error_reset_streams(None)
        .keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(PING_TIMEOUT);
    http
}

/// Serves a connection. Once `stopping` changes or closes, the connection closes after its open requests.
async fn serve_connection(
    http: Builder<TokioExecutor>,
    connection: Connection,
    service: impl Served,
    mut stopping: watch::Receiver<()>,
) {
    let peer = connection.connect_info();
    let service = service_fn(move |mut request: http::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(peer.clone());
        let mut service = service.clone();
        async move {
            poll_fn(|cx| service.poll_ready(cx)).await?;
            service.call(request.map(Body::new)).await
        }
    });
    let mut serving = pin!(http.serve_connection(TokioIo::new(connection), service));
    let served = tokio::select! {
        served = &mut serving => served,
        _ = stopping.changed() => {
            serving.as_mut().graceful_shutdown();
            serving.await
        }
    };
    if let Err(error) = served {
        tracing::debug!(%error, "a connection failed");
    }
}

/// The connections that are ready to be served, and the work that accepts them.
fn accept(
    incoming: Vec<(Incoming, Handshake)>,
) -> (
    flume::Receiver<Connection>,
    impl Future<Output = Infallible>,
) {
    let (ready, connections) = flume::bounded(READY_CONNECTIONS);
    let accept = move |(incoming, handshake)| {
        let ready = ready.clone();
        Box::pin(connection::accept(incoming, handshake, ready))
    };
    let mut accepting: Vec<_> = incoming.into_iter().map(accept).collect();
    let accepting = poll_fn(move |cx| {
        for accepting in &mut accepting {
            let Poll::Pending = accepting.as_mut().poll(cx);
        }
        Poll::Pending
    });
    (connections, accepting)
}
