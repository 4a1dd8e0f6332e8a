//! A small watched key-value store: one table of a [`WatchedDatabase`], which keeps the change log.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, SnapshotReader, SnapshotRequest};
use kvwatch::{Change, Event, Hub, Revision, Selector, WatchOptions};
use kvwatch_redb::redb::{Database, ReadableTable, TableDefinition};
use kvwatch_redb::{Options, Retention, WatchedDatabase, revision, table_key, watched_key};

use crate::AnyError;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Watchers see the key `port` of a table as `TABLE/port`, and so does the store's API.
type Table = TableDefinition<'static, &'static [u8], &'static [u8]>;

/// A handle to the store. Clones share it.
#[derive(Clone, Debug)]
pub struct Store {
    database: Arc<WatchedDatabase>,
    table: &'static str,
}

impl Store {
    /// Opens or creates the store in this file. All its keys start with `table` and a slash.
    ///
    /// # Errors
    /// If the file is not a store, or cannot be used.
    pub fn open(file: &Path, table: &'static str) -> Result<Self, AnyError> {
        let options = Options::new().retention(Retention::unlimited());
        let (database, _) = WatchedDatabase::open(Database::create(file)?, options)?;
        database.declare_table(Table::new(table))?;
        let database = Arc::new(database);
        Ok(Self { database, table })
    }

    /// The hub, for registering watchers.
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.database.hub()
    }

    fn table(&self) -> Table {
        Table::new(self.table)
    }

    /// Commits these changes durably as one transaction, which the database then publishes.
    ///
    /// # Errors
    /// If a key is outside the table, or the file cannot be written.
    pub fn commit(&self, changes: &[Change]) -> Result<Revision, AnyError> {
        let write = self.database.begin_write()?;
        let mut table = write.open_watched_table(self.table())?;
        for change in changes {
            let key = table_key(self.table(), change.key()).ok_or("a key of another table")?;
            match change.value() {
                Some(value) => _ = table.insert(key.value(), &value[..])?,
                None => _ = table.remove(key.value())?,
            }
        }
        drop(table);
        Ok(write.commit()?)
    }

    /// Reads the matching keys and the revision in one read transaction.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn snapshot(
        &self,
        selector: &Selector,
    ) -> Result<(Revision, BTreeMap<Bytes, Bytes>), AnyError> {
        let read = self.database.begin_read()?;
        let mut found = BTreeMap::new();
        for row in read.open_table(self.table())?.iter()? {
            let (key, value) = row?;
            let key = watched_key(self.table(), key.value());
            if selector.matches(&key) {
                found.insert(key, Bytes::copy_from_slice(value.value()));
            }
        }
        Ok((revision(&read)?, found))
    }

    /// Replays every event from this revision on.
    ///
    /// # Errors
    /// If the change log cannot be read.
    pub fn events_since(&self, first: Revision) -> Result<Vec<Event>, AnyError> {
        let (hub, options) = (self.hub(), WatchOptions::new().start_revision(first));
        let mut watcher = hub.watch_with(Selector::all(), options)?;
        hub.wait_for(hub.revision(), TIMEOUT)?;
        Ok(watcher.try_iter().collect::<Result<_, _>>()?)
    }

    /// Ends all watchers after they have received every commit.
    ///
    /// # Errors
    /// If that takes longer than a minute.
    pub fn shut_down(&self) -> Result<(), AnyError> {
        Ok(self.database.shutdown(TIMEOUT)?)
    }
}

impl SnapshotReader for Store {
    type Error = AnyError;

    async fn read(&mut self, request: SnapshotRequest) -> Result<Snapshot, AnyError> {
        let (revision, found) = self.snapshot(request.selector())?;
        let mut snapshot = Snapshot::at(revision);
        snapshot.extend(found);
        Ok(snapshot)
    }
}
