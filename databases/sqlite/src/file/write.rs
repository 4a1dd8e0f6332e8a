//! Writes to a database, which keep programs that lock by directory out and spare its readers.

use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rusqlite::{Connection, OpenFlags};

use crate::error::{Doing as _, Error};
use crate::file::connection::{
    PATIENCE, check_writable, is_locked, is_read_only, needs_rollback, open_as, roll_back,
    wait_for_locks, while_locked,
};
use crate::file::dot_lock::{self, DotLock};
use crate::file::paths::location;

/// With a rollback journal, a write waits this long for a moment without readers.
const FOR_READERS: Duration = Duration::from_secs(10);
/// How long such a write tries to lock the database while it holds the lock directory, and its pause without that.
const ATTEMPT: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(20));
/// How long a commit then waits for readers. It keeps new ones out meanwhile, and they must not time out.
const FOR_COMMIT: Duration = Duration::from_secs(1);

/// Runs this with a connection to the same database that may write. Waits for other programs' locks for `patience`.
/// A nested call must use the connection that `run` gets.
pub(crate) fn write<T>(
    connection: &Connection,
    patience: Duration,
    run: impl FnOnce(&Connection) -> T,
) -> rusqlite::Result<T> {
    let Some(path) = location(connection) else {
        return Ok(run(connection));
    };
    // A writable connection has a WAL or already holds the directory, and rolls back no live journal. A program that locks by
    // directory can use a WAL only in exclusive mode, and then holds the directory until it exits. Only check for it.
    if !is_read_only(connection) {
        while_locked(patience, || dot_lock::check(path))?;
        return Ok(run(connection));
    }
    let start = Instant::now();
    loop {
        match open_when_free(path, start.elapsed() < FOR_READERS.min(patience)) {
            Ok((writer, lock)) => {
                let value = run(&writer);
                drop((writer, lock));
                return Ok(value);
            }
            // Without the directory: a signal would leave it behind, and applications use its name for lock files.
            Err(error) if is_locked(&error) && start.elapsed() < patience => {
                thread::sleep(ATTEMPT.1);
            }
            Err(error) => return Err(error),
        }
    }
}

/// Opens a connection that may write, if no other program writes. This rolls back the journal of a killed writer.
fn open_when_free(
    path: &Path,
    spares_readers: bool,
) -> rusqlite::Result<(Connection, Vec<DotLock>)> {
    let lock = DotLock::take(path)?;
    let writer = open_as(path, OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    check_writable(&writer)?;
    let probe = |sql| writer.execute_batch(sql).and_then(|()| roll_back(&writer));
    wait_for_locks(&writer, Duration::ZERO)?;
    // Writers may leave only short gaps.
    while_locked(ATTEMPT.0, || probe("BEGIN IMMEDIATE"))?;
    if spares_readers {
        probe("BEGIN EXCLUSIVE")?;
    }
    wait_for_locks(&writer, PATIENCE)?;
    Ok((writer, lock))
}

/// Runs something that takes a lock, and tries again in short intervals for this long. Rolls back the journal of a
/// writer that is gone.
pub(crate) fn retry<T>(
    connection: &Connection,
    patience: Duration,
    mut run: impl FnMut() -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    wait_for_locks(connection, Duration::ZERO)?;
    let result = while_locked(patience, || match run() {
        Err(error) if needs_rollback(&error) => {
            write(connection, Duration::ZERO, |_| ())?;
            run()
        }
        result => result,
    });
    wait_for_locks(connection, PATIENCE)?;
    result
}

/// Runs this in a write transaction, which an error rolls back. `run` may get another connection: see [`write()`].
pub(crate) fn in_transaction<T>(
    connection: &Connection,
    run: impl FnOnce(&Connection) -> Result<T, Error>,
) -> Result<T, Error> {
    let doing = "write to the database";
    let written = write(connection, PATIENCE, |writer| {
        begin_write(writer).doing(doing)?;
        commit_soon(writer, run)
    });
    written.doing(doing)?
}

/// As [`commit_after`], but it waits for readers only briefly.
fn commit_soon<T>(
    connection: &Connection,
    run: impl FnOnce(&Connection) -> Result<T, Error>,
) -> Result<T, Error> {
    let doing = "write to the database";
    // Each statement that overflows the cache would wait too. Without the lock, SQLite keeps the pages in memory.
    wait_for_locks(connection, Duration::ZERO).doing(doing)?;
    let result = commit_after(connection, |connection| {
        let value = run(connection)?;
        wait_for_locks(connection, FOR_COMMIT).doing(doing)?;
        Ok(value)
    });
    wait_for_locks(connection, PATIENCE).doing(doing)?;
    result
}

/// Takes the write lock. With a rollback journal, it also keeps readers out if there are none now.
fn begin_write(connection: &Connection) -> rusqlite::Result<()> {
    let begin = |sql, patience| retry(connection, patience, || connection.execute_batch(sql));
    begin("BEGIN EXCLUSIVE", Duration::ZERO).or_else(|_| begin("BEGIN IMMEDIATE", PATIENCE))
}

/// Runs this in the transaction that the caller has begun, and commits it. An error rolls it back.
pub(crate) fn commit_after<T>(
    connection: &Connection,
    run: impl FnOnce(&Connection) -> Result<T, Error>,
) -> Result<T, Error> {
    let doing = "write to the database";
    let result = check_writable(connection).doing(doing).and_then(|()| {
        let value = run(connection)?;
        connection.execute_batch("COMMIT").doing(doing)?;
        Ok(value)
    });
    roll_back(connection).doing(doing)?;
    result
}

#[cfg(test)]
mod tests {
    use rusqlite::hooks::{AuthAction, AuthContext, Authorization};

    use super::*;

    #[test]
    fn a_write_tries_often_beside_a_busy_writer() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        let busy = Connection::open(&path).unwrap();
        let write = "CREATE TABLE t(v); BEGIN IMMEDIATE";
        busy.execute_batch(write).unwrap();
        let (mut writer, mut tries) = (Connection::open(&path).unwrap(), 0);
        // With SQLite's own busy handler, the first tries would use up the whole patience.
        _ = writer.authorizer(Some(move |context: AuthContext<'_>| {
            tries += u128::from(matches!(context.action, AuthAction::Transaction { .. }));
            if tries > 20 {
                roll_back(&busy).unwrap();
            }
            Authorization::Allow
        }));
        begin_write(&writer).unwrap();
        assert!(!writer.is_autocommit());
    }

    #[test]
    fn a_write_above_the_cache_waits_for_readers_only_once() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        let reader = Connection::open(&path).unwrap();
        let read = "CREATE TABLE t(v); BEGIN; SELECT * FROM t";
        reader.execute_batch(read).unwrap();
        let writer = Connection::open(&path).unwrap();
        let begin = "PRAGMA cache_size = 10; BEGIN IMMEDIATE";
        writer.execute_batch(begin).unwrap();
        let fill = "INSERT INTO t VALUES(zeroblob(100000));".repeat(20);
        let start = Instant::now();
        let written = commit_soon(&writer, |it| it.execute_batch(&fill).doing("fill"));
        assert!(written.unwrap_err().is_retryable());
        assert!(start.elapsed() < PATIENCE, "{:?}", start.elapsed());
    }
}
