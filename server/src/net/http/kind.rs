//! The kinds of requests that share a port.

use axum::http::{Method, Request, header};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Grpc,
    /// `/health`, `/readyz` or `/livez`, or one of their checks.
    Probe,
    /// `/version` or `/metrics`.
    Report,
    /// A call of the JSON API, or a path that does not exist.
    Other,
}

impl Kind {
    pub(crate) fn of<B>(request: &Request<B>) -> Self {
        match request.uri().path() {
            _ if is_grpc(request) => Self::Grpc,
            "/health" | "/readyz" | "/livez" => Self::Probe,
            path if path.starts_with("/readyz/") || path.starts_with("/livez/") => Self::Probe,
            "/version" | "/metrics" => Self::Report,
            _ => Self::Other,
        }
    }
}

/// Whether a request goes to the service `grpc.health.v1`.
pub(crate) fn is_grpc_health<B>(request: &Request<B>) -> bool {
    request.uri().path().starts_with("/grpc.health.v1.")
}

/// Some clients leave out the type of their messages. Then the path has the name of a service, with that of
/// its package.
fn is_grpc<B>(request: &Request<B>) -> bool {
    if let Some(content_type) = request.headers().get(header::CONTENT_TYPE) {
        return content_type.as_bytes().starts_with(b"application/grpc");
    }
    let mut parts = request.uri().path().split('/').skip(1);
    request.method() == Method::POST && parts.next().is_some_and(|service| service.contains('.'))
}
