//! The database file: connections to it, the files beside it, and who follows it.
//!
//! With a rollback journal, connections are read-only, so no read can roll a journal back. Only [`write`] opens
//! another kind, under the [`dot_lock`].

pub(crate) mod dot_lock;

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use rusqlite::{Connection, ErrorCode, MAIN_DB, OpenFlags, ffi};

use self::dot_lock::DotLock;
use crate::error::{Doing as _, Error};

/// How long a connection waits for a lock.
pub(crate) const PATIENCE: Duration = Duration::from_secs(15);
/// The pause before a locked database is tried again. SQLite's own pauses grow to 100 ms, and a busy writer
/// leaves the lock free for less.
const RETRY: Duration = Duration::from_micros(100);
/// With a rollback journal, a write waits this long for a moment without readers.
const FOR_READERS: Duration = Duration::from_secs(10);
/// How long such a write tries to lock the database while it holds the lock directory, and its pause without that.
const ATTEMPT: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(20));
/// How long a commit then waits for readers. It keeps new ones out meanwhile, and they must not time out.
const FOR_COMMIT: Duration = Duration::from_secs(1);
/// How long a new connection waits for a lock.
const FOR_OPEN: Duration = Duration::from_secs(1);
/// The ending of the file that followers lock.
pub(crate) const FOLLOWERS: &str = "-kvwatch";

/// Opens a connection for reading, and for [`write`] and [`in_transaction`].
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

fn open_as(path: &Path, access: OpenFlags) -> rusqlite::Result<Connection> {
    let connection = Connection::open_with_flags(path, access | OpenFlags::SQLITE_OPEN_NO_MUTEX)?;
    wait_for_locks(&connection, PATIENCE)?;
    Ok(connection)
}

pub(crate) fn is_read_only(connection: &Connection) -> bool {
    connection.is_readonly(MAIN_DB).unwrap_or(true)
}

/// Runs this with a connection to the same database that may write. Waits for other programs' locks for `patience`.
/// Calls do not nest.
pub(crate) fn write<T>(
    connection: &Connection,
    patience: Duration,
    run: impl FnOnce(&Connection) -> T,
) -> rusqlite::Result<T> {
    let Some(path) = location(connection) else {
        return Ok(run(connection));
    };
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

/// SQLite opens a write-protected file read-only, and lets such a connection begin any transaction.
fn check_writable(connection: &Connection) -> rusqlite::Result<()> {
    let refusal =
        || dot_lock::failure(ffi::SQLITE_READONLY, "attempt to write a readonly database");
    (!is_read_only(connection))
        .then_some(())
        .ok_or_else(refusal)
}

/// Takes the read lock, and within a transaction its snapshot.
fn touch(connection: &Connection) -> rusqlite::Result<()> {
    let mut version = connection.prepare_cached("PRAGMA schema_version")?;
    version.query_row([], |_| Ok(()))
}

/// Sets the busy timeout. The method of rusqlite needs a function that older libraries of SQLite lack.
pub(crate) fn wait_for_locks(connection: &Connection, patience: Duration) -> rusqlite::Result<()> {
    let sql = format!("PRAGMA busy_timeout = {}", patience.as_millis());
    connection.query_row(&sql, [], |_| Ok(()))
}

pub(crate) fn is_locked(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy)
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

/// Runs something that takes a lock, and tries again in short intervals for this long. Rolls back the journal of a
/// writer that is gone.
pub(crate) fn retry<T>(
    connection: &Connection,
    patience: Duration,
    mut run: impl FnMut() -> rusqlite::Result<T>,
) -> rusqlite::Result<T> {
    wait_for_locks(connection, Duration::ZERO)?;
    let result = while_locked(patience, || match run() {
        Err(rusqlite::Error::SqliteFailure(error, _))
            if i32::from(error.extended_code) == ffi::SQLITE_READONLY_ROLLBACK =>
        {
            write(connection, Duration::ZERO, |_| ())?;
            run()
        }
        result => result,
    });
    wait_for_locks(connection, PATIENCE)?;
    result
}

/// Runs a statement that each poll needs, and compiles it only once.
pub(crate) fn run_cached(connection: &Connection, sql: &str) -> rusqlite::Result<()> {
    connection.prepare_cached(sql)?.execute([]).map(drop)
}

/// Begins a read transaction, and takes its snapshot.
pub(crate) fn begin_read(connection: &Connection) -> rusqlite::Result<()> {
    run_cached(connection, "BEGIN")?;
    retry(connection, PATIENCE, || touch(connection))
}

/// The state of the file at the start of a read. The read lock does not hold up a program that locks by directory.
pub(crate) struct Reading(Option<(u64, SystemTime)>);

impl Reading {
    /// Call it right after a read transaction has taken its lock.
    pub(crate) fn of(connection: &Connection) -> Self {
        let path = location(connection).filter(|_| !has_wal(connection));
        let file = path.and_then(|path| path.metadata().ok());
        Self(file.and_then(|it| Some((it.len(), it.modified().ok()?))))
    }

    /// Fails with `SQLITE_BUSY`, and ends the transaction, if it may have read pages that were not committed.
    pub(crate) fn check(&self, connection: &Connection) -> rusqlite::Result<()> {
        let Some(path) = location(connection).filter(|_| self.0.is_some()) else {
            return Ok(());
        };
        let checked = dot_lock::check(path).and_then(|()| match Self::of(connection).0 == self.0 {
            true => Ok(()),
            false => Err(dot_lock::failure(
                ffi::SQLITE_BUSY,
                "database is locked: it changed during a read",
            )),
        });
        if checked.is_err() {
            // SQLite would keep those pages, because a rollback does not count as a change of the file.
            roll_back(connection)?;
            connection.execute_batch("PRAGMA shrink_memory")?;
        }
        checked
    }
}

/// Ends the transaction of a connection, if it has one, without a change.
pub(crate) fn roll_back(connection: &Connection) -> rusqlite::Result<()> {
    if connection.is_autocommit() {
        return Ok(());
    }
    run_cached(connection, "ROLLBACK")
}

/// Runs this in a write transaction, which an error rolls back. `run` may get another connection: see [`write`].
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

/// The absolute path of a database, without links. `None` if it is not a file.
pub(crate) fn location(connection: &Connection) -> Option<&Path> {
    let path = connection.path();
    let path = path.filter(|path| !path.is_empty() && *path != ":memory:");
    path.map(Path::new)
}

/// Whether readers leave writers alone.
pub(crate) fn has_wal(connection: &Connection) -> bool {
    location(connection).is_some_and(|path| beside(path, "-wal").exists())
}

/// A file with the name of the database and this ending.
pub(crate) fn beside(database: &Path, ending: &str) -> PathBuf {
    let mut path = database.as_os_str().to_owned();
    path.push(ending);
    path.into()
}

/// Gives a file the mode and the owner of the database, as SQLite does for its journals, as far as this process may.
///
/// It opens neither: closing a descriptor would drop the locks that SQLite holds in this process.
#[cfg(unix)]
pub(crate) fn share_access(database: &Path, path: &Path) {
    use std::fs::{self, Permissions};
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};

    let (Ok(wanted), Ok(found)) = (fs::metadata(database), fs::symlink_metadata(path)) else {
        return;
    };
    if !found.is_file() || found.nlink() > 1 {
        return;
    }
    if found.mode() & 0o777 != wanted.mode() & 0o666 {
        _ = fs::set_permissions(path, Permissions::from_mode(wanted.mode() & 0o666));
    }
    // Only root may give a file away, but members of a group may hand it to that group.
    if found.gid() != wanted.gid() {
        _ = lchown(path, None, Some(wanted.gid()));
    }
    if found.uid() != wanted.uid() {
        _ = lchown(path, Some(wanted.uid()), None);
    }
}

/// Files inherit their access from the directory there.
#[cfg(not(unix))]
pub(crate) fn share_access(_: &Path, _: &Path) {}

/// What tells a file from another one that took its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Identity(u64, u64);

impl Identity {
    /// `None` if the file is gone, or if the system does not tell.
    #[cfg(unix)]
    pub(crate) fn of(path: &Path) -> Option<Self> {
        use std::os::unix::fs::MetadataExt as _;

        let file = std::fs::metadata(path).ok()?;
        Some(Self(file.dev(), file.ino()))
    }

    /// `None`: there, an open database cannot be replaced.
    #[cfg(not(unix))]
    pub(crate) fn of(_: &Path) -> Option<Self> {
        None
    }
}

/// Where a database is, and which file was there when it was opened.
#[derive(Debug)]
pub(crate) struct Place {
    /// The [`location`], and the path that the program gave: a link in it may be changed.
    paths: [PathBuf; 2],
    files: [Option<Identity>; 2],
}

impl Place {
    pub(crate) fn of(connection: &Connection, given: &Path) -> Self {
        let given = std::path::absolute(given).unwrap_or_else(|_| given.to_owned());
        let paths = [location(connection).unwrap_or(&given).to_owned(), given];
        let files = paths.each_ref().map(|path| Identity::of(path));
        Self { paths, files }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.paths[0]
    }

    pub(crate) fn is_replaced(&self) -> bool {
        self.files != self.paths.each_ref().map(|path| Identity::of(path))
    }
}

/// A lock beside the database that each follower shares. While somebody holds it, the epoch of the log stays,
/// so consumers can change between followers. The first follower after a time without one begins a new epoch,
/// because the file may have been replaced or have lost its last commits.
#[derive(Debug)]
pub(crate) struct Followers {
    path: PathBuf,
    file: File,
}

impl Followers {
    pub(crate) fn open(database: &Path) -> Result<Self, Error> {
        let path = beside(database, FOLLOWERS);
        let file = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&path);
        share_access(database, &path);
        match file {
            Ok(file) => Ok(Self { path, file }),
            Err(source) => Err(Error::File { path, source }),
        }
    }

    /// Whether nobody else follows the database. The caller holds its write lock until it has called
    /// [`join`](Self::join).
    pub(crate) fn is_alone(&self) -> Result<bool, Error> {
        match self.file.try_lock() {
            Ok(()) => Ok(true),
            Err(TryLockError::WouldBlock) => Ok(false),
            Err(TryLockError::Error(source)) => Err(self.error(source)),
        }
    }

    /// Follows the database until this is dropped.
    pub(crate) fn join(&self) -> Result<(), Error> {
        let shared = self.file.unlock().and_then(|()| self.file.lock_shared());
        shared.map_err(|source| self.error(source))
    }

    /// Removes the file of the lock.
    pub(crate) fn remove(self) -> Result<(), Error> {
        std::fs::remove_file(&self.path).map_err(|source| self.error(source))
    }

    fn error(&self, source: std::io::Error) -> Error {
        let path = self.path.clone();
        Error::File { path, source }
    }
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
        let slow_tries = FOR_READERS.as_millis() / ATTEMPT.1.as_millis();
        _ = writer.authorizer(Some(move |context: AuthContext<'_>| {
            tries += u128::from(matches!(context.action, AuthAction::Transaction { .. }));
            if tries > slow_tries {
                roll_back(&busy).unwrap();
            }
            Authorization::Allow
        }));
        let start = Instant::now();
        begin_write(&writer).unwrap();
        assert!(start.elapsed() < FOR_READERS, "{:?}", start.elapsed());
    }

    /// A database with a row, a connection of this crate, and one that locks by directory and does not wait.
    #[cfg(unix)]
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
    #[cfg(unix)]
    fn a_write_keeps_directory_lockers_out() {
        let (_folder, own, other) = with_dotfile_writer();
        let begin = || other.execute_batch("BEGIN IMMEDIATE");
        let refused = in_transaction(&own, |_| Ok(begin())).unwrap();
        assert!(is_locked(&refused.unwrap_err()));
        begin().unwrap();
    }

    #[test]
    #[cfg(unix)]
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
