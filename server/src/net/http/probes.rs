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

/// One of etcd's checks below `/readyz` or `/livez`, and the problems that fail it.
type NamedCheck = (&'static str, &'static str, fn(&Problem) -> bool);

const NAMED_CHECKS: [NamedCheck; 5] = [
    ("livez", "serializable_read", has_failed),
    ("readyz", "serializable_read", cannot_read),
    ("readyz", "linearizable_read", cannot_read),
    ("readyz", "data_corruption", is_corrupt),
    ("readyz", "non_learner", |_| false),
];

fn has_failed(problem: &Problem) -> bool {
    problem.severity == Severity::Failed
}

fn cannot_read(problem: &Problem) -> bool {
    problem.severity.fails(Severity::Unready) && !is_corrupt(problem)
}

fn is_corrupt(problem: &Problem) -> bool {
    problem.severity == Severity::Unready && problem.names.contains(&"data_corruption")
}

pub(crate) fn probes(server: Arc<dyn Health>) -> Router {
    let probe = |least| get(async move |server, query| probe(failure(server, query, least)));
    let mut routes = Router::new()
        .route("/health", get(health))
        .route("/readyz", probe(Severity::Unready))
        .route("/livez", probe(Severity::Failed));
    for check @ (parent, name, _) in NAMED_CHECKS {
        routes = routes.route(
            &format!("/{parent}/{name}"),
            get(async move |server, query| named(server, query, check)),
        );
    }
    routes.with_state(server)
}

fn named(
    State(server): Server,
    Query(query): Parameters,
    (_, name, fails): NamedCheck,
) -> Response {
    let failure = server.problems().into_iter().find(fails);
    if failure.is_none() && query.iter().any(|(parameter, _)| parameter == "verbose") {
        return format!("[+]{name} ok\nok\n").into_response();
    }
    probe(failure.map(|problem| format!("[-]{name} failed: {}\n", problem.reason)))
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
