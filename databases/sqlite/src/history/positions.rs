//! Positions of subscriptions in a SQLite database, or beside a watched one.
//!
//! A *position* is the bookmark at which a subscription resumes. It is stored *inside* the database, in `kvwatch_positions`,
//! or *beside* it, in the side file. A *partial* position records progress within a revision.
//!
//! For example, a new subscription to a watched database stores revision 3 inside. It then acknowledges revision 8, which
//! is stored beside. A restart resumes after 8. A copy of the database without the side file resumes after 3, and repeats changes.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvwatch::Bookmark;
use kvwatch::subscription::Positions;
use rusqlite::types::FromSqlError;
use rusqlite::{Connection, OpenFlags};

use crate::capture::schema::query;
use crate::capture::state::{self, Health, Position, unless_dropped};
use crate::file;
use crate::history::ends::Ends;

const CREATE: &str = "CREATE TABLE IF NOT EXISTS kvwatch_positions(\
    name TEXT PRIMARY KEY, epoch INTEGER NOT NULL, revision INTEGER NOT NULL) WITHOUT ROWID";
const BUSY: Duration = Duration::from_secs(60);
/// A position must survive a power cut.
const DURABLE: &str = "PRAGMA synchronous = FULL";

/// Positions by the names of their subscriptions.
type ByName = HashMap<String, Bookmark>;

/// Keeps the positions of [subscriptions](kvwatch::Subscription) in the table `kvwatch_positions` of a SQLite
/// database: that of the consumer, which may be the watched one.
///
/// If the database is watched, acknowledgements go into the file `-kvwatch-ends` beside it, because a write to the
/// database could make transactions of its application fail. There they also count inside a revision. Only the first
/// position of a name is written to the database too: a copy without that file resumes there, and skips nothing.
/// Each acknowledgement that moves the position syncs to disk, so after bulk writes, acknowledge once for a batch.
///
/// A consumer that writes to this database commits the position [with its effect](Self::store_in), and so handles
/// each event exactly once, unless a migration brings a lag.
///
/// ```
/// use kvwatch::{Subscription, WatchOptions};
/// use kvwatch_sqlite::{SqlitePositions, Watched, table};
///
/// # let folder = tempfile::tempdir()?;
/// # let path = folder.path().join("shop.db");
/// let mut shop = rusqlite::Connection::open(&path)?;
/// shop.execute_batch("
///     CREATE TABLE orders(id INTEGER PRIMARY KEY, price);
///     CREATE TABLE totals(orders);
///     INSERT INTO totals VALUES(0);
/// ")?;
/// let (hub, driver) = Watched::open(&path)?.table("orders")?.spawn()?;
/// let (positions, options) = (SqlitePositions::open(&path)?, WatchOptions::new());
/// let mut orders = Subscription::open(&hub, "totals", table("orders"), options, positions)?;
///
/// shop.execute("INSERT INTO orders VALUES(1, 30), (2, 40)", [])?;
/// driver.notify();
/// let count = orders.get_mut().recv_batch()?.len();
/// let position = orders.get_ref().bookmark();
/// let transaction = shop.transaction()?;
/// transaction.execute("UPDATE totals SET orders = orders + ?1", [count as i64])?;
/// SqlitePositions::store_in(&transaction, "totals", position)?;
/// transaction.commit()?;
/// orders.set_acknowledged(position);
/// # assert_eq!(count, 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Debug)]
pub struct SqlitePositions {
    path: PathBuf,
    /// Opened when it is needed.
    store: Option<Store>,
    /// The positions in the database, as they were loaded.
    loaded: HashMap<String, Option<Bookmark>>,
}

#[derive(Debug)]
enum Store {
    Inside(Connection),
    Beside(Ends),
}

impl SqlitePositions {
    /// Keeps positions in this database, which is created if it is missing.
    ///
    /// # Errors
    /// If it cannot be opened.
    pub fn open(path: impl AsRef<Path>) -> rusqlite::Result<Self> {
        let connection = connect(path.as_ref())?;
        let location = file::location(&connection).map(Path::to_owned);
        Ok(Self {
            // A database in memory lasts as long as its connection.
            store: location.is_none().then_some(Store::Inside(connection)),
            path: location.unwrap_or_else(|| path.as_ref().to_owned()),
            loaded: HashMap::new(),
        })
    }

    /// Stores a position in a transaction of the caller, together with what the events up to it have changed, so
    /// each event takes effect exactly once. The position is the [`bookmark`](kvwatch::Watcher::bookmark) of the
    /// subscription's watcher. Receive whole transactions with [`recv_batch`](kvwatch::Watcher::recv_batch).
    ///
    /// A migration, even of another table, can bring a lag: changes may be missing. Then read the table again, bring
    /// the effects in line with it, and store the bookmark in the same transaction. Changes that the rows already have
    /// may follow.
    ///
    /// If a restore has removed revisions from the log meanwhile, the next start of the subscription is refused.
    ///
    /// # Errors
    /// If the table cannot be written.
    pub fn store_in(
        transaction: &Connection,
        name: &str,
        position: Bookmark,
    ) -> rusqlite::Result<()> {
        insert(transaction, "REPLACE", name, position)
    }

    /// Where positions are written now. The database may have become watched since the last call.
    fn connected(&mut self) -> rusqlite::Result<&Store> {
        let is_watched = is_watched(&self.path);
        let store = match self.store.take() {
            Some(store) if matches!(store, Store::Beside(_)) == is_watched => store,
            _ if is_watched => {
                let ends = Ends::open(&self.path)?;
                ends.connection().execute_batch(DURABLE)?;
                Store::Beside(ends)
            }
            _ => Store::Inside(connect(&self.path)?),
        };
        Ok(self.store.insert(store))
    }
}

fn is_watched(path: &Path) -> bool {
    file::beside(path, file::FOLLOWERS).exists()
}

fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
    let connection = Connection::open_with_flags(path, flags | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
    // This connection only creates the file: a read through it could roll a live journal back.
    match file::location(&connection) {
        Some(path) => file::open(path),
        None => Ok(connection),
    }
}

/// Runs this with a connection that may write, and that syncs its commits.
fn write<T>(
    connection: &Connection,
    run: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    file::write(connection, BUSY, |log| {
        file::wait_for_locks(log, BUSY)?;
        log.execute_batch(DURABLE)?;
        run(log)
    })?
}

/// Reads the positions in a transaction. Outside of one, a lock makes SQLite trust a schema that may lack their table.
fn read(connection: &Connection) -> rusqlite::Result<ByName> {
    let positions = file::begin_read(connection).and_then(|()| inside(connection));
    file::roll_back(connection).and(positions)
}

/// Stores a position in the database, with this conflict clause.
fn insert(log: &Connection, or: &str, name: &str, position: Bookmark) -> rusqlite::Result<()> {
    // Start with a write that changes nothing, because SQLite does not wait for the write lock once a transaction has read.
    if unless_dropped(log.execute("DELETE FROM kvwatch_positions WHERE 0", []))?.is_none() {
        log.execute_batch(CREATE)?;
    }
    let Bookmark { epoch, revision } = round_down(log, position)?;
    let sql = format!("INSERT OR {or} INTO kvwatch_positions VALUES(?1, ?2, ?3)");
    let values = (name, epoch.cast_signed(), revision.cast_signed());
    log.prepare_cached(&sql)?.execute(values).map(drop)
}

/// Returns the position in a watched database, and stores this one if there is none. Otherwise a copy without the side
/// file would take the subscription for a new one.
fn first(log: &Connection, name: &str, position: Bookmark) -> rusqlite::Result<Option<Bookmark>> {
    if !inside(log)?.contains_key(name) {
        insert(log, "IGNORE", name, position)?;
    }
    Ok(inside(log)?.remove(name))
}

/// Moves a position in this log back to the end of a revision. A start takes each position in the database for an
/// end, but a bookmark may lie within the revision that its watcher receives next.
fn round_down(log: &Connection, mut position: Bookmark) -> rusqlite::Result<Bookmark> {
    let Some(path) = file::location(log).filter(|path| is_watched(path)) else {
        return Ok(position);
    };
    // The log is gone, or the position is not in its lineage, as for a subscription to another hub. Its ends do not apply.
    if Health::glance(log)? != Health::Intact || !state::is_kept(log, position)? {
        return Ok(position);
    }
    let (ends, revision) = (Ends::open(path)?, position.revision.cast_signed());
    let end = ends.at_or_before(revision)?;
    if ends.matches_log(log)? && end.is_in(log)? {
        // The side file forgets ends below the floor, but a hub may still have those revisions in memory. A position
        // below the floor needs no rounding, because a start never takes it for an end.
        let trimmed = revision.min(Position::read(log)?.floor - 1);
        position.revision = end.seq.max(trimmed).unsigned_abs();
    } else {
        // A restore has undone the consumer's earlier writes, and new rows may reuse the revision's numbers. Invert
        // the epoch, so that every hub refuses the position.
        position.epoch = !position.epoch;
    }
    Ok(position)
}

/// The positions in a database.
pub(crate) fn inside(connection: &Connection) -> rusqlite::Result<ByName> {
    let sql = "SELECT name, epoch, revision FROM kvwatch_positions";
    let positions = query(connection, sql, [], |row| {
        let epoch = row.get::<_, i64>(1)?.cast_unsigned();
        let revision = row.get::<_, i64>(2)?.cast_unsigned();
        Ok((row.get(0)?, Bookmark { epoch, revision }))
    });
    Ok(unless_dropped(positions)?.into_iter().flatten().collect())
}

/// For each name, the position that was stored last: the one `inside` the database, or the one in the side file.
fn latest(mut inside: ByName, ends: &Ends) -> rusqlite::Result<ByName> {
    // `replaces` is the position that the database had when this one was stored.
    let sql = "SELECT name, position, ifnull(replaces, '') FROM positions";
    let beside: Vec<(_, String, String)> = query(ends.connection(), sql, [], |row| row.try_into())?;
    for (name, position, replaces) in beside {
        let position = position.parse::<Bookmark>();
        let position = position.map_err(|error| FromSqlError::Other(error.into()))?;
        // The side file wins if the position inside has not changed since. If a consumer uses both `ack` and `store_in`,
        // both positions move forward, so the higher revision of the same epoch wins.
        let is_later = inside.get(&name).is_none_or(|inside| {
            replaces.parse() == Ok(*inside)
                || position.epoch == inside.epoch && position.revision > inside.revision
        });
        if is_later {
            inside.insert(name, position);
        }
    }
    Ok(inside)
}

/// Forgets the positions of subscriptions to a log that is removed, and keeps all others in the database.
pub(crate) fn forget(log: &Connection, ends: &Ends, epochs: &[Bookmark]) -> rusqlite::Result<()> {
    let mut others = latest(inside(log)?, ends)?;
    others.retain(|_, position| epochs.iter().all(|kept| kept.epoch != position.epoch));
    log.execute_batch("DROP TABLE IF EXISTS kvwatch_positions")?;
    let mut others = others.iter();
    others.try_for_each(|(name, position)| insert(log, "REPLACE", name, *position))
}

impl Positions for SqlitePositions {
    type Error = rusqlite::Error;

    fn load(&mut self, name: &str) -> rusqlite::Result<Option<Bookmark>> {
        let inside = match self.connected()? {
            Store::Inside(connection) => read(connection)?,
            Store::Beside(_) => read(&connect(&self.path)?)?,
        };
        let position = inside.get(name).copied();
        self.loaded.insert(name.to_owned(), position);
        match &self.store {
            Some(Store::Beside(ends)) => Ok(latest(inside, ends)?.remove(name)),
            _ => Ok(position),
        }
    }

    fn store(&mut self, name: &str, position: Bookmark) -> rusqlite::Result<()> {
        let mut replaces = self.loaded.get(name).copied().flatten();
        // A new subscription also stores its first position inside, for copies that lack the side file.
        if let (None, Store::Beside(_)) = (replaces, self.connected()?) {
            replaces = write(&connect(&self.path)?, |log| first(log, name, position))?;
            self.loaded.insert(name.to_owned(), replaces);
        }
        match self.connected()? {
            Store::Inside(connection) => write(connection, |it| Self::store_in(it, name, position)),
            Store::Beside(ends) => ends.write(|| {
                ends.execute("DELETE FROM partial_positions WHERE name = ?1", [name])?;
                let replaces = replaces.map(|it| it.to_string());
                let sql = "REPLACE INTO positions VALUES(?1, ?2, ?3)";
                ends.execute(sql, (name, position.to_string(), replaces))
            }),
        }
    }

    fn store_partial(&mut self, name: &str, partial: &str) -> rusqlite::Result<()> {
        let sql = "REPLACE INTO partial_positions VALUES(?1, ?2)";
        match self.connected()? {
            // Only a watched database has a side file. Without it, a restart repeats the unfinished revision.
            Store::Inside(_) => Ok(()),
            Store::Beside(ends) => ends.write(|| ends.execute(sql, [name, partial])),
        }
    }

    fn load_partial(&mut self, name: &str) -> rusqlite::Result<Option<String>> {
        let Store::Beside(ends) = self.connected()? else {
            return Ok(None);
        };
        let sql = "SELECT partial FROM partial_positions WHERE name = ?1";
        Ok(query(ends.connection(), sql, [name], |row| row.get(0))?.pop())
    }
}
