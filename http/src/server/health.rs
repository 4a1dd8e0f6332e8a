//! The probes and the metrics of a feed that serves a source.

use std::fmt::{Display, Write as _};
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use http::request::Parts;
use http::{StatusCode, Uri};
use kvwatch::source::Status;

use super::followed::Followed;
use super::refusal::Refusal;
use super::shared::Shared;

const NO_STORE: (&str, &str) = ("cache-control", "no-store");

/// `/livez` and `/readyz`. They tell only the state, so they need no guard.
pub(super) fn probes<S: Clone + Send + Sync + 'static>(followed: &Arc<Followed>) -> Router<S> {
    Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .with_state(Arc::clone(followed))
}

async fn livez(State(followed): State<Arc<Followed>>) -> Response {
    let status = followed.status();
    respond(!matches!(status, Status::Ended { .. }), &status)
}

async fn readyz(State(followed): State<Arc<Followed>>, uri: Uri) -> Response {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let accepts_stale = parameters.any(|pair| pair == "exclude=fresh");
    let status = followed.status();
    respond(
        status.is_live() || accepts_stale && followed.can_serve(),
        &status,
    )
}

fn respond(passes: bool, status: &Status) -> Response {
    let code = if passes {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (code, [NO_STORE], name_of(status)).into_response()
}

fn name_of(status: &Status) -> &'static str {
    match status {
        Status::Live => "live\n",
        Status::Refused { .. } => "refused\n",
        Status::Ended { .. } => "ended\n",
        _ => "stale\n",
    }
}

/// The metrics count the changes of all served keys, so a client must be allowed to read these.
pub(super) async fn metrics(
    shared: Arc<Shared>,
    followed: Arc<Followed>,
    request: Parts,
) -> Result<impl IntoResponse, Refusal> {
    let grant = shared.grant(request).await?;
    let served = followed.mirrored();
    if !(grant.keys).covers(&served.unwrap_or_else(|| followed.source.keys())) {
        let message = "the metrics need the permission for all keys of the server";
        return Err(Refusal::new(StatusCode::FORBIDDEN, "forbidden", message));
    }
    let media_type = ("content-type", "text/plain; version=0.0.4; charset=utf-8");
    Ok(([media_type, NO_STORE], render(&followed, &shared)))
}

/// Prometheus's text format. The hub's metrics have the names of `kvwatch::metrics`.
fn render(followed: &Followed, shared: &Shared) -> String {
    let (status, hub) = (followed.status(), followed.source.hub());
    let (stats, is_refused) = (hub.stats(), matches!(status, Status::Refused { .. }));
    let outage = match &status {
        Status::Stale { since, .. } | Status::Refused { since, .. } => since.elapsed().as_secs(),
        _ => 0,
    };
    #[rustfmt::skip]
    let rows = [
        ("source_live", status.is_live().into(), "Whether the served data is current"),
        ("source_refused", is_refused.into(), "Whether the store refuses the source"),
        ("source_stale_seconds", outage, "The length of the current outage"),
        ("http_streams", shared.streams() as u64, "Open streams"),
        ("http_visitor_streams", shared.accounts.visitor_streams() as u64, "Open streams without a token, as their limit counts them"),
        ("http_user_refusals_total", shared.accounts.refusals(), "Requests beyond the limits of their user"),
        ("revision", hub.revision(), "The revision published last"),
        ("watchers", stats.watchers.total as u64, "Registered watchers"),
        ("history_bytes", stats.history.bytes as u64, "Bytes in the history"),
        ("events_published_total", stats.published_events, "Events published"),
        ("events_queued_total", stats.queued_events, "Events queued, once for each watcher"),
        ("lags_total", stats.lagged, "Lags reported to watchers"),
        ("replay_reads_total", stats.replay_reads, "Reads of the store's own log"),
        ("replay_failures_total", stats.replay_failures, "Failed reads of the store's own log"),
    ];
    let mut text = String::new();
    for (name, value, help) in rows {
        write_metric(&mut text, name, value, help);
    }
    if let Some(freshness) = followed.freshness() {
        let age = freshness.age().as_secs_f64();
        let help = "The time since the served data is known to have been current";
        write_metric(&mut text, "source_age_seconds", age, help);
        let bound = freshness.stale_after().as_secs_f64();
        let help = "The age above which the source is stale";
        write_metric(&mut text, "source_stale_after_seconds", bound, help);
    }
    text
}

fn write_metric(text: &mut String, name: &str, value: impl Display, help: &str) {
    let kind = if name.ends_with("_total") {
        "counter"
    } else {
        "gauge"
    };
    let name = format_args!("kvwatch_{name}");
    let row = writeln!(
        text,
        "# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}"
    );
    row.expect("a string takes any text");
}
