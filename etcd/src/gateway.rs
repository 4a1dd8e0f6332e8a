//! etcd's JSON API, as routes for a router of axum.
//!
//! Each path is a call of gRPC: the body of the request is its message as JSON, and so is the answer. The
//! calls run on the services themselves, in the same process, with their users, permissions and limits.
//!
//! [`Etcd::gateway`] has the routes for a store. They go into a router beside your own:
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use axum::Router;
//! use axum::routing::get;
//! use kvwatch::Hub;
//! use kvwatch_etcd::{Etcd, Store};
//!
//! async fn serve(hub: Hub, store: Arc<impl Store>) -> std::io::Result<()> {
//!     let etcd = Etcd::builder(hub, store).build();
//!     let routes = Router::new()
//!         .route("/", get(async || "curl -d '{\"key\":\"YQ==\"}' localhost:8080/v3/kv/range"))
//!         .merge(etcd.gateway());
//!     let listener = tokio::net::TcpListener::bind("127.0.0.1:8080").await?;
//!     axum::serve(listener, routes).await
//! }
//! ```
//!
//! A server of tonic takes the same router, and serves JSON and gRPC on one port:
//!
//! ```no_run
//! use kvwatch_etcd::{Etcd, Store};
//! use tonic::service::Routes;
//! use tonic::transport::Server;
//!
//! # async fn serve(etcd: Etcd<impl Store>) -> Result<(), Box<dyn std::error::Error>> {
//! let routes = Routes::from(etcd.gateway())
//!     .add_service(etcd.kv())
//!     .add_service(etcd.watch())
//!     .add_service(etcd.lease());
//! Server::builder()
//!     .accept_http1(true)
//!     .layer(etcd.layer())
//!     .add_routes(routes)
//!     .serve("127.0.0.1:2379".parse()?)
//!     .await?;
//! # Ok(())
//! # }
//! ```
//!
//! # Paths
//!
//! All are `POST`, below `/v3` and `/v3beta`.
//!
//! | path | call |
//! | --- | --- |
//! | `/kv/range`, `put`, `deleterange`, `txn`, `compaction` | `KV` |
//! | `/watch` | `Watch`: a line for each answer |
//! | `/lease/grant`, `revoke`, `keepalive`, `timetolive`, `leases` | `Lease` |
//! | `/cluster/member/list`, .. | `Cluster` |
//! | `/maintenance/status`, `alarm`, `snapshot`, .. | `Maintenance` |
//! | `/auth/authenticate`, `user/..`, `role/..` | `Auth` |
//! | `/lock/lock`, `unlock` | `Lock` |
//! | `/election/campaign`, `leader`, `observe`, .. | `Election` |
//!
//! # JSON
//!
//! | type | written | read too |
//! | --- | --- | --- |
//! | names | as in the .proto files: `create_revision` | `createRevision` |
//! | 64-bit integers | strings: `"5"` | numbers |
//! | bytes | base64 | without padding, with line ends, and with the letters for URLs |
//! | enums | names: `"PUT"` | numbers |
//! | zero, `false` and empty fields | left out | |
//!
//! Unknown fields are ignored. An empty body and `null` are empty requests. A call that fails responds with
//! `{"error": .., "message": .., "code": ..}`: the message and the code of gRPC, and a matching HTTP status.
//!
//! | header | meaning |
//! | --- | --- |
//! | `Authorization` | the token of a login, with or without `Bearer` |
//! | `Grpc-Timeout` | a deadline such as `500m` or `2S`. It cancels the call with status 504, and ends a stream with an error line. In tonic's `Server` it needs [`Etcd::layer`], and under load that server may respond first, with status 200 and no body. `axum::serve` and hyper never do |
//! | `Grpc-Metadata-NAME` | the gRPC metadata `NAME` |
//! | `Origin` | the request comes from a web page, and gets status 403. A middleware can [allow a page](https://github.com/kvwatch/kvwatch/blob/main/docs/etcd/grpc.md#json-and-web-pages) |
//!
//! Each response of a stream is one line and one HTTP chunk, as in etcd. Long lines that clients have not read yet
//! may take a quarter of [`Limits::answer_bytes_in_total`](crate::Limits::answer_bytes_in_total) in addition.
//! Beyond that, a long line arrives in several chunks.

mod answers;
mod error;
mod line;
mod methods;
mod reader;
mod requests;
mod slots;
#[cfg(test)]
mod tests;
mod writer;

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::http::uri::{Authority, PathAndQuery, Scheme};
use axum::http::{
    HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri, Version, header,
};
use axum::routing::post;
use tonic::codegen::Service;
use tonic::{Code, Status};
use tower_layer::Layer;

use self::answers::Open;
use self::line::LineBudget;
use self::methods::{METHODS, Method, RANGE_STREAM};
use self::requests::Requests;
use self::slots::Slots;
use crate::services::{Bounded, BoundsLayer, Deadline, Etcd, Timer, peer};
use crate::store::Store;

/// The versions of the API that are served. They are the same.
const PREFIXES: [&str; 2] = ["/v3", "/v3beta"];

/// Headers with this prefix go to the call without it.
const METADATA: &str = "grpc-metadata-";

const FROM_PAGE: &str = "kvwatch: web pages may not send requests: to allow one, remove its Origin header in a middleware";

impl<S: Store> Etcd<S> {
    /// etcd's JSON API over these services: see [`gateway`](crate::gateway).
    pub fn gateway(&self) -> Router {
        routes(self.routes().prepare(), &self.layer())
    }
}

/// etcd's JSON API over gRPC services of your own choice: some of [`Etcd`], with an interceptor, or those of
/// a proxy. `layer` is the one of the same [`Etcd`] or proxy; the routes apply it by themselves.
///
/// ```
/// use kvwatch_etcd::{Etcd, Store, gateway};
/// use tonic::service::Routes;
///
/// /// Clients can read and write, but not manage users.
/// fn kv_only(etcd: &Etcd<impl Store>) -> axum::Router {
///     gateway::routes(Routes::new(etcd.kv()), &etcd.layer())
/// }
/// ```
pub fn routes<S>(services: S, layer: &BoundsLayer) -> Router
where
    S: Service<Request<tonic::body::Body>, Response = Response<tonic::body::Body>>
        + Clone
        + Send
        + Sync
        + 'static,
    S: Service<Request<tonic::body::Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    let gateway = Gateway {
        services: layer.layer(services),
        layer: layer.clone(),
        slots: Arc::new(Slots::new(layer.limits().json_calls_per_address)),
        lines: LineBudget::new(layer.limits().answer_bytes_in_total / 4),
    };
    let mut router = Router::new();
    for prefix in PREFIXES {
        for method in METHODS.iter() {
            let gateway = gateway.clone();
            let call = move |request| gateway.clone().call(method, request);
            let path = format!("{prefix}/{}", method.path);
            router = router.route(&path, post(call).fallback(only_post));
        }
    }
    router
}

/// A call of etcd's API, for servers that count them or list them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Call {
    /// The path of its requests in gRPC: `/etcdserverpb.KV/Range`.
    pub path: &'static str,
    /// Whether a client may send several requests.
    pub takes_stream: bool,
    /// Whether the client may get several answers.
    pub gives_stream: bool,
}

/// Every call of etcd's API.
///
/// ```
/// let watch = "/etcdserverpb.Watch/Watch";
/// let mut calls = kvwatch_etcd::gateway::calls();
/// assert!(calls.any(|call| call.path == watch && call.gives_stream));
/// ```
pub fn calls() -> impl Iterator<Item = Call> {
    let others = |nth: usize| &METHODS[..nth];
    let is_first = move |(nth, method): &(usize, &Method)| {
        // Some have an older path as well.
        others(*nth).iter().all(|other| other.call != method.call)
    };
    let first = METHODS.iter().enumerate().filter(is_first);
    let with_json = first.map(|(_, method)| Call {
        path: &method.call,
        takes_stream: method.takes_stream,
        gives_stream: method.gives_stream,
    });
    with_json.chain([Call {
        path: RANGE_STREAM,
        takes_stream: false,
        gives_stream: true,
    }])
}

async fn only_post() -> Response<Body> {
    let status = Status::new(Code::Unimplemented, "use POST, with a JSON body");
    let mut response = error::with_status(StatusCode::METHOD_NOT_ALLOWED, &status);
    let post = HeaderValue::from_static("POST");
    response.headers_mut().insert(header::ALLOW, post);
    response
}

#[derive(Clone)]
struct Gateway<S> {
    services: Bounded<S>,
    layer: BoundsLayer,
    slots: Arc<Slots>,
    lines: LineBudget,
}

impl<S> Gateway<S>
where
    S: Service<Request<tonic::body::Body>, Response = Response<tonic::body::Body>>,
    S: Service<Request<tonic::body::Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    async fn call(self, method: &'static Method, request: Request<Body>) -> Response<Body> {
        let answered = self.try_call(method, request).await;
        answered.unwrap_or_else(|status| error::response(&status))
    }

    async fn try_call(
        mut self,
        method: &'static Method,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        // Any website can make its visitor's browser send a POST here. Browsers add this header to each.
        if request.headers().contains_key(header::ORIGIN) {
            return Err(Status::permission_denied(FROM_PAGE));
        }
        let (mut head, body) = request.into_parts();
        let mut timer = Timer::new(match head.extensions.remove::<Deadline>() {
            Some(deadline) => Some(deadline),
            None => Deadline::of(&head.headers)?,
        });
        let peer = peer(&mut head.extensions);
        let slot = match peer.filter(|_| head.version < Version::HTTP_2) {
            Some(peer) => Some(timer.run(self.slots.take(peer.ip())).await?),
            None => None,
        };
        let partial = self.layer.partial_request(peer);
        let most = self.layer.limits().decoded_bytes();
        let body = Requests::new(body, method, most, partial);
        let mut call = Request::new(tonic::body::Body::new(body));
        *call.method_mut() = axum::http::Method::POST;
        *call.version_mut() = Version::HTTP_2;
        *call.uri_mut() = uri(method, &head.uri, &head.headers);
        *call.headers_mut() = metadata(&head.headers);
        // The connection, with its addresses and certificates.
        *call.extensions_mut() = head.extensions;
        let Ok(()) = timer
            .run(poll_fn(|cx| self.services.poll_ready(cx)))
            .await?;
        let Ok(answered) = timer.run(self.services.call(call)).await?;
        let open = Open {
            method,
            timer,
            lines: self.lines,
            _slot: slot,
        };
        answers::answer(open, answered).await
    }
}

/// The URI of the call, at the host that the client has named.
fn uri(method: &Method, sent: &Uri, headers: &HeaderMap) -> Uri {
    let path = PathAndQuery::from_static("/");
    let path = method.call.parse().unwrap_or(path);
    let host = headers.get(header::HOST).and_then(|it| it.to_str().ok());
    let host = host.and_then(|host| host.parse::<Authority>().ok());
    let mut parts = axum::http::uri::Parts::default();
    if let Some(authority) = sent.authority().cloned().or(host) {
        parts.scheme = Some(sent.scheme().cloned().unwrap_or(Scheme::HTTP));
        parts.authority = Some(authority);
    }
    parts.path_and_query = Some(path);
    Uri::from_parts(parts).unwrap_or_default()
}

/// The headers of the call.
fn metadata(sent: &HeaderMap) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let grpc = HeaderValue::from_static("application/grpc");
    headers.insert(header::CONTENT_TYPE, grpc);
    headers.insert(header::TE, HeaderValue::from_static("trailers"));
    for (name, value) in sent {
        let name = match name.as_str().strip_prefix(METADATA) {
            Some(name) => HeaderName::from_bytes(name.as_bytes()),
            None if name == header::AUTHORIZATION => Ok(name.clone()),
            None => continue,
        };
        if let Ok(name) = name
            && !headers.contains_key(&name)
        {
            headers.insert(name, value.clone());
        }
    }
    headers
}
