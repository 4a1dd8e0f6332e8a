//! The routes of `run --listen`. They show no key, no value and no error's text, so they need no token.

use std::fmt::Write as _;
use std::time::Duration;
use std::{io, net, thread};

use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::get;
use kvwatch::source::Status;
use kvwatch_http::Listener;
use tokio::net::TcpListener;

use super::{Facts, Link, Probe};
use crate::error::Error;
use crate::os::listen;
use crate::terminal::notify;

const NO_STORE: (&str, &str) = ("cache-control", "no-store");
/// Longer than the usual time between two scrapes.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Serves until the process ends.
pub(crate) async fn serve(address: &str, probe: Probe) -> Result<(), Error> {
    let (listener, bound) = listen::bind(address, &listen::resolve(address).await?).await?;
    let routes = Router::new()
        .route("/livez", get(async || ([NO_STORE], "live\n")))
        .route("/readyz", get(readyz))
        .route("/metrics", get(metrics))
        .with_state(probe);
    listener
        .into_std()
        .and_then(|listener| spawn(listener, routes))
        .map_err(|error| format!("--listen {address}: {error}"))?;
    notify(format_args!("listening on http://{bound}/"));
    Ok(())
}

/// On a thread of their own, clients hold up neither the source nor the signals.
fn spawn(listener: net::TcpListener, routes: Router) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let listener = {
        let _entered = runtime.enter();
        Listener::new(TcpListener::from_std(listener)?).idle_timeout(IDLE_TIMEOUT)
    };
    #[cfg(unix)]
    let listener = limit_clients(listener);
    let serving = move || runtime.block_on(axum::serve(listener, routes).into_future());
    thread::Builder::new()
        .name("probe".to_owned())
        .spawn(serving)
        .map(drop)
}

/// Keeps at most about 380 clients connected, because each start of the command copies the table of open files. Further
/// clients get one response, and are then disconnected.
#[cfg(unix)]
fn limit_clients(listener: Listener) -> Listener {
    const MOST_FILES: u64 = 512;
    match rustix::process::getrlimit(rustix::process::Resource::Nofile).current {
        Some(limit) if limit >= 2 * MOST_FILES => listener.reserve_files(limit - MOST_FILES),
        _ => listener,
    }
}

fn source_problem(link: &Link) -> Option<&'static str> {
    const DISCONNECTED: &str = "disconnected: there is no stream from the source\n";
    match link {
        Link::Disconnected => Some(DISCONNECTED),
        Link::Stopped => Some(
            "stopped: the consumer's columns or rights do not suit a table, or differ from the slot's list. The log has the remedy\n",
        ),
        Link::Slot(monitor) if !monitor.is_connected() => Some(DISCONNECTED),
        Link::Slot(monitor) if !monitor.needed_loads().is_empty() => {
            Some("stale: a table needs a load. The log has the command\n")
        }
        Link::Slot(monitor) => monitor.is_stale().then_some(
            "stale: the slot's stream is silent, or waits for a standby or a locked table\n",
        ),
        Link::Source(source) => match source.status() {
            Status::Live => None,
            Status::Stale { .. } => Some("stale: the source is unreachable or behind\n"),
            _ => Some(DISCONNECTED),
        },
        Link::Spare | Link::Finished => None,
    }
}

fn problems(facts: &Facts) -> String {
    let failure =
        (facts.failed_rows > 0).then_some("failed: the rows of a failed run have not passed yet\n");
    source_problem(&facts.link)
        .into_iter()
        .chain(failure)
        .collect()
}

async fn readyz(State(probe): State<Probe>) -> impl IntoResponse {
    let facts = probe.facts();
    let problems = problems(&facts);
    let (status, text) = match facts.link {
        _ if !problems.is_empty() => (StatusCode::SERVICE_UNAVAILABLE, problems),
        Link::Spare => (StatusCode::OK, "spare\n".to_owned()),
        _ => (StatusCode::OK, "live\n".to_owned()),
    };
    (status, [NO_STORE], text)
}

async fn metrics(State(probe): State<Probe>) -> impl IntoResponse {
    let facts = probe.facts();
    let age = facts.oldest.map_or(0, |oldest| oldest.elapsed().as_secs());
    #[rustfmt::skip]
    let mut rows = vec![
        ("run_ready", problems(&facts).is_empty().into(), "Whether /readyz passes"),
        ("run_waiting_rows", facts.waiting_rows as u64, "Received rows that the command has not handled"),
        ("run_oldest_row_age_seconds", age, "The time since the oldest of them was received"),
        ("run_consecutive_failures", facts.failures, "Failed runs since the last success"),
        ("run_dead_letters_total", facts.dead_letters, "Rows that were set aside"),
        ("run_resets_total", facts.resets, "Resets that have replaced changes"),
    ];
    if let Link::Slot(monitor) = &facts.link {
        rows.push((
            "slot_retained_bytes",
            monitor.retained_bytes(),
            "The log that the server keeps for the slot",
        ));
        if let Some(load) = monitor.load() {
            rows.push((
                "slot_load_rows",
                load.rows,
                "The rows that a load has read of its current table",
            ));
            rows.extend(load.estimated_rows.map(|all| {
                (
                    "slot_load_estimated_rows",
                    all,
                    "The planner's estimate of that table's rows",
                )
            }));
        }
    }
    let mut text = String::new();
    for (name, value, help) in rows {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        _ = writeln!(
            text,
            "# HELP kvwatch_{name} {help}\n# TYPE kvwatch_{name} {kind}\nkvwatch_{name} {value}"
        );
    }
    (
        [
            ("content-type", "text/plain; version=0.0.4; charset=utf-8"),
            NO_STORE,
        ],
        text,
    )
}
