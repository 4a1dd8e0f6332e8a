//! Feature flags on redb. Browsers follow them, and miss nothing while this program is restarted:
//!
//! ```text
//! cargo run --example flags_redb --features web -- flags.redb 127.0.0.1:8080
//! curl -X PUT -d on http://127.0.0.1:8080/flags/dark-mode
//! curl -N http://127.0.0.1:8080/flags
//! ```

use std::{collections::BTreeMap, env, sync::Arc};

use axum::extract::{Path, State};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::{BoxError, Router, http::HeaderMap, response::IntoResponse, routing::get, routing::put};
use futures::{StreamExt, stream};
use kvwatch_redb::redb::{Database, TableDefinition};
use kvwatch_redb::{Options, TableEvent, WatchedDatabase};
use tokio::{net::TcpListener, task::spawn_blocking};

const FLAGS: TableDefinition<&str, &str> = TableDefinition::new("flags");

type Flags = State<Arc<WatchedDatabase>>;

/// Any number of these run at once. redb lets one after the other write.
async fn set(State(database): Flags, Path(flag): Path<String>, value: String) -> String {
    let write = move || {
        let write = database.begin_write()?;
        write.open_watched_table(FLAGS)?.insert(&*flag, &*value)?;
        Ok::<_, BoxError>(write.commit()?)
    };
    match spawn_blocking(write).await.expect("it does not panic") {
        Ok(revision) => format!("set at revision {revision}\n"),
        Err(error) => format!("not set: {error}\n"),
    }
}

async fn follow(State(database): Flags, headers: HeaderMap) -> impl IntoResponse {
    // A browser that has lost the connection sends the last id, and resumes after it.
    let last = headers.get("last-event-id").map(|id| id.to_str());
    let flags = match last.and_then(|id| id.ok()?.parse().ok()) {
        Some(bookmark) => database.watch_table_after(FLAGS, bookmark),
        None => database.watch_table(FLAGS),
    };
    let flags = flags.map_err(|error| error.to_string())?;
    let messages = stream::unfold(flags, async |mut flags| {
        let received = flags.next().await?;
        let id = flags.bookmark().to_string();
        let message = received.map_err(BoxError::from).and_then(|event| {
            let is_all = matches!(event, TableEvent::Content(_));
            let message = Event::default().event(if is_all { "all" } else { "changed" });
            Ok(message
                .id(id)
                .json_data(BTreeMap::from_iter(event.changes()))?)
        });
        Some((message, flags))
    });
    Ok::<_, String>(Sse::new(messages).keep_alive(KeepAlive::default()))
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut args = env::args().skip(1);
    let (Some(file), Some(address)) = (args.next(), args.next()) else {
        return Err("usage: flags_redb FILE ADDRESS".into());
    };
    let (database, _hub) = WatchedDatabase::open(Database::create(file)?, Options::new())?;
    database.declare_table(FLAGS)?;
    let app = Router::new().route("/flags", get(follow));
    let app = app
        .route("/flags/{flag}", put(set))
        .with_state(Arc::new(database));
    let listener = TcpListener::bind(address).await?;
    println!("listening on http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, app).await?)
}
