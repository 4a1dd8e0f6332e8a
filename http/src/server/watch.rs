//! The handler of a watch: it authorizes, charges and reads the request.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody, to_bytes};
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use http::request::Parts;
use kvwatch::Selector;
use tokio::time::timeout;

use super::opening::{Granted, Opening};
use super::proofs::Proofs;
use super::refusal::Refusal;
use super::shared::Shared;
use super::terms::Terms;
use crate::protocol::query::{Query, QueryError};

const MAX_PARAMETER_BYTES: usize = 256 * 1024;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn watch(
    State(shared): State<Arc<Shared>>,
    request: Request,
) -> Result<Response, Refusal> {
    let (request, body) = request.into_parts();
    let proofs = Proofs::new(shared.source().cloned(), &request.headers, shared.heartbeat);
    let granted = Granted::decide(&shared, &request).await?;
    let slot = shared.slot(&granted.grant, request_bytes(&request, &body))?;
    let query = read_query(&request, body, &granted.grant.terms).await?;
    let opening = Opening {
        shared,
        request,
        query,
        granted,
        proofs,
        slot,
    };
    let body = opening.into_body().await?;
    let headers = [
        // Event streams are always UTF-8, but general HTTP clients do not know that.
        ("content-type", "text/event-stream; charset=utf-8"),
        // Caches must not replay the stream, and proxies must neither compress nor buffer it.
        ("cache-control", "no-store, no-transform"),
        ("x-accel-buffering", "no"),
        ("x-content-type-options", "nosniff"),
    ];
    Ok((headers, body).into_response())
}

/// The size of a request. A body of unknown length counts as the largest one.
fn request_bytes(parts: &Parts, body: &Body) -> usize {
    let headers = parts
        .headers
        .iter()
        .map(|(name, value)| name.as_str().len() + value.len());
    let announced = body.size_hint().upper().unwrap_or(u64::MAX);
    let body_bytes = announced.min(MAX_PARAMETER_BYTES as u64) as usize;
    parts.uri.query().map_or(0, str::len) + headers.sum::<usize>() + body_bytes
}

async fn read_query(parts: &Parts, body: Body, terms: &Terms) -> Result<Query, Refusal> {
    let too_large = || {
        let limit = MAX_PARAMETER_BYTES;
        Refusal::too_large(format!(
            "parameters may have at most {limit} bytes: use fewer keys"
        ))
    };
    let in_url = parts.uri.query().unwrap_or_default().as_bytes();
    let limit = MAX_PARAMETER_BYTES.saturating_sub(in_url.len());
    if body.size_hint().lower() > limit as u64 {
        return Err(too_large());
    }
    let late = |_| Refusal::bad_request("the request's body did not arrive within 10 seconds");
    let body = timeout(BODY_TIMEOUT, to_bytes(body, limit)).await;
    let body = body.map_err(late)?.map_err(|_| too_large())?;
    let pairs = in_url.split(|byte| *byte == b'&');
    let knows_rows = terms.rows.is_some() || terms.windows.is_some();
    let pairs = pairs.filter(|pair| !knows_rows || !pair.starts_with(b"rows="));
    let parsed = Query::parse(&Vec::from_iter(pairs.chain([body.trim_ascii()])).join(&b'&'));
    let mut query = parsed.map_err(|error| match error {
        QueryError::TooManySelectors => Refusal::too_large(error),
        QueryError::Parameter(..) => Refusal::bad_request(error),
    })?;
    if let Some(rows) = &terms.rows {
        query.keys = Some(Selector::any(query.keys.into_iter().chain([rows.clone()])));
    }
    if let Some(id) = parts
        .headers
        .get("last-event-id")
        .filter(|id| !id.is_empty())
    {
        let after = String::from_utf8_lossy(id.as_bytes()).parse();
        let invalid = |error| Refusal::bad_request(format!("Last-Event-ID is invalid: {error}"));
        query.after = Some(after.map_err(invalid)?);
    }
    Ok(query)
}
