//! One connection, from its first request to its end.

use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;

use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kvwatch_etcd::serve_http2;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{Service, http};

use super::connection::Connection;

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

/// Serves a connection. Once `stopping` changes or closes, the connection closes after its open requests.
///
/// tonic's `Server` would enforce `Grpc-Timeout` on every request with status 200, which a JSON client takes for
/// success: for a lock that it does not hold, for example.
pub(super) async fn serve_connection(
    connection: Connection,
    service: impl Served,
    max_concurrent_streams: u32,
    mut stopping: watch::Receiver<()>,
) {
    // The listener waits until `stopping` is dropped, so this only borrows it.
    let stop = async { _ = stopping.changed().await };
    if connection.is_http2 {
        let peer = connection.peer.clone();
        serve_http2(connection, peer, service, max_concurrent_streams, stop).await;
    } else if let Err(error) = serve_http1(connection, service, stop).await {
        tracing::debug!(%error, "a connection failed");
    }
}

/// HTTP/1.1 has no pings, so a client that waits for events may be silent without a limit.
async fn serve_http1(
    connection: Connection,
    service: impl Served,
    stop: impl Future<Output = ()>,
) -> hyper::Result<()> {
    let peer = connection.peer.clone();
    let service = service_fn(move |mut request: http::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(peer.clone());
        let mut service = service.clone();
        async move {
            poll_fn(|cx| service.poll_ready(cx)).await?;
            service.call(request.map(Body::new)).await
        }
    });
    // With a timer, a client has 30 seconds for the headers of a request, and between two requests.
    let mut serving = pin!(
        Builder::new()
            .timer(TokioTimer::new())
            .serve_connection(TokioIo::new(connection), service)
    );
    tokio::select! {
        served = &mut serving => return served,
        () = stop => {}
    }
    serving.as_mut().graceful_shutdown();
    serving.await
}
