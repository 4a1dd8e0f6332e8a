//! Names the method in the answer to a call that no service has.
//!
//! The router and the generated services answer such a call with UNIMPLEMENTED, and no message that names it.

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::{Code, Status};

use super::log_hint;

/// The message of a call that a service has, but does not implement.
const STUB: &str = "Not yet implemented";

/// A service whose answers to unknown methods have etcd's message. It also logs hints for some refusals.
#[derive(Clone, Debug)]
pub(crate) struct NameUnknownMethods<S>(pub(crate) S);

impl<S, B> Service<http::Request<B>> for NameUnknownMethods<S>
where
    S: Service<http::Request<B>, Response = http::Response<Body>>,
    S::Future: Unpin,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Answer<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: http::Request<B>) -> Self::Future {
        Answer {
            uri: request.uri().clone(),
            answer: self.0.call(request),
        }
    }
}

/// The answer to a call.
#[derive(Debug)]
pub(crate) struct Answer<F> {
    uri: http::Uri,
    answer: F,
}

impl<F, E> Future for Answer<F>
where
    F: Future<Output = Result<http::Response<Body>, E>> + Unpin,
{
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let response = ready!(Pin::new(&mut self.answer).poll(cx))?;
        let status = Status::from_header_map(response.headers());
        if let Some(status) = &status {
            log_hint(self.uri.path(), status);
        }
        let is_nameless = |status: Status| {
            status.code() == Code::Unimplemented && matches!(status.message(), "" | STUB)
        };
        if !status.is_some_and(is_nameless) {
            return Poll::Ready(Ok(response));
        }
        let path = self.uri.path().trim_start_matches('/');
        let (service, method) = path.rsplit_once('/').unwrap_or((path, ""));
        let message = format!("unknown method {method} for service {service}");
        Poll::Ready(Ok(Status::unimplemented(message).into_http()))
    }
}

#[cfg(test)]
mod tests {
    use tonic::service::Routes;

    use super::*;

    #[tokio::test]
    async fn method_of_an_unknown_service_is_named() {
        let mut service = NameUnknownMethods(Routes::default());
        let request = http::Request::post("/v3lockpb.Lock/Unlock").body(Body::empty());
        let response = service.call(request.unwrap()).await.unwrap();
        let status = Status::from_header_map(response.headers()).unwrap();
        assert_eq!(status.code(), Code::Unimplemented);
        assert_eq!(
            status.message(),
            "unknown method Unlock for service v3lockpb.Lock"
        );
    }
}
