//! The read-only mode, which compares states of the tables instead of reading a log.

mod cells;
mod driver;
mod file;
mod layout;
mod poller;
mod schedule;
mod tables;

use std::collections::HashMap;
use std::path::{self, Path};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvwatch::source::{Freshness, Sink};
use kvwatch::{Builder, Hub};
use rusqlite::Connection;

pub use self::driver::ReadOnlyDriver;
use self::layout::Layout;
use self::poller::Poller;
use self::schedule::{Read, Schedule};
use self::tables::Tables;
use crate::capture::choices::Choices;
use crate::capture::definitions::{Definitions, Kind};
use crate::error::Error;
use crate::file::headers::Sweeper;
use crate::file::version::{Evidence, Version};
use crate::follow::latest::{Latest, State};
use crate::follow::reader::TableReader;
use crate::follow::running::Running;

const POLL: Duration = Duration::from_millis(50);
const MAX_BYTES: usize = 32 << 20;
/// How long the start waits for a writer's lock.
const PATIENCE: Duration = Duration::from_secs(5);

/// Each check of a name opens a connection, which parses the whole schema. After so many names, one connection checks all tables.
const CHECK_ALL_AFTER: usize = 4;

/// Returns the tables that this mode can read, by their names in lower case.
fn readable_tables(connection: &Connection) -> Result<HashMap<String, String>, Error> {
    let definitions = Definitions::read(connection)?;
    let tables = definitions
        .all()
        .filter(|object| object.kind == Kind::Table);
    let names =
        tables.filter_map(|table| Layout::check(connection, &definitions, &table.name).ok());
    Ok(names
        .map(|name| (name.to_ascii_lowercase(), name))
        .collect())
}

/// Calls `read` in a read transaction that leaves no trace, maybe more than once.
pub(crate) fn read<T>(
    path: &Path,
    read: impl Fn(&Connection) -> Result<T, Error>,
) -> Result<T, Error> {
    file::read(path, PATIENCE, read)
}

/// Watches tables of a database without writing to it.
///
/// It installs nothing and creates no file, so it suits the databases of other programs. It keeps the tables in
/// memory, reads them again when the file changes, and publishes the difference as one revision. Keys and values are
/// those of [`Watched`](crate::Watched).
///
/// ```
/// use kvwatch_sqlite::{ReadOnly, table};
///
/// # let directory = tempfile::tempdir()?;
/// # let path = directory.path().join("app.db");
/// # let other_program = rusqlite::Connection::open(&path)?;
/// # other_program.execute_batch("CREATE TABLE settings(name TEXT PRIMARY KEY, value)")?;
/// let (hub, _driver) = ReadOnly::open(&path)?.table("settings")?.spawn()?;
/// let mut settings = hub.watch(table("settings"))?;
/// other_program.execute("INSERT INTO settings VALUES('port', 80)", [])?;
/// assert_eq!(settings.recv()?.value().unwrap(), r#"{"name":"port","value":80}"#);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// - It sees states, not each change. A row that is inserted and deleted between two reads causes no event.
/// - A migration or a replaced file is a difference like any other.
/// - A dropped or renamed table keeps its last rows, and makes the source stale. Its watchers get a lag, and another when
///   it is back.
/// - It remembers nothing across restarts, and refuses the bookmarks of an earlier run.
/// - Each read takes time in proportion to the tables, which [`max_bytes`](Self::max_bytes) limits.
/// - On Unix, the process keeps a descriptor of the database and of its `-shm` until that file is deleted, even after
///   the driver is dropped. Closing it would drop the locks of your own connections.
#[derive(Debug)]
#[must_use = "nothing is watched until `spawn`"]
pub struct ReadOnly {
    tables: Tables,
    /// See [`CHECK_ALL_AFTER`].
    readable: HashMap<String, String>,
    poll: Duration,
    stale_after: Option<Duration>,
    engine: Builder,
}

impl ReadOnly {
    /// Opens the database at this path. The file and its directory may be read-only.
    ///
    /// # Errors
    /// [`File`](Error::File) if there is no such file, and [`Sqlite`](Error::Sqlite) if SQLite cannot read it.
    pub fn open(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref();
        if path == Path::new(":memory:") {
            return Err(Error::NotAFile);
        }
        read(path, |_| Ok(()))?;
        // The program may change its working directory.
        let path = path::absolute(path).unwrap_or_else(|_| path.to_owned());
        Ok(Self {
            tables: Tables::new(path, MAX_BYTES),
            readable: HashMap::new(),
            poll: POLL,
            stale_after: None,
            engine: Builder::new(),
        })
    }

    /// Watches this table. If it has no key for [`Watched::table`](crate::Watched::table), the rowid is the key.
    /// `VACUUM` may renumber such rows, which is a difference like any other.
    ///
    /// # Errors
    /// Those of [`Watched::table`](crate::Watched::table), except [`TooManyColumns`](Error::TooManyColumns).
    pub fn table(mut self, name: &str) -> Result<Self, Error> {
        if self.tables.names.len() >= CHECK_ALL_AFTER && self.readable.is_empty() {
            self.readable = read(&self.tables.path, readable_tables)?;
        }
        let name = match self.readable.get(&name.to_ascii_lowercase()) {
            Some(name) => name.clone(),
            None => read(&self.tables.path, |connection| {
                Layout::check(connection, &Definitions::read(connection)?, name)
            })?,
        };
        if !self.tables.names.contains(&name) {
            self.tables.names.push(name);
        }
        Ok(self)
    }

    /// Limits the size of all watched tables together. A row counts as its key, its JSON value and 128 bytes. The
    /// driver also holds a raw copy of the tables during a read. Default: 32 MiB, or about 150,000 short rows.
    pub fn max_bytes(mut self, bytes: usize) -> Self {
        self.tables.max_bytes = bytes;
        self
    }

    /// Sets the time between two checks for commits, which take no lock. Default: 50 ms. At least 1 ms.
    pub fn poll_interval(mut self, interval: Duration) -> Self {
        self.poll = interval.max(Duration::from_millis(1));
        self
    }

    /// Sets the [age](kvwatch::source::Source::freshness) above which the source is stale. Default: 10 s, plus two
    /// usual reads and the pauses between them.
    pub fn stale_after(mut self, bound: Duration) -> Self {
        self.stale_after = Some(bound);
        self
    }

    /// Sets the engine's options, such as the size of its history. Each run has an epoch of its own, and starts at
    /// revision 0.
    pub fn engine(mut self, engine: Builder) -> Self {
        self.engine = engine;
        self
    }

    /// Reads the tables as revision 0, and polls the file on a thread of its own until the driver is dropped.
    ///
    /// # Errors
    /// [`NothingWatched`](Error::NothingWatched) without a table, [`TooLarge`](Error::TooLarge),
    /// [`HasChosenColumns`](Error::HasChosenColumns), [`Build`](Error::Build), and the errors of [`open`](Self::open).
    pub fn spawn(mut self) -> Result<(Hub, ReadOnlyDriver), Error> {
        if self.tables.names.is_empty() {
            return Err(Error::NothingWatched);
        }
        let choices = Choices::beside(&self.tables.path)?;
        if let Some(table) = self.tables.names.iter().find(|it| choices.of(it).is_some()) {
            let table = table.clone();
            return Err(Error::HasChosenColumns { table });
        }
        let noted = Freshness::now().with_stale_after(self.stale_after);
        let version = Version::read(&self.tables.path)?;
        let age = version
            .stamp
            .last_write()
            .and_then(|time| time.elapsed().ok());
        let start = Instant::now();
        let snapshot = self.tables.copy(PATIENCE)?;
        let mut rows = self.tables.compare(snapshot, &State::default())?;
        if let Some(table) = rows.missing.pop() {
            return Err(Error::NoSuchTable { table });
        }
        let latest = Arc::new(Latest::new(self.tables.names.clone(), rows.added));
        let first_read = Read {
            start,
            duration: start.elapsed(),
            evidence: Some(version.evidence()),
        };
        // Revisions of another run mean other states, whatever the caller has set.
        let (publisher, hub) = self.engine.same_limits().spawn()?;
        let reader = TableReader::in_memory(Arc::clone(&latest));
        let schema = self.tables.schema.clone();
        let wants_proof = Arc::default();
        let poller = Poller {
            wants_proof: Arc::clone(&wants_proof),
            tables: self.tables,
            latest,
            interval: self.poll,
            stale_after: self.stale_after,
            schedule: Schedule::new(first_read, age.unwrap_or_default(), noted.stale_after()),
            proven: (first_read.evidence == Some(Evidence::Counter)).then(|| (version.clone(), 0)),
            version: Some(version),
            last_search: None,
            sweeper: Sweeper::default(),
        };
        let mut sink = Sink::new(publisher).reader(reader.clone());
        poller.report(&mut sink, noted);
        let running = Running::spawn(sink, |sink| poller.run(sink))?;
        Ok((
            hub,
            ReadOnlyDriver {
                running,
                reader,
                schema,
                wants_proof,
            },
        ))
    }
}
