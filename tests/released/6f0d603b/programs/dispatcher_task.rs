//! A watched redb database whose dispatcher is a task.

use std::error::Error;

use kvwatch_redb::redb::backends::InMemoryBackend;
use kvwatch_redb::redb::{Database, TableDefinition};
use kvwatch_redb::{Options, WatchedDatabase, watched_key};

const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn Error>> {
    let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    let (database, hub, dispatcher) = WatchedDatabase::build(file, Options::new())?;
    let dispatcher = tokio::spawn(dispatcher.run_async());
    let mut watcher = hub.watch(watched_key(SETTINGS, "port"))?;
    let write = database.begin_write()?;
    write.open_watched_table(SETTINGS)?.insert("port", "80")?;
    println!("revision {}", write.commit()?);

    drop(database);
    println!("{:?}", watcher.recv_async().await?.value());
    println!(
        "the watcher has ended: {}",
        watcher.recv_async().await.is_err()
    );
    dispatcher.await?;
    Ok(())
}
