//! Declaring, watching and mirroring the tables of a database.

use kvwatch::mirror::{Mirror, MirrorDriver};
use kvwatch::receives::AfterState;
use kvwatch::{Bookmark, Revision, WatchOptions};
use kvwatch_log::{LogDatabase, Rows};
use redb::{TableDefinition, TableHandle, Value};

use super::WatchedDatabase;
use crate::content::TableReader;
use crate::error::WatchTableError;
use crate::key::{WatchKey, selector};
use crate::registry::Registered;
use crate::store::StoreError;
use crate::watcher::TableWatcher;

impl WatchedDatabase {
    /// A map of a table in memory, which is kept up to date while its driver runs: see
    /// [`kvwatch::mirror`]. Its keys are those that watchers see.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # use std::time::Duration;
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// let (mirror, mut driver) = database.mirror(SETTINGS)?;
    /// std::thread::spawn(move || driver.run());
    ///
    /// let write = database.begin_write()?;
    /// write.open_watched_table(SETTINGS)?.insert("port", "80")?;
    /// let view = mirror.wait_for(write.commit()?, Duration::from_secs(10))?;
    /// assert_eq!(view.get("settings/port").unwrap(), "80");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`watch_table`](Self::watch_table). In a follower, [`NotWatched`](StoreError::NotWatched) until the writer
    /// watches the table.
    pub fn mirror<K: WatchKey, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> Result<(Mirror, MirrorDriver<TableReader<K, V>>), WatchTableError> {
        let (reader, since) = self.reader(table)?;
        // A mirror would miss the rows that the writer inserts before it watches the table.
        if since.is_none() {
            return Err(StoreError::NotWatched.into());
        }
        Ok(Mirror::watch(&self.hub, selector(table), reader)?)
    }

    /// Watches a table: its content, and then each change, as the types of the table.
    ///
    /// This [declares](Self::declare_table) the table. A follower can watch a table before the writer does, and then
    /// gets the content again with the first change.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, backends::InMemoryBackend};
    /// use kvwatch_redb::TableEvent;
    /// use redb::TableDefinition;
    ///
    /// const USERS: TableDefinition<u64, &str> = TableDefinition::new("users");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// let write = database.begin_write()?;
    /// write.open_watched_table(USERS)?.insert(1, "Ada")?;
    /// write.commit()?;
    ///
    /// let mut users = database.watch_table(USERS)?;
    /// let TableEvent::Content(rows) = users.recv()? else { panic!() };
    /// assert_eq!((rows[0].0.value(), rows[0].1.value()), (1, "Ada"));
    ///
    /// let write = database.begin_write()?;
    /// write.open_watched_table(USERS)?.insert(2, "Grace")?;
    /// write.commit()?;
    /// let TableEvent::Put(id, name) = users.recv()? else { panic!() };
    /// assert_eq!((id.value(), name.value()), (2, "Grace"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`NoValues`](WatchTableError::NoValues) if the log keeps no values. Otherwise if the watch is refused, or
    /// the table cannot be watched.
    pub fn watch_table<K: WatchKey, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> Result<TableWatcher<K, V>, WatchTableError> {
        let (reader, _) = self.reader(table)?;
        let watcher = self.hub.watch(selector(table))?;
        Ok(TableWatcher::new(AfterState::new(watcher), reader))
    }

    /// Goes on after a [bookmark](TableWatcher::bookmark) of an earlier watch of this table, also one of an
    /// earlier run of the program. If the log does not have every change since, this begins with the content, as
    /// [`watch_table`](Self::watch_table) does.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, TableEvent, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const USERS: TableDefinition<u64, &str> = TableDefinition::new("users");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// let mut users = database.watch_table(USERS)?;
    /// assert!(matches!(users.recv()?, TableEvent::Content(_)));
    /// let bookmark = users.bookmark();
    /// # let write = database.begin_write()?;
    /// # write.open_watched_table(USERS)?.insert(2, "Grace")?;
    /// # write.commit()?;
    ///
    /// let mut resumed = database.watch_table_after(USERS, bookmark)?;
    /// assert!(matches!(resumed.recv()?, TableEvent::Put(..)));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`watch_table`](Self::watch_table).
    pub fn watch_table_after<K: WatchKey, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
        bookmark: Bookmark,
    ) -> Result<TableWatcher<K, V>, WatchTableError> {
        let (reader, since) = self.reader(table)?;
        let after = WatchOptions::new().after(bookmark);
        let may_lack_values = || {
            let lacks = self.log.may_lack_values_after(bookmark.revision);
            V::fixed_width() != Some(0) && lacks.unwrap_or(true)
        };
        if since.is_some_and(|since| bookmark.revision >= since)
            && let Ok(watcher) = self.hub.watch_with(selector(table), after)
            && !may_lack_values()
        {
            return Ok(TableWatcher::new(AfterState::resuming(watcher), reader));
        }
        let watcher = self.hub.watch(selector(table))?;
        Ok(TableWatcher::new(AfterState::new(watcher), reader))
    }

    /// Watches a table from now on, and creates it if it does not exist. Declare your tables right after
    /// [`open`](Self::open): a plain [`open_table`](crate::WriteTransaction::open_table) of one of them is then an error, and
    /// not a change without events.
    ///
    /// The file remembers the table, so later calls write nothing. In a [follower](Self::follow), this only checks
    /// the types.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, TableError, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// database.declare_table(SETTINGS)?;
    ///
    /// let write = database.begin_write()?;
    /// assert!(matches!(write.open_table(SETTINGS), Err(TableError::Watched { .. })));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Table`](WatchTableError::Table) if the table has other types, or the database cannot be read or written.
    pub fn declare_table<K: WatchKey, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> Result<(), WatchTableError> {
        self.declare(table).map(drop)
    }

    /// Returns the last revision before the table was watched, or `None` in a follower whose writer does not watch
    /// it yet.
    fn declare<K: WatchKey, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> Result<Option<Revision>, WatchTableError> {
        let registered = |log: &dyn Rows<Error = _>| Registered::read_as::<K, V>(log, table.name());
        if let Some(registered) = self.log.database().read(registered)?? {
            return Ok(Some(registered.since));
        }
        if self.log.database().is_follower() {
            return match self.begin_read()?.open_table(table) {
                Ok(_) | Err(redb::TableError::TableDoesNotExist(_)) => Ok(None),
                Err(error) => Err(WatchTableError::Table(error.into())),
            };
        }
        let write = self.begin_write()?;
        drop(write.open_watched_table(table)?);
        Ok(Some(write.commit()?))
    }

    /// Declares a table, and returns its reader with the result of [`declare`](Self::declare).
    fn reader<K: WatchKey, V: Value + 'static>(
        &self,
        table: TableDefinition<'_, K, V>,
    ) -> Result<(TableReader<K, V>, Option<Revision>), WatchTableError> {
        if !self.log.keeps_values() {
            return Err(WatchTableError::NoValues);
        }
        let since = self.declare(table)?;
        let reader = TableReader::new(self.log.handle(), table.name(), since.is_some());
        Ok((reader, since))
    }
}
