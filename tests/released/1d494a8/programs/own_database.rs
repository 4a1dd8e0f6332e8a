//! Watches for a database of the user's own.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, RwLock};

use kvwatch::{Hub, PrevValue, Revision, WatchOptions};
use kvwatch_log::{
    ChangeLog, CommitError, LogDatabase, OpenError, Options, Retention, Rows, RowsMut, VisitRow,
};

/// The table of the log.
#[derive(Clone, Default)]
struct LogTable(BTreeMap<Vec<u8>, Vec<u8>>);

impl Rows for LogTable {
    type Error = Infallible;

    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, Infallible> {
        Ok(self.0.get(key).cloned())
    }

    fn last(&self, visit: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), Infallible> {
        if let Some((key, value)) = self.0.last_key_value() {
            visit(key, value);
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], visit: &mut VisitRow<'_>) -> Result<(), Infallible> {
        let mut rows = self.0.range(from.to_vec()..);
        _ = rows.try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }
}

impl RowsMut for LogTable {
    fn put(&mut self, key: &[u8], value: &[u8]) -> Result<(), Infallible> {
        self.0.insert(key.to_vec(), value.to_vec());
        Ok(())
    }

    fn remove(&mut self, key: &[u8]) -> Result<(), Infallible> {
        self.0.remove(key);
        Ok(())
    }
}

/// A database with two tables: the user's, and the log's.
#[derive(Clone, Default)]
struct Tables {
    data: BTreeMap<String, String>,
    log: LogTable,
}

#[derive(Clone, Default)]
struct MapDatabase(Arc<RwLock<Tables>>);

impl LogDatabase for MapDatabase {
    type Error = Infallible;

    fn read<T>(
        &self,
        work: impl FnOnce(&dyn Rows<Error = Infallible>) -> T,
    ) -> Result<T, Infallible> {
        Ok(work(&self.0.read().unwrap().log))
    }

    fn write<T, E>(
        &self,
        work: impl FnOnce(&mut dyn RowsMut<Error = Infallible>) -> Result<T, E>,
    ) -> Result<Result<T, E>, Infallible> {
        let mut tables = self.0.write().unwrap();
        let mut log = tables.log.clone();
        let done = work(&mut log);
        if done.is_ok() {
            tables.log = log; // The commit.
        }
        Ok(done)
    }
}

/// What users see.
struct WatchedMap(ChangeLog<MapDatabase>);

impl WatchedMap {
    fn open(database: MapDatabase, options: Options) -> Result<(Self, Hub), OpenError<Infallible>> {
        let (log, hub) = ChangeLog::open(database, options)?;
        Ok((Self(log), hub))
    }

    /// Sets a key, or removes it.
    fn set(&self, key: &str, value: Option<&str>) -> Result<Revision, CommitError<Infallible>> {
        let database = self.0.database();
        let mut changes = self.0.begin();
        changes.push(
            key.as_bytes(),
            value.map(str::as_bytes),
            PrevValue::Unavailable,
        )?;
        self.0.commit(changes, |entry| {
            let mut tables = database.0.write().unwrap();
            let appended = entry.append(&mut tables.log)?;
            match value {
                Some(value) => _ = tables.data.insert(key.to_owned(), value.to_owned()),
                None => _ = tables.data.remove(key),
            }
            Ok(appended)
        })
    }
}

pub fn main() -> Result<(), Box<dyn std::error::Error>> {
    let database = MapDatabase::default();
    let (map, hub) = WatchedMap::open(database.clone(), Options::new())?;
    let mut watcher = hub.watch("a")?;
    println!("revision {}", map.set("a", Some("1"))?);
    println!("{:?}", watcher.recv()?);
    let bookmark = watcher.bookmark();
    map.set("a", Some("2"))?;
    map.set("a", None)?;
    drop(map);

    let options = Options::new().retention(Retention::unlimited());
    let (_map, hub) = WatchedMap::open(database, options)?;
    let mut watcher = hub.watch_with("a", WatchOptions::new().after(bookmark))?;
    println!("after a restart: {:?}, {:?}", watcher.recv()?, watcher.recv()?);
    Ok(())
}
