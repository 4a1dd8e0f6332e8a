//! A table whose changes are recorded.

use std::borrow::Borrow;
use std::fmt;
use std::ops::{Bound, Deref};

use redb::{
    AccessGuard, Cursor, KeyRange, Range, ReadableTable, ReadableTableMetadata, StorageError,
    Table, TableStats, Value,
};

use crate::entry::Entry;
use crate::guards::{ExtractIf, ValueMut};
use crate::key::WatchKey;
use crate::recorder::{Recorder, TableRecorder};

/// A table of a [`WriteTransaction`](crate::WriteTransaction) whose changes are recorded.
///
/// It has the methods of redb's [`Table`], to which it dereferences. For `get` and `range`, import redb's trait
/// [`ReadableTable`]. It has no `insert_reserve` and no mutable cursors: use [`get_mut`](Self::get_mut),
/// [`insert`](Self::insert) and [`remove`](Self::remove).
///
/// ```
/// # use kvwatch_redb::{Options, WatchedDatabase};
/// # use redb::{Database, backends::InMemoryBackend};
/// use redb::{ReadableTable, TableDefinition};
///
/// const VISITS: TableDefinition<&str, u64> = TableDefinition::new("visits");
/// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
/// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
/// let write = database.begin_write()?;
/// let mut visits = write.open_watched_table(VISITS)?;
/// let before = visits.get("start page")?.map_or(0, |visits| visits.value());
/// visits.insert("start page", before + 1)?;
/// drop(visits);
/// write.commit()?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct WatchedTable<'txn, K: WatchKey, V: Value + 'static> {
    table: Table<'txn, K, V>,
    recorder: TableRecorder<'txn>,
}

impl<'txn, K: WatchKey, V: Value + 'static> WatchedTable<'txn, K, V> {
    pub(crate) fn new(table: Table<'txn, K, V>, recorder: &'txn Recorder, prefix: &str) -> Self {
        let recorder = TableRecorder::new(recorder, prefix);
        Self { table, recorder }
    }

    /// Inserts a key, or replaces its value. Returns the old value, if there was one.
    ///
    /// # Errors
    /// As redb.
    pub fn insert<'k, 'v>(
        &mut self,
        key: impl Borrow<K::SelfType<'k>>,
        value: impl Borrow<V::SelfType<'v>>,
    ) -> Result<Option<AccessGuard<'_, V>>, StorageError> {
        self.recorder.all.change(|| {
            let (key, value) = (key.borrow(), value.borrow());
            let old = self.table.insert(key, value)?;
            self.recorder.key::<K>(key).push(Some(value), old.as_ref());
            Ok(old)
        })
    }

    /// Returns the value of a key, if there is one, so that you can replace it.
    ///
    /// # Errors
    /// As redb.
    pub fn get_mut<'k>(
        &mut self,
        key: impl Borrow<K::SelfType<'k>>,
    ) -> Result<Option<ValueMut<'_, V>>, StorageError> {
        let key = key.borrow();
        let guard = self.table.get_mut(key)?;
        Ok(guard.map(|guard| ValueMut::new(guard, self.recorder.key::<K>(key))))
    }

    /// Returns the entry of a key, to read or change it.
    ///
    /// # Errors
    /// As redb.
    pub fn entry<'k>(&mut self, key: K::SelfType<'k>) -> Result<Entry<'_, 'k, K, V>, StorageError> {
        let recorder = self.recorder.key::<K>(&key);
        Ok(Entry::new(self.table.entry(key)?, recorder))
    }

    /// Removes a key. Returns its value, if there was one. Without one, nothing is recorded.
    ///
    /// # Errors
    /// As redb.
    pub fn remove<'k>(
        &mut self,
        key: impl Borrow<K::SelfType<'k>>,
    ) -> Result<Option<AccessGuard<'_, V>>, StorageError> {
        self.recorder.all.change(|| {
            let key = key.borrow();
            let old = self.table.remove(key)?;
            if old.is_some() {
                self.recorder.key::<K>(key).push(None, old.as_ref());
            }
            Ok(old)
        })
    }

    /// Removes the first key, and returns it with its value.
    ///
    /// # Errors
    /// As redb.
    pub fn pop_first(&mut self) -> Row<'_, K, V> {
        self.recorder.all.change(|| {
            let popped = self.table.pop_first()?;
            if let Some((key, old)) = &popped {
                self.recorder.key::<K>(&key.value()).push(None, Some(old));
            }
            Ok(popped)
        })
    }

    /// Removes the last key, and returns it with its value.
    ///
    /// # Errors
    /// As redb.
    pub fn pop_last(&mut self) -> Row<'_, K, V> {
        self.recorder.all.change(|| {
            let popped = self.table.pop_last()?;
            if let Some((key, old)) = &popped {
                self.recorder.key::<K>(&key.value()).push(None, Some(old));
            }
            Ok(popped)
        })
    }

    /// Returns an iterator that removes and yields the rows of a range for which `predicate` returns `true`. Rows
    /// that it does not reach stay in the table.
    ///
    /// # Errors
    /// As redb. If the iterator yields an error or is leaked, the transaction cannot be committed.
    pub fn extract_if<F: for<'f> FnMut(K::SelfType<'f>, V::SelfType<'f>) -> bool>(
        &mut self,
        range: impl KeyRange<K>,
        predicate: F,
    ) -> Result<ExtractIf<'_, K, V, F>, StorageError> {
        Ok(ExtractIf {
            rows: self.table.extract_if(range, predicate)?,
            recorder: self.recorder.clone(),
            _operation: self.recorder.all.begin(),
        })
    }

    /// Removes the rows for which `keep` returns `false`.
    ///
    /// # Errors
    /// As redb. The transaction cannot be committed then, because some of the rows may be there still.
    pub fn retain(
        &mut self,
        keep: impl for<'f> FnMut(K::SelfType<'f>, V::SelfType<'f>) -> bool,
    ) -> Result<(), StorageError> {
        self.retain_in(.., keep)
    }

    /// Removes the rows of a range for which `keep` returns `false`.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// let write = database.begin_write()?;
    /// let mut settings = write.open_watched_table(SETTINGS)?;
    /// settings.insert("port", "80")?;
    /// settings.insert("old/port", "8080")?;
    /// settings.retain_in("old/".."old0", |_, _| false)?; // Each removed row is an event.
    /// drop(settings);
    /// write.commit()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`retain`](Self::retain).
    pub fn retain_in(
        &mut self,
        range: impl KeyRange<K>,
        mut keep: impl for<'f> FnMut(K::SelfType<'f>, V::SelfType<'f>) -> bool,
    ) -> Result<(), StorageError> {
        self.recorder.all.change(|| {
            let recorder = self.recorder.all;
            let removed = self.table.retain_in(range, |key, value| {
                let watched = self.recorder.key::<K>(&key);
                let old = V::as_bytes(&value).as_ref().to_vec();
                let is_kept = keep(key, value);
                if !is_kept {
                    watched.push_after::<V>(None, Some(&old));
                }
                is_kept
            });
            removed.inspect_err(|_| recorder.fail())
        })
    }
}

/// A row, if there is one.
type Row<'a, K, V> = Result<Option<(AccessGuard<'a, K>, AccessGuard<'a, V>)>, StorageError>;

impl<K: WatchKey, V: Value + 'static> ReadableTableMetadata for WatchedTable<'_, K, V> {
    fn stats(&self) -> Result<TableStats, StorageError> {
        self.table.stats()
    }

    fn len(&self) -> Result<u64, StorageError> {
        self.table.len()
    }
}

impl<K: WatchKey, V: Value + 'static> ReadableTable<K, V> for WatchedTable<'_, K, V> {
    fn get<'a>(
        &self,
        key: impl Borrow<K::SelfType<'a>>,
    ) -> Result<Option<AccessGuard<'_, V>>, StorageError> {
        self.table.get(key)
    }

    fn range(&self, range: impl KeyRange<K>) -> Result<Range<'_, K, V>, StorageError> {
        self.table.range(range)
    }

    fn first(&self) -> Row<'_, K, V> {
        self.table.first()
    }

    fn last(&self) -> Row<'_, K, V> {
        self.table.last()
    }

    fn lower_bound<'a>(
        &self,
        bound: Bound<impl Borrow<K::SelfType<'a>>>,
    ) -> Result<Cursor<'_, K, V>, StorageError> {
        self.table.lower_bound(bound)
    }

    fn upper_bound<'a>(
        &self,
        bound: Bound<impl Borrow<K::SelfType<'a>>>,
    ) -> Result<Cursor<'_, K, V>, StorageError> {
        self.table.upper_bound(bound)
    }
}

impl<'txn, K: WatchKey, V: Value + 'static> Deref for WatchedTable<'txn, K, V> {
    type Target = Table<'txn, K, V>;

    fn deref(&self) -> &Table<'txn, K, V> {
        &self.table
    }
}

impl<K: WatchKey, V: Value + 'static> fmt::Debug for WatchedTable<'_, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchedTable").finish_non_exhaustive()
    }
}
