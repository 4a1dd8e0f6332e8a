//! Read-your-writes consistency across services, as a tower layer. Requires the `tower` feature.
//!
//! A client may write through one server and then read from another whose [`Mirror`] is slightly
//! behind. With this layer on both servers, each response carries a token in the `kvwatch-token`
//! header, and a request with a token waits until the mirror has caught up with it. The client then
//! sees its own writes, and never a state older than one it has seen before. The token is opaque:
//! clients keep the latest one and send it with each request.
//!
//! Each commit must have the same revision on all these servers. Give their engines the same
//! [`Builder::epoch`](crate::Builder::epoch), or let them follow one server over HTTP.
//!
//! ```
//! use http::{Request, Response};
//! use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
//! use kvwatch::tower::{ReadYourWritesLayer, TOKEN};
//! use kvwatch::{Builder, Change, Selector};
//! use tower::{ServiceBuilder, ServiceExt, service_fn};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
//! let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
//! tokio::spawn(async move { driver.run_async().await });
//!
//! let reader = mirror.clone();
//! let service = ServiceBuilder::new()
//!     .layer(ReadYourWritesLayer::new(mirror))
//!     .service(service_fn(move |_: Request<String>| {
//!         // The layer has waited for a view, but a reset of the store can withdraw it.
//!         let view = reader.view().ok_or("the mirror has ended");
//!         async move {
//!             let port = view?.get("port").map(|port| port.escape_ascii().to_string());
//!             Ok::<_, &str>(Response::new(port.unwrap_or_default()))
//!         }
//!     }));
//!
//! let first = service.clone().oneshot(Request::new(String::new())).await?;
//! assert!(first.headers().contains_key(TOKEN));
//! publisher.publish(Change::put("port", "80"))?;
//! let token = hub.bookmark().to_string();
//! let request = Request::builder().header(TOKEN, token).body(String::new())?;
//! assert_eq!(service.oneshot(request).await?.body(), "80");
//! # Ok(())
//! # }
//! ```
//!
//! # What a client gets
//!
//! | the client's token | result |
//! | --- | --- |
//! | none | the mirror's current state, once it has loaded |
//! | from this store | a state at the token's revision or a later one |
//! | from an earlier epoch of its [`Lineage`](crate::Lineage) | a state with the client's writes that have survived |
//! | from an unknown epoch | a state at the token's revision if the hub reaches it within 2 seconds, and otherwise 409 Conflict |
//! | not a valid token | 400 Bad Request |
//!
//! A token from an unknown epoch may come from another server, whose write is about to arrive. It may also predate a
//! restore, so that its revision never comes. The request therefore waits only 2 seconds. The 409 then tells the client
//! that the state may lack its earlier writes. That response carries the current token, so the client's next request
//! succeeds.
//!
//! A hub that follows over HTTP cannot check an unknown epoch while it is disconnected from its store, or while a
//! relay between them is disconnected. The request then waits up to 2 seconds for a reconnect, and otherwise gets 503
//! Service Unavailable.
//!
//! If a connection dies silently, the hub notices that only after two missed heartbeats. If the followed server
//! restarts during that time, a request with one of its new tokens gets no 503. It is handled as the table says for
//! an unknown epoch.
//!
//! Once the mirror has ended, every request gets 503 Service Unavailable, with or without a token,
//! because the remaining state only grows staler. The wait for a revision has no timeout, so wrap the
//! layer in one from tower.

use std::fmt;
use std::future::Future;
use std::mem;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_timer::Delay;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use tower_layer::Layer;
use tower_service::Service;

use crate::mirror::Raw;
use crate::{Bookmark, BookmarkError, Hub, Mirror, Revision};

/// How long a request with a token of an unknown epoch waits for the hub, and how often it checks.
const PATIENCE: Duration = Duration::from_secs(2);
const CHECK: Duration = Duration::from_millis(20);

/// The header that carries the token in requests and responses.
pub const TOKEN: HeaderName = HeaderName::from_static("kvwatch-token");

/// Delays each request until a mirror has caught up with what the client has seen. The [module](self)
/// has an example.
///
/// ```
/// # use kvwatch::{Builder, Selector, tower::ReadYourWritesLayer};
/// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// let layer = ReadYourWritesLayer::new(mirror.clone());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use]
pub struct ReadYourWritesLayer<T = Raw> {
    mirror: Mirror<T>,
}

impl<T> ReadYourWritesLayer<T> {
    /// Creates a layer for services that read from this mirror.
    pub fn new(mirror: Mirror<T>) -> Self {
        Self { mirror }
    }
}

impl<S, T> Layer<S> for ReadYourWritesLayer<T> {
    type Service = ReadYourWrites<S, T>;

    fn layer(&self, inner: S) -> Self::Service {
        ReadYourWrites {
            inner,
            mirror: self.mirror.clone(),
        }
    }
}

impl<T> Clone for ReadYourWritesLayer<T> {
    fn clone(&self) -> Self {
        Self::new(self.mirror.clone())
    }
}

impl<T> fmt::Debug for ReadYourWritesLayer<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReadYourWritesLayer")
            .field(&self.mirror)
            .finish()
    }
}

/// A service whose requests wait for a mirror. Created by [`ReadYourWritesLayer`].
///
/// A response's token is the store's revision after the inner service has responded. It covers the
/// service's reads from the mirror, and any write that it has made and published. A service that writes
/// elsewhere should put the [`Bookmark`] of its write into the response's
/// [extensions](Response::extensions).
pub struct ReadYourWrites<S, T = Raw> {
    inner: S,
    mirror: Mirror<T>,
}

impl<S: Clone, T> Clone for ReadYourWrites<S, T> {
    fn clone(&self) -> Self {
        Self {
            inner: self.inner.clone(),
            mirror: self.mirror.clone(),
        }
    }
}

impl<S, T> fmt::Debug for ReadYourWrites<S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadYourWrites")
            .field("mirror", &self.mirror)
            .finish_non_exhaustive()
    }
}

/// The place up to which the client of a response knows the store: `written`, or a later state that
/// the mirror has shown. That can be ahead of its hub, as a store can be read before it publishes.
fn place_known<T>(mirror: &Mirror<T>, written: Bookmark) -> Bookmark {
    match mirror.view().map(|view| view.bookmark()) {
        Some(shown) if shown.epoch == written.epoch && shown.revision > written.revision => shown,
        _ => written,
    }
}

/// The token of a request, if it has one.
fn token_of(headers: &HeaderMap) -> Result<Option<Bookmark>, BookmarkError> {
    let Some(token) = headers.get(TOKEN) else {
        return Ok(None);
    };
    let token = token.to_str().map_err(|_| BookmarkError)?;
    token.parse().map(Some)
}

/// The revision that a request must wait for, or the status that refuses the request.
async fn target_of(hub: &Hub, token: Option<Bookmark>) -> Result<Revision, StatusCode> {
    let Some(token) = token else {
        return Ok(0);
    };
    let began = Instant::now();
    while hub.end_reason().is_none() {
        let refusal = match hub.catch_up_target(token) {
            // An unknown epoch may belong to another engine of this store, whose write is about to arrive here. It may
            // also belong to a lost history, whose revision never comes.
            Some(0) if hub.lineage().kept(token.epoch).is_none() => {
                if hub.revision() >= token.revision {
                    return Ok(token.revision);
                }
                StatusCode::CONFLICT
            }
            Some(target) => return Ok(target),
            None => StatusCode::SERVICE_UNAVAILABLE,
        };
        if began.elapsed() >= PATIENCE {
            return Err(refusal);
        }
        Delay::new(CHECK).await;
    }
    Err(StatusCode::SERVICE_UNAVAILABLE)
}

/// Gives a response the token for `written`, or for a later state that the mirror has shown.
fn with_token<A, T>(
    mut response: Response<A>,
    mirror: &Mirror<T>,
    written: Bookmark,
) -> Response<A> {
    let token = place_known(mirror, written).to_string();
    let token = HeaderValue::try_from(token).expect("a bookmark is plain text");
    response.headers_mut().insert(TOKEN, token);
    response
}

impl<S, T, B, A> Service<Request<B>> for ReadYourWrites<S, T>
where
    S: Service<Request<B>, Response = Response<A>, Future: Send> + Clone + Send + 'static,
    T: Send + Sync + 'static,
    B: Send + 'static,
    A: Default,
{
    type Response = Response<A>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<A>, S::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        // This one is ready, and its clone may not be.
        let clone = self.inner.clone();
        let mut inner = mem::replace(&mut self.inner, clone);
        let mirror = self.mirror.clone();
        let refusal = |status| {
            let mut response = Response::new(A::default());
            *response.status_mut() = status;
            response
        };
        Box::pin(async move {
            let Ok(token) = token_of(request.headers()) else {
                return Ok(refusal(StatusCode::BAD_REQUEST));
            };
            let hub = mirror.hub();
            let wanted = match target_of(&hub, token).await {
                Ok(wanted) => wanted,
                Err(status @ StatusCode::CONFLICT) => {
                    return Ok(with_token(refusal(status), &mirror, hub.bookmark()));
                }
                Err(status) => return Ok(refusal(status)),
            };
            if mirror.wait_for_async(wanted).await.is_err() || mirror.end_reason().is_some() {
                return Ok(refusal(StatusCode::SERVICE_UNAVAILABLE));
            }
            let response = inner.call(request).await?;
            let written = response.extensions().get::<Bookmark>().copied();
            let written = written.unwrap_or_else(|| hub.bookmark());
            Ok(with_token(response, &mirror, written))
        })
    }
}
