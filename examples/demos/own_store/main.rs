//! A store with watches, and a mirror of it: `cargo run -p kvwatch-examples --example own_store -- FILE`.
//! `docs/library/revisions.md` explains each part.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::{Backoff, Builder, Draft, Hub, Lineage, Mirror, Publisher, Revision, Selector};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

const DATA: TableDefinition<&[u8], &[u8]> = TableDefinition::new("data");
const REVISION: TableDefinition<(), Revision> = TableDefinition::new("revision");
const LINEAGE: TableDefinition<(), &str> = TableDefinition::new("lineage");

pub(crate) struct Store {
    pub(crate) database: Database,
    pub(crate) publisher: Mutex<Publisher>,
    pub(crate) hub: Hub,
}

/// The revision of the last commit, or 0 in a new store.
fn last_revision(table: &impl ReadableTable<(), Revision>) -> Result<Revision> {
    Ok(table.get(())?.map_or(0, |last| last.value()))
}

impl Store {
    /// Commits puts and deletes together. A key without a value is deleted.
    pub(crate) fn write(&self, writes: &[(&str, Option<&str>)]) -> Result<Revision> {
        // This lock orders the commits. Hold it until the publish returns.
        let mut publisher = self.publisher.lock().unwrap();
        publisher.reserve()?.abort(); // Fails after `close`, while nothing is committed yet.
        let transaction = self.database.begin_write()?;
        let revision = last_revision(&transaction.open_table(REVISION)?)? + 1;
        transaction.open_table(REVISION)?.insert((), revision)?;

        let mut draft = publisher.draft();
        draft.at(revision);
        if let Err(error) = apply(&transaction, writes, &mut draft) {
            draft.rollback(revision);
            return Err(error);
        }
        if let Err(error) = transaction.commit() {
            drop(draft);
            self.report_unpublished(&mut publisher)?;
            return Err(error.into());
        }
        Ok(draft.publish()?)
    }

    /// A write that failed may have committed. If it has, watchers get a lag now. If the store cannot tell, the
    /// dropped draft leaves the write in doubt, and the next publish or the shutdown reports it.
    pub(crate) fn report_unpublished(&self, publisher: &mut Publisher) -> Result<()> {
        if let Ok(last) = self.revision() {
            publisher.lost(last)?; // No lag if that revision is published.
        }
        Ok(())
    }

    fn revision(&self) -> Result<Revision> {
        // After a failed commit, redb refuses writers. Its readers still see the old state.
        last_revision(&self.database.begin_write()?.open_table(REVISION)?)
    }
}

fn apply(
    transaction: &WriteTransaction,
    writes: &[(&str, Option<&str>)],
    draft: &mut Draft<'_>,
) -> Result<()> {
    let mut data = transaction.open_table(DATA)?;
    for &(key, value) in writes {
        if key.is_empty() {
            return Err("a key must not be empty".into());
        }
        if let Some(value) = value {
            data.insert(key.as_bytes(), value.as_bytes())?;
            draft.put(key, value);
        } else if data.remove(key.as_bytes())?.is_some() {
            draft.delete(key);
        }
    }
    Ok(())
}

impl Store {
    /// Reads some keys and their revision, in one transaction.
    pub(crate) fn read(&self, keys: &Selector) -> Result<Snapshot> {
        let transaction = self.database.begin_read()?;
        let mut snapshot = Snapshot::at(last_revision(&transaction.open_table(REVISION)?)?);
        for row in transaction.open_table(DATA)?.iter()? {
            let (key, value) = row?;
            if keys.matches(key.value()) {
                snapshot.insert_copy(key.value(), value.value());
            }
        }
        Ok(snapshot)
    }
}

pub(crate) fn mirror(store: Arc<Store>, keys: Selector) -> Result<(Mirror, JoinHandle<()>)> {
    let hub = store.hub.clone();
    let read = move |request: SnapshotRequest| store.read(request.selector());
    let (mirror, mut driver) = Mirror::watch(&hub, keys, read)?;
    let thread = thread::spawn(move || {
        if let Err(error) = driver.run_retrying(Backoff::default()) {
            eprintln!("the mirror has stopped: {error}");
        }
    });
    Ok((mirror, thread))
}

impl Store {
    pub(crate) fn open(path: &Path, engine: Builder) -> Result<Self> {
        let database = Database::create(path)?;
        let transaction = database.begin_write()?;
        transaction.open_table(DATA)?; // Creates it, so that a new store can be read.
        let last = last_revision(&transaction.open_table(REVISION)?)?;
        let lineage = match transaction.open_table(LINEAGE)?.get(())? {
            Some(text) => text.value().parse()?,
            None => Lineage::default(),
        };

        let (publisher, hub) = engine.last_commit(last).continues(lineage).spawn()?;
        let lineage = hub.lineage().to_string();
        transaction.open_table(LINEAGE)?.insert((), &*lineage)?;
        transaction.commit()?;
        Ok(Self {
            database,
            publisher: Mutex::new(publisher),
            hub,
        })
    }
}

impl Store {
    pub(crate) fn close(&self) -> Result<()> {
        let locked = self.publisher.lock();
        // The panic of a writer must not keep the consumers waiting.
        let mut publisher = locked.unwrap_or_else(PoisonError::into_inner);
        self.report_unpublished(&mut publisher)?;
        Ok(publisher.close(Duration::from_secs(60))?)
    }
}

fn main() -> Result<()> {
    let path = std::env::args_os().nth(1).ok_or("name the store's file")?;
    let store = Arc::new(Store::open(path.as_ref(), Builder::new())?);
    let (mirror, mirror_thread) = mirror(store.clone(), Selector::prefix("app/"))?;

    store.write(&[("app/port", Some("80")), ("web/port", Some("443"))])?;
    let revision = store.write(&[("app/missing", None)])?; // This commit changes nothing.
    let view = mirror.wait_for(revision, Duration::from_secs(60))?;
    println!("the mirror has {} key at revision {revision}", view.len());

    store.close()?;
    mirror_thread.join().expect("the mirror does not panic");
    Ok(())
}
