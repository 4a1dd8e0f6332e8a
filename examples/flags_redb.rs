//! Feature flags on redb. Browsers follow them, and miss nothing while this program is restarted:
//!
//! ```text
//! cargo run -p kvwatch-examples --example flags_redb --features web -- flags.redb 127.0.0.1:8080
//! curl -X PUT -d on http://127.0.0.1:8080/flags/dark-mode
//! curl -N 'http://127.0.0.1:8080/v1/watch?prefix=flags/&state=true'
//! ```

use std::{env, sync::Arc, thread};

use axum::extract::{Path, State};
use axum::{BoxError, http::StatusCode, routing::put};
use kvwatch::Backoff;
use kvwatch_http::{Feed, Listener};
use kvwatch_redb::redb::{Database, TableDefinition};
use kvwatch_redb::{Options, WatchedDatabase};
use tokio::{net::TcpListener, task::spawn_blocking};

const FLAGS: TableDefinition<&str, &str> = TableDefinition::new("flags");

type Flags = State<Arc<WatchedDatabase>>;

/// Any number of these run at once. redb lets one after the other write.
async fn set(
    State(database): Flags,
    Path(flag): Path<String>,
    value: String,
) -> (StatusCode, String) {
    let write = move || {
        let write = database.begin_write()?;
        write.open_watched_table(FLAGS)?.insert(&*flag, &*value)?;
        Ok::<_, BoxError>(write.commit()?)
    };
    match spawn_blocking(write).await.expect("it does not panic") {
        Ok(revision) => (StatusCode::OK, format!("set at revision {revision}\n")),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut args = env::args().skip(1);
    let (Some(file), Some(address)) = (args.next(), args.next()) else {
        return Err("usage: flags_redb FILE ADDRESS".into());
    };
    let (database, _hub) = WatchedDatabase::open(Database::create(file)?, Options::new())?;
    database.declare_table(FLAGS)?;
    // New browsers get the flags from this copy.
    let (mirror, mut mirroring) = database.mirror(FLAGS)?;
    thread::spawn(move || mirroring.run_retrying(Backoff::default()));

    let app = Feed::with_state(mirror).public();
    let app = app.route("/flags/{flag}", put(set));
    let app = app.with_state(Arc::new(database));
    let listener = TcpListener::bind(address).await?;
    println!("listening on http://{}", listener.local_addr()?);
    Ok(axum::serve(Listener::new(listener), app).await?)
}
