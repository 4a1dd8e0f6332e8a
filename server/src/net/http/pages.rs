//! What people, probes and clients read about the server.

use std::sync::Arc;

use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use serde_json::json;
use tokio::task;

use super::probes::{Health, probes};
use super::refusal::Refusal;
use crate::error::AnyError;

/// The pages of a server that reports this version of etcd.
///
/// `text` returns the text of `/metrics`, which may take a while to read.
pub(crate) fn pages(
    version: &str,
    health: Arc<dyn Health>,
    text: impl Fn() -> prometheus::Result<String> + Clone + Send + Sync + 'static,
) -> Router {
    let cluster = format!("{}.0", release_of(version));
    let version = Json(json!({"etcdserver": version, "etcdcluster": cluster}));
    probes(health)
        .route("/version", get(async || version))
        .route("/metrics", get(move || metrics(text)))
        .fallback(async || {
            let reason = "no such page: there are /version, /health, /readyz, /livez, /metrics, and the calls of etcd's JSON API below /v3";
            Refusal::new(StatusCode::NOT_FOUND, reason)
        })
}

/// The first two numbers of a version. etcd takes them for the version of the whole cluster.
pub(crate) fn release_of(version: &str) -> &str {
    version
        .rsplit_once('.')
        .map_or(version, |(release, _)| release)
}

/// A metric is read from the store, and so outside the threads that serve clients.
async fn metrics(text: impl Fn() -> prometheus::Result<String> + Send + 'static) -> Response {
    let text = task::spawn_blocking(text).await.map_err(AnyError::from);
    match text.and_then(|text| Ok(text?)) {
        Ok(text) => {
            let prometheus = HeaderValue::from_static("text/plain; version=0.0.4");
            ([(header::CONTENT_TYPE, prometheus)], text).into_response()
        }
        Err(error) => {
            tracing::error!(%error, "the metrics could not be read");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}
