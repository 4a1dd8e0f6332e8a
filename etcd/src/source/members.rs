//! The members of a cluster, and how the source connects to them.
//!
//! A *member* is one etcd server, and its *endpoint* is the URL that the user gave for it. The source shuffles the
//! members once, so that many sources spread over the cluster, and moves to the next after each failure. For example,
//! with the order B, A, C, it connects to A when B fails, and returns to B after C.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tonic::Status;
use tonic::codegen::http::Uri;
use tonic::codegen::{BoxFuture, Service, StdError};
use tonic::transport::{Channel, Endpoint};

use super::addresses::{connect_to_any, resolve, without_secrets};
use super::connection::Connection;
use super::error::ConnectError;
use super::options::EtcdSource;
use crate::keys::KeyRange;
use crate::wire::etcdserverpb::StatusRequest;
use crate::wire::etcdserverpb::maintenance_client::MaintenanceClient;

/// An idle connection is checked this often, and given up after as long without an answer.
const KEEPALIVE: Duration = Duration::from_secs(5);

/// Only the window of each stream limits what is buffered. h2 derives its limit on unread small frames from this
/// window, and with its default closes the connection of a source that pauses during small responses.
const CONNECTION_WINDOW: u32 = i32::MAX as u32;

/// The members, in the order in which they are tried.
pub(super) struct Members {
    /// Each member's name for messages, and its endpoint.
    endpoints: Vec<(String, Endpoint)>,
    current: usize,
}

/// The URL of a member. An endpoint without a scheme gets `https` with TLS and `http` without, as in etcd's own
/// clients.
///
/// Fails for a path, or for a scheme that does not match `has_tls`. With `http://` despite TLS, passwords and
/// values would be sent in plain text.
pub(crate) fn endpoint_url(endpoint: &str, has_tls: bool) -> Result<Uri, ConnectError> {
    let scheme = if has_tls { "https" } else { "http" };
    let url = match endpoint.contains("://") {
        true => endpoint.parse(),
        false => format!("{scheme}://{endpoint}").parse(),
    };
    let is_member = |url: &Uri| url.scheme_str() == Some(scheme) && url.path() == "/";
    // etcd ignores a user and a query, and they must not reach logs or headers.
    let bare = |url: Uri| {
        let address = url.authority()?.as_str().rsplit('@').next()?;
        format!("{scheme}://{address}").parse().ok()
    };
    let url = url.ok().filter(is_member).and_then(bare);
    url.ok_or_else(|| ConnectError::InvalidEndpoint {
        endpoint: without_secrets(endpoint),
    })
}

/// Connects to one address, whatever the URL names.
struct ToAddress(SocketAddr);

impl Service<Uri> for ToAddress {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<Self::Response, io::Error>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let address = self.0;
        Box::pin(async move {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(TokioIo::new(stream))
        })
    }
}

/// Opens a channel to the first of these addresses that responds.
async fn open(
    endpoint: &Endpoint,
    addresses: Vec<SocketAddr>,
    limit: Duration,
) -> Result<Channel, StdError> {
    let has_choice = addresses.len() > 1;
    let attempt = |address| {
        let endpoint = endpoint.clone();
        async move {
            let channel = endpoint.connect_with_connector(ToAddress(address)).await?;
            // The kernel accepts connections even for a frozen server. If there are other addresses to try, this
            // one must respond to a request. A refusal counts too: only a transport error has a `source`.
            if has_choice
                && let mut client = MaintenanceClient::new(channel.clone())
                && let Err(status) = client.status(StatusRequest {}).await
                && status.source().is_some()
            {
                return Err(status.into());
            }
            Ok(channel)
        }
    };
    connect_to_any(addresses, limit, attempt).await
}

/// The status for a failed connection. It names the root cause, because tonic only says "transport error".
fn unreachable(error: StdError) -> Status {
    let mut cause: &dyn Error = &*error;
    while let Some(earlier) = cause.source() {
        cause = earlier;
    }
    let mut status = Status::unavailable(cause.to_string());
    status.set_source(Arc::from(error));
    status
}

impl Members {
    pub(super) fn new(options: &EtcdSource) -> Result<Self, ConnectError> {
        let endpoint = |text: &String| {
            let url = endpoint_url(text, options.tls.is_some())?;
            let endpoint = Endpoint::from(url)
                .connect_timeout(options.connect_timeout)
                .http2_keep_alive_interval(KEEPALIVE)
                .keep_alive_timeout(KEEPALIVE)
                .keep_alive_while_idle(true)
                .initial_connection_window_size(CONNECTION_WINDOW)
                // After a long pause, a member responds to reads that were cancelled. h2 counts those responses as
                // errors, and with a limit would close a working connection.
                .http2_max_local_error_reset_streams(None);
            Ok((without_secrets(text), endpoint))
        };
        let mut endpoints: Vec<_> = options
            .endpoints
            .iter()
            .map(endpoint)
            .collect::<Result<_, _>>()?;
        if endpoints.is_empty() {
            return Err(ConnectError::NoEndpoint);
        }
        fastrand::shuffle(&mut endpoints);
        Ok(Self {
            endpoints,
            current: 0,
        })
    }

    pub(super) fn len(&self) -> usize {
        self.endpoints.len()
    }

    /// The name of the current member, without secrets.
    pub(super) fn name(&self) -> &str {
        &self.endpoints[self.current].0
    }

    /// The index of the member after the current member.
    fn next_index(&self) -> usize {
        (self.current + 1) % self.endpoints.len()
    }

    /// Makes the next member the current member.
    pub(super) fn advance(&mut self) {
        self.current = self.next_index();
    }

    pub(super) async fn connect(
        &self,
        options: &EtcdSource,
        range: &KeyRange,
    ) -> Result<Connection, Status> {
        self.connect_to(self.current, options, range).await
    }

    /// Opens a second connection, to the next member. With a single endpoint, that is the current member again.
    pub(super) async fn connect_to_other(
        &self,
        options: &EtcdSource,
        range: &KeyRange,
    ) -> Result<Connection, Status> {
        self.connect_to(self.next_index(), options, range).await
    }

    async fn connect_to(
        &self,
        member: usize,
        options: &EtcdSource,
        range: &KeyRange,
    ) -> Result<Connection, Status> {
        let mut endpoint = self.endpoints[member].1.clone();
        if let Some(secure) = &options.tls {
            endpoint = secure(endpoint).map_err(|error| Status::from_error(Box::new(error)))?;
        }
        let limit = options.connect_timeout;
        let opening = async { open(&endpoint, resolve(endpoint.uri(), limit).await?, limit).await };
        let channel = opening.await.map_err(unreachable)?;
        Connection::start(channel, options, range).await
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use bytes::Bytes;
    use tokio::net::TcpListener;
    use tonic::body::Body;
    use tonic::codegen::http::{Request, Response};
    use tonic::service::Routes;
    use tonic::transport::Server;
    use tonic::transport::server::TcpIncoming;

    use super::*;
    use crate::source::late_member;

    async fn connect<F>(serve: impl FnOnce(TcpListener) -> F) -> Channel
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = EtcdSource::to([listener.local_addr().unwrap().to_string()]);
        tokio::spawn(serve(listener));
        let (_, endpoint) = Members::new(&options).unwrap().endpoints.remove(0);
        let endpoint = endpoint.keep_alive_timeout(100 * KEEPALIVE);
        endpoint.connect().await.unwrap()
    }

    async fn call(channel: &mut Channel) -> Response<Body> {
        poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
        channel.call(Request::new(Body::empty())).await.unwrap()
    }

    /// Answers two requests. The first gets many small frames, like a watch of single puts.
    async fn serve(listener: TcpListener) -> Option<()> {
        let (socket, _) = listener.accept().await.ok()?;
        let mut connection = h2::server::handshake(socket).await.ok()?;
        let (_request, mut respond) = connection.accept().await?.ok()?;
        let mut watch = respond.send_response(Response::new(()), false).ok()?;
        for _ in 0..20_000 {
            watch.send_data(Bytes::from_static(&[0; 50]), false).ok()?;
        }
        let (_request, mut respond) = connection.accept().await?.ok()?;
        let mut read = respond.send_response(Response::new(()), false).ok()?;
        // Streams take turns, so this response ends after the watch's frames.
        for index in 0..=20_000 {
            let part = Bytes::from_static(&[0; 256]);
            read.send_data(part, index == 20_000).ok()?;
        }
        connection.accept().await.map(drop)
    }

    #[tokio::test]
    async fn skips_a_silent_address_of_a_name() {
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let member = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [&silent, &member].map(|listener| listener.local_addr().unwrap());
        let server = Server::builder().add_routes(Routes::default());
        tokio::spawn(server.serve_with_incoming(TcpIncoming::from(member)));
        let endpoint = Endpoint::from_static("http://etcd.example:2379");
        let opened = open(&endpoint, addresses.into(), 100 * KEEPALIVE).await;
        assert!(call(&mut opened.unwrap()).await.status().is_success());
    }

    #[tokio::test]
    async fn late_responses_keep_the_connection() {
        let mut channel = connect(late_member::serve).await;
        for _ in 0..late_member::CALLS {
            call(&mut channel).await;
        }
    }

    #[tokio::test]
    async fn unread_small_responses_keep_the_connection() {
        let mut channel = connect(serve).await;
        let _unread = call(&mut channel).await;
        let mut read = std::pin::pin!(call(&mut channel).await.into_body());
        while let Some(frame) =
            poll_fn(|cx| tonic::codegen::Body::poll_frame(read.as_mut(), cx)).await
        {
            frame.unwrap();
        }
    }
}
