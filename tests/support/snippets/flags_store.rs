use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::{Backoff, Builder, Change, Mirror, Publisher, Revision, Selector};
use parking_lot::Mutex;
use rusqlite::Connection;
use std::{error::Error, sync::Arc, thread, time::Duration};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS flags(
    name TEXT PRIMARY KEY, state TEXT CHECK (state IN ('on', 'off')))";

struct Store {
    database: Connection,
    publisher: Publisher,
}

impl Store {
    /// Sets a flag, or deletes it if there is no state.
    fn write(&mut self, name: &str, state: Option<&str>) -> Result<Revision> {
        let key = format!("flags/{name}");
        let transaction = self.database.transaction()?;
        // An error of these statements has committed nothing, and causes no lag.
        let change = if let Some(state) = state {
            transaction.execute("REPLACE INTO flags VALUES (?1, ?2)", [name, state])?;
            Some(Change::put(key, state.to_owned()))
        } else {
            let count = transaction.execute("DELETE FROM flags WHERE name = ?1", [name])?;
            // A statement can succeed without changing a row. Publish only what it has changed.
            (count > 0).then(|| Change::delete(key))
        };
        Ok(self.publisher.commit(change, || transaction.commit())?)
    }

    fn read(&self, request: &SnapshotRequest) -> Result<Snapshot> {
        // The store has no revision, so the snapshot takes the request's.
        let mut snapshot = Snapshot::at(request.at_least());
        let mut select = self.database.prepare("SELECT name, state FROM flags")?;
        let mut rows = select.query([])?;
        while let Some(row) = rows.next()? {
            let name: String = row.get(0)?;
            snapshot.insert(format!("flags/{name}"), row.get::<_, String>(1)?);
        }
        Ok(snapshot)
    }
}

fn main() -> Result<()> {
    let database = Connection::open_in_memory()?;
    database.execute_batch(SCHEMA)?;
    let (publisher, hub) = Builder::new().spawn()?;
    // One lock covers each commit and its publish. A panic does not poison this kind of lock.
    let store = Arc::new(Mutex::new(Store {
        database,
        publisher,
    }));

    // The driver reads the store at its start and after a lag. In between, it applies events.
    let reader = Arc::clone(&store);
    let read = move |request: SnapshotRequest| reader.lock().read(&request);
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("flags/"), read)?;
    let driving = thread::spawn(move || driver.run_retrying(Backoff::default()));

    assert!(store.lock().write("dark", Some("maybe")).is_err());
    let written = store.lock().write("dark", Some("on"))?;
    // Wait without the store's lock, because the driver needs it to read.
    let limit = Duration::from_secs(60);
    let view = mirror.wait_for(written, limit)?;
    assert_eq!(view.get("flags/dark").unwrap(), "on");

    store.lock().publisher.close(limit)?; // Ends all watchers, and so the driver.
    driving.join().unwrap()?;
    Ok(())
}
