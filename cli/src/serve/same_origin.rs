//! The stand-in for `Sec-Fetch-Site`, which browsers leave out on plain HTTP.

use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};

use super::token::has_bearer;

/// Lets the JavaScript module pass the feed's check of `Origin` behind a proxy that replaces `Host`.
///
/// A foreign page can set the module's header too, if the proxy allows CORS. The proof is the token, so use this only if
/// every route with data verifies it. A watch without a valid token then gets 401, and the module fetches a new one.
pub(super) async fn trust_module(
    State(has_visitors): State<bool>,
    mut request: Request,
) -> Request {
    let headers = request.headers_mut();
    // A password proves nothing, because the browser may have added it to a foreign page's request. Nor does a visitor.
    let gets_nothing = !has_visitors && !headers.contains_key(header::AUTHORIZATION);
    if headers.contains_key("kvwatch-module") && (has_bearer(headers) || gets_nothing) {
        // The browser's own verdict stays.
        headers
            .entry("sec-fetch-site")
            .or_insert(HeaderValue::from_static("same-origin"));
    }
    request
}
