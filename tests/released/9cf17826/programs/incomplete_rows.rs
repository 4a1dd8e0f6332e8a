//! A running watcher of SQLite that gets a row right after `ADD COLUMN`. The argument is an empty directory.

use std::env;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use kvwatch_sqlite::rusqlite::Connection;
use kvwatch_sqlite::{Watched, table};
use serde_json::Value;

const HANG: Duration = Duration::from_secs(60);

pub fn main() -> Result<(), Box<dyn Error>> {
    let path = PathBuf::from(env::args().nth(1).unwrap()).join("app.db");
    let app = Connection::open(&path)?;
    app.busy_timeout(HANG)?;
    app.execute_batch("PRAGMA journal_mode = WAL; CREATE TABLE orders(id INTEGER PRIMARY KEY, item)")?;
    let (hub, _driver) = Watched::open(&path)?.table("orders")?.incomplete_rows(true).spawn()?;
    let mut watcher = hub.watch(table("orders"))?;
    app.execute_batch("BEGIN IMMEDIATE; ALTER TABLE orders ADD note; INSERT INTO orders VALUES(1, 'tea', 'hot'); COMMIT")?;
    // A later release may deliver the new column too.
    let row: Value = serde_json::from_slice(watcher.recv_timeout(HANG)?.value().unwrap())?;
    println!("order {}: {}", row["id"], row["item"]);
    Ok(())
}
