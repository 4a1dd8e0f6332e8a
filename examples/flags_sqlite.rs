//! Feature flags in SQLite. Browsers follow them, and resume after a restart. Any program may set a flag:
//!
//! ```text
//! cargo run -p kvwatch-examples --example flags_sqlite --features sqlite,web -- flags.db 127.0.0.1:8080
//! curl -N 'http://127.0.0.1:8080/v1/watch?prefix=flags/&state=true'
//! curl -X PUT -d on http://127.0.0.1:8080/flags/dark-mode
//! sqlite3 flags.db "REPLACE INTO flags VALUES('dark-mode', 'off')"
//! ```

use std::sync::{Arc, Mutex};
use std::{env, thread};

use axum::extract::{Path, State};
use axum::{BoxError, http::StatusCode, routing::put};
use kvwatch::Backoff;
use kvwatch_http::{Feed, Listener};
use kvwatch_sqlite::{Driver, Watched, rusqlite::Connection, table};
use tokio::{net::TcpListener, task::block_in_place};

type Flags = State<Arc<(Driver, Mutex<Connection>)>>;

async fn set(State(flags): Flags, Path(flag): Path<String>, value: String) -> (StatusCode, String) {
    let (driver, connection) = &*flags;
    let write = || {
        let mut connection = connection.lock().expect("no other request panics");
        let transaction = driver.begin(&mut connection)?;
        transaction.execute("REPLACE INTO flags VALUES(?1, ?2)", [flag, value])?;
        Ok::<_, BoxError>(transaction.commit()?)
    };
    match block_in_place(write) {
        Ok(revision) => (StatusCode::OK, format!("set at revision {revision}\n")),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")),
    }
}

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    let mut args = env::args().skip(1);
    let (Some(file), Some(address)) = (args.next(), args.next()) else {
        return Err("usage: flags_sqlite FILE ADDRESS".into());
    };
    let connection = Connection::open(&file)?;
    connection.execute_batch("CREATE TABLE IF NOT EXISTS flags(name TEXT PRIMARY KEY, state)")?;
    let (_hub, driver) = Watched::open(&file)?.table("flags")?.spawn()?;
    // New browsers get the flags from this copy.
    let (mirror, mut mirroring) = driver.mirror(table("flags"))?;
    thread::spawn(move || mirroring.run_retrying(Backoff::default()));

    let app = Feed::with_state(mirror).public();
    let app = app.route("/flags/{flag}", put(set));
    let app = app.with_state(Arc::new((driver, Mutex::new(connection))));
    let listener = TcpListener::bind(address).await?;
    println!("listening on http://{}", listener.local_addr()?);
    Ok(axum::serve(Listener::new(listener), app).await?)
}
