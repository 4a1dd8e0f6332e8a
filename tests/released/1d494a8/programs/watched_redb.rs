//! A watched redb database: keys, typed tables, and a subscription that survives a restart.

use std::error::Error;
use std::path::PathBuf;

use futures::StreamExt;
use futures::executor::block_on;
use kvwatch::{Change, Subscription, WatchOptions};
use kvwatch_redb::redb::{Database, ReadableTable, TableDefinition};
use kvwatch_redb::{Options, TableEvent, WatchedDatabase, selector, watched_key};

const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
const ORDERS: TableDefinition<(u64, &str), u32> = TableDefinition::new("orders");
const UNWATCHED: TableDefinition<u8, u8> = TableDefinition::new("unwatched");

pub fn main() -> Result<(), Box<dyn Error>> {
    let path = PathBuf::from(std::env::args().nth(1).ok_or("which directory?")?).join("app.redb");
    let options = Options::new().prev_values(true);
    let (database, hub) = WatchedDatabase::open(Database::create(&path)?, options)?;
    let mut port = hub.watch_with(watched_key(SETTINGS, "port"), WatchOptions::new().prev_value(true))?;
    let mut orders = database.watch_table(ORDERS)?;
    let (all, options) = (selector(ORDERS), WatchOptions::new());
    let mut mailer = Subscription::open(&hub, "mailer", all, options, database.positions())?;
    show(orders.recv()?);

    for value in ["80", "81"] {
        let write = database.begin_write()?;
        write.open_watched_table(SETTINGS)?.insert("port", value)?;
        write.open_table(UNWATCHED)?.insert(1, 1)?;
        let mut table = write.open_watched_table(ORDERS)?;
        let id = table.last()?.map_or(1, |(key, _)| key.value().0 + 1);
        table.insert((id, "tea"), 2)?;
        drop(table);
        write.record(Change::put("tags/port", value))?;
        println!("revision {}", write.commit()?);
        let event = port.recv()?;
        println!("{:?} was {:?}", event.value(), event.prev_value());
    }
    show(orders.recv()?);
    let bookmark = orders.bookmark();
    show(block_on(orders.next()).unwrap()?);
    println!("mail: {:?}", mailer.recv()?.key());
    mailer.ack()?;

    // Dropping a transaction aborts it.
    database.begin_write()?.open_watched_table(ORDERS)?.insert((9, "never"), 9)?;
    let write = database.begin_write()?;
    write.open_watched_table(ORDERS)?.retain(|(id, _), _| id != 1)?;
    write.commit()?;
    drop((mailer, orders));
    drop(database.into_database());

    let (database, hub) = WatchedDatabase::open(Database::create(&path)?, Options::new())?;
    let (all, options) = (selector(ORDERS), WatchOptions::new());
    let mut mailer = Subscription::open(&hub, "mailer", all, options, database.positions())?;
    println!("mail after a restart: {:?}", mailer.recv()?.key());
    for event in database.watch_table_after(ORDERS, bookmark)?.iter().take(2) {
        show(event?);
    }
    show(database.watch_table(ORDERS)?.recv()?);
    Ok(())
}

fn show(event: TableEvent<(u64, &'static str), u32>) {
    match &event {
        TableEvent::Content(_) => println!("content {:?}", event.changes().collect::<Vec<_>>()),
        TableEvent::Put(key, value) => println!("put {:?} = {}", key.value(), value.value()),
        TableEvent::Removed(key) => println!("removed {:?}", key.value()),
    }
}
