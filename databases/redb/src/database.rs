//! A redb database whose commits are published.

mod tables;

use std::fmt;
use std::time::Duration;

use kvwatch::{Dispatcher, Hub, Revision, WaitError};
use kvwatch_log::{ChangeLog, LogPositions, Options, Retention};
use redb::{CacheStats, Database, ReadOnlyDatabase, ReadTransaction};

use crate::error::{CommitError, OpenError};
use crate::registry;
use crate::store::{RedbStore, StoreError};
use crate::transaction::WriteTransaction;

/// A redb database whose commits are published, in their order, once they are on disk.
///
/// The change log, the epochs and the positions of subscriptions are in the table `kvwatch` of the same
/// database, and are written in the same transactions. After a restart, consumers go on from a
/// [`Bookmark`](kvwatch::Bookmark) or a [`Subscription`](kvwatch::Subscription), and miss nothing that the
/// [retention](Options::retention) keeps.
///
/// Share it between threads in an `Arc`, as redb's own [`Database`]. Its calls block: in async code, use a
/// thread for blocking work.
///
/// - *If a watcher is slow:* no commit waits for it.
/// - *If this is dropped:* everything committed is still delivered, and then every watcher ends. The file is
///   closed once the hubs and watchers are dropped too. [`into_database`](Self::into_database) ends them at
///   once.
///
/// ```
/// use kvwatch_redb::{Options, WatchedDatabase};
/// use redb::{Database, TableDefinition};
///
/// const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
///
/// # let folder = tempfile::tempdir()?;
/// # let path = folder.path().join("app.redb");
/// let (database, hub) = WatchedDatabase::open(Database::create(path)?, Options::new())?;
/// let mut watcher = hub.watch(kvwatch_redb::selector(SETTINGS))?;
///
/// let write = database.begin_write()?;
/// write.open_watched_table(SETTINGS)?.insert("port", "80")?;
/// write.commit()?;
///
/// let event = watcher.recv()?;
/// assert_eq!((event.key(), event.value().unwrap()), ("settings/port".into(), "80".into()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct WatchedDatabase {
    log: ChangeLog<RedbStore>,
    hub: Hub,
}

impl WatchedDatabase {
    /// Begins to publish what is committed to a database. It may have data already, and may have been watched
    /// before.
    ///
    /// # Errors
    /// [`Shared`](StoreError::Shared) if other processes can write to the database, and [`Options::shared`] is not
    /// set. [`Replicated`](StoreError::Replicated) if [`Options::replicated`] is set. Otherwise if the database
    /// cannot be read or written, or was watched by a later release that uses another format.
    pub fn open(database: Database, options: Options) -> Result<(Self, Hub), OpenError> {
        Self::open_store(RedbStore::writer(database), options)
    }

    /// Like [`open`](Self::open), but without threads, unless the database is [shared](Options::shared). Run the
    /// [`Dispatcher`] as a task. Commits enforce the retention: see [`ChangeLog::build`].
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, backends::InMemoryBackend};
    /// # fn spawn(_: impl Future<Output = ()> + Send + 'static) {}
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// let (database, hub, dispatcher) = WatchedDatabase::build(file, Options::new())?;
    /// spawn(dispatcher.run_async());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn build(
        database: Database,
        options: Options,
    ) -> Result<(Self, Hub, Dispatcher), OpenError> {
        let store = RedbStore::writer(database);
        Self::check_options(&store, &options)?;
        let (log, hub, dispatcher) = ChangeLog::build(store, options)?;
        Ok((Self::from_log(log, hub.clone())?, hub, dispatcher))
    }

    /// Follows a database that another process writes to. Open it in redb's mode `SingleWriter` in both
    /// processes, and set [`Options::shared`] in both.
    ///
    /// ```
    /// use kvwatch_redb::redb::{Builder, ConcurrencyMode};
    /// use kvwatch_redb::{Options, WatchedDatabase};
    /// use std::time::Duration;
    ///
    /// let options = || Options::new().shared(Duration::from_millis(5));
    /// let mut builder = Builder::new();
    /// builder.set_concurrency_mode(ConcurrencyMode::SingleWriter);
    /// # #[cfg(target_os = "linux")] {
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("app.redb");
    /// let (_writer, _) = WatchedDatabase::open(builder.create(&path)?, options())?;
    /// // In another process:
    /// let (_reader, hub) = WatchedDatabase::follow(builder.open_read_only(&path)?, options())?;
    /// let watcher = hub.watch("settings/port")?;
    /// # }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`ReadOnly`](StoreError::ReadOnly) if the writer has not watched the database yet; otherwise as
    /// [`open`](Self::open).
    pub fn follow(database: ReadOnlyDatabase, options: Options) -> Result<(Self, Hub), OpenError> {
        // The writer removes old transactions.
        let options = options.retention(Retention::unlimited());
        Self::open_store(RedbStore::reader(database), options)
    }

    fn open_store(store: RedbStore, options: Options) -> Result<(Self, Hub), OpenError> {
        Self::check_options(&store, &options)?;
        let (log, hub) = ChangeLog::open(store, options)?;
        Ok((Self::from_log(log, hub.clone())?, hub))
    }

    fn check_options(store: &RedbStore, options: &Options) -> Result<(), OpenError> {
        if options.is_replicated() && !store.is_follower() {
            return Err(OpenError::Database(StoreError::Replicated));
        }
        if !options.is_shared() && store.is_shared().map_err(OpenError::Database)? {
            return Err(OpenError::Database(StoreError::Shared));
        }
        Ok(())
    }

    fn from_log(log: ChangeLog<RedbStore>, hub: Hub) -> Result<Self, OpenError> {
        if !log.database().is_follower() {
            registry::repair(&log.database()).map_err(OpenError::Database)?;
        }
        Ok(Self { log, hub })
    }

    /// The hub that [`open`](Self::open) returned, where watchers are registered.
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.hub.clone()
    }

    /// Begins a write transaction. Waits while another thread has one open.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// use kvwatch_redb::StoreError;
    ///
    /// let write = database.begin_write()?;
    /// // redb would wait for ever.
    /// assert!(matches!(database.begin_write(), Err(StoreError::AlreadyWriting)));
    /// write.commit()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`AlreadyWriting`](StoreError::AlreadyWriting) if this thread has one open; otherwise as redb.
    pub fn begin_write(&self) -> Result<WriteTransaction<'_>, StoreError> {
        let (transaction, turn) = self.log.database().begin_write()?;
        Ok(WriteTransaction::new(&self.log, transaction, turn))
    }

    /// [`begin_write`](Self::begin_write) without waiting.
    ///
    /// # Errors
    /// As redb, which answers `WouldBlock` while another write transaction is open.
    pub fn try_begin_write(&self) -> Result<WriteTransaction<'_>, StoreError> {
        let (transaction, turn) = self.log.database().begin_with(Database::try_begin_write)?;
        Ok(WriteTransaction::new(&self.log, transaction, turn))
    }

    /// See [`redb::ReadableDatabase::cache_stats`].
    #[must_use]
    pub fn cache_stats(&self) -> CacheStats {
        self.log.database().cache_stats()
    }

    /// Begins a read transaction. A watcher that has received an event sees its change here.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// use redb::ReadableTable;
    ///
    /// let mut watcher = hub.watch("settings/port")?;
    /// let write = database.begin_write()?;
    /// write.open_watched_table(SETTINGS)?.insert("port", "80")?;
    /// write.commit()?;
    /// watcher.recv()?;
    /// let settings = database.begin_read()?.open_table(SETTINGS)?;
    /// assert_eq!(settings.get("port")?.unwrap().value(), "80");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// As redb.
    pub fn begin_read(&self) -> Result<ReadTransaction, StoreError> {
        self.log.database().begin_read()
    }

    /// Keeps the positions of [subscriptions](kvwatch::Subscription) in this database. Acknowledging writes to
    /// it. Within a write transaction, use [`store_position`](WriteTransaction::store_position) instead.
    ///
    /// ```
    /// # use kvwatch::{Selector, Subscription, WatchOptions};
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, backends::InMemoryBackend};
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// let (all, options) = (Selector::all(), WatchOptions::new());
    /// let mut jobs = Subscription::open(&hub, "mailer", all, options, database.positions())?;
    /// # database.begin_write()?.commit()?;
    /// jobs.ack()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn positions(&self) -> LogPositions<RedbStore> {
        self.log.positions()
    }

    /// Removes what exceeds the [retention](Options::retention) now. It is also done in the background, in small
    /// steps, some time after a commit exceeds it.
    ///
    /// # Errors
    /// If the database cannot be read or written.
    pub fn remove_old(&self) -> Result<(), CommitError> {
        self.log.remove_old()
    }

    /// Publishes commits of other processes now. It is also done in the background, as often as
    /// [`Options::shared`] says. Returns the revision that was published last.
    ///
    /// # Errors
    /// If the log cannot be read.
    pub fn publish_committed(&self) -> Result<Revision, CommitError> {
        self.log.publish_committed()
    }

    /// Delivers everything that was committed, and then ends every watcher. Reads and writes go on. Events of later
    /// commits are delivered after the next start, and those commits say so:
    /// [`Unpublished`](CommitError::Unpublished).
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, backends::InMemoryBackend};
    /// # use std::time::Duration;
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// let mut watcher = hub.watch("settings/port")?;
    /// database.shutdown(Duration::from_secs(10))?;
    /// assert!(watcher.recv().is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](WaitError::Timeout): the shutdown goes on in the background.
    pub fn shutdown(&self, timeout: Duration) -> Result<(), WaitError> {
        self.log.shutdown(timeout)
    }

    /// Ends all watchers, and returns the database, for example to compact it, to restore a backup or to open
    /// the file again. Returns `None` if it was [followed](Self::follow).
    ///
    /// Watchers still receive what is in memory. They get a lag for the rest, which moves their bookmarks. Once the
    /// database is watched again, resume from the bookmark before that lag.
    ///
    /// ```
    /// # use kvwatch_redb::{Options, WatchedDatabase};
    /// # use redb::{Database, TableDefinition, backends::InMemoryBackend};
    /// # const SETTINGS: TableDefinition<&str, &str> = TableDefinition::new("settings");
    /// # let file = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// # let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// let mut file = database.into_database().expect("it was not followed");
    /// file.compact(Default::default())?;
    /// let (database, hub) = WatchedDatabase::open(file, Options::new())?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use = "dropping it closes the database"]
    pub fn into_database(self) -> Option<Database> {
        self.log.into_database().into_database()
    }
}

impl fmt::Debug for WatchedDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchedDatabase")
            .field("hub", &self.hub)
            .finish_non_exhaustive()
    }
}
