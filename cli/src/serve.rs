//! The command `serve`.

mod access;
mod claim;
mod database;
mod explain;
mod flags;
mod gzip;
mod jwt;
mod page;
mod rows;
mod same_origin;
mod search;
mod seen;
mod token;
mod users;
mod waiting;

use std::convert::Infallible;
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn, from_fn_with_state, map_request_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::serve::ListenerExt as _;
use kvwatch_http::page::Labels;
use kvwatch_http::{Feed, Listener, raise_open_file_limit};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use self::access::Access;
use self::page::Served;
use self::token::HOW_TO_MAKE;
use crate::args::Serve;
use crate::error::Error;
use crate::os::listen;
use crate::os::stop::Stop;
use crate::source::{self, Handle, Start};
use crate::terminal::say;

/// Longer than load balancers keep idle connections. A request on one that the server is closing would fail.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15 * 60);

pub(crate) async fn run(mut args: Serve, stop: Stop) -> Result<(), Error> {
    args.read_rules()?;
    if let Some(claims) = &args.explain {
        return stop.or(explain::run(&args, claims)).await.unwrap_or(Ok(()));
    }
    flags::check(&args)?;
    let Some(access) = stop.or(Access::read(&args)).await.transpose()? else {
        return Ok(());
    };
    if let Err(error) = raise_open_file_limit() {
        say(format_args!(
            "cannot raise the limit of open files: {error}"
        ));
    }
    flags::check_open_files(&args);
    let (listener, address) = bind(&args.listen, !access.is_open()).await?;
    let mut answering = JoinSet::new();
    let listener = waiting::answer(listener, &mut answering)
        .map_err(|error| format!("--listen {address}: {error}"))?;
    // Returning clients wait in its accept queue while the source opens.
    let listener = Listener::new(listener).idle_timeout(IDLE_TIMEOUT);
    if stop.or(access.wait_for_keys()).await.is_none() {
        return Ok(());
    }
    let opened = stop.or(source::open(&args.keys, Start::MIRROR)).await;
    answering.shutdown().await;
    let Some((handle, driver)) = opened.transpose()? else {
        return Ok(());
    };
    handle.origin().policy.audience().iter().for_each(say);
    let (app, page) = router(&args, handle, access, stop.clone());
    // `tap_io` makes axum pass the client's address on.
    let listener = listener.tap_io(|_| ());
    let app = app.into_make_service_with_connect_info::<SocketAddr>();
    let serving = axum::serve(listener, app).with_graceful_shutdown(stop.clone().requested());
    let serving = tokio::spawn(serving.into_future());
    let _closed = writeln!(io::stdout(), "listening on http://{address}/");
    crate::os::systemd::notify_ready();
    driver.run(stop.or(page)).await?;
    let _ended = serving.await;
    Ok(())
}

/// Returns the routes, and a future that keeps the live page open.
fn router(
    args: &Serve,
    handle: Handle,
    access: Access,
    stop: Stop,
) -> (Router, impl Future<Output = Infallible>) {
    let served = Served {
        handle: handle.clone(),
        access: access.clone(),
        name: page::name(&args.keys.source),
    };
    let labels = Labels::default();
    let (page, monitor) = kvwatch_http::page::open(served, labels.clone());
    let mirrors = handle.clone();
    let mut feed = Feed::from_mirrors(handle.source.clone(), move || mirrors.origin().mirror())
        .database(handle.clone())
        .page(page, labels)
        .shutdown(stop.requested());
    if let Some(limit) = args.max_streams {
        feed = feed.max_streams(limit.get());
    }
    for host in &args.hosts {
        feed = feed.allow_host(host);
    }
    for origin in &args.origins {
        feed = feed.allow_origin(origin);
    }
    let check_files = from_fn_with_state((handle.clone(), access.clone()), check_files);
    let verifies_tokens = !access.is_open();
    let mut routes =
        feed.authorize_explained(move |request| access.grant(request, &handle.origin()));
    if verifies_tokens {
        let has_visitors = args.keys.rules.admit_visitors();
        routes = routes.layer(map_request_with_state(
            has_visitors,
            same_origin::trust_module,
        ));
    }
    if args.gzip {
        routes = routes.layer(from_fn(gzip::compress));
    }
    (routes.layer(check_files), monitor)
}

/// Applies the two files that the feed does not know: the users' key, and SQLite's choices of columns.
async fn check_files(
    State((handle, access)): State<(Handle, Access)>,
    request: Request,
    next: Next,
) -> Response {
    match request.uri().path() {
        "/readyz" if access.locks_users_out() => {
            return (StatusCode::SERVICE_UNAVAILABLE, "refused\n").into_response();
        }
        "/livez" | "/readyz" | "/metrics" => {}
        _ => {
            access.fetch_missing_key(request.headers()).await;
            handle.sync_refusal().await;
        }
    }
    next.run(request).await
}

/// Binds the address, unless strangers could then read without a token.
async fn bind(address: &str, has_token: bool) -> Result<(TcpListener, SocketAddr), Error> {
    let found = listen::resolve(address).await?;
    if !has_token && !found.iter().all(|address| address.ip().is_loopback()) {
        let reason = "every machine that reaches this address could read the keys";
        return Err(format!(
            "--listen {address}: {reason}: use 127.0.0.1, or add --token-file and {HOW_TO_MAKE}"
        )
        .into());
    }
    listen::bind(address, &found).await
}
