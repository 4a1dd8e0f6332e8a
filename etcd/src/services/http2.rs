//! One HTTP/2 connection, from its first request to its end. `Etcd::serve` and `kvwatch-server` share it.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::time::Duration;

use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{Request, Response};

use super::activity::{Activity, Tracked};
use super::any_authority::AnyAuthority;

/// How long a client has for its first request.
const FIRST_REQUEST: Duration = Duration::from_secs(30);

/// How long a request may still arrive after the server has asked an unused connection to close.
const LAST_CALL: Duration = Duration::from_secs(2);

/// A client that is quiet for this long gets an HTTP/2 ping, so that a live one keeps showing progress.
const PING_AFTER: Duration = Duration::from_secs(30);

/// How long a client may neither send nor read: the pause before a ping, and five minutes.
const STALL_TIMEOUT: Duration = Duration::from_secs(30 + 5 * 60);

/// Replaces hyper's timeout for pings, which ignores progress: a slow reader gets a ping only after all earlier bytes.
const NEVER: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// The bytes of requests that a connection may have under way. The HTTP/2 library closes a
/// connection with too many small frames that are not read yet, and derives that limit from this
/// one: 16,000 requests on watch streams whose client does not read.
const CONNECTION_WINDOW: u32 = 8 * 1024 * 1024;

/// The requests that a client may cancel before the server has seen them. More close the connection as a flood.
///
/// After a pause, the server reads all requests that timed out meanwhile at once, and h2's default allows only 20.
/// These hold no more memory than the default number of open streams.
const CANCELLED_UNSEEN: usize = 10_000;

/// Serves a connection, and adds `peer` to the extensions of each request. After `stop`, the connection closes once its
/// open requests have ended.
///
/// This uses hyper directly, because tonic's `Server` cannot close the connection of a client that has stopped reading.
#[doc(hidden)]
pub async fn serve_http2<S>(
    io: impl AsyncRead + AsyncWrite + Unpin,
    peer: impl Clone + Send + Sync + 'static,
    service: S,
    max_requests: u32,
    stop: impl Future<Output = ()>,
) where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>
        + Clone
        + Send
        + 'static,
    S::Future: Send,
{
    let activity = &Activity::new();
    let service = service_fn(move |mut request: Request<hyper::body::Incoming>| {
        activity.note_request();
        request.extensions_mut().insert(peer.clone());
        let mut service = service.clone();
        async move {
            poll_fn(|cx| service.poll_ready(cx)).await?;
            service.call(request.map(Body::new)).await
        }
    });
    let io = TokioIo::new(AnyAuthority::new(Tracked::new(io, activity)));
    let mut connection = pin!(settings(max_requests).serve_connection(io, service));
    let serving = async {
        let first_request = Instant::now() + FIRST_REQUEST;
        let last_call = tokio::select! {
            served = &mut connection => return served,
            () = stop => Instant::now() + LAST_CALL,
            () = activity.unused_at(first_request) => first_request + LAST_CALL,
        };
        // This tells the client to connect again, and still serves a request that is already on its way.
        connection.as_mut().graceful_shutdown();
        tokio::select! {
            biased;
            served = connection => served,
            () = activity.unused_at(last_call) => Ok(()),
        }
    };
    tokio::select! {
        biased;
        served = serving => if let Err(error) = served {
            tracing::debug!(%error, "a connection failed");
        },
        () = activity.stalled_for(STALL_TIMEOUT) => tracing::debug!("a silent connection was closed"),
    }
}

fn settings(max_requests: u32) -> Builder<TokioExecutor> {
    let mut http = Builder::new(TokioExecutor::new());
    http.timer(TokioTimer::new())
        .max_concurrent_streams(max_requests)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // One client's failed requests must not close a connection that a proxy shares among many.
        .max_local_error_reset_streams(None)
        .max_pending_accept_reset_streams(CANCELLED_UNSEEN)
        .keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(NEVER);
    http
}
