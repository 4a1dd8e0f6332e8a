//! The route of the JavaScript module.

use std::sync::LazyLock;

use axum::response::{IntoResponse as _, Response};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH, X_CONTENT_TYPE_OPTIONS};
use http::{HeaderMap, StatusCode};
use siphasher::sip::SipHasher;

const MODULE: &str = include_str!("../../js/kvwatch.js");

/// Equal in all instances that have the same module.
static HASH: LazyLock<String> =
    LazyLock::new(|| format!("{:016x}", SipHasher::new().hash(MODULE.as_bytes())));

pub(super) async fn module(request: HeaderMap) -> Response {
    // The tag is weak, so that it also holds for a compressed body.
    let tag = format!("W/\"{}\"", *HASH);
    // The module must match the server, so a browser checks its copy at each load.
    let caching = [(CACHE_CONTROL, "no-cache"), (ETAG, &tag)];
    let mut known = request
        .get_all(IF_NONE_MATCH)
        .iter()
        .filter_map(|tags| tags.to_str().ok());
    // A proxy that compresses may have added a suffix to the tag.
    if known.any(|tags| tags == "*" || tags.contains(&*HASH)) {
        return (StatusCode::NOT_MODIFIED, caching).into_response();
    }
    let kind = [
        (CONTENT_TYPE, "text/javascript; charset=utf-8"),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (caching, kind, MODULE).into_response()
}
