//! The thread that follows a database, and the handle to it.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kvwatch::mirror::{Mirror, MirrorDriver};
use kvwatch::{Hub, Revision, Selector, WaitError};
use parking_lot::{Condvar, Mutex};
use rusqlite::Connection;
use serde::de::DeserializeOwned;

use crate::capture::state;
use crate::error::{Doing as _, Error};
use crate::file::{self, Followers, in_transaction};
use crate::follow::follower::{Follower, Next};
use crate::follow::hints::Hints;
use crate::follow::reader::TableReader;
use crate::follow::rows::{Rows, TableWatcher};
use crate::history::ends::Ends;
use crate::upkeep::install;

const POLL: Duration = Duration::from_millis(1);
/// The longest pause of an idle driver that gets no hints, unless the program has set an interval.
const MAX_BLIND_PAUSE: Duration = Duration::from_millis(10);
/// An idle driver pauses for this part of the time since the last write.
const IDLE_PART: u32 = 8;
/// The longest pause of an idle driver that gets hints, and after an error that may pass.
const MAX_PAUSE: Duration = Duration::from_millis(100);
/// How long watchers may take to get what was published before a database that was replaced.
const RESET: Duration = Duration::from_secs(10);

/// Follows a database on a thread of its own. From [`Watched::spawn`](crate::Watched::spawn).
///
/// - *If I am dropped:* the thread ends, and every watcher gets what was published and then
///   [`ShutDown`](kvwatch::EndReason::ShutDown). The triggers stay, so the next start misses nothing.
/// - *If the database is locked or the disk is full:* the driver tries again until it can go on.
///   [`error`](Self::error) tells why it waits.
#[must_use = "watchers get nothing once the driver is dropped"]
pub struct Driver {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
    hub: Hub,
    path: PathBuf,
}

struct Shared {
    signal: Mutex<Signal>,
    changed: Condvar,
    ended: Condvar,
    error: Mutex<Option<Arc<Error>>>,
}

#[derive(Clone, Copy, Default)]
struct Signal {
    is_notified: bool,
    is_hinted: bool,
    is_stopped: bool,
    has_ended: bool,
}

impl Shared {
    fn hint(&self) {
        self.signal.lock().is_hinted = true;
        self.changed.notify_one();
    }

    /// Waits for the next poll: for `pause`, or for `shortest` if there is a hint. Returns the signal, and resets it.
    fn wait(&self, shortest: Duration, pause: Duration) -> Signal {
        let (start, mut signal) = (Instant::now(), self.signal.lock());
        while !signal.is_notified && !signal.is_stopped {
            let pause = if signal.is_hinted {
                pause.min(shortest)
            } else {
                pause
            };
            let left = pause.saturating_sub(start.elapsed());
            if left.is_zero() {
                break;
            }
            self.changed.wait_for(&mut signal, left);
        }
        let received = *signal;
        (signal.is_notified, signal.is_hinted) = (false, false);
        received
    }

    /// Polls in intervals between `shortest` and `longest`, until the driver is stopped or fails for good.
    fn run(&self, follower: &mut Follower, shortest: Duration, longest: Duration) {
        let (mut pause, mut written) = (Duration::ZERO, Instant::now());
        loop {
            let signal = self.wait(shortest, pause);
            if signal.is_stopped {
                return;
            }
            let next = match follower.step(signal.is_notified) {
                Ok(next) => next,
                Err(error) => {
                    if !self.fail(error) {
                        return;
                    }
                    pause = pause
                        .saturating_mul(2)
                        .min(MAX_PAUSE)
                        .max(shortest.max(POLL));
                    continue;
                }
            };
            if self.error.lock().take().is_some() {
                tracing::info!("the database is followed again");
            }
            if signal.is_hinted || next != Next::Idle {
                written = Instant::now();
            }
            pause = match next {
                Next::More => Duration::ZERO,
                _ => (written.elapsed() / IDLE_PART).min(longest).max(shortest),
            };
        }
    }

    /// Records an error, and returns whether it may pass.
    fn fail(&self, error: Error) -> bool {
        let is_retryable = error.is_retryable();
        if !is_retryable || self.error.lock().is_none() {
            tracing::error!(%error, is_retryable, "the database cannot be followed");
        }
        *self.error.lock() = Some(Arc::new(error));
        is_retryable
    }
}

impl Driver {
    pub(crate) fn start(
        mut follower: Follower,
        followers: Followers,
        hub: Hub,
        path: PathBuf,
        poll: Option<Duration>,
    ) -> Result<Self, Error> {
        let shared = Arc::new(Shared {
            signal: Mutex::default(),
            changed: Condvar::new(),
            ended: Condvar::new(),
            error: Mutex::default(),
        });
        let thread = thread::Builder::new().name("kvwatch-sqlite".to_owned());
        let (running, hinted) = (Arc::clone(&shared), Arc::clone(&shared));
        let hints = Hints::start(&path, move || hinted.hint());
        let longest = match hints {
            Some(_) => MAX_PAUSE,
            None => poll.unwrap_or(MAX_BLIND_PAUSE),
        };
        let thread = thread.spawn(move || {
            running.run(&mut follower, poll.unwrap_or(POLL), longest);
            let publisher = follower.close();
            // Others may begin a new epoch from now on.
            drop((followers, hints));
            let error = running.error.lock().clone();
            match error.as_deref() {
                Some(Error::Replaced { .. }) => _ = publisher.reset(RESET),
                _ => drop(publisher),
            }
            running.signal.lock().has_ended = true;
            running.ended.notify_all();
        });
        let thread = thread.map_err(kvwatch::BuildError::Spawn)?;
        Ok(Self {
            shared,
            thread: Some(thread),
            hub,
            path,
        })
    }

    /// Says that this program has committed something, so that the driver need not find out. Without it, events
    /// come up to one [`poll_interval`](crate::Watched::poll_interval) later. Never waits.
    pub fn notify(&self) {
        self.shared.signal.lock().is_notified = true;
        self.shared.changed.notify_one();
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
        Ok(Mirror::watch(&self.hub, selector, self.reader())?)
    }

    /// Reads the watched tables for mirrors with options of their own, and for
    /// [`Mirror::watch_decoded`](kvwatch::mirror::Mirror::watch_decoded).
    #[must_use]
    pub fn reader(&self) -> TableReader {
        TableReader::new(self.path.clone())
    }

    /// Watches a table: its rows, and then each change, as values of `T`. See [`TableWatcher`].
    ///
    /// # Errors
    /// [`NoSuchTable`](Error::NoSuchTable) if the table is not watched; [`Watch`](Error::Watch) if the watch is
    /// refused.
    pub fn watch_table<T: DeserializeOwned>(&self, table: &str) -> Result<TableWatcher<T>, Error> {
        TableWatcher::new(&self.hub, self.reader(), table, None)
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
        TableWatcher::new(&self.hub, self.reader(), table, Some(bookmark))
    }

    /// [`watch_table`](Self::watch_table) as an iterator.
    ///
    /// # Errors
    /// [`NoSuchTable`](Error::NoSuchTable) if the table is not watched.
    pub fn rows<T: DeserializeOwned>(&self, table: &str) -> Result<Rows<T>, Error> {
        Rows::new(self.hub.clone(), self.reader(), table)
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
        let connection = file::connect(&self.path)?;
        in_transaction(&connection, |connection| {
            install::suspend(connection, limit).doing("drop the triggers")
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
        let mut signal = self.shared.signal.lock();
        signal.is_stopped = true;
        self.shared.changed.notify_one();
        let is_running = |signal: &mut Signal| !signal.has_ended;
        let ended = &self.shared.ended;
        ended.wait_while_for(&mut signal, is_running, timeout);
        if signal.has_ended {
            Ok(())
        } else {
            let wanted = Revision::MAX;
            Err(WaitError::Timeout { wanted })
        }
    }

    /// Why the driver does not go on, if it does not.
    #[must_use]
    pub fn error(&self) -> Option<Arc<Error>> {
        self.shared.error.lock().clone()
    }

    /// The hub that [`spawn`](crate::Watched::spawn) returned, where watchers are registered.
    #[must_use]
    pub fn hub(&self) -> Hub {
        self.hub.clone()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.signal.lock().is_stopped = true;
        self.shared.changed.notify_one();
        if let Some(thread) = self.thread.take() {
            _ = thread.join();
        }
    }
}

impl fmt::Debug for Driver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Driver")
            .field("path", &self.path)
            .field("hub", &self.hub)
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
        let ends = Ends::open(&self.driver.path).doing(doing)?;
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
