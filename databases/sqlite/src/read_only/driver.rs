//! The handle to the thread that polls a database.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvwatch::Selector;
use kvwatch::mirror::{Mirror, MirrorDriver};
use kvwatch::source::Source;
use kvwatch_rows::schema::Schema;
use serde::de::DeserializeOwned;

use crate::error::Error;
use crate::follow::reader::TableReader;
use crate::follow::rows::TableWatcher;
use crate::follow::running::Running;

/// Polls a database on a thread of its own. From [`ReadOnly::spawn`](crate::ReadOnly::spawn).
///
/// Dropping it ends the thread. Every watcher gets the published events and then
/// [`ShutDown`](kvwatch::EndReason::ShutDown).
///
/// ```
/// use kvwatch_sqlite::{ReadOnly, Row, RowEvent};
///
/// # let directory = tempfile::tempdir()?;
/// # let path = directory.path().join("app.db");
/// # rusqlite::Connection::open(&path)?.execute_batch("CREATE TABLE settings(name TEXT PRIMARY KEY, value);
/// #     INSERT INTO settings VALUES('port', 80)")?;
/// let (_hub, driver) = ReadOnly::open(&path)?.table("settings")?.spawn()?;
/// let RowEvent::State(rows) = driver.watch_table::<Row>("settings")?.recv()? else { panic!() };
/// assert_eq!(rows[0].1.get::<i64>("value")?, 80);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
#[must_use = "watchers get nothing once the driver is dropped"]
pub struct ReadOnlyDriver {
    pub(super) running: Running,
    pub(super) reader: TableReader,
    pub(super) schema: Schema,
    pub(super) wants_proof: Arc<AtomicBool>,
}

impl ReadOnlyDriver {
    /// The database as a [`Source`], whose errors are of the type [`Error`].
    #[must_use]
    pub fn source(&self) -> Source {
        self.running.source.clone()
    }

    /// Asks for a proof of freshness with the next poll that the usual rest allows.
    #[doc(hidden)]
    pub fn request_proof(&self) {
        self.wants_proof.store(true, Ordering::Relaxed);
    }

    /// Mirrors the rows that `selector` matches, like [`Driver::mirror`](crate::Driver::mirror). Run the driver that
    /// this returns.
    ///
    /// # Errors
    /// [`Watch`](Error::Watch) if the watch is refused.
    pub fn mirror(
        &self,
        selector: impl Into<Selector>,
    ) -> Result<(Mirror, MirrorDriver<TableReader>), Error> {
        Ok(Mirror::watch(
            &self.source().hub(),
            selector,
            self.reader(),
        )?)
    }

    /// Returns a reader for mirrors with options of their own. It reads the driver's copy of the tables, not the file.
    #[must_use]
    pub fn reader(&self) -> TableReader {
        self.reader.clone()
    }

    /// The columns of each table, as they were when it was last read.
    #[doc(hidden)]
    #[must_use]
    pub fn schema(&self) -> Schema {
        self.schema.clone()
    }

    /// Watches a table: its rows, and then each change, as values of `T`. See [`TableWatcher`].
    ///
    /// # Errors
    /// [`NoSuchTable`](Error::NoSuchTable) if the table is not watched; [`Watch`](Error::Watch) if the watch is
    /// refused.
    pub fn watch_table<T: DeserializeOwned>(&self, table: &str) -> Result<TableWatcher<T>, Error> {
        TableWatcher::new(&self.source().hub(), self.reader(), table, None)
    }

    /// Returns the error of the last read, if it failed. A live source ignores a lock for 5 seconds.
    ///
    /// While the file is missing, locked or damaged, the driver keeps the last state and tries again. If the error is
    /// not [retryable](Error::is_retryable), such as [`TooLarge`](Error::TooLarge), it has stopped, and watchers end
    /// with [`SourceReset`](kvwatch::EndReason::SourceReset).
    #[must_use]
    pub fn error(&self) -> Option<Arc<Error>> {
        self.running.error()
    }
}
