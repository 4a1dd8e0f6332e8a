//! The database of another program, watched without a write: events, typed rows, a mirror and the limit.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use kvwatch_sqlite::rusqlite::Connection;
use kvwatch_sqlite::{ReadOnly, RowEvent, table};

#[derive(Debug, serde::Deserialize)]
struct Flag {
    name: String,
    enabled: bool,
}

pub fn main() -> Result<(), Box<dyn Error>> {
    let directory = PathBuf::from(std::env::args().nth(1).ok_or("which directory?")?);
    let path = directory.join("app.db");
    let other = Connection::open(&path)?;
    other.busy_timeout(Duration::from_secs(60))?;
    other.execute_batch("CREATE TABLE flags(name TEXT PRIMARY KEY, enabled); INSERT INTO flags VALUES('old', 1)")?;

    let read_only = ReadOnly::open(&path)?.table("flags")?.poll_interval(Duration::from_millis(10));
    let (hub, driver) = read_only.spawn()?;
    let mut events = hub.watch(table("flags"))?;
    let mut flags = driver.watch_table::<Flag>("flags")?;
    let (mirror, mut mirroring) = driver.mirror(table("flags"))?;
    std::thread::spawn(move || mirroring.run());
    show(flags.recv()?)?;

    for sql in ["INSERT INTO flags VALUES('new', 0)", "DELETE FROM flags WHERE name = 'old'"] {
        other.execute(sql, [])?;
        println!("{:?}", events.recv()?);
        show(flags.recv_timeout(Duration::from_secs(60))?)?;
    }
    for (key, row) in mirror.wait_for(2, Duration::from_secs(60))?.iter() {
        println!("mirror: {key:?} = {row:?}");
    }
    drop(driver);
    println!("without the driver: {:?}", events.recv());

    let too_small = ReadOnly::open(&path)?.table("flags")?.max_bytes(10).spawn();
    println!("too large: {}", matches!(too_small, Err(kvwatch_sqlite::Error::TooLarge { .. })));
    let added = "SELECT count(*) FROM sqlite_master WHERE tbl_name != 'flags' OR type = 'trigger'";
    let added: i64 = other.query_row(added, [], |row| row.get(0))?;
    println!("added to the schema: {added}; files: {}", std::fs::read_dir(directory)?.count());
    Ok(())
}

fn show(event: RowEvent<Flag>) -> Result<(), Box<dyn Error>> {
    match event {
        RowEvent::State(rows) => println!("state {:?}", rows.iter().map(|(_, row)| row).collect::<Vec<_>>()),
        RowEvent::Put(_, row) => println!("put {row:?}"),
        RowEvent::Delete(key) => println!("delete {}", key.get::<String>(0)?),
        other => println!("{other:?}"),
    }
    Ok(())
}
