//! The handle to the thread that polls a database.

use std::sync::{Arc, mpsc};
use std::thread::{self, JoinHandle};

use kvwatch::mirror::{Mirror, MirrorDriver};
use kvwatch::{BuildError, Hub, Selector};
use serde::de::DeserializeOwned;

use super::poller::{LastError, Poller};
use crate::error::Error;
use crate::follow::latest::Latest;
use crate::follow::reader::TableReader;
use crate::follow::rows::TableWatcher;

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
    hub: Hub,
    latest: Arc<Latest>,
    error: LastError,
    thread: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl ReadOnlyDriver {
    pub(super) fn start(poller: Poller) -> Result<Self, Error> {
        let hub = poller.publisher.hub();
        let (latest, error) = (Arc::clone(&poller.latest), Arc::clone(&poller.error));
        let (stop, stopped) = mpsc::channel();
        let thread = thread::Builder::new().name("kvwatch-sqlite".to_owned());
        let thread = thread.spawn(move || poller.run(&stopped));
        let thread = Some((stop, thread.map_err(BuildError::Spawn)?));
        Ok(Self {
            hub,
            latest,
            error,
            thread,
        })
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
        Ok(Mirror::watch(&self.hub, selector, self.reader())?)
    }

    /// Returns a reader for mirrors with options of their own. It reads the driver's copy of the tables, not the file.
    #[must_use]
    pub fn reader(&self) -> TableReader {
        TableReader::in_memory(Arc::clone(&self.latest))
    }

    /// Watches a table: its rows, and then each change, as values of `T`. See [`TableWatcher`].
    ///
    /// # Errors
    /// [`NoSuchTable`](Error::NoSuchTable) if the table is not watched; [`Watch`](Error::Watch) if the watch is
    /// refused.
    pub fn watch_table<T: DeserializeOwned>(&self, table: &str) -> Result<TableWatcher<T>, Error> {
        TableWatcher::new(&self.hub, self.reader(), table, None)
    }

    /// Returns the error of the last read, if it failed.
    ///
    /// While the file is missing, locked or damaged, the driver keeps the last state and tries again. If the error is
    /// not [retryable](Error::is_retryable), such as [`TooLarge`](Error::TooLarge), it has stopped, and watchers end
    /// with [`SourceReset`](kvwatch::EndReason::SourceReset).
    #[must_use]
    pub fn error(&self) -> Option<Arc<Error>> {
        self.error.lock().clone()
    }
}

impl Drop for ReadOnlyDriver {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            _ = thread.join();
        }
    }
}
