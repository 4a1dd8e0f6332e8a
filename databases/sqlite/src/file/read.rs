//! Opening a database, and reading it.

use std::path::Path;
use std::time::Duration;

use rusqlite::{Connection, OpenFlags};

use crate::error::{Doing as _, Error};
use crate::file::connection::{
    PATIENCE, check_writable, open_as, roll_back, run_cached, while_locked,
};
use crate::file::dot_lock;
use crate::file::identity::Stamp;
use crate::file::paths::{has_wal, location};
use crate::file::write::retry;

/// How long a new connection waits for a lock.
const FOR_OPEN: Duration = Duration::from_secs(1);

/// Opens a connection for reading, and for [writes](mod@crate::file::write).
pub(crate) fn connect(path: &Path) -> Result<Connection, Error> {
    let connection = open(path).doing("open the database")?;
    location(&connection).ok_or(Error::NotAFile)?;
    Ok(connection)
}

/// As [`connect`], with the errors of SQLite.
///
/// A connection to a WAL may write, because the last one has to remove the WAL. It never looks for a journal.
pub(crate) fn open(path: &Path) -> rusqlite::Result<Connection> {
    let reader = open_as(path, OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let (given, path) = (path, location(&reader).unwrap_or(path));
    dot_lock::note_name(given, path);
    // A read may create a WAL. The database's owner could not write to that of a user who may only read.
    check_writable(&open_as(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?)?;
    while_locked(FOR_OPEN, || dot_lock::check(path))?;
    run_cached(&reader, "BEGIN")?;
    // The reader's lock keeps the journal mode as it is. If this read fails, the caller's first one tells why.
    if retry(&reader, FOR_OPEN, || touch(&reader)).is_ok() && has_wal(&reader) {
        let writer = open_as(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
        return touch(&writer).map(|()| writer);
    }
    roll_back(&reader)?;
    Ok(reader)
}

/// Takes the read lock, and within a transaction its snapshot.
pub(crate) fn touch(connection: &Connection) -> rusqlite::Result<()> {
    let mut version = connection.prepare_cached("PRAGMA schema_version")?;
    version.query_row([], |_| Ok(()))
}

/// Begins a read transaction, and takes its snapshot.
pub(crate) fn begin_read(connection: &Connection) -> rusqlite::Result<()> {
    run_cached(connection, "BEGIN")?;
    retry(connection, PATIENCE, || touch(connection))
}

/// The state of the file at the start of a read. The read lock does not hold up a program that locks by directory.
pub(crate) struct Reading(Option<Stamp>);

impl Reading {
    /// Call it right after a read transaction has taken its lock.
    pub(crate) fn of(connection: &Connection) -> Self {
        let path = location(connection).filter(|_| !has_wal(connection));
        Self(path.and_then(|path| Stamp::of(path).ok()))
    }

    /// Fails with `SQLITE_BUSY`, and ends the transaction, if it may have read pages that were not committed.
    pub(crate) fn check(&self, connection: &Connection) -> rusqlite::Result<()> {
        // A program that locks by directory does not wait for our read lock. If the file has changed during the read, the
        // read may have seen half of that program's transaction, so discard it.
        let checked = self.0.as_ref().map_or(Ok(()), Stamp::check_unchanged);
        if checked.is_err() {
            // SQLite would keep those pages, because a rollback does not count as a change of the file.
            roll_back(connection)?;
            connection.execute_batch("PRAGMA shrink_memory")?;
        }
        checked
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;
    use crate::file::connection::is_locked;
    use crate::file::write::in_transaction;

    /// A database with a row, a connection of this crate, and one that locks by directory and does not wait.
    fn with_dotfile_writer() -> (tempfile::TempDir, Connection, Connection) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        let other = Connection::open(format!("file:{}?vfs=unix-dotfile", path.display())).unwrap();
        let create =
            "PRAGMA busy_timeout = 0; CREATE TABLE t(v); INSERT INTO t VALUES('committed')";
        other.execute_batch(create).unwrap();
        (folder, connect(&path).unwrap(), other)
    }

    #[test]
    fn a_write_keeps_directory_lockers_out() {
        let (_folder, own, other) = with_dotfile_writer();
        let begin = || other.execute_batch("BEGIN IMMEDIATE");
        let refused = in_transaction(&own, |_| Ok(begin())).unwrap();
        assert!(is_locked(&refused.unwrap_err()));
        begin().unwrap();
    }

    #[test]
    fn a_read_forgets_uncommitted_pages() {
        let (_folder, own, other) = with_dotfile_writer();
        let value = || own.query_row("SELECT v FROM t", [], |row| row.get::<_, String>(0));
        begin_read(&own).unwrap();
        let reading = Reading::of(&own);
        other
            .execute_batch("BEGIN; UPDATE t SET v = 'spilled'")
            .unwrap();
        other.cache_flush().unwrap();
        assert_eq!(value().unwrap(), "spilled");
        assert!(is_locked(&reading.check(&own).unwrap_err()));
        other.execute_batch("ROLLBACK").unwrap();
        assert_eq!(value().unwrap(), "committed");
    }
}
