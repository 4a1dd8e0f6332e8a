//! The health checks: `/health`, `/readyz` and `/livez`.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;

use crate::net::tls::Tls;

/// Tells why a server does not serve.
pub(crate) trait Health: Send + Sync + 'static {
    fn problems(&self) -> Vec<Problem>;
}

/// A server whose new connections may be refused by its TLS configuration.
pub(crate) struct WithTls(pub(crate) Arc<dyn Health>, pub(crate) Option<Arc<Tls>>);

impl Health for WithTls {
    fn problems(&self) -> Vec<Problem> {
        let Self(server, tls) = self;
        let mut problems = server.problems();
        if tls.as_ref().is_some_and(|tls| tls.refuses_all()) {
            problems.push(Problem {
                severity: Severity::Unreachable,
                names: &[],
                reason: "every new TLS connection is refused: the log says why".to_owned(),
            });
        }
        problems
    }
}

/// A reason for a health check to fail.
#[derive(Debug)]
pub(crate) struct Problem {
    pub(crate) severity: Severity,
    /// The values of the parameter `exclude` that hide it.
    pub(crate) names: &'static [&'static str],
    pub(crate) reason: String,
}

/// Each check fails for its own severity and for the higher ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Severity {
    /// `/health`: writes are refused.
    Unhealthy,
    /// `/readyz`: clients should go elsewhere for now.
    Unready,
    /// `/livez`: only a restart helps.
    Failed,
    /// Fails only `/readyz`. Some liveness probes use `/health`, and a restart would end the open connections.
    Unreachable,
}

impl Severity {
    fn fails(self, check: Self) -> bool {
        match self {
            Self::Unreachable => check == Self::Unready,
            _ => self >= check,
        }
    }
}

type Parameters = Query<Vec<(String, String)>>;
type Server = State<Arc<dyn Health>>;

pub(crate) fn probes(server: Arc<dyn Health>) -> Router {
    let probe = |least| get(async move |server, query| probe(failure(server, query, least)));
    Router::new()
        .route("/health", get(health))
        .route("/readyz", probe(Severity::Unready))
        .route("/livez", probe(Severity::Failed))
        .with_state(server)
}

/// Why a check fails, without the problems that the request excludes.
fn failure(State(server): Server, Query(query): Parameters, least: Severity) -> Option<String> {
    let counts = |problem: &Problem| {
        let mut excluded = query.iter().filter(|(name, _)| name == "exclude");
        problem.severity.fails(least) && !excluded.any(|(_, name)| problem.names.contains(&&**name))
    };
    let problems = server.problems().into_iter().filter(counts);
    let reasons: Vec<_> = problems.map(|problem| problem.reason).collect();
    (!reasons.is_empty()).then(|| reasons.join("; "))
}

async fn health(server: Server, query: Parameters) -> Response {
    match failure(server, query, Severity::Unhealthy) {
        None => Json(json!({"health": "true"})).into_response(),
        Some(reason) => {
            let body = Json(json!({"health": "false", "reason": reason}));
            (StatusCode::SERVICE_UNAVAILABLE, body).into_response()
        }
    }
}

fn probe(failure: Option<String>) -> Response {
    match failure {
        None => "ok\n".into_response(),
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response(),
    }
}
