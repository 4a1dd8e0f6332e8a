//! Access to a database that leaves no trace: no change, no side file, and no lock or connection between reads.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Once;
use std::thread;
use std::time::{Duration, Instant};

use rusqlite::{Connection, ErrorCode, OpenFlags, ffi};

use crate::error::{Doing as _, Error};
pub(super) use crate::file::Stamp;
use crate::file::{self, dot_lock};

/// Reads without a lock that writers may spoil, before a read takes one.
const UNLOCKED_READS: usize = 3;

/// How long a guest waits for an application that opens or closes its WAL, before it checks again.
const PIN_WAIT: Duration = Duration::from_millis(20);

/// A commit that waits this long is close to the usual busy timeout of 5 seconds.
const LONG_LOCK: Duration = Duration::from_secs(2);

/// Calls `read` in a read transaction, maybe more than once. Waits for a writer's lock for `patience` at most.
pub(super) fn read<T>(
    path: &Path,
    patience: Duration,
    mut read: impl FnMut(&Connection) -> Result<T, Error>,
) -> Result<T, Error> {
    let (doing, start) = ("read the database", Instant::now());
    for reads in 0.. {
        let left = patience.saturating_sub(start.elapsed());
        if left.is_zero() && reads > UNLOCKED_READS {
            break;
        }
        let mut stamp = Stamp::of(path)?;
        dot_lock::note_name(path, &stamp.path);
        file::while_locked(left, || dot_lock::check(&stamp.path)).doing(doing)?;
        // Nobody has such a database open. An ordinary read would create the side files, and leave them behind with
        // this program as their owner.
        let mut is_closed = is_closed_wal(&stamp);
        let needs_lock = stamp.has_wal() || is_closed && reads >= UNLOCKED_READS;
        let is_pinned = needs_lock && is_guest(&stamp.path);
        let pin = is_pinned.then(|| pin_wal(&stamp.path));
        let _pin = pin.transpose().doing(doing)?;
        if is_pinned {
            stamp = Stamp::of(path)?;
            is_closed = is_closed_wal(&stamp);
        } else if needs_lock {
            is_closed = false;
        }
        let parameters = if is_closed { "&immutable=1" } else { "" };
        // A wait within `begin` would outlast an exit that has kept the pin from its lock.
        let wait = if is_pinned { Duration::ZERO } else { left };
        let checked = if is_pinned { check_shm(&stamp) } else { Ok(()) };
        let connection = match checked.and_then(|()| begin(&stamp.path, parameters, wait)) {
            Err(_) if stamp.check_unchanged().is_err() => continue,
            Err(error) if is_pinned && file::is_locked(&error) && !left.is_zero() => {
                thread::sleep(PIN_WAIT);
                continue;
            }
            begun => begun.doing(doing)?,
        };
        if !is_closed {
            stamp = Stamp::of(path)?;
        }
        let locked = Instant::now();
        let result = read(&connection);
        if !is_closed && !stamp.has_wal() {
            warn_of_long_lock(locked.elapsed());
        }
        // The read lock does not hold up a program that locks by directory.
        if stamp.has_wal() || stamp.check_unchanged().is_ok() {
            return result;
        }
    }
    let text = "database is locked: it changed during each read";
    Err(dot_lock::failure(ffi::SQLITE_BUSY, text)).doing(doing)
}

fn warn_of_long_lock(held: Duration) {
    static WARNING: Once = Once::new();
    if held > LONG_LOCK {
        WARNING.call_once(|| {
            tracing::warn!(
                "a read held up all commits for {held:.1?}, so those with a shorter busy timeout fail: run `PRAGMA journal_mode = WAL`"
            );
        });
    }
}

/// Whether files that this process creates would not belong to the database's owner. SQLite hands over those of root.
#[cfg(unix)]
fn is_guest(path: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;

    let user = rustix::process::geteuid();
    !user.is_root() && path.metadata().is_ok_and(|it| it.uid() != user.as_raw())
}

/// Files inherit their access from the directory there.
#[cfg(not(unix))]
fn is_guest(_: &Path) -> bool {
    false
}

/// Keeps a guest from creating the file that an application creates just after its WAL.
fn check_shm(stamp: &Stamp) -> rusqlite::Result<()> {
    if !stamp.has_wal() || file::beside(&stamp.path, "-shm").exists() {
        return Ok(());
    }
    let text = "database is locked, or its WAL has no -shm file: read a table once as the user who owns it";
    Err(dot_lock::failure(ffi::SQLITE_BUSY, text))
}

/// Takes the read lock without opening the WAL, so that an exiting application cannot remove that.
///
/// An ordinary read would then create it again, and the application could not write to a guest's file. In exclusive
/// mode, SQLite asks for the write lock before it opens the WAL, fails on a read-only file, and keeps the read lock.
fn pin_wal(path: &Path) -> rusqlite::Result<Connection> {
    let connection = open(path, "")?;
    file::wait_for_locks(&connection, PIN_WAIT)?;
    // The error is `SQLITE_BUSY` both without the lock, and with it beside another connection of this process.
    // Without the lock, only `check_shm` stands between the guest and an exit that is about to finish.
    _ = connection.execute_batch("PRAGMA locking_mode = EXCLUSIVE; PRAGMA schema_version");
    Ok(connection)
}

/// Whether the database is in WAL mode and has no WAL.
fn is_closed_wal(stamp: &Stamp) -> bool {
    // Without locks, even a read-only connection deletes the journal of an empty database.
    if stamp.has_wal() || stamp.is_empty() {
        return false;
    }
    // SQLite refuses to open a database in WAL mode without locks, before it creates any file.
    let opened = begin(&stamp.path, "&nolock=1", Duration::ZERO);
    opened.is_err_and(|error| error.sqlite_error_code() == Some(ErrorCode::CannotOpen))
}

fn open(path: &Path, parameters: &str) -> rusqlite::Result<Connection> {
    let flags = OpenFlags::SQLITE_OPEN_READ_ONLY
        | OpenFlags::SQLITE_OPEN_URI
        | OpenFlags::SQLITE_OPEN_NO_MUTEX;
    let mut uri = "file:".to_owned();
    for byte in path.as_os_str().as_encoded_bytes() {
        write!(uri, "%{byte:02X}").expect("a string takes everything");
    }
    Connection::open_with_flags(format!("{uri}?mode=ro{parameters}"), flags)
}

/// Opens a connection, and begins a read transaction that ends with it.
fn begin(path: &Path, parameters: &str, patience: Duration) -> rusqlite::Result<Connection> {
    let connection = open(path, parameters)?;
    connection.execute_batch("PRAGMA busy_timeout = 0; BEGIN")?;
    file::while_locked(patience, || file::touch(&connection)).map_err(explain_journal)?;
    Ok(connection)
}

/// SQLite reports a journal that it cannot roll back as an "attempt to write a readonly database".
fn explain_journal(error: rusqlite::Error) -> rusqlite::Error {
    if !file::needs_rollback(&error) {
        return error;
    }
    let text = "the journal has an unfinished transaction \
                (if its writer was killed, read a table once with write access, or run `sqlite3 FILE .tables`)";
    dot_lock::failure(ffi::SQLITE_READONLY_ROLLBACK, text)
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn a_pin_creates_no_wal_and_keeps_one() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        let run = |sql| Connection::open(&path).unwrap().execute_batch(sql).unwrap();
        let files = || folder.path().read_dir().unwrap().count();
        run("PRAGMA journal_mode = WAL; CREATE TABLE t(v)");
        let _pin = pin_wal(&path).unwrap();
        assert_eq!(files(), 1);
        run("INSERT INTO t VALUES(1)");
        assert_eq!(files(), 3);
        pin_wal(&path).expect("beside another connection");
    }
}
