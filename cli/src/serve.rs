//! The command `serve`.

mod access;
mod claim;
mod flags;
mod jwt;
mod page;
mod token;

use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::to_bytes;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::http::header::CONTENT_LENGTH;
use axum::response::{IntoResponse as _, Response};
use axum::serve::ListenerExt as _;
use kvwatch::source::SourceMirror;
use kvwatch_http::page::Labels;
use kvwatch_http::{Feed, Listener, raise_open_file_limit};
use tokio::net::{TcpListener, lookup_host};
use tokio::sync::watch;
use tokio::time::timeout;
use tower::ServiceExt as _;

use self::access::Access;
use self::claim::Tables;
use self::page::Served;
use self::token::HOW_TO_MAKE;
use crate::args::{Keys, Serve};
use crate::error::Error;
use crate::source::{Opened, Patience, Start};
use crate::stop::Stop;
use crate::terminal::say;

/// Longer than load balancers keep idle connections. A request on one that the server is closing would fail.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

/// How long a watch waits for the next source before it is refused.
const REOPENS_WITHIN: Duration = Duration::from_secs(3);

struct Server {
    args: Serve,
    access: Access,
    stop: Stop,
    routes: watch::Sender<Routes>,
}

/// The routes of the current source.
type Routes = Option<(Arc<Opened>, Router)>;

pub(crate) async fn run(args: Serve, stop: Stop) -> Result<(), Error> {
    flags::check(&args)?;
    let access = Access::read(&args)?;
    if let Err(error) = raise_open_file_limit() {
        say(format_args!(
            "cannot raise the limit of open files: {error}"
        ));
    }
    let (listener, address) = bind(&args.listen, !access.is_open()).await?;
    // Returning clients wait in its accept queue while the source opens.
    let listener = Listener::new(listener).idle_timeout(IDLE_TIMEOUT);
    let Some((source, mirror)) = stop
        .or(open(&args.keys, Patience::None))
        .await
        .transpose()?
    else {
        return Ok(());
    };
    let (routes, current) = watch::channel(None);
    let server = Server {
        args,
        access: access.clone(),
        stop: stop.clone(),
        routes,
    };
    let first = server.publish(source, mirror);
    let app =
        Router::new().fallback(move |request| respond(current.clone(), access.clone(), request));
    // `tap_io` makes axum pass the client's address on.
    let listener = listener.tap_io(|_| ());
    let app = app.into_make_service_with_connect_info::<SocketAddr>();
    let serving = axum::serve(listener, app).with_graceful_shutdown(stop.clone().requested());
    let serving = tokio::spawn(serving.into_future());
    let _closed = writeln!(io::stdout(), "listening on http://{address}/");
    stop.or(server.follow(first)).await.transpose()?;
    drop(server);
    let _ended = serving.await;
    Ok(())
}

/// Opens the source, and reads its state.
async fn open(keys: &Keys, mut patience: Patience) -> Result<(Opened, SourceMirror), Error> {
    loop {
        let source = match patience {
            Patience::None => Opened::open(keys, Start::default()).await?,
            _ => Opened::reopen(keys, Start::default()).await?,
        };
        if let Some(mirror) = source.mirror(&mut patience).await? {
            return Ok((source, mirror));
        }
    }
}

/// Waits while the source is outdated, because an error status would end a browser's `EventSource`.
async fn respond(
    mut routes: watch::Receiver<Routes>,
    access: Access,
    request: Request,
) -> Response {
    // The process is alive also while its source has ended and is opened again.
    if request.uri().path() == "/livez" {
        return "live\n".into_response();
    }
    if request.uri().path() == "/readyz" && access.locks_users_out() {
        return (StatusCode::SERVICE_UNAVAILABLE, "refused\n").into_response();
    }
    let is_probe = matches!(request.uri().path(), "/readyz" | "/metrics");
    let is_watch = request.uri().path() == "/v1/watch";
    let can_answer = |(source, _): &(Arc<Opened>, Router)| {
        is_probe || !(source.is_outdated() || is_watch && source.hub.end_reason().is_some())
    };
    loop {
        let next = routes.wait_for(|it| it.as_ref().is_some_and(can_answer));
        let is_closed = matches!(timeout(REOPENS_WITHIN, next).await, Ok(Err(_)));
        let current = routes.borrow().clone();
        match current {
            Some(current) if can_answer(&current) => {
                return current.1.oneshot(request).await.into_response();
            }
            Some((source, router)) if is_watch && source.has_ended() => {
                return as_refusal(router.oneshot(request).await.into_response()).await;
            }
            _ if is_closed => return StatusCode::SERVICE_UNAVAILABLE.into_response(),
            _ => {}
        }
    }
}

/// Turns the `end` of a feed whose source has ended into a refusal.
///
/// The server has given up its data, so its relays must do the same, whatever the cause was. The feed knows only that
/// the source was closed. It still checks the request, and supplies the headers and the client's position.
async fn as_refusal(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    head.headers.remove(CONTENT_LENGTH);
    let body = to_bytes(body, usize::MAX).await.unwrap_or_default();
    let body = String::from_utf8_lossy(&body);
    let body = body.replace(r#"{"reason":"shutdown"}"#, r#"{"reason":"refused"}"#);
    Response::from_parts(head, body.into())
}

/// Binds the address, unless strangers could then read without a token.
async fn bind(address: &str, has_token: bool) -> Result<(TcpListener, SocketAddr), Error> {
    let failed = |reason: String| Error::from(format!("--listen {address}: {reason}"));
    let full = address
        .trim()
        .trim_start_matches("http://")
        .trim_end_matches('/');
    let full = match full.strip_prefix(':') {
        Some(port) => format!("0.0.0.0:{port}"),
        None if full.parse::<u16>().is_ok() => format!("127.0.0.1:{full}"),
        None => full.to_owned(),
    };
    let found = lookup_host(full.replace('*', "0.0.0.0")).await;
    let found = found
        .map_err(|error| failed(format!("{error}: write HOST:PORT, such as 127.0.0.1:8080")))?;
    let found: Vec<_> = found.collect();
    if !has_token && !found.iter().all(|it| it.ip().is_loopback()) {
        let reason = "every machine that reaches this address could read the keys";
        return Err(failed(format!(
            "{reason}: use 127.0.0.1, or add --token-file and {HOW_TO_MAKE}"
        )));
    }
    let listener = TcpListener::bind(&found[..]).await;
    let bound = listener.and_then(|it| it.local_addr().map(|address| (it, address)));
    bound.map_err(|error| failed(format!("{error}: choose another address or port")))
}

impl Server {
    /// Opens the source again whenever its hub has ended. Returns only errors.
    async fn follow(&self, first: impl Future<Output = ()>) -> Result<(), Error> {
        first.await;
        loop {
            say("the source was restored, has failed or permits other data: opening it again");
            let (source, mirror) = open(&self.args.keys, Patience::Full).await?;
            self.publish(source, mirror).await;
        }
    }

    /// Sends new requests to this source. The future keeps it open, and completes when it has ended or is outdated.
    fn publish(&self, source: Opened, mirror: SourceMirror) -> impl Future<Output = ()> + use<> {
        let source = Arc::new(source);
        let served = Served {
            source: Arc::clone(&source),
            mirror: mirror.clone(),
            access: self.access.clone(),
            name: page::name(&self.args.keys.source),
        };
        let labels = Labels::default();
        let (page, monitor) = kvwatch_http::page::open(served, labels.clone());
        let feed = Feed::from_mirror(mirror.clone()).page(page, labels);
        let feed = self
            .args
            .hosts
            .iter()
            .fold(feed, |feed, it| feed.allow_host(it));
        let feed = self
            .args
            .origins
            .iter()
            .fold(feed, |feed, it| feed.allow_origin(it));
        let (keys, keyed) = (source.selector.clone(), source.keyed.clone());
        let (access, states) = (self.access.clone(), mirror.clone());
        let routes = feed
            .shutdown(self.stop.clone().requested())
            .authorize_explained(move |request| {
                let (keyed, state) = (&keyed[..], states.view());
                access.grant(request, &keys, &Tables { keyed, state })
            });
        drop(
            self.routes
                .send_replace(Some((Arc::clone(&source), routes))),
        );
        async move {
            tokio::select! {
                never = monitor => match never {},
                _ = source.hub.ended() => {}
                () = source.outdated(Some(&mirror)) => {}
            }
            // The routes keep the source until the next one is open.
            source.source.close();
        }
    }
}
