//! A consumer of SQLite that resumes after two columns have swapped their names.

use std::env;
use std::error::Error;
use std::path::PathBuf;

use kvwatch::WatchOptions;
use kvwatch::errors::RecvError;
use kvwatch_sqlite::rusqlite::Connection;
use kvwatch_sqlite::{Watched, table};

fn resume(name: &str, configure: fn(Watched) -> Watched) -> Result<(), Box<dyn Error>> {
    let path = PathBuf::from(env::args().nth(1).unwrap()).join(name);
    let connection = Connection::open(&path)?;
    connection.execute_batch("CREATE TABLE orders(id INTEGER PRIMARY KEY, buyer, seller)")?;
    let (hub, driver) = Watched::open(&path)?.table("orders")?.spawn()?;
    let bookmark = hub.bookmark();
    drop(driver);

    connection.execute_batch(
        "INSERT INTO orders VALUES(1, 'ann', 'bo');
         ALTER TABLE orders RENAME buyer TO swapped;
         ALTER TABLE orders RENAME seller TO buyer;
         ALTER TABLE orders RENAME swapped TO seller",
    )?;
    let (hub, _driver) = configure(Watched::open(&path)?.table("orders")?).spawn()?;
    let mut watcher = hub.watch_with(table("orders"), WatchOptions::new().after(bookmark))?;
    loop {
        match watcher.recv() {
            Err(RecvError::Lagged(_)) => break,
            event => println!("{name}: {}", str::from_utf8(event?.value().unwrap())?),
        }
    }
    println!("{name}: lag");
    Ok(())
}

pub fn main() -> Result<(), Box<dyn Error>> {
    resume("default", |watched| watched)?;
    resume("delivered", |watched| watched.doubtful_backlog(true))
}
