//! Ported redb code on watched tables: entries, `extract_if`, keys of `Uuid`, and declared tables.

use std::error::Error;
use std::path::PathBuf;

use kvwatch_redb::redb::{Database, TableDefinition};
use kvwatch_redb::{Entry, Options, WatchedDatabase, selector, table_key};
use uuid::Uuid;

const STOCK: TableDefinition<Uuid, u32> = TableDefinition::new("stock");

pub fn main() -> Result<(), Box<dyn Error>> {
    let path = PathBuf::from(std::env::args().nth(1).ok_or("which directory?")?).join("app.redb");
    let (database, hub) = WatchedDatabase::open(Database::create(path)?, Options::new())?;
    database.declare_table(STOCK)?;
    let mut watcher = hub.watch(selector(STOCK))?;
    let (tea, rice) = (Uuid::from_u128(1), Uuid::from_u128(u128::MAX));

    let write = database.begin_write()?;
    println!("a plain open is refused: {}", write.open_table(STOCK).is_err());
    write.abort()?;

    let write = database.begin_write()?;
    let mut stock = write.open_watched_table(STOCK)?;
    stock.entry(tea)?.or_insert(5)?;
    match stock.entry(rice)? {
        Entry::Occupied(_) => println!("rice exists"),
        Entry::Vacant(entry) => drop(entry.insert(0)?),
    }
    drop(stock);
    write.commit()?;

    let write = database.begin_write()?;
    let mut stock = write.open_watched_table(STOCK)?;
    stock.get_mut(tea)?.unwrap().insert(4)?;
    println!("sold out: {}", stock.extract_if(.., |_, count| count == 0)?.count());
    drop(stock);
    write.commit()?;

    for event in watcher.iter().take(4) {
        let event = event?;
        let id = table_key(STOCK, event.key()).unwrap().value();
        println!("{}: {id} = {:?}, key {}", event.revision(), event.value(), event.key().escape_ascii());
    }

    let write = database.begin_write()?;
    println!("unwatched: {}", write.unwatch_table(STOCK)?);
    write.commit()?;
    Ok(())
}
