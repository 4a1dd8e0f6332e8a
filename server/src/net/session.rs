//! One connection, from its first request to its end.

use std::convert::Infallible;
use std::future::{pending, poll_fn};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::transport::server::Connected as _;

use super::connection::{Activity, Connection};

/// How long a client has for its first request. hyper allows as long for each request of HTTP/1.1.
const FIRST_REQUEST: Duration = Duration::from_secs(30);

/// How long a request may still arrive after the server has asked an unused connection to close.
const LAST_CALL: Duration = Duration::from_secs(2);

/// A client that is quiet for this long gets an HTTP/2 ping, so that a live one keeps showing progress.
const PING_AFTER: Duration = Duration::from_secs(30);

/// How long a client of HTTP/2 may neither send nor read: the pause before a ping, and five minutes.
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

/// The settings of HTTP/1.1 and HTTP/2.
///
/// tonic's `Server` would enforce `Grpc-Timeout` on every request with status 200, which a JSON client takes for
/// success: for a lock that it does not hold, for example.
pub(super) fn http_server(max_concurrent_streams: u32) -> Builder<TokioExecutor> {
    let mut http = Builder::new(TokioExecutor::new());
    // With a timer, a client has 30 seconds for the headers of a request, and between two requests.
    http.http1().timer(TokioTimer::new());
    http.http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(max_concurrent_streams)
        .initial_connection_window_size(CONNECTION_WINDOW)
        // One client's failed requests must not close a connection that a proxy shares among many.
        .max_local_error_reset_streams(None)
        .max_pending_accept_reset_streams(CANCELLED_UNSEEN)
        .keep_alive_interval(PING_AFTER)
        .keep_alive_timeout(NEVER);
    http
}

/// Serves a connection. Once `stopping` changes or closes, the connection closes after its open requests.
pub(super) async fn serve_connection(
    http: Builder<TokioExecutor>,
    connection: Connection,
    service: impl Served,
    mut stopping: watch::Receiver<()>,
) {
    let peer = connection.connect_info();
    let is_http2 = connection.get_ref().is_http2;
    let activity = &Arc::clone(&connection.get_ref().activity);
    let service = service_fn(move |mut request: http::Request<hyper::body::Incoming>| {
        activity.note_request();
        request.extensions_mut().insert(peer.clone());
        let mut service = service.clone();
        async move {
            poll_fn(|cx| service.poll_ready(cx)).await?;
            service.call(request.map(Body::new)).await
        }
    });
    let mut serving = pin!(http.serve_connection(TokioIo::new(connection), service));
    let served = async {
        tokio::select! {
            served = &mut serving => return served,
            _ = stopping.changed() => {}
            () = activity.unused_after(FIRST_REQUEST) => {}
        }
        serving.as_mut().graceful_shutdown();
        serving.await
    };
    tokio::select! {
        biased;
        served = served => if let Err(error) = served {
            tracing::debug!(%error, "a connection failed");
        },
        () = abandoned(activity, is_http2) => tracing::debug!("a silent connection was closed"),
    }
}

/// Completes when a connection must be closed without its client's cooperation.
async fn abandoned(activity: &Activity, is_http2: bool) {
    // HTTP/1.1 has no pings, so a client that waits for events is silent too.
    if !is_http2 {
        return pending().await;
    }
    tokio::select! {
        () = activity.unused_after(FIRST_REQUEST + LAST_CALL) => {}
        () = activity.stalled_for(STALL_TIMEOUT) => {}
    }
}
