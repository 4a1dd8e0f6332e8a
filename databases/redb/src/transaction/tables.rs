//! Opening, renaming and deleting tables, so that no watched table changes without events.

use kvwatch_log::key::table_prefix;
use kvwatch_log::last_revision;
use redb::{
    Key, MultimapTable, MultimapTableDefinition, MultimapTableHandle, Table, TableDefinition,
    TableHandle, UntypedMultimapTableHandle, UntypedTableHandle, Value,
};

use super::WriteTransaction;
use crate::error::TableError;
use crate::key::WatchKey;
use crate::registry::{self, Registered};
use crate::store::{LOG, StoreError};
use crate::table::WatchedTable;

impl WriteTransaction<'_> {
    /// Opens a table whose changes are recorded. The table is created if it does not exist. From then on it is
    /// watched, and [`open_table`](Self::open_table) refuses it.
    ///
    /// Its keys are published after its name and a slash: see [`selector`](crate::selector) and
    /// [`watched_key`](crate::watched_key).
    ///
    /// # Errors
    /// [`OtherTypes`](TableError::OtherTypes) if a watched table of this name had other types;
    /// [`RecordedByHand`](TableError::RecordedByHand) if this transaction has recorded a key of the table;
    /// [`Database`](TableError::Database) otherwise.
    pub fn open_watched_table<K: WatchKey, V: Value + 'static>(
        &self,
        definition: TableDefinition<'_, K, V>,
    ) -> Result<WatchedTable<'_, K, V>, TableError> {
        let name = definition.name();
        self.refuse_log(name)?;
        let prefix = table_prefix(name);
        let mut log = self.log_table()?;
        let is_watched = Registered::read_as::<K, V>(&log, name)?.is_some();
        if !is_watched && self.by_hand.borrow().contains(prefix.as_bytes()) {
            let table = name.to_owned();
            return Err(TableError::RecordedByHand { table });
        }
        // Opened after every check and before the table is registered, so that a failed call stores nothing.
        let table = self.inner.open_table(definition)?;
        if !is_watched {
            let since = last_revision(&log).map_err(StoreError::from)?;
            Registered::new::<K, V>(since).write(&mut log, prefix.as_bytes())?;
        }
        Ok(WatchedTable::new(table, &self.recorder, &prefix))
    }

    /// Stops watching a table, and keeps its rows. Returns whether it was watched. From then on you can open, rename
    /// and delete it as a plain table, and watch a table of this name with other types.
    ///
    /// The watchers of its keys get a lag in place of this transaction. Its mirrors and table watchers then fail
    /// with [`NotWatched`](StoreError::NotWatched). Watchers of other tables notice nothing.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// const OLD: TableDefinition<&str, &str> = TableDefinition::new("ports");
    /// const NEW: TableDefinition<&str, u16> = TableDefinition::new("ports");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// database.declare_table(OLD)?;
    ///
    /// let write = database.begin_write()?;
    /// write.unwatch_table(OLD)?;
    /// write.delete_table(OLD)?;
    /// write.open_watched_table(NEW)?.insert("web", 80)?;
    /// write.commit()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// If the database cannot be read or written.
    pub fn unwatch_table(&self, table: impl TableHandle) -> Result<bool, TableError> {
        let prefix = table_prefix(table.name());
        let is_watched = self.is_watched(prefix.as_bytes())?;
        if is_watched {
            registry::unregister(&mut self.log_table()?, prefix.as_bytes())?;
            self.recorder.invalidate(prefix.as_bytes());
        }
        Ok(is_watched)
    }

    fn refuse_log(&self, name: &str) -> Result<(), TableError> {
        if name == LOG.name() {
            return Err(TableError::Reserved);
        }
        Ok(())
    }

    fn refuse_watched(&self, name: &str) -> Result<(), TableError> {
        self.refuse_log(name)?;
        if self.is_watched(table_prefix(name).as_bytes())? {
            let table = name.to_owned();
            return Err(TableError::Watched { table });
        }
        Ok(())
    }

    /// Opens a table whose changes are not recorded.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// use kvwatch_redb::TableError;
    ///
    /// let write = database.begin_write()?;
    /// write.open_watched_table(SETTINGS)?.insert("port", "80")?;
    /// // Its changes would have no events.
    /// assert!(matches!(write.open_table(SETTINGS), Err(TableError::Watched { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Watched`](TableError::Watched) if the table is watched; otherwise as redb.
    pub fn open_table<K: Key + 'static, V: Value + 'static>(
        &self,
        definition: TableDefinition<'_, K, V>,
    ) -> Result<Table<'_, K, V>, TableError> {
        self.refuse_watched(definition.name())?;
        Ok(self.inner.open_table(definition)?)
    }

    /// Opens a multimap table. Its changes are not recorded: use [`record`](Self::record).
    ///
    /// # Errors
    /// [`Watched`](TableError::Watched) if the name is that of a watched table; otherwise as redb.
    pub fn open_multimap_table<K: Key + 'static, V: Key + 'static>(
        &self,
        definition: MultimapTableDefinition<'_, K, V>,
    ) -> Result<MultimapTable<'_, K, V>, TableError> {
        self.refuse_watched(definition.name())?;
        Ok(self.inner.open_multimap_table(definition)?)
    }

    /// Deletes a table that is not watched. Returns whether it existed.
    ///
    /// # Errors
    /// [`Watched`](TableError::Watched) if the table is watched; otherwise as redb.
    pub fn delete_table(&self, table: impl TableHandle) -> Result<bool, TableError> {
        self.refuse_watched(table.name())?;
        Ok(self.inner.delete_table(table)?)
    }

    /// Deletes a watched table, and records that each of its keys is gone. Returns whether it existed. A
    /// watched table of the same name and types can be created later.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// let write = database.begin_write()?;
    /// write.open_watched_table(SETTINGS)?.insert("port", "80")?;
    /// write.commit()?;
    /// let mut watcher = hub.watch("settings/port")?;
    /// let write = database.begin_write()?;
    /// assert!(write.delete_watched_table(SETTINGS)?);
    /// write.commit()?;
    /// assert_eq!(watcher.recv()?.value(), None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`open_watched_table`](Self::open_watched_table).
    pub fn delete_watched_table<K: WatchKey, V: Value + 'static>(
        &self,
        definition: TableDefinition<'_, K, V>,
    ) -> Result<bool, TableError> {
        let mut tables = self.inner.list_tables()?;
        if !tables.any(|table| table.name() == definition.name()) {
            return Ok(false);
        }
        drop(tables);
        let mut table = self.open_watched_table(definition)?;
        table.retain(|_, _| false)?;
        drop(table);
        Ok(self.inner.delete_table(definition)?)
    }

    /// Renames a table that is not watched. The keys of a watched table begin with its name: copy the rows into
    /// a new watched table, and delete the old one.
    ///
    /// # Errors
    /// [`Watched`](TableError::Watched) if one of the names is that of a watched table; otherwise as redb.
    pub fn rename_table(
        &self,
        table: impl TableHandle,
        new_name: impl TableHandle,
    ) -> Result<(), TableError> {
        self.refuse_watched(table.name())?;
        self.refuse_watched(new_name.name())?;
        Ok(self.inner.rename_table(table, new_name)?)
    }

    /// The tables of the database. The table `kvwatch` is that of the log.
    ///
    /// # Errors
    /// As redb.
    pub fn list_tables(&self) -> Result<impl Iterator<Item = UntypedTableHandle> + '_, TableError> {
        Ok(self.inner.list_tables()?)
    }

    /// The multimap tables of the database.
    ///
    /// # Errors
    /// As redb.
    pub fn list_multimap_tables(
        &self,
    ) -> Result<impl Iterator<Item = UntypedMultimapTableHandle> + '_, TableError> {
        Ok(self.inner.list_multimap_tables()?)
    }

    /// Deletes a multimap table. Returns whether it existed.
    ///
    /// # Errors
    /// As redb.
    pub fn delete_multimap_table(
        &self,
        table: impl MultimapTableHandle,
    ) -> Result<bool, TableError> {
        Ok(self.inner.delete_multimap_table(table)?)
    }

    /// Renames a multimap table.
    ///
    /// # Errors
    /// [`Watched`](TableError::Watched) if the new name is that of a watched table; otherwise as redb.
    pub fn rename_multimap_table(
        &self,
        table: impl MultimapTableHandle,
        new_name: impl MultimapTableHandle,
    ) -> Result<(), TableError> {
        self.refuse_watched(new_name.name())?;
        Ok(self.inner.rename_multimap_table(table, new_name)?)
    }
}
