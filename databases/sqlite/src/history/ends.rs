//! The side file: a small database beside the watched one, with the ends of revisions.
//!
//! An *end* is the last row of a revision. A revision ends where a follower has polled, and all followers must agree on
//! that. A *span* is a list of consecutive revisions. For example, follower A polls at row 3, and follower B at row 5. The
//! side file then has the ends 3 and 5. B reads a span with both, and publishes the same revision 3 as A.
//!
//! The ends are not in the watched database, because after a write there, SQLite refuses to let any open transaction of the
//! application go from reading to writing.
//!
//! The file has its own table `kvwatch_state`:
//!
//! | row | meaning |
//! | --- | --- |
//! | `epoch`, `lineage` | a copy of the values that the last start wrote into the log. It survives a restore of the log |
//! | `floor` | the highest floor seen since that start. Ends below it may be missing or wrong |
//! | `synced` | a random value, because only a commit with a change syncs |
//! | `installed`, `catalog` | the [schema that was checked last](crate::capture::catalog) |
//! | `checked` | the last row of the log that a [check](crate::history::doubts) has cleared, with its mark |
//! | `unconfirmed`, `survived` | only in files of earlier releases: another floor, and the limit that a failed start has left |

use std::path::Path;

use rusqlite::{Connection, OpenFlags, OptionalExtension as _, Params};

use crate::capture::schema::{query, value};
use crate::capture::state::{self, Health, Position};
use crate::error::Error;
use crate::file::{self, PATIENCE};

/// The most revisions in a [`Span`].
const MAX_ENDS: usize = 1_024;
const ENDING: &str = "-kvwatch-ends";

/// Whoever has the write lock decides where the next revision ends. `mark` is the mark of the revision's last row.
const CREATE: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; \
    CREATE TABLE IF NOT EXISTS revisions(revision INTEGER PRIMARY KEY, mark); \
    CREATE TABLE IF NOT EXISTS kvwatch_state(name TEXT PRIMARY KEY, value) WITHOUT ROWID; \
    CREATE TABLE IF NOT EXISTS positions(name TEXT PRIMARY KEY, position TEXT NOT NULL, replaces TEXT) WITHOUT ROWID; \
    CREATE TABLE IF NOT EXISTS partial_positions(name TEXT PRIMARY KEY, partial TEXT NOT NULL) WITHOUT ROWID";

/// The last row of a revision. The default stands before the first row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) seq: i64,
    pub(crate) mark: i64,
}

impl End {
    fn read(row: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        row.try_into().map(|(seq, mark)| Self { seq, mark })
    }

    /// Whether the log has this row, or has removed it as old.
    pub(crate) fn is_in(self, log: &Connection) -> rusqlite::Result<bool> {
        let Self { seq, mark } = self;
        // Read the floor last: outside a transaction, a writer may remove the row at any time.
        Ok(seq == 0 || state::mark(log, seq)? == Some(mark) || seq < Position::read(log)?.floor)
    }
}

/// A connection to the ends of revisions.
#[derive(Debug)]
pub(crate) struct Ends {
    connection: Connection,
}

/// Consecutive revisions.
#[derive(Debug)]
pub(crate) struct Span {
    /// The end of the revision before the span, or 0.
    pub(crate) after: i64,
    pub(crate) ends: Vec<i64>,
    /// `ends` has every end after `after`, up to this row.
    pub(crate) upto: i64,
}

/// The state in which a read transaction finds the log.
#[derive(Debug)]
pub(crate) enum Begun {
    At(Position, Span),
    /// Tables of the log were dropped or emptied.
    Missing,
    /// The log has lost rows that the side file knows of, as after a restore, or has another format.
    Diverged,
}

impl Ends {
    /// Opens the ends beside this database, and creates them if they are missing.
    pub(crate) fn open(database: &Path) -> rusqlite::Result<Self> {
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_CREATE;
        let path = file::beside(database, ENDING);
        let connection =
            Connection::open_with_flags(&path, flags | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
        file::share_access(database, &path);
        file::retry(&connection, PATIENCE, || connection.execute_batch(CREATE))?;
        Ok(Self { connection })
    }

    /// The database of the ends, for other state that followers keep beside the watched one.
    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// Runs a statement within a [`write`](Self::write).
    pub(crate) fn execute(&self, sql: &str, values: impl Params) -> rusqlite::Result<()> {
        let mut statement = self.connection.prepare_cached(sql)?;
        statement.execute(values).map(drop)
    }

    /// Runs this in a write transaction of the ends.
    pub(crate) fn write<T>(
        &self,
        write: impl FnOnce() -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        let connection = &self.connection;
        file::retry(connection, PATIENCE, || {
            file::run_cached(connection, "BEGIN IMMEDIATE")
        })?;
        let written = write().and_then(|it| file::run_cached(connection, "COMMIT").map(|()| it));
        file::roll_back(connection).and(written)
    }

    /// Begins a read transaction of the log, and ends a revision with the last row that it sees. The span has the
    /// revisions from `from` on.
    pub(crate) fn begin(&self, log: &Connection, from: i64) -> rusqlite::Result<Begun> {
        let begin = || {
            // Take the snapshot while the side file is locked. Otherwise another follower could record an end beyond the
            // snapshot, which would look like a restore.
            state::schema_version(log)?;
            match Health::glance(log)? {
                Health::Intact => {}
                Health::Missing => return Ok(Begun::Missing),
                Health::OtherFormat(_) => return Ok(Begun::Diverged),
            }
            if !self.matches_log(log)? {
                return Ok(Begun::Diverged);
            }
            let position = Position::read(log)?;
            // Writers have trimmed the log. Record the floor, so that the restore of a backup with a lower one is detected.
            if self.floor()? < position.floor {
                state::set(&self.connection, "floor", position.floor)?;
            }
            self.extend(log, position.floor, position.last)?;
            Ok(Begun::At(position, self.span(from, position.last)?))
        };
        file::run_cached(log, "BEGIN")?;
        // Each attempt unlocks the side file, because a starting follower that has locked the log may be waiting for it.
        file::retry(log, PATIENCE, || self.write(begin))
    }

    /// Records new ends, within a [`write`](Self::write): at each row whose `ends` column is set, and at `last`. The log
    /// does not show where other transactions end.
    pub(crate) fn extend(&self, log: &Connection, floor: i64, last: i64) -> rusqlite::Result<()> {
        let first = floor.max(self.last_end()?.seq + 1);
        let sql = "SELECT seq, mark FROM kvwatch_log WHERE seq BETWEEN ?1 AND ?2 AND (ends NOTNULL OR seq = ?2)";
        let mut ends = log.prepare_cached(sql)?;
        for end in ends.query_map([first, last], End::read)? {
            let End { seq, mark } = end?;
            self.execute("INSERT INTO revisions VALUES(?1, ?2)", [seq, mark])?;
        }
        Ok(())
    }

    /// Returns the first revisions in `from..=to`. Call it before reading the log's floor: if [`sync`](Self::sync) has
    /// removed any of these ends, that floor then shows it.
    pub(crate) fn span(&self, from: i64, to: i64) -> rusqlite::Result<Span> {
        // SQLite compiles a statement again at each run if its limit is a bare parameter.
        let sql = "SELECT revision FROM revisions WHERE revision <= ?2 AND revision >= \
                   (SELECT ifnull(max(revision), 0) FROM revisions WHERE revision < ?1) ORDER BY revision LIMIT ?3 + 0";
        let values = (from, to, MAX_ENDS as i64);
        let mut ends: Vec<i64> = query(&self.connection, sql, values, |row| row.get(0))?;
        // If the query has reached its limit, further ends may follow, so the span stops at its last end.
        let upto = ends.get(MAX_ENDS - 1).copied().unwrap_or(to);
        let after = match ends.first() {
            Some(first) if *first < from => ends.remove(0),
            _ => 0,
        };
        Ok(Span { after, ends, upto })
    }

    /// Returns the end of the revision that contains row `seq`, or `seq` itself if that revision has not ended yet.
    pub(crate) fn at_or_after(&self, seq: i64) -> rusqlite::Result<i64> {
        let sql = "SELECT ifnull(min(revision), ?1) FROM revisions WHERE revision >= ?1 AND ?1 > 0";
        value(&self.connection, sql, [seq])
    }

    /// The last end up to this row.
    pub(crate) fn at_or_before(&self, seq: i64) -> rusqlite::Result<End> {
        let sql = "SELECT revision, mark FROM revisions WHERE revision <= ?1 ORDER BY revision DESC LIMIT 1";
        let mut last = self.connection.prepare_cached(sql)?;
        let last = last.query_row([seq], End::read).optional()?;
        Ok(last.unwrap_or_default())
    }

    pub(crate) fn last_end(&self) -> rusqlite::Result<End> {
        self.at_or_before(i64::MAX)
    }

    /// The last end that the log still has, or 0.
    pub(crate) fn last_in(&self, log: &Connection) -> rusqlite::Result<i64> {
        // A failed start of an earlier release may have left this limit. Ends above it do not count.
        let limit = state::get(&self.connection, "survived")?.unwrap_or(i64::MAX);
        let mut end = self.at_or_before(limit.min(Position::read(log)?.last))?;
        // After a restore, new rows reuse the numbers of lost ones. Step back to an end whose mark still matches.
        while !end.is_in(log)? {
            end = self.at_or_before(end.seq - 1)?;
        }
        Ok(end.seq)
    }

    /// Whether the log has lost nothing that this file knows of.
    pub(crate) fn matches_log(&self, log: &Connection) -> rusqlite::Result<bool> {
        Ok(self.last_end()?.is_in(log)? && self.floor()? <= Position::read(log)?.floor)
    }

    /// The highest floor that the log is known to have had.
    pub(crate) fn floor(&self) -> rusqlite::Result<i64> {
        let sql = "SELECT ifnull(max(value), 0) FROM kvwatch_state WHERE name IN ('floor', 'unconfirmed')";
        value(&self.connection, sql, [])
    }

    /// Forgets the ends below the floor of the log, and syncs the others.
    pub(crate) fn sync(&self, floor: i64) -> rusqlite::Result<()> {
        let connection = &self.connection;
        connection.execute_batch("PRAGMA synchronous = FULL")?;
        let synced = self.write(|| {
            // The caller's floor may be from before a restore. Using it would remove ends that the restored log needs.
            let floor = floor.min(self.floor()?);
            self.execute("DELETE FROM revisions WHERE revision < ?1", [floor])?;
            self.execute("REPLACE INTO kvwatch_state VALUES('synced', random())", [])
        });
        connection.execute_batch("PRAGMA synchronous = NORMAL")?;
        synced
    }

    /// Removes the ends after `last`, and the limits that earlier releases have left, within a [`write`](Self::write).
    pub(crate) fn truncate(&self, last: i64) -> rusqlite::Result<()> {
        state::unset(&self.connection, "unconfirmed")?;
        state::unset(&self.connection, "survived")?;
        self.execute("DELETE FROM revisions WHERE revision > ?1", [last])
    }

    /// Returns the only epoch that a start may join. The log's own entry is not enough, because a restore brings back an old epoch.
    pub(crate) fn epoch(&self) -> rusqlite::Result<Option<i64>> {
        state::get(&self.connection, "epoch")
    }

    /// Ensures that no start joins the epoch.
    pub(crate) fn close_epoch(&self) -> rusqlite::Result<()> {
        self.write(|| state::unset(&self.connection, "epoch"))
    }

    /// Removes the file.
    pub(crate) fn remove(self, database: &Path) -> Result<(), Error> {
        // The last connection takes the WAL with it.
        drop(self);
        let path = file::beside(database, ENDING);
        std::fs::remove_file(&path).map_err(|source| Error::File { path, source })
    }
}

#[cfg(test)]
mod tests {
    use std::thread;
    use std::time::Duration;

    use super::*;

    struct Log {
        log: Connection,
        ends: Ends,
        folder: tempfile::TempDir,
    }

    impl Log {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path().join("app.db");
            let log = Connection::open(&path).unwrap();
            log.execute_batch("PRAGMA synchronous = OFF").unwrap();
            state::create(&log, 0).unwrap();
            let fill = "INSERT INTO kvwatch_tables(name) VALUES('t'); INSERT INTO kvwatch_shapes(id) VALUES(1)";
            log.execute_batch(fill).unwrap();
            let ends = Ends::open(&path).unwrap();
            Self { log, ends, folder }
        }

        fn append(&self, rows: usize) {
            for _ in 0..rows {
                let append = "INSERT INTO kvwatch_log(tag) VALUES(5)";
                self.log.execute(append, []).unwrap();
            }
        }

        fn poll(&self) -> Option<Vec<i64>> {
            let begun = self.ends.begin(&self.log, 1).unwrap();
            file::roll_back(&self.log).unwrap();
            match begun {
                Begun::At(_, span) => Some(span.ends),
                _ => None,
            }
        }
    }

    #[test]
    fn a_waiting_reader_leaves_the_ends_to_a_start() {
        let log = Log::new();
        log.append(1);
        let path = log.folder.path().join("app.db");
        let (start, ends) = (file::connect(&path).unwrap(), Ends::open(&path).unwrap());
        let reader = file::in_transaction(&start, |_| {
            let reader = thread::spawn(move || log.poll());
            for _ in 0..10 {
                thread::sleep(Duration::from_millis(10));
                ends.close_epoch().unwrap();
            }
            Ok(reader)
        });
        assert_eq!(reader.unwrap().join().unwrap().unwrap(), [1]);
    }

    #[test]
    fn a_floor_from_before_a_restore_removes_no_end() {
        let log = Log::new();
        log.append(1);
        log.poll();
        log.append(1);
        log.ends.sync(9).unwrap();
        assert_eq!(log.poll().unwrap(), [1, 2]);
    }

    #[test]
    fn ends_of_lost_rows_are_forgotten() {
        let log = Log::new();
        for _ in 0..3 {
            log.append(1);
            log.poll();
        }
        // The disk has forgotten two rows, and others have their numbers.
        let forget = "DELETE FROM kvwatch_log WHERE seq > 1";
        log.log.execute(forget, []).unwrap();
        log.append(5);
        assert_eq!(log.poll(), None);
        assert_eq!(log.ends.last_in(&log.log).unwrap(), 1);
        log.ends.truncate(1).unwrap();
        assert_eq!(log.poll().unwrap(), [1, 6]);
    }
}
