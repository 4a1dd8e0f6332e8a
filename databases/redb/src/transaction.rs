//! A write transaction that records what it changes.

mod tables;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;

use kvwatch::{Bookmark, Change, Revision};
use kvwatch_log::{ChangeLog, RowsMut, store_position};
use redb::{
    DatabaseStats, Durability, Savepoint, SavepointError, SetDurabilityError, StorageError,
};

use crate::error::{CommitError, RecordChangeError};
use crate::recorder::Recorder;
use crate::registry::Registered;
use crate::store::{LOG, LogTable, RedbStore, StoreError, Turn};

/// A write transaction of a [`WatchedDatabase`](crate::WatchedDatabase): what it changes in watched tables, and
/// what it [records](Self::record), is one revision of the log.
///
/// It offers what redb's [`WriteTransaction`](redb::WriteTransaction) does, except for operations after which
/// watchers would miss something: restoring savepoints, and renaming watched tables. To restore a savepoint, take
/// the database out with [`into_database`](crate::WatchedDatabase::into_database).
///
/// Dropping it undoes its changes. It stays on its thread, so that a second transaction on the same thread is
/// refused, instead of waiting for the first one for ever.
///
/// ```
/// use kvwatch::Change;
/// use kvwatch_redb::{Options, WatchedDatabase};
/// use redb::{Database, TableDefinition, backends::InMemoryBackend};
///
/// const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
/// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
/// let (database, hub) = WatchedDatabase::open(file, Options::new())?;
/// let mut watcher = hub.watch(kvwatch::Selector::all())?;
///
/// let write = database.begin_write()?;
/// write.open_watched_table(SETTINGS)?.insert("port", "80")?;
/// write.record(Change::put("audit", "the port has changed"))?;
/// let revision = write.commit()?;
///
/// let events = watcher.recv_batch()?; // Both, as one transaction.
/// assert_eq!((events.len(), events.last_revision()), (2, revision));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "dropping it undoes its changes"]
pub struct WriteTransaction<'db> {
    log: &'db ChangeLog<RedbStore>,
    inner: redb::WriteTransaction,
    turn: Turn,
    is_durable: bool,
    recorder: Recorder,
    /// The prefixes of keys that were recorded by hand. No watched table has one of them.
    by_hand: RefCell<BTreeSet<Vec<u8>>>,
    stays_on_its_thread: PhantomData<*const ()>,
}

impl<'db> WriteTransaction<'db> {
    pub(crate) fn new(
        log: &'db ChangeLog<RedbStore>,
        inner: redb::WriteTransaction,
        turn: Turn,
    ) -> Self {
        Self {
            log,
            inner,
            turn,
            is_durable: true,
            recorder: Recorder::new(log.begin()),
            by_hand: RefCell::default(),
            stays_on_its_thread: PhantomData,
        }
    }

    fn log_table(&self) -> Result<impl RowsMut<Error = StoreError> + '_, StoreError> {
        Ok(LogTable(self.inner.open_table(LOG)?))
    }

    fn is_watched(&self, prefix: &[u8]) -> Result<bool, StoreError> {
        Ok(Registered::read(&self.log_table()?, prefix)?.is_some())
    }

    /// Records a change that no watched table shows: one of a multimap table, or something that happened
    /// outside of the database.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// use kvwatch::Change;
    /// use redb::MultimapTableDefinition;
    ///
    /// const TAGS: MultimapTableDefinition<&str, &str> = MultimapTableDefinition::new("tags");
    ///
    /// let mut watcher = hub.watch("tags/page")?;
    /// let write = database.begin_write()?;
    /// write.open_multimap_table(TAGS)?.insert("page", "new")?;
    /// write.record(Change::put("tags/page", "new"))?;
    /// write.commit()?;
    /// assert_eq!(watcher.recv()?.value().unwrap(), "new");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Watched`](RecordChangeError::Watched) for the key of a watched table. Change the table instead.
    pub fn record(&self, change: Change) -> Result<(), RecordChangeError> {
        let slash = change.key().iter().position(|&byte| byte == b'/');
        if let Some(slash) = slash {
            let prefix = &change.key()[..=slash];
            if !self.by_hand.borrow().contains(prefix) {
                if self.is_watched(prefix)? {
                    return Err(RecordChangeError::Watched { change });
                }
                self.by_hand.borrow_mut().insert(prefix.to_vec());
            }
        }
        let value = change.value().map(|value| &value[..]);
        let prev = change.prev_value().as_ref().map(|prev| -> &[u8] { prev });
        self.recorder.push(change.key(), value, prev);
        Ok(())
    }

    /// Stores the position of a subscription together with what the events up to it have changed. Each event
    /// then takes effect exactly once, also if the program is killed.
    ///
    /// Receive whole transactions with [`recv_batch`](kvwatch::Watcher::recv_batch), and commit once for each.
    ///
    /// ```
    /// use kvwatch::{Change, Selector, Subscription, WatchOptions};
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, ReadableTable, TableDefinition, backends::InMemoryBackend};
    /// const ORDERS: TableDefinition<u64, u64> = TableDefinition::new("orders");
    /// const TOTAL: TableDefinition<&str, u64> = TableDefinition::new("total");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    ///
    /// let (orders, options) = (kvwatch_redb::selector(ORDERS), WatchOptions::new());
    /// let mut sums = Subscription::open(&hub, "sums", orders, options, database.positions())?;
    /// # let write = database.begin_write()?;
    /// # write.open_watched_table(ORDERS)?.insert(1, 30)?;
    /// # write.commit()?;
    /// let count = sums.get_mut().recv_batch()?.len() as u64;
    /// let position = sums.get_ref().bookmark();
    ///
    /// let write = database.begin_write()?;
    /// let mut total = write.open_table(TOTAL)?;
    /// let before = total.get("orders")?.map_or(0, |total| total.value());
    /// total.insert("orders", before + count)?;
    /// drop(total);
    /// write.store_position("sums", position)?;
    /// write.commit()?;
    /// sums.set_acknowledged(position);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// If the database cannot be written.
    pub fn store_position(&self, name: &str, position: Bookmark) -> Result<(), StoreError> {
        store_position(&mut self.log_table()?, name, position)
    }

    /// Sets whether [`commit`](Self::commit) waits for the disk. With [`Durability::None`], watchers get the
    /// events after the next commit or acknowledgement that does wait. No event is delivered that a crash could undo,
    /// but a new mirror or table watcher reads such commits.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// use redb::Durability;
    ///
    /// let mut watcher = hub.watch("settings/port")?;
    /// let mut write = database.begin_write()?;
    /// write.set_durability(Durability::None)?;
    /// write.open_watched_table(SETTINGS)?.insert("port", "80")?;
    /// write.commit()?;
    /// assert!(watcher.try_recv().is_err());
    /// database.begin_write()?.commit()?; // Waits for the disk, also for the first one.
    /// assert_eq!(watcher.recv()?.value().unwrap(), "80");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As redb, which refuses `None` in a database that processes share.
    pub fn set_durability(&mut self, durability: Durability) -> Result<(), SetDurabilityError> {
        self.inner.set_durability(durability)?;
        self.is_durable = !matches!(durability, Durability::None);
        Ok(())
    }

    /// See [`redb::WriteTransaction::set_two_phase_commit`].
    pub fn set_two_phase_commit(&mut self, enabled: bool) {
        self.inner.set_two_phase_commit(enabled);
    }

    /// See [`redb::WriteTransaction::set_quick_repair`].
    pub fn set_quick_repair(&mut self, enabled: bool) {
        self.inner.set_quick_repair(enabled);
    }

    /// See [`redb::WriteTransaction::stats`].
    ///
    /// # Errors
    /// As redb.
    pub fn stats(&self) -> Result<DatabaseStats, StorageError> {
        self.inner.stats()
    }

    /// See [`redb::WriteTransaction::ephemeral_savepoint`].
    ///
    /// # Errors
    /// As redb.
    pub fn ephemeral_savepoint(&self) -> Result<Savepoint, SavepointError> {
        self.inner.ephemeral_savepoint()
    }

    /// See [`redb::WriteTransaction::persistent_savepoint`].
    ///
    /// # Errors
    /// As redb.
    pub fn persistent_savepoint(&self) -> Result<u64, SavepointError> {
        self.inner.persistent_savepoint()
    }

    /// See [`redb::WriteTransaction::get_persistent_savepoint`].
    ///
    /// # Errors
    /// As redb.
    pub fn get_persistent_savepoint(&self, id: u64) -> Result<Savepoint, SavepointError> {
        self.inner.get_persistent_savepoint(id)
    }

    /// See [`redb::WriteTransaction::delete_persistent_savepoint`].
    ///
    /// # Errors
    /// As redb.
    pub fn delete_persistent_savepoint(&self, id: u64) -> Result<bool, SavepointError> {
        self.inner.delete_persistent_savepoint(id)
    }

    /// See [`redb::WriteTransaction::list_persistent_savepoints`].
    ///
    /// # Errors
    /// As redb.
    pub fn list_persistent_savepoints(&self) -> Result<impl Iterator<Item = u64>, StorageError> {
        self.inner.list_persistent_savepoints()
    }

    /// Undoes the transaction, as dropping it does. Nothing is published.
    ///
    /// # Errors
    /// As redb.
    pub fn abort(self) -> Result<(), StorageError> {
        self.inner.abort()
    }

    /// Commits the data and their log in one step, and then publishes the events. Returns the revision of the
    /// transaction, or the last one if it has recorded nothing.
    ///
    /// # Errors
    /// [`Database`](CommitError::Database) if redb fails. Nothing is published then, but the transaction may be on
    /// disk: open the database again, and check for it before you retry. After
    /// [`Unpublished`](CommitError::Unpublished) everything is committed, and watchers get it later.
    pub fn commit(self) -> Result<Revision, CommitError> {
        let Self {
            log, inner, turn, ..
        } = self;
        let changes = self.recorder.into_changes()?;
        let commit = |entry: kvwatch_log::Entry<'_>| {
            let table = inner.open_table(LOG);
            let mut table = LogTable(table.map_err(|error| CommitError::Database(error.into()))?);
            let appended = entry.append(&mut table)?;
            drop(table);
            let committed = inner.commit();
            committed.map_err(|error| CommitError::Database(error.into()))?;
            Ok(appended)
        };
        let revision = if self.is_durable {
            log.commit(changes, commit)
        } else {
            log.commit_deferred(changes, commit)
        };
        drop(turn);
        revision
    }
}

impl fmt::Debug for WriteTransaction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WriteTransaction").finish_non_exhaustive()
    }
}
