//! The service of a server that answers health checks before it can serve clients.

use std::convert::Infallible;
use std::future::{poll_fn, ready};
use std::task::{Context, Poll};

use axum::http::{Request, Response, StatusCode};
use axum::response::IntoResponse;
use tokio::sync::watch;
use tonic::body::Body;
use tonic::codegen::{BoxFuture, Service};
use tonic::service::Routes;

use super::kind::{Kind, is_grpc_health};
use super::refusal::Refusal;
use super::split::HttpOrGrpc;
use crate::net::session::Served;

/// Lets requests wait until there is a service. Meanwhile `health` answers the health checks.
#[derive(Clone, Debug)]
pub(crate) struct Starting<S> {
    pub(crate) health: HttpOrGrpc<Routes>,
    pub(crate) service: watch::Receiver<Option<S>>,
}

impl<S: Served + Sync> Service<Request<Body>> for Starting<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if self.service.borrow().is_none() {
            let kind = Kind::of(&request);
            if kind == Kind::Probe || is_grpc_health(&request) {
                return self.health.call(request);
            }
            // Nothing enforces the timeout while a request waits here. gRPC clients do that themselves.
            if kind != Kind::Grpc && request.headers().contains_key("grpc-timeout") {
                return Box::pin(ready(Ok(unavailable())));
            }
        }
        let mut started = self.service.clone();
        Box::pin(async move {
            let service = started
                .wait_for(Option::is_some)
                .await
                .ok()
                .and_then(|it| it.clone());
            let Some(mut service) = service else {
                return Ok(unavailable());
            };
            poll_fn(|cx| service.poll_ready(cx)).await?;
            service.call(request).await
        })
    }
}

fn unavailable() -> Response<Body> {
    let reason = "the proxy has not reached etcd yet: try again";
    let refusal = Refusal::new(StatusCode::SERVICE_UNAVAILABLE, reason);
    refusal.into_response().map(Body::new)
}
