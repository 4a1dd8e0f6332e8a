//! Serves a map to etcdctl: `cargo run -p kvwatch-examples --example etcd_serve --features etcd -- 127.0.0.1:2379`

use std::{collections::BTreeMap, sync::Arc, sync::Mutex};

use kvwatch::{Builder, Change, EventRef, Publisher, Revision};
use kvwatch_etcd::{wire::mvccpb::Event, wire::mvccpb::KeyValue, *};

#[derive(Clone, Default)]
struct Map {
    revision: Revision,
    keys: BTreeMap<bytes::Bytes, KeyValue>,
    changes: Vec<Change>,
}

impl ReadTransaction for Map {
    fn revision(&self) -> Revision {
        self.revision
    }

    fn scan(&self, keys: &KeyRange, _: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
        let mut keys = self.keys.range::<[u8], _>(keys.bounds());
        let _ = keys.try_for_each(|(_, kv)| visit(kv.clone()));
        Ok(())
    }
}

impl WriteTransaction for Map {
    fn put(&mut self, kv: KeyValue, _: Option<KeyValue>) -> Result<(), StoreError> {
        self.changes
            .push(Change::put(kv.key.clone(), record::encode(&kv)));
        self.keys.insert(kv.key.clone(), kv);
        Ok(())
    }

    fn delete(&mut self, old: KeyValue) -> Result<(), StoreError> {
        self.keys.remove(&old.key);
        self.changes.push(Change::delete(old.key));
        Ok(())
    }
}

struct Shared(Mutex<(Map, Publisher)>);

impl Store for Shared {
    async fn read(&self, query: Query) -> Result<Answer, StoreError> {
        query.run(&self.0.lock().expect("no writer panics").0)
    }

    async fn write(&self, operation: Operation) -> Result<Answer, StoreError> {
        let (map, publisher) = &mut *self.0.lock().expect("no writer panics");
        let mut next = map.clone(); // Simple, and right if the operation fails.
        let answer = operation.run(&mut next)?;
        if !next.changes.is_empty() {
            next.revision += 1;
            let published =
                publisher.publish_transactions([(next.revision, next.changes.drain(..))]);
            published.map_err(StoreError::failed)?;
        }
        *map = next;
        Ok(answer)
    }

    fn event(&self, event: EventRef<'_>) -> Event {
        record::event(event) // `put` publishes records.
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let address = std::env::args().nth(1).ok_or("usage: etcd_serve ADDRESS")?;
    let revision = clock_revision()?; // A store on disk uses its last commit instead.
    let (publisher, hub) = Builder::new().last_commit(revision).spawn()?;
    let map = Map {
        revision,
        ..Map::default()
    };
    let store = Arc::new(Shared(Mutex::new((map, publisher))));
    Ok(Etcd::builder(hub, store).build().serve(address).await?)
}
