//! Reading the whole content of a watched table.

use std::fmt;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use kvwatch::Revision;
use kvwatch::mirror::{Snapshot, SnapshotReader, SnapshotRequest};
use kvwatch_log::Handle;
use kvwatch_log::key::{KeyWriter, table_prefix};
use redb::{ReadableTable, TableDefinition, TableError, Value};

use crate::key::WatchKey;
use crate::registry::Registered;
use crate::store::{RedbStore, StoreError, read_log, revision};

/// Reads a table for a mirror: from [`WatchedDatabase::mirror`](crate::WatchedDatabase::mirror).
pub struct TableReader<K, V> {
    database: Handle<RedbStore>,
    name: String,
    prefix: String,
    /// A follower may read a table before the writer watches it.
    is_watched: AtomicBool,
    types: PhantomData<fn() -> (K, V)>,
}

impl<K: WatchKey, V: Value + 'static> TableReader<K, V> {
    pub(crate) fn new(database: Handle<RedbStore>, name: &str, is_watched: bool) -> Self {
        Self {
            database,
            name: name.to_owned(),
            prefix: table_prefix(name),
            is_watched: is_watched.into(),
            types: PhantomData,
        }
    }

    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }

    /// Whether the table was watched at the last successful read. Otherwise its events may have any type.
    pub(crate) fn is_watched(&self) -> bool {
        self.is_watched.load(Relaxed)
    }

    /// Passes the rows of one read transaction to `visit`, and returns their revision.
    pub(crate) fn read_rows(
        &self,
        mut visit: impl FnMut(K::SelfType<'_>, V::SelfType<'_>),
    ) -> Result<Revision, StoreError> {
        let database = self.database.get().ok_or(StoreError::Closed)?;
        let transaction = database.begin_read()?;
        drop(database);
        let revision = revision(&transaction)?;
        let is_watched = match read_log(&transaction, |log| {
            Registered::read_as::<K, V>(log, &self.name)
        })? {
            Ok(Some(_)) => true,
            Ok(None) if !self.is_watched() => false,
            Err(crate::error::TableError::Database(error)) => return Err(error),
            Ok(None) | Err(_) => return Err(StoreError::NotWatched),
        };
        let table: TableDefinition<'_, K, V> = TableDefinition::new(&self.name);
        match transaction.open_table(table) {
            Ok(table) => {
                for row in table.iter()? {
                    let (key, value) = row?;
                    visit(key.value(), value.value());
                }
            }
            Err(TableError::TableDoesNotExist(_)) => {}
            Err(error) => return Err(error.into()),
        }
        // Set last: after a failed read, the consumer still has the content from before the table was watched.
        self.is_watched.store(is_watched, Relaxed);
        Ok(revision)
    }
}

impl<K: WatchKey, V: Value + 'static> SnapshotReader for TableReader<K, V> {
    type Error = StoreError;

    async fn read(&mut self, _: SnapshotRequest) -> Result<Snapshot, StoreError> {
        let mut rows = Vec::new();
        let mut written = KeyWriter::after(&self.prefix);
        let revision = self.read_rows(|key, value| {
            written.truncate(self.prefix.len());
            K::write(&key, &mut written);
            rows.push((
                written.as_bytes().to_vec(),
                V::as_bytes(&value).as_ref().to_vec(),
            ));
        })?;
        let mut snapshot = Snapshot::at(revision);
        snapshot.extend(rows);
        Ok(snapshot)
    }
}

impl<K, V> fmt::Debug for TableReader<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TableReader")
            .field("table", &self.name)
            .finish_non_exhaustive()
    }
}
