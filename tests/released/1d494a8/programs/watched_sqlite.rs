//! A watched SQLite database: events, typed rows, another writer, and a restart.

use std::error::Error;
use std::path::PathBuf;

use kvwatch::{Subscription, WatchOptions};
use kvwatch_sqlite::rusqlite::Connection;
use kvwatch_sqlite::{Row, RowEvent, RowKey, SqlitePositions, Watched, table};

#[derive(Debug, serde::Deserialize)]
struct Setting {
    name: String,
    value: i64,
}

pub fn main() -> Result<(), Box<dyn Error>> {
    let path = PathBuf::from(std::env::args().nth(1).ok_or("which directory?")?).join("app.db");
    let mut connection = Connection::open(&path)?;
    connection.execute_batch(
        "CREATE TABLE settings(name TEXT PRIMARY KEY, value); INSERT INTO settings VALUES('old', 1)",
    )?;
    let (hub, driver) = Watched::open(&path)?.table("settings")?.spawn()?;
    let (all, positions) = (table("settings"), SqlitePositions::open(&path)?);
    let mut audit = Subscription::open(&hub, "audit", all, WatchOptions::new(), positions)?;
    let mut port = hub.watch(RowKey::new("settings").column("port").to_bytes())?;
    let mut rows = driver.rows::<Setting>("settings")?;
    show(rows.recv()?)?;

    let write = driver.begin(&mut connection)?;
    write.execute("INSERT INTO settings VALUES('port', 80)", [])?;
    println!("revision {}", write.commit()?);
    let event = port.recv()?;
    let row = Row::parse(event.value().unwrap())?;
    println!("{event:?}");
    println!("{:?}: {}", row.columns().collect::<Vec<_>>(), row.get::<u16>("value")?);
    show(rows.recv()?)?;
    audit.recv()?;
    audit.ack()?;

    connection.execute("DELETE FROM settings WHERE name = 'old'", [])?;
    driver.notify();
    show(rows.recv()?)?;
    drop((audit, rows, driver));

    connection.execute("UPDATE settings SET value = 81", [])?;
    let (hub, _driver) = Watched::open(&path)?.table("settings")?.spawn()?;
    let (all, positions) = (table("settings"), SqlitePositions::open(&path)?);
    let mut audit = Subscription::open(&hub, "audit", all, WatchOptions::new(), positions)?;
    println!("after a restart: {:?}, {:?}", audit.recv()?, audit.recv()?);
    Ok(())
}

fn show(event: RowEvent<Setting>) -> Result<(), Box<dyn Error>> {
    match event {
        RowEvent::State(rows) => println!("state {:?}", rows.iter().map(|(_, row)| row).collect::<Vec<_>>()),
        RowEvent::Put(key, row) => println!("put into {}: {row:?}", key.table()),
        RowEvent::Delete(key) => println!("delete {}", key.get::<String>(0)?),
        other => println!("{other:?}"),
    }
    Ok(())
}
