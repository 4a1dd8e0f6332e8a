//! A SQLite table whose passwords stay out of the log, and a typed watch that resumes after a restart.

use std::error::Error;
use std::path::PathBuf;

use kvwatch_sqlite::rusqlite::Connection;
use kvwatch_sqlite::{ReadOnly, Row, RowEvent, Watched};

pub fn main() -> Result<(), Box<dyn Error>> {
    let path = PathBuf::from(std::env::args().nth(1).ok_or("which directory?")?).join("app.db");
    let mut connection = Connection::open(&path)?;
    connection.execute_batch(
        "CREATE TABLE users(id INTEGER PRIMARY KEY, name, password); INSERT INTO users VALUES(1, 'ada', 'secret');
         CREATE TABLE visits(id INTEGER PRIMARY KEY)",
    )?;
    let (_, driver) = Watched::open(&path)?.table_columns("users", &["name"])?.table("visits")?.spawn()?;
    let mut users = driver.watch_table::<Row>("users")?;
    show(users.recv()?)?;
    let write = driver.begin(&mut connection)?;
    write.execute("INSERT INTO users VALUES(2, 'bob', 'secret')", [])?;
    write.commit()?;
    show(users.recv()?)?;
    let bookmark = users.bookmark();
    drop((users, driver));

    connection.execute("UPDATE users SET name = 'Ada' WHERE id = 1", [])?;
    let (_, driver) = Watched::open(&path)?.spawn()?;
    show(driver.watch_table_after::<Row>("users", bookmark)?.recv()?)?;
    drop(driver);

    let (_, driver) = Watched::open(&path)?.unwatch_table("visits").spawn()?;
    println!("visits are watched: {}", driver.watch_table::<Row>("visits").is_ok());
    let refused = ReadOnly::open(&path)?.table("users").and_then(ReadOnly::spawn);
    println!("read-only is refused: {}", matches!(refused, Err(kvwatch_sqlite::Error::HasChosenColumns { .. })));
    Ok(())
}

fn show(event: RowEvent<Row>) -> Result<(), Box<dyn Error>> {
    let (kind, row) = match &event {
        RowEvent::State(rows) => ("state", &rows[0].1),
        RowEvent::Put(_, row) => ("put", row),
        other => return Err(format!("{other:?}").into()),
    };
    println!("{kind} {} with {:?}", row.get::<String>("name")?, row.columns().collect::<Vec<_>>());
    Ok(())
}
