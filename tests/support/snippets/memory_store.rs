use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::{Builder, Change, Mirror, Publisher, Revision, Selector};
use std::sync::{Arc, Mutex};
use std::{collections::BTreeMap, error::Error, thread, time::Duration};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

struct Store {
    rows: BTreeMap<String, String>,
    /// The revision of the last commit.
    revision: Revision,
    publisher: Publisher,
}

impl Store {
    /// Commits a put, or a delete if there is no value, and then publishes it.
    fn write(&mut self, key: &str, value: Option<&str>) -> Result<Revision> {
        let permit = self.publisher.reserve()?; // Fails after `close`, before the commit.
        self.revision += 1;
        let change = if let Some(value) = value {
            self.rows.insert(key.to_owned(), value.to_owned());
            Change::put(key.to_owned(), value.to_owned())
        } else {
            self.rows.remove(key);
            Change::delete(key.to_owned())
        };
        Ok(permit.publish_transactions([(self.revision, [change])])?)
    }

    /// Reads some rows together with their revision.
    fn read(&self, keys: &Selector) -> Result<Snapshot> {
        let mut snapshot = Snapshot::at(self.revision);
        for (key, value) in &self.rows {
            if keys.matches(key.as_bytes()) {
                snapshot.insert_copy(key, value);
            }
        }
        Ok(snapshot)
    }
}

fn main() -> Result<()> {
    let (publisher, hub) = Builder::new().spawn()?;
    // One lock covers each commit and its publish.
    let store = Arc::new(Mutex::new(Store {
        rows: BTreeMap::new(),
        revision: 0,
        publisher,
    }));
    store.lock().unwrap().write("app/host", Some("localhost"))?;

    // The driver reads the store at its start and after a lag. In between, it applies events.
    let reader = Arc::clone(&store);
    let read = move |request: SnapshotRequest| reader.lock().unwrap().read(request.selector());
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::prefix("app/"), read)?;
    let driving = thread::spawn(move || driver.run());

    let written = store.lock().unwrap().write("app/port", Some("80"))?;
    // Wait without the store's lock, because the driver needs it to read.
    let limit = Duration::from_secs(60);
    let view = mirror.wait_for(written, limit)?;
    assert_eq!(view.get("app/host").unwrap(), "localhost");
    assert_eq!(view.get("app/port").unwrap(), "80");

    store.lock().unwrap().publisher.close(limit)?; // Ends all watchers, and so the driver.
    driving.join().unwrap()?;
    Ok(())
}
