//! The layer that bounds what requests and answers hold while they are on their way.

mod answer;
mod deadline;
mod gzip;
mod kind;
mod messages;
mod operations;
mod parts;
mod receipt;
mod request;
mod timer;

use std::net::SocketAddr;
use std::sync::Arc;
use std::task::{Context, Poll};

use tonic::body::Body;
use tonic::codegen::http::{Extensions, Request, Response};
use tonic::codegen::{BoxFuture, Service};
use tonic::metadata::MetadataMap;
use tower_layer::Layer;

use self::answer::AnswerBody;
pub(crate) use self::answer::LargeAnswer;
pub(crate) use self::deadline::Deadline;
use self::kind::Kind;
use self::receipt::Receipt;
use self::request::RequestBody;
pub(crate) use self::timer::Timer;
use super::context::Bounds;
use super::etcd::Etcd;
use super::member_urls;
use super::partial_requests::{PartialRequest, PartialRequests};
use super::users;
use crate::limits::Limits;
use crate::rules::AnswerPermit;

/// The header that names how the messages of a request are compressed.
const ENCODING: &str = "grpc-encoding";

/// Bounds the bytes of requests that arrived in part or wait for their response
/// ([`Limits::partial_bytes_per_connection`], [`Limits::partial_bytes_in_total`]), and of answers
/// that clients have not received ([`Limits::answer_bytes_in_total`]). Made by [`Etcd::layer`].
///
/// It is a [`tower_layer::Layer`], so it works without tonic's server too, and enforces `grpc-timeout` there:
///
/// ```
/// use tonic::service::Routes;
/// use tower_layer::Layer;
///
/// # fn example(etcd: kvwatch_etcd::Etcd<impl kvwatch_etcd::Store>) {
/// let routes = Routes::new(etcd.kv()).add_service(etcd.watch()).prepare();
/// // A service of tower, for a server of your own on hyper.
/// let service = etcd.layer().layer(routes);
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct BoundsLayer {
    partial_requests: Arc<PartialRequests>,
    limits: Arc<Limits>,
    /// Whether the services decode all requests. A proxy forwards most of them, and etcd's limits apply.
    decodes: bool,
}

impl BoundsLayer {
    pub(crate) fn new(bounds: &Bounds) -> Self {
        Self {
            partial_requests: Arc::clone(&bounds.quota.partial_requests),
            limits: Arc::clone(&bounds.limits),
            decodes: false,
        }
    }

    /// Counts the bytes that a request holds.
    pub(crate) fn partial_request(&self, peer: Option<SocketAddr>) -> PartialRequest {
        PartialRequest::new(&self.partial_requests, &self.limits, peer)
    }

    #[cfg(feature = "gateway")]
    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }
}

impl<S> Etcd<S> {
    /// The layer that holds the limits on bytes that are on their way, for
    /// [`Server::layer`](tonic::transport::Server::layer). It covers every service of the server.
    ///
    /// ```
    /// use kvwatch_etcd::wire::etcdserverpb::{PutRequest, kv_client::KvClient};
    /// use kvwatch_etcd::{Etcd, Limits, RequestError};
    /// use tower_layer::Layer;
    /// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
    /// # struct NoStore;
    /// # impl Store for NoStore {
    /// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
    /// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> { unreachable!() }
    /// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> { unreachable!() }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
    /// # let store = std::sync::Arc::new(NoStore);
    ///
    /// let mut limits = Limits::default();
    /// limits.partial_bytes_in_total = 100_000;
    /// let etcd = Etcd::builder(hub, store).limits(limits).build();
    /// let mut client = KvClient::new(etcd.layer().layer(etcd.kv()));
    ///
    /// // More than all clients together may have on its way:
    /// let value = vec![0; 200_000].into();
    /// let put = PutRequest { key: "a".into(), value, ..PutRequest::default() };
    /// let refused = client.put(put).await.unwrap_err();
    /// assert_eq!(refused.message(), RequestError::TooManyRequests.message());
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn layer(&self) -> BoundsLayer {
        BoundsLayer {
            decodes: true,
            ..BoundsLayer::new(&self.bounds)
        }
    }
}

impl<S> Layer<S> for BoundsLayer {
    type Service = Bounded<S>;

    fn layer(&self, inner: S) -> Bounded<S> {
        Bounded {
            inner,
            layer: self.clone(),
        }
    }
}

/// A service behind the layer.
#[derive(Clone, Debug)]
pub struct Bounded<S> {
    inner: S,
    layer: BoundsLayer,
}

impl<S> Service<Request<Body>> for Bounded<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<Response<Body>, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        member_urls::keep_uri(&mut request);
        users::log_in(&mut request);
        #[cfg(feature = "gateway")]
        if kind::is_json(request.uri().path()) {
            // tonic starts its own timer when this function returns.
            if let Ok(Some(deadline)) = Deadline::of(request.headers()) {
                request.extensions_mut().insert(deadline);
            }
            // The gateway counts the text, and passes the messages through this layer.
            return Box::pin(self.inner.call(request));
        }
        // Set before tonic's `Server` starts its own timer, which would report CANCELLED.
        let deadline = Deadline::of_grpc(request.headers());
        let (request, kept) = self.layer.bound(request);
        let response = self.inner.call(request);
        Box::pin(async move {
            let response = match Timer::new(deadline).run(response).await {
                Ok(response) => response?,
                Err(expired) => return Ok(expired.into_http()),
            };
            if let Some(refusal) = kept.and_then(|receipt| receipt.take_refusal()) {
                return Ok(refusal.into_http());
            }
            Ok(bound_response(response).await)
        })
    }
}

impl BoundsLayer {
    /// Wraps the body of a request. Returns its receipt too, if that must live until the response begins.
    fn bound(&self, mut request: Request<Body>) -> (Request<Body>, Option<Arc<Receipt>>) {
        let kind = if self.decodes {
            Kind::of(request.uri().path())
        } else {
            Kind::Forwarded
        };
        let peer = peer(request.extensions_mut());
        let receipt = Arc::new(Receipt::new(self.partial_request(peer)));
        if kind.has_one_message() {
            // A handler that keeps its request, such as an observer's, keeps the count with the extensions.
            request.extensions_mut().insert(Arc::clone(&receipt));
        }
        let kept = matches!(kind, Kind::Single | Kind::Forwarded).then(|| Arc::clone(&receipt));
        // Removed, since the services get what is decompressed. They refuse every other encoding.
        let gzip = request
            .headers()
            .get(ENCODING)
            .is_some_and(|it| it == "gzip");
        if gzip {
            request.headers_mut().remove(ENCODING);
        }
        let wrap = |body| Body::new(RequestBody::new(body, kind, gzip, &self.limits, receipt));
        (request.map(wrap), kept)
    }
}

/// Moves the permit of a response into its body.
async fn bound_response(mut response: Response<Body>) -> Response<Body> {
    let Some(permit) = response.extensions_mut().remove::<Arc<AnswerPermit>>() else {
        return response;
    };
    let is_large = response.extensions_mut().remove::<LargeAnswer>().is_some();
    let (head, body) = response.into_parts();
    let body = if is_large {
        match answer::encode(body).await {
            Ok(body) => body,
            Err(status) => return status.into_http(),
        }
    } else {
        AnswerBody::new(body)
    };
    Response::from_parts(head, Body::new(body.with_permit(permit)))
}

/// The address of the client, however tonic names the connection.
pub(crate) fn peer(extensions: &mut Extensions) -> Option<SocketAddr> {
    let taken = std::mem::take(extensions);
    let request = tonic::Request::from_parts(MetadataMap::new(), taken, ());
    let peer = request.remote_addr();
    *extensions = request.into_parts().1;
    peer
}

#[cfg(test)]
mod tests;
