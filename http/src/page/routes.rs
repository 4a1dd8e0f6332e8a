//! The files of the page, and the stream of events.

use std::convert::Infallible;
use std::sync::{Arc, Weak};
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::middleware::map_response;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use kvwatch::Bookmark;
use serde::Deserialize;
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;

use super::feed::Feed;
use super::labels::Labels;
use super::monitor::Monitor;
use super::rows;
use super::store::{Refusal, Store};

/// The most pages that are open at a time. Each takes some memory.
const PAGES: usize = 100;

/// The longest time between two bytes of a stream. The page gives up a silent connection, and reading a large store
/// may take longer than the page waits.
const KEEP_ALIVE: Duration = Duration::from_secs(3);

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const JS: &str = "text/javascript; charset=utf-8";
const SVG: &str = "image/svg+xml";

/// The files beside the page, which have nothing of the store.
const FILES: [(&str, &str, &str); 10] = [
    ("/page.css", CSS, include_str!("../../page/page.css")),
    ("/page.js", JS, include_str!("../../page/page.js")),
    ("/stream.js", JS, include_str!("../../page/stream.js")),
    ("/details.js", JS, include_str!("../../page/details.js")),
    ("/table.js", JS, include_str!("../../page/table.js")),
    ("/columns.js", JS, include_str!("../../page/columns.js")),
    ("/recent.js", JS, include_str!("../../page/recent.js")),
    ("/load.js", JS, include_str!("../../page/load.js")),
    ("/text.js", JS, include_str!("../../page/text.js")),
    ("/icon.svg", SVG, include_str!("../../page/icon.svg")),
];

/// For every response. The page loads nothing from another host, no other page can embed it or its data, and
/// nothing stays in a cache or in the buffer of a proxy.
const HEADERS: [(HeaderName, &str); 7] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        "same-origin",
    ),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        "same-origin",
    ),
    (HeaderName::from_static("x-accel-buffering"), "no"),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store, no-transform"),
];

/// What the responses need while the page is open.
struct Shared<S> {
    store: S,
    monitor: Monitor,
    /// A permit for each page that may be opened.
    pages: Arc<Semaphore>,
    /// Fails once the page is closed.
    closed: watch::Receiver<()>,
}

/// Returns the routes of the page, and a future that keeps it open. The caller checks the `Host` header.
///
/// Dropping the future ends all streams, and releases the store even if a browser does not read.
pub fn open<S: Store>(store: S, labels: Labels) -> (Router, impl Future<Output = Infallible>) {
    let (open, closed) = watch::channel(());
    let hub = store.hub();
    let shared = Arc::new(Shared {
        store,
        monitor: Monitor::new(labels, &hub),
        pages: Arc::new(Semaphore::new(PAGES)),
        closed,
    });
    let mut routes = Router::new()
        .route("/", get(page::<S>))
        .route("/events", get(events::<S>));
    for (path, kind, text) in FILES {
        let file = async move || ([(header::CONTENT_TYPE, kind)], text);
        routes = routes.route(path, get(file));
    }
    let add_headers = map_response(async |response: Response| (HEADERS, response));
    let routes = routes.route_layer(add_headers);
    (routes.with_state(Arc::downgrade(&shared)), async move {
        let _open = open;
        shared.monitor.run(&shared.store, hub).await
    })
}

async fn page<S: Store>(State(shared): State<Weak<Shared<S>>>, headers: HeaderMap) -> Response {
    let Some(shared) = shared.upgrade() else {
        return refuse(Refusal::Closed("the server stops".to_owned()));
    };
    match shared.store.log_in(&headers).await {
        Ok(()) => {
            let page = include_str!("../../page/page.html");
            ([(header::CONTENT_TYPE, HTML)], page).into_response()
        }
        Err(refusal) => refuse(refusal),
    }
}

fn refuse(refusal: Refusal) -> Response {
    match refusal {
        Refusal::LogIn => {
            let ask = "Basic realm=\"kvwatch\", charset=\"UTF-8\"";
            let reason = "log in with a name and a password of the store\n";
            let ask = [(header::WWW_AUTHENTICATE, ask)];
            (StatusCode::UNAUTHORIZED, ask, reason).into_response()
        }
        Refusal::Denied(reason) => (StatusCode::FORBIDDEN, reason + "\n").into_response(),
        Refusal::Closed(reason) => (StatusCode::SERVICE_UNAVAILABLE, reason + "\n").into_response(),
    }
}

#[derive(Deserialize)]
struct Wanted {
    #[serde(default)]
    prefix: String,
    /// Asks for the details of one key, in place of the keys of a prefix. It has a character for each byte.
    key: Option<String>,
}

/// Browsers show no reason if a stream is refused, so it is the only event of a stream.
fn refused_stream(reason: &str) -> Response {
    let event = Event::default().event("refused");
    let event = event.data(serde_json::Value::from(reason).to_string());
    let (messages, stream) = flume::bounded::<Result<_, Infallible>>(1);
    // The channel is empty.
    let _sent = messages.try_send(Ok(event));
    Sse::new(stream.into_stream()).into_response()
}

async fn events<S: Store>(
    State(shared): State<Weak<Shared<S>>>,
    Query(wanted): Query<Wanted>,
    headers: HeaderMap,
) -> Response {
    let Some(shared) = shared.upgrade() else {
        return refuse(Refusal::Closed("the server stops".to_owned()));
    };
    // The details pass the same checks as a stream that has their key as the prefix.
    let wants_value = wanted.key.is_some();
    let prefix = match wanted.key.as_deref().map(rows::bytes) {
        None => Bytes::from(wanted.prefix),
        Some(Some(key)) => Bytes::from(key),
        Some(None) => {
            return refused_stream("`key` needs one character up to U+00FF for each byte");
        }
    };
    let viewer = match shared.store.admit(&headers, &prefix).await {
        Ok(viewer) => viewer,
        Err(Refusal::Denied(reason) | Refusal::Closed(reason)) => return refused_stream(&reason),
        // The page's login is no longer valid. With the challenge `Basic`, the browser would hold each of the page's
        // requests behind its login dialog.
        Err(Refusal::LogIn) if headers.contains_key(header::AUTHORIZATION) => {
            let without_dialog = [(header::WWW_AUTHENTICATE, "Reload realm=\"kvwatch\"")];
            return (StatusCode::UNAUTHORIZED, without_dialog).into_response();
        }
        Err(Refusal::LogIn) => return refuse(Refusal::LogIn),
    };
    let Ok(permit) = Arc::clone(&shared.pages).try_acquire_owned() else {
        return refused_stream("too many of these pages are open: close one");
    };
    // An id of another program on this port is no bookmark: then the keys come again.
    let last = headers.get("last-event-id");
    let last: Option<Bookmark> = last.and_then(|id| id.to_str().ok()?.parse().ok());
    let hub = shared.store.hub();
    let last = last.filter(|last| shared.monitor.may_have_sent(&hub, last.revision));
    let (messages, stream) = flume::bounded(1);
    let mut closed = shared.closed.clone();
    tokio::spawn(async move {
        let feed = Feed {
            store: &shared.store,
            monitor: &shared.monitor,
            prefix,
            viewer,
            began: Instant::now(),
            messages,
        };
        let sending = async {
            if wants_value {
                feed.send_value().await;
            } else {
                feed.run(last).await;
            }
        };
        tokio::select! {
            () = sending => {}
            _closed = closed.changed() => {}
        }
        drop(permit);
    });
    let keep_alive = KeepAlive::new().interval(KEEP_ALIVE);
    Sse::new(stream.into_stream())
        .keep_alive(keep_alive)
        .into_response()
}
