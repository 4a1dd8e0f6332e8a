use kvwatch::{Builder, Change, Publisher, RecvError, Revision, Selector, Watcher};
use std::{collections::HashMap, error::Error, sync::Mutex, thread, time::Duration};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
type Ports = HashMap<String, u16>;

struct Store {
    ports: Ports,
    publisher: Publisher,
}

impl Store {
    fn set(&mut self, name: &str, port: u16) -> Result<Revision> {
        self.ports.insert(name.to_owned(), port);
        Ok(self.publisher.publish(Change::put(name.to_owned(), port.to_string()))?)
    }

    fn read(&self, watcher: &mut Watcher) -> Ports {
        watcher.skip_to(self.publisher.revision()); // This read has every change up to here.
        self.ports.clone()
    }
}

/// Keeps a cache current until the publisher closes.
fn keep_cache(mut watcher: Watcher, store: &Mutex<Store>) -> Result<Ports> {
    // The watcher already exists, so no change can fall between this read and the first event.
    let mut cache = store.lock().unwrap().read(&mut watcher);
    while let Some(item) = watcher.iter().next() {
        match item {
            Ok(event) => {
                let name = str::from_utf8(event.key())?;
                match event.value() {
                    Some(port) => cache.insert(name.to_owned(), str::from_utf8(port)?.parse()?),
                    None => cache.remove(name), // The store has published `Change::delete`.
                };
            }
            Err(RecvError::Lagged(_)) => cache = store.lock().unwrap().read(&mut watcher),
            Err(failure) => return Err(failure.into()),
        }
    }
    Ok(cache)
}

fn main() -> Result<()> {
    let (publisher, hub) = Builder::new().spawn()?;
    // One lock covers each change and its publish, so events have the store's order.
    let store = Mutex::new(Store { ports: Ports::new(), publisher });
    let watcher = hub.watch(Selector::all())?;
    thread::scope(|scope| {
        let consumer = scope.spawn(|| keep_cache(watcher, &store));
        store.lock().unwrap().set("web", 80)?;
        store.lock().unwrap().publisher.close(Duration::from_secs(60))?;
        assert_eq!(consumer.join().unwrap()?["web"], 80);
        Ok(())
    })
}
