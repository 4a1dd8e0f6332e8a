//! The checks that every request passes first, on every address.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::http::{HeaderValue, Method, Request, Response, StatusCode, Version, header};
use axum::response::IntoResponse;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};

use super::access::Access;
use super::kind::Kind;
use super::refusal::Refusal;
use crate::config::HttpOptions;
use crate::net::connection::{Entrance, Peer, Serves};
use crate::net::session::Served;

/// What the options allow.
#[derive(Debug)]
pub(crate) struct Rules {
    access: Access,
    has_json: bool,
}

impl Rules {
    /// # Errors
    /// If `--cors` names something that is no origin.
    pub(crate) fn of(options: &HttpOptions) -> Result<Self, String> {
        Ok(Self {
            access: Access::of(options)?,
            has_json: options.enable_grpc_gateway,
        })
    }

    /// Returns the origin that may read the response.
    fn check<B>(
        &self,
        request: &Request<B>,
        entrance: Entrance,
    ) -> Result<Option<HeaderValue>, Refusal> {
        let origin = self.access.check_origin(request, entrance.serves)?;
        let kind = Kind::of(request);
        // gRPC clients name any host, and browsers speak no HTTP/2 without TLS.
        let is_grpc_client = kind == Kind::Grpc && request.version() == Version::HTTP_2;
        if !is_grpc_client || entrance.serves == Serves::Ui {
            self.access.check_host(request, entrance)?;
        }
        if let Some(reason) = self.not_served(kind, entrance.serves) {
            return Err(Refusal::new(StatusCode::NOT_FOUND, reason));
        }
        let upgrade = request.headers().get(header::UPGRADE);
        if upgrade.is_some_and(|to| to.as_bytes().eq_ignore_ascii_case(b"websocket")) {
            let reason =
                "WebSocket is not supported: POST the request, and read one JSON object per line";
            return Err(Refusal::new(StatusCode::NOT_IMPLEMENTED, reason));
        }
        Ok(origin)
    }

    fn not_served(&self, kind: Kind, serves: Serves) -> Option<&'static str> {
        Some(match (serves, kind) {
            (Serves::Ui, _) => return None,
            (Serves::Metrics, Kind::Grpc | Kind::Other) => {
                "this address serves only /version, /health, /readyz, /livez and /metrics"
            }
            (Serves::Grpc, Kind::Probe | Kind::Report | Kind::Other) => {
                "this address serves only gRPC: use one of --listen-client-http-urls"
            }
            (Serves::Http, Kind::Grpc) => "this address serves no gRPC: use one of --listen",
            (_, Kind::Other) if !self.has_json => {
                "no such page: --enable-grpc-gateway=false turns the JSON API below /v3 off"
            }
            _ => return None,
        })
    }
}

/// Passes the requests that the rules allow to a service.
#[derive(Clone, Debug)]
pub(crate) struct Gate<S> {
    pub(crate) rules: Arc<Rules>,
    pub(crate) service: S,
}

impl<S: Served> Service<Request<Body>> for Gate<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        self.service.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let Some(Peer { client, entrance }) = request.extensions_mut().remove() else {
            return respond(StatusCode::INTERNAL_SERVER_ERROR);
        };
        // The services count streams by the client's address, and know the name in its certificate.
        request.extensions_mut().insert(client);
        let checked = self.rules.check(&request, entrance);
        // The JSON API refuses every origin that is left. The store's page checks the header itself.
        if entrance.serves != Serves::Ui {
            request.headers_mut().remove(header::ORIGIN);
        }
        let origin = match checked {
            Err(refusal) => return respond(refusal),
            Ok(None) => return Box::pin(self.service.call(request)),
            Ok(Some(origin)) => origin,
        };
        let response = match *request.method() {
            // A browser asks what the page may send.
            Method::OPTIONS => respond(StatusCode::OK),
            _ => Box::pin(self.service.call(request)),
        };
        Box::pin(async { Ok(allow(response.await?, origin)) })
    }
}

fn respond(response: impl IntoResponse) -> BoxFuture<Response<Body>, Infallible> {
    Box::pin(ready(Ok(response.into_response().map(Body::new))))
}

/// Lets the pages of an origin read a response.
fn allow(mut response: Response<Body>, origin: HeaderValue) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    for (name, value) in [
        (header::ACCESS_CONTROL_ALLOW_METHODS, "POST, GET, OPTIONS"),
        (
            header::ACCESS_CONTROL_ALLOW_HEADERS,
            "accept, content-type, authorization",
        ),
        (header::VARY, "origin"),
    ] {
        headers.append(name, HeaderValue::from_static(value));
    }
    response
}
