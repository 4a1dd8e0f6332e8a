//! One service for gRPC and for plain HTTP.

use std::convert::Infallible;
use std::task::{Context, Poll};

use axum::Router;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::codegen::{BoxFuture, Service};

use super::kind::Kind;
use crate::net::session::Served;

/// A service for both.
#[derive(Clone, Debug)]
pub(crate) struct HttpOrGrpc<S> {
    pub(crate) grpc: S,
    pub(crate) http: Router,
}

impl<S: Served> Service<Request<Body>> for HttpOrGrpc<S> {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<Response<Body>, Infallible>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // The router is always ready.
        self.grpc.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        if Kind::of(&request) == Kind::Grpc {
            return Box::pin(self.grpc.call(request));
        }
        let answering = self.http.call(request);
        Box::pin(async { Ok(answering.await?.map(Body::new)) })
    }
}
