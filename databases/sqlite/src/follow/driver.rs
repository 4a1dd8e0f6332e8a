//! The handle to the thread that follows a database's log.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::mirror::{Mirror, MirrorDriver};
use kvwatch::source::Source;
use kvwatch::{Hub, Revision, Selector, WaitError};
use kvwatch_rows::schema::Schema;
use rusqlite::Connection;
use serde::de::DeserializeOwned;

use crate::capture::state;
use crate::error::{Doing as _, Error};
use crate::file::{self, in_transaction};
use crate::follow::reader::TableReader;
use crate::follow::rows::{Rows, TableWatcher};
use crate::follow::running::Running;
use crate::follow::worker::Signals;
use crate::history::ends::Ends;
use crate::upkeep::install;

/// Follows a database on a thread of its own. From [`Watched::spawn`](crate::Watched::spawn).
///
/// Dropping it ends the thread. Every watcher gets what was published, and then
/// [`ShutDown`](kvwatch::EndReason::ShutDown). The triggers stay, so the next start misses nothing.
///
/// While the database is locked or the disk is full, the driver retries, and [`error`](Self::error) tells why.
#[must_use = "watchers get nothing once the driver is dropped"]
pub struct Driver {
    pub(crate) running: Running,
    pub(crate) signals: Arc<Signals>,
}

impl Driver {
    fn path(&self) -> PathBuf {
        self.signals.path.lock().clone()
    }

    /// The database as a [`Source`], whose errors are of the type [`Error`].
    ///
    /// From this call on, the driver opens a restored or replaced database again, with the same tables and a new hub.
    /// Without it, the driver stops there.
    #[must_use]
    pub fn source(&self) -> Source {
        self.signals.raise(|it| &mut it.outlasts_restores);
        self.running.source.clone()
    }

    /// Says that this program has committed something, so that the driver need not find out. Without it, events
    /// come up to one [`poll_interval`](crate::Watched::poll_interval) later. Never waits.
    pub fn notify(&self) {
        self.signals.raise(|it| &mut it.is_notified);
    }

    /// Asks for a proof of freshness. Unlike [`notify`](Self::notify), it waits for the writers to rest.
    #[doc(hidden)]
    pub fn request_proof(&self) {
        self.signals.raise(|signal| &mut signal.wants_proof);
    }

    /// Mirrors the watched rows that `selector` matches: run the driver that this returns. Its views hold rows as
    /// the events do.
    ///
    /// ```
    /// # use kvwatch_sqlite::{Row, RowKey, Watched, table};
    /// # use std::time::Duration;
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("app.db");
    /// # let writer = rusqlite::Connection::open(&path)?;
    /// writer.execute_batch("
    ///     CREATE TABLE settings(name TEXT PRIMARY KEY, value);
    ///     INSERT INTO settings VALUES('port', 80);
    /// ")?;
    /// let (hub, driver) = Watched::open(&path)?.table("settings")?.spawn()?;
    /// let (settings, mut mirroring) = driver.mirror(table("settings"))?;
    /// std::thread::spawn(move || mirroring.run());
    ///
    /// let view = settings.wait_for(hub.revision(), Duration::from_secs(10))?;
    /// let port = view.get(RowKey::new("settings").column("port").to_bytes()).unwrap();
    /// assert_eq!(Row::parse(port)?.get::<i64>("value")?, 80);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Watch`](Error::Watch) if the watch is refused.
    pub fn mirror(
        &self,
        selector: impl Into<Selector>,
    ) -> Result<(Mirror, MirrorDriver<TableReader>), Error> {
        Ok(Mirror::watch(&self.hub(), selector, self.reader())?)
    }

    /// Reads the watched tables for mirrors with options of their own, and for
    /// [`Mirror::watch_decoded`](kvwatch::mirror::Mirror::watch_decoded).
    #[must_use]
    pub fn reader(&self) -> TableReader {
        self.signals.reader()
    }

    /// The columns of each table, as they were when it was last read.
    #[doc(hidden)]
    #[must_use]
    pub fn schema(&self) -> Schema {
        self.signals.schema.clone()
    }

    /// Watches a table: its rows, and then each change, as values of `T`. See [`TableWatcher`].
    ///
    /// # Errors
    /// [`NoSuchTable`](Error::NoSuchTable) if the table is not watched; [`Watch`](Error::Watch) if the watch is
    /// refused.
    pub fn watch_table<T: DeserializeOwned>(&self, table: &str) -> Result<TableWatcher<T>, Error> {
        TableWatcher::new(&self.hub(), self.reader(), table, None)
    }

    /// Resumes after a [bookmark](TableWatcher::bookmark) of an earlier watch of this table, also one of an earlier
    /// run. If the log does not have every change since, this starts with all rows.
    ///
    /// # Errors
    /// As [`watch_table`](Self::watch_table).
    pub fn watch_table_after<T: DeserializeOwned>(
        &self,
        table: &str,
        bookmark: kvwatch::Bookmark,
    ) -> Result<TableWatcher<T>, Error> {
        TableWatcher::new(&self.hub(), self.reader(), table, Some(bookmark))
    }

    /// [`watch_table`](Self::watch_table) as an iterator.
    ///
    /// # Errors
    /// [`NoSuchTable`](Error::NoSuchTable) if the table is not watched.
    pub fn rows<T: DeserializeOwned>(&self, table: &str) -> Result<Rows<T>, Error> {
        Rows::new(self.hub(), self.reader(), table)
    }

    /// Drops the triggers for a migration that they are in the way of, such as one that renames a column and then drops it. They come back when
    /// the guard is dropped, or after `limit` if this program is killed. Then every watcher gets a lag, because
    /// the changes of this time are not in the log.
    ///
    /// ```
    /// # use kvwatch_sqlite::{Watched, table};
    /// # use std::time::Duration;
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("app.db");
    /// # let connection = rusqlite::Connection::open(&path)?;
    /// # connection.execute_batch("CREATE TABLE settings(name TEXT PRIMARY KEY, value, old)")?;
    /// # let (_hub, driver) = Watched::open(&path)?.table("settings")?.spawn()?;
    /// let suspended = driver.suspend(Duration::from_secs(60))?;
    /// connection.execute_batch("ALTER TABLE settings DROP COLUMN old")?;
    /// suspended.resume()?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Sqlite`](Error::Sqlite).
    pub fn suspend(&self, limit: Duration) -> Result<Suspended<'_>, Error> {
        let connection = file::connect(&self.path())?;
        let ends = Ends::open(&self.path()).doing("open the -kvwatch-ends file")?;
        in_transaction(&connection, |connection| {
            install::suspend(connection, &ends, limit)
        })?;
        Ok(Suspended {
            driver: self,
            connection: Some(connection),
        })
    }

    /// Ends every watcher, as a drop does, while other threads share the driver. They get what was published before.
    /// What is committed later is delivered after the next start.
    ///
    /// ```
    /// # use kvwatch_sqlite::{Watched, table};
    /// # use std::time::Duration;
    /// # let folder = tempfile::tempdir()?;
    /// # let path = folder.path().join("app.db");
    /// # let connection = rusqlite::Connection::open(&path)?;
    /// # connection.execute_batch("CREATE TABLE settings(name TEXT PRIMARY KEY, value)")?;
    /// let (hub, driver) = Watched::open(&path)?.table("settings")?.spawn()?;
    /// let mut settings = hub.watch(table("settings"))?;
    /// driver.shutdown(Duration::from_secs(10))?;
    /// assert!(settings.recv().is_err());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Timeout`](WaitError::Timeout): the shutdown goes on in the background.
    pub fn shutdown(&self, timeout: Duration) -> Result<(), WaitError> {
        self.running.source.close();
        let (has_ended, wanted) = (self.signals.wait_for_end(timeout), Revision::MAX);
        has_ended.then_some(()).ok_or(WaitError::Timeout { wanted })
    }

    /// The error that keeps the driver from following the database.
    #[must_use]
    pub fn error(&self) -> Option<Arc<Error>> {
        self.running.error()
    }

    /// The current hub, where watchers are registered.
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.running.source.hub()
    }
}

impl fmt::Debug for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver")
            .field("path", &self.path())
            .field("hub", &self.hub())
            .field("error", &self.error())
            .finish_non_exhaustive()
    }
}

/// The triggers are suspended: from [`Driver::suspend`].
#[derive(Debug)]
#[must_use = "dropping it installs the triggers again"]
pub struct Suspended<'a> {
    driver: &'a Driver,
    connection: Option<Connection>,
}

impl Suspended<'_> {
    /// Installs the triggers again.
    ///
    /// # Errors
    /// [`Sqlite`](Error::Sqlite). The driver tries again after the limit.
    pub fn resume(mut self) -> Result<(), Error> {
        self.install()
    }

    fn install(&mut self) -> Result<(), Error> {
        let Some(connection) = self.connection.take() else {
            return Ok(());
        };
        let doing = "install the triggers again";
        let ends = Ends::open(&self.driver.path()).doing(doing)?;
        in_transaction(&connection, |connection| {
            state::unset(connection, "suspended").doing(doing)?;
            install::repair(connection, &ends)
        })?;
        self.driver.notify();
        Ok(())
    }
}

impl Drop for Suspended<'_> {
    fn drop(&mut self) {
        if let Err(error) = self.install() {
            tracing::error!(%error, "the triggers are installed again after the limit only");
        }
    }
}
