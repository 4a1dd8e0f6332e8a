//! The ends of revisions, in a small database beside the watched one.
//!
//! A revision ends where a follower has polled, and all followers must agree on that. Noting it in the watched
//! database would be a write, after which SQLite refuses to let any open transaction go from reading to writing.

use std::path::Path;

use kvwatch::Hub;
use rusqlite::{Connection, OpenFlags, OptionalExtension as _};

use crate::error::Error;
use crate::file::{self, PATIENCE};
use crate::schema::query;
use crate::state::{self, Health, Position};

/// The most revisions in a [`Span`].
const MAX_ENDS: usize = 1_024;
const ENDING: &str = "-kvwatch-ends";

/// Whoever has the write lock decides where the next revision ends. `mark` is that of the last row.
const CREATE: &str = "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; \
    CREATE TABLE IF NOT EXISTS revisions(revision INTEGER PRIMARY KEY, mark); \
    CREATE TABLE IF NOT EXISTS kvwatch_state(name TEXT PRIMARY KEY, value) WITHOUT ROWID";

/// A connection to the ends of revisions.
#[derive(Debug)]
pub(crate) struct Ends {
    connection: Connection,
}

/// Revisions that follow each other.
#[derive(Debug)]
pub(crate) struct Span {
    /// The end of the revision before them, or 0.
    pub(crate) after: i64,
    pub(crate) ends: Vec<i64>,
    /// No other revision ends up to here.
    pub(crate) upto: i64,
}

/// The state in which a read transaction finds the log.
#[derive(Debug)]
pub(crate) enum Begun {
    At(Position, Span),
    /// Tables of the log were dropped or emptied.
    Missing,
    /// The log lacks a revision that was ended: it was replaced.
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

    /// Runs this in a write transaction of the ends.
    pub(crate) fn write<T>(
        &self,
        write: impl FnOnce() -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        let connection = &self.connection;
        file::retry(connection, PATIENCE, || {
            file::run_cached(connection, "BEGIN IMMEDIATE")
        })?;
        let written =
            write().and_then(|value| file::run_cached(connection, "COMMIT").map(|()| value));
        file::roll_back(connection)?;
        written
    }

    /// Begins a read transaction of the log, and ends a revision with the last row that it sees. The span has the
    /// revisions from `from` on.
    pub(crate) fn begin(&self, log: &Connection, from: i64) -> rusqlite::Result<Begun> {
        let begin = || {
            // This takes the snapshot. Others must have ended their revisions before it.
            state::schema_version(log)?;
            match Health::glance(log)? {
                Health::Intact => {}
                Health::Missing => return Ok(Begun::Missing),
                Health::OtherFormat(_) => return Ok(Begun::Diverged),
            }
            let (position, last) = (Position::read(log)?, self.last()?);
            if !is_in(log, last)? || position.floor < self.unconfirmed()? {
                return Ok(Begun::Diverged);
            }
            if last.0 < position.floor {
                state::set(&self.connection, "unconfirmed", position.floor)?;
            }
            if last.0 < position.last {
                self.extend(log, (last.0 + 1).max(position.floor), position.last)?;
            }
            Ok(Begun::At(position, self.span(from, position.last)?))
        };
        file::run_cached(log, "BEGIN")?;
        // Each try releases the ends, because a start that has locked the log may need them.
        file::retry(log, PATIENCE, || self.write(begin))
    }

    /// Ends revisions in the rows from `first` on: where the log says so, and at `last`. It does not tell where other
    /// transactions end.
    fn extend(&self, log: &Connection, first: i64, last: i64) -> rusqlite::Result<()> {
        let sql = "INSERT INTO revisions VALUES(?1, ?2)";
        let mut insert = self.connection.prepare_cached(sql)?;
        let sql =
            "SELECT seq, mark FROM kvwatch_log WHERE seq >= ?1 AND (ends NOTNULL OR seq = ?2)";
        let mut ends = log.prepare_cached(sql)?;
        for end in ends.query_map([first, last], |row| <(i64, i64)>::try_from(row))? {
            insert.execute(end?)?;
        }
        Ok(())
    }

    /// The first revisions in `from..=to`. Read them before the log, so that none is older than its floor.
    pub(crate) fn span(&self, from: i64, to: i64) -> rusqlite::Result<Span> {
        // SQLite compiles a statement again at each run if its limit is a bare parameter.
        let sql = "SELECT revision FROM revisions WHERE revision <= ?2 AND revision >= \
                   (SELECT ifnull(max(revision), 0) FROM revisions WHERE revision < ?1) ORDER BY revision LIMIT ?3 + 0";
        let values = (from, to, MAX_ENDS as i64);
        let mut ends: Vec<i64> = query(&self.connection, sql, values, |row| row.get(0))?;
        let upto = ends.get(MAX_ENDS - 1).copied().unwrap_or(to);
        let after = match ends.first() {
            Some(first) if *first < from => ends.remove(0),
            _ => 0,
        };
        Ok(Span { after, ends, upto })
    }

    /// The end of the revision that has this row. If that is still open, the row itself.
    pub(crate) fn at_or_after(&self, seq: i64) -> rusqlite::Result<i64> {
        let sql = "SELECT ifnull(min(revision), ?1) FROM revisions WHERE revision >= ?1 AND ?1 > 0";
        self.connection.query_row(sql, [seq], |row| row.get(0))
    }

    /// The last end up to this row with its mark, or zeros.
    pub(crate) fn at_or_before(&self, seq: i64) -> rusqlite::Result<(i64, i64)> {
        let sql = "SELECT revision, mark FROM revisions WHERE revision <= ?1 ORDER BY revision DESC LIMIT 1";
        let mut last = self.connection.prepare_cached(sql)?;
        let last = last.query_row([seq], |row| row.try_into()).optional()?;
        Ok(last.unwrap_or_default())
    }

    /// The last end with its mark, or zeros.
    pub(crate) fn last(&self) -> rusqlite::Result<(i64, i64)> {
        self.at_or_before(i64::MAX)
    }

    /// Whether the log has the last revision that was ended.
    pub(crate) fn fit(&self, log: &Connection) -> rusqlite::Result<bool> {
        Ok(is_in(log, self.last()?)? && self.unconfirmed()? <= Position::read(log)?.floor)
    }

    /// The floor of the log when it had last removed the row of the last end. No mark could then tell whether the
    /// earlier revisions belong to this log. That does no harm until a restore lowers the floor again.
    fn unconfirmed(&self) -> rusqlite::Result<i64> {
        Ok(state::get(&self.connection, "unconfirmed")?.unwrap_or(0))
    }

    /// Forgets the ends below the floor of the log, and syncs the others.
    pub(crate) fn sync(&self, floor: i64) -> rusqlite::Result<()> {
        let connection = &self.connection;
        connection.execute_batch("PRAGMA synchronous = FULL")?;
        let synced = self.write(|| {
            let forget = "DELETE FROM revisions WHERE revision < ?1";
            // A slower follower may know an older floor, and then forgets nothing.
            if connection.execute(forget, [floor])? > 0 {
                state::set(connection, "floor", floor)?;
            }
            // Only a commit with a change syncs.
            connection.execute_batch("REPLACE INTO kvwatch_state VALUES('synced', random())")
        });
        connection.execute_batch("PRAGMA synchronous = NORMAL")?;
        synced
    }

    /// Ends below this row may have been forgotten.
    pub(crate) fn floor(&self) -> rusqlite::Result<i64> {
        Ok(state::get(&self.connection, "floor")?.unwrap_or(0))
    }

    /// Notes that a start has committed what [`recover`](Self::recover) found, with this floor, which may be lower than
    /// before.
    pub(crate) fn end_recovery(&self, floor: i64) -> rusqlite::Result<()> {
        self.write(|| {
            state::unset(&self.connection, "survived")?;
            state::set(&self.connection, "floor", self.floor()?.min(floor))
        })
    }

    /// Notes an end that may have been lost, within a write transaction of the log.
    pub(crate) fn restore(&self, log: &Connection, end: i64) -> rusqlite::Result<()> {
        if end > self.last()?.0 {
            // The next poll copies it, in order with the other ends in the log. Rows of format 1 have all of theirs.
            let migrated = state::get(log, "migrated")?.unwrap_or(0);
            let sql =
                "UPDATE kvwatch_log SET ends = 1 WHERE seq = ?1 AND seq > ?2 AND ends IS NULL";
            return log.execute(sql, [end, migrated]).map(drop);
        }
        if end >= self.floor()? {
            // No end is missing here. A position within a revision must not split it, or its first rows are skipped.
            return Ok(());
        }
        let sql = "INSERT OR IGNORE INTO revisions SELECT ?1, ?2 WHERE ?2 NOTNULL";
        let end = (end, state::mark(log, end)?);
        self.write(|| self.connection.execute(sql, end).map(drop))
    }

    /// The last end that the log still has, after a time without followers. A power cut, or a restored backup, has
    /// taken those after it, and other rows may have their numbers now. Forgets these.
    pub(crate) fn recover(&self, log: &Connection) -> rusqlite::Result<i64> {
        let (mut kept, floor) = (0, Position::read(log)?.floor);
        let is_usable = self.unconfirmed()? <= floor;
        let sql = "SELECT revision, mark FROM revisions ORDER BY revision DESC";
        let mut ends = self.connection.prepare(sql)?;
        for end in ends.query_map([], |row| row.try_into())? {
            let end = end?;
            if is_usable && is_in(log, end)? {
                kept = end.0;
                break;
            }
        }
        let sql = "DELETE FROM revisions WHERE revision > ?1";
        self.write(|| {
            // If an earlier start has failed, a follower that was unaware may have ended new rows since.
            let survived =
                state::get(&self.connection, "survived")?.map_or(kept, |it| kept.min(it));
            if self.connection.execute(sql, [kept])? > 0 {
                // The ends fit the log again, also if this start fails.
                state::set(&self.connection, "survived", survived)?;
                self.close_epoch()?;
            }
            if !is_usable {
                state::unset(&self.connection, "unconfirmed")?;
            }
            Ok(survived)
        })
    }

    /// The only epoch that may go on. The log cannot tell: a backup has an earlier one.
    pub(crate) fn epoch(&self) -> rusqlite::Result<Option<i64>> {
        state::get(&self.connection, "epoch")
    }

    pub(crate) fn open_epoch(&self, hub: &Hub) -> rusqlite::Result<()> {
        self.write(|| {
            state::set(&self.connection, "lineage", hub.lineage().to_string())?;
            state::set(&self.connection, "epoch", hub.epoch().cast_signed())
        })
    }

    /// Ends the epoch, within a [`write`](Self::write).
    pub(crate) fn close_epoch(&self) -> rusqlite::Result<()> {
        state::unset(&self.connection, "epoch")
    }

    /// Removes the file.
    pub(crate) fn remove(self, database: &Path) -> Result<(), Error> {
        // The last connection takes the WAL with it.
        drop(self);
        let path = file::beside(database, ENDING);
        std::fs::remove_file(&path).map_err(|source| Error::File { path, source })
    }
}

/// Whether the log has the row with this number and this mark, or has removed it as old.
pub(crate) fn is_in(log: &Connection, end: (i64, i64)) -> rusqlite::Result<bool> {
    let (seq, mark) = end;
    // The floor comes last: outside a transaction, a writer may remove the row at any time.
    Ok(seq == 0 || state::mark(log, seq)? == Some(mark) || seq < Position::read(log)?.floor)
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
        let reader = file::in_transaction(&start, |start| {
            let reader = thread::spawn(move || log.poll());
            for _ in 0..10 {
                thread::sleep(Duration::from_millis(10));
                ends.recover(start).unwrap();
            }
            Ok(reader)
        });
        assert_eq!(reader.unwrap().join().unwrap().unwrap(), [1]);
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
        assert_eq!(log.ends.recover(&log.log).unwrap(), 1);
        assert_eq!(log.poll().unwrap(), [1, 6]);
    }
}
