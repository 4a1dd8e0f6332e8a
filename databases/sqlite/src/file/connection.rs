//! Connections of any kind, and waiting for the locks of other programs.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rusqlite::{Connection, ErrorCode, MAIN_DB, OpenFlags, ffi};

use crate::file::dot_lock;

/// How long a connection waits for a lock.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);
/// The pause before a locked database is tried again. SQLite's own pauses grow to 100 ms, and a busy writer
/// leaves the lock free for less.
const RETRY: Duration = Duration::from_micros(100);

pub(super) fn open_as(path: &Path, access: OpenFlags) -> rusqlite::Result<Connection> {
    let connection = Connection::open_with_flags(path, access | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
    wait_for_locks(&connection, PATIENCE)?;
    Ok(connection)
}

pub(crate) fn is_read_only(connection: &Connection) -> bool {
    connection.is_readonly(MAIN_DB).unwrap_or(true)
}

/// SQLite opens a write-protected file read-only, and lets such a connection begin any transaction.
pub(super) fn check_writable(connection: &Connection) -> rusqlite::Result<()> {
    let refusal =
        || dot_lock::failure(ffi::SQLITE_READONLY, "attempt to write a readonly database");
    (!is_read_only(connection))
        .then_some(())
        .ok_or_else(refusal)
}

/// Sets the busy timeout. The method of rusqlite needs a function that older libraries of SQLite lack.
pub(crate) fn wait_for_locks(connection: &Connection, patience: Duration) -> rusqlite::Result<()> {
    let sql = format!("PRAGMA busy_timeout = {}", patience.as_millis());
    connection.query_row(&sql, [], |_| Ok(()))
}

pub(crate) fn is_locked(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
}

/// Whether a read-only connection has met the journal of an unfinished transaction.
pub(crate) fn needs_rollback(error: &rusqlite::Error) -> bool {
    error.sqlite_error() == Some(&ffi::Error::new(ffi::SQLITE_READONLY_ROLLBACK))
}

/// Whether an error comes from locks or the system's resources. It then says nothing about the content.
pub(crate) fn is_passing(error: &rusqlite::Error) -> bool {
    use ErrorCode::*;
    matches!(
        error.sqlite_error_code(),
        Some(
            DatabaseBusy
                | DatabaseLocked
                | FileLockingProtocolFailed
                | CannotOpen
                | SystemIoFailure
                | DiskFull
                | OutOfMemory
                | SchemaChanged
        )
    )
}

/// Runs this again in short intervals for as long as it meets a lock, up to `patience`.
pub(crate) fn while_locked<T>(
    patience: Duration,
    mut run: impl FnMut() -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    let start = Instant::now();
    let mut result = run();
    while result.as_ref().is_err_and(is_locked) && start.elapsed() < patience {
        thread::sleep(RETRY);
        result = run();
    }
    result
}

/// Runs a statement that each poll needs, and compiles it only once.
pub(crate) fn run_cached(connection: &Connection, sql: &str) -> rusqlite::Result<()> {
    connection.prepare_cached(sql)?.execute([]).map(drop)
}

/// Ends the transaction of a connection, if it has one, without a change.
pub(crate) fn roll_back(connection: &Connection) -> rusqlite::Result<()> {
    if connection.is_autocommit() {
        return Ok(());
    }
    run_cached(connection, "ROLLBACK")
}

/// Copies the WAL into the database in this mode. Returns whether it has copied everything.
pub(crate) fn checkpoint(connection: &Connection, mode: &str) -> rusqlite::Result<bool> {
    let sql = format!("PRAGMA wal_checkpoint({mode})");
    let (is_blocked, frames, copied): (bool, i64, i64) =
        connection.query_row(&sql, [], |row| row.try_into())?;
    Ok(!is_blocked && frames == copied)
}

/// A number that differs once another connection has committed.
pub(crate) fn data_version(connection: &Connection) -> rusqlite::Result<i64> {
    let mut statement = connection.prepare_cached("PRAGMA data_version")?;
    statement.query_row([], |row| row.get(0))
}
