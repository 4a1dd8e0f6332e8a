//! What followers do to the files of an application: its journal, its WAL and its locks.

#![cfg(unix)]

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use kvwatch::subscription::Positions as _;
use kvwatch::{Bookmark, EndReason, RecvTimeoutError, Selector, Watcher};
use kvwatch_sqlite::status::Status;
use kvwatch_sqlite::{Driver, Error, ReadOnly, Row, SqlitePositions, Watched};
use rusqlite::{Connection, OpenFlags};
use tempfile::TempDir;

const HANG: Duration = Duration::from_secs(60);
const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v)";
/// It overflows the cache, so the database has uncommitted pages and the journal looks like a killed writer's.
const SPILL: &str = "PRAGMA cache_size = 10; BEGIN; WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000) \
                     INSERT INTO t(v) SELECT zeroblob(500) FROM n";

struct Database {
    path: PathBuf,
    _directory: TempDir,
}

impl Database {
    fn empty() -> Self {
        let _directory = tempfile::tempdir().unwrap();
        let path = _directory.path().join("app.db");
        Self { path, _directory }
    }

    fn new(journal: &str) -> Self {
        let database = Self::empty();
        database.run(&format!("PRAGMA journal_mode = {journal}; {SCHEMA}"));
        database
    }

    fn beside(&self, ending: &str) -> PathBuf {
        self.path.with_file_name(format!("app.db{ending}"))
    }

    /// Runs statements, and returns their connection.
    fn run(&self, sql: &str) -> Connection {
        self.run_with("unix", sql)
    }

    /// The same as a program that locks by directory.
    fn run_dotfile(&self, sql: &str) -> Connection {
        self.run_with("unix-dotfile", sql)
    }

    fn run_with(&self, vfs: &str, sql: &str) -> Connection {
        let uri = format!("file:{}?vfs={vfs}", self.path.display());
        let connection = Connection::open_with_flags(uri, OpenFlags::default()).unwrap();
        connection.busy_timeout(HANG).unwrap();
        connection.execute_batch(sql).unwrap();
        connection
    }

    fn follow(&self) -> (Watcher, Driver) {
        let watched = Watched::open(&self.path).unwrap().table("t").unwrap();
        let (hub, driver) = watched.spawn().unwrap();
        (hub.watch(Selector::all()).unwrap(), driver)
    }

    fn count(&self) -> i64 {
        let connection = self.run("");
        let health = connection.query_row("PRAGMA integrity_check", [], |row| row.get(0));
        assert_eq!(health, Ok("ok".to_owned()));
        let count = connection.query_row("SELECT count(*) FROM t", [], |row| row.get(0));
        count.unwrap()
    }

    /// The rows in a plain copy of the file. `None` if the copy met a checkpoint.
    ///
    /// Another process copies, because closing the file here would drop the locks of this one.
    fn count_in_copy(&self) -> Option<i64> {
        let copy = Self::empty();
        let mut command = std::process::Command::new("cp");
        let status = command.args([&self.path, &copy.path]).status();
        assert!(status.unwrap().success());
        let count = |it: Connection| it.query_row("SELECT count(*) FROM t", [], |row| row.get(0));
        Connection::open(&copy.path).and_then(count).ok()
    }

    /// Leaves the files as a kill in the middle of a transaction does.
    fn kill_writer(&self) {
        let (journal, copy) = (self.beside("-journal"), Self::empty());
        let writer = self.run_dotfile(SPILL);
        let [content, undo] = [&self.path, &journal].map(|it| fs::read(it).unwrap());
        drop(writer);
        fs::write(&copy.path, undo).unwrap();
        fs::rename(&copy.path, journal).unwrap();
        let file = fs::File::options().write(true).open(&self.path);
        std::io::Write::write_all(&mut file.unwrap(), &content).unwrap();
    }
}

fn eventually(what: &str, mut is_true: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_true() {
        assert!(start.elapsed() < HANG, "not in time: {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

fn names_the_directory(error: &Error) -> bool {
    error.is_retryable() && error.to_string().contains("app.db.lock")
}

#[test]
fn starts_refuse_a_writer_that_locks_by_directory() {
    let database = Database::new("DELETE");
    let writer = database.run_dotfile(SPILL);
    let path = &database.path;
    thread::scope(|scope| {
        let starts = [
            scope.spawn(|| Status::read(path).map(drop)),
            scope.spawn(|| ReadOnly::open(path).map(drop)),
            scope.spawn(|| Watched::open(path)?.table("t")?.spawn().map(drop)),
            scope.spawn(|| Watched::open(path)?.remove()),
        ];
        for start in starts {
            let error = start.join().unwrap().unwrap_err();
            assert!(names_the_directory(&error), "{error}");
        }
    });
    writer.execute_batch("COMMIT").unwrap();
    assert_eq!(database.count(), 1000);
}

#[test]
fn starts_see_the_directory_beside_a_link() {
    let (database, link) = (Database::new("DELETE"), Database::empty());
    std::os::unix::fs::symlink(&database.path, &link.path).unwrap();
    let opened = Watched::open(&link.path).unwrap().table("t").unwrap();
    drop(opened.spawn().unwrap());
    fs::create_dir(link.beside(".lock")).unwrap();
    assert!(names_the_directory(&Watched::open(&link.path).unwrap_err()));
}

#[test]
fn open_connections_leave_a_live_journal_alone() {
    let database = Database::new("DELETE");
    let (mut watcher, driver) = database.follow();
    let opened = Watched::open(&database.path).unwrap();
    let writer = database.run_dotfile(SPILL);
    assert!(opened.table("t").unwrap_err().is_retryable());
    assert!(driver.watch_table::<Row>("t").is_err());
    eventually("the driver says why it waits", || {
        driver.error().is_some_and(|it| names_the_directory(&it))
    });
    writer.execute_batch("COMMIT").unwrap();
    assert_eq!(watcher.recv_batch_timeout(HANG).unwrap().len(), 1000);
    assert_eq!(database.count(), 1000);
}

#[test]
fn positions_leave_a_live_journal_alone() {
    let database = Database::new("DELETE");
    let mut positions = SqlitePositions::open(&database.path).unwrap();
    let (epoch, revision) = (1, 2);
    let position = Bookmark { epoch, revision };
    positions.store("worker", position).unwrap();
    let writer = database.run_dotfile(SPILL);
    let refused = SqlitePositions::open(&database.path).unwrap_err();
    assert!(refused.to_string().contains("app.db.lock"), "{refused}");
    thread::scope(|scope| {
        let load = scope.spawn(|| positions.load("worker"));
        assert!(SqlitePositions::open(&database.path).is_err());
        writer.execute_batch("COMMIT").unwrap();
        assert_eq!(load.join().unwrap(), Ok(Some(position)));
    });
    assert_eq!(database.count(), 1000);
}

#[test]
fn a_waiting_start_releases_the_directory() {
    let database = Database::new("DELETE");
    let ordinary = database.run("BEGIN IMMEDIATE");
    let watched = Watched::open(&database.path).unwrap().table("t").unwrap();
    let start = thread::spawn(|| watched.spawn().map(drop));
    let lock = database.beside(".lock");
    eventually("the start holds the directory", || lock.exists());
    eventually("the start releases it", || !lock.exists());
    assert!(!start.is_finished());
    drop(ordinary);
    start.join().unwrap().unwrap();
    assert!(!lock.exists());
}

#[test]
fn takes_over_the_directory_of_a_killed_start() {
    let database = Database::new("DELETE");
    let lock = database.beside(".lock");
    fs::DirBuilder::new().mode(0o555).create(&lock).unwrap();
    drop(database.follow());
    assert!(!lock.exists());
}

#[test]
fn leaves_a_plain_lock_file_alone() {
    let database = Database::new("DELETE");
    let lock = database.beside(".lock");
    fs::write(&lock, "4711").unwrap();
    drop(database.follow());
    assert_eq!(fs::read(lock).unwrap(), b"4711");
}

#[test]
fn rolls_back_once_the_writer_is_gone() {
    let database = Database::new("DELETE");
    let journal = database.beside("-journal");
    database.kill_writer();
    let (mut watcher, _driver) = database.follow();
    database.kill_writer();
    eventually("the follower rolls back", || !journal.exists());
    database.run("INSERT INTO t VALUES(7, 7)");
    assert_eq!(watcher.recv_timeout(HANG).unwrap().key(), "t/7");
    assert_eq!(database.count(), 1);
}

#[test]
fn keeps_the_journal_of_a_new_database() {
    let database = Database::empty();
    // Its lock is not seen at all, as if it had started right after a check.
    let _writer = database.run_with("unix-none", &format!("BEGIN; {SCHEMA}"));
    assert!(Status::read(&database.path).unwrap().tables.is_empty());
    assert!(database.beside("-journal").exists());
}

#[test]
fn keeps_the_wal_of_such_a_writer() {
    let database = Database::new("WAL");
    let write = "PRAGMA locking_mode = EXCLUSIVE; INSERT INTO t(v) VALUES(1)";
    let (_watcher, driver) = database.follow();
    let writer = database.run_dotfile(write);
    drop(driver);
    assert!(database.beside("-wal").exists());
    drop(writer);

    let (mut watcher, _driver) = database.follow();
    database.run("PRAGMA wal_checkpoint");
    database.run_dotfile(write);
    let reset = RecvTimeoutError::Closed(EndReason::SourceReset);
    assert_eq!(watcher.recv_timeout(HANG), Err(reset));
    assert_eq!(database.count(), 2);
}

#[test]
fn a_copy_is_whole_beside_a_follower() {
    for journal in ["WAL", "DELETE"] {
        let database = Database::new(journal);
        let _following = database.follow();
        let writer = database.run("PRAGMA journal_mode = WAL");
        let modified = || database.path.metadata().unwrap().modified().unwrap();
        let before = modified();
        writer.execute_batch("CREATE TABLE other(v)").unwrap();
        // It keeps the first checkpoint from copying the row.
        let reader = database.run("BEGIN; SELECT * FROM t");
        writer.execute_batch("INSERT INTO t VALUES(1, 1)").unwrap();
        eventually("a checkpoint", || modified() != before);
        reader.execute_batch("COMMIT").unwrap();
        drop((writer, reader));
        eventually("the row", || database.count_in_copy() == Some(1));
    }
}

#[test]
fn read_only_mode_lets_the_application_close_its_wal() {
    let database = Database::new("WAL");
    let watched = ReadOnly::open(&database.path).unwrap().table("t").unwrap();
    let (hub, _driver) = watched.spawn().unwrap();
    let mut watcher = hub.watch(Selector::all()).unwrap();
    database.run("INSERT INTO t VALUES(1, 1)");
    watcher.recv_timeout(HANG).unwrap();
    eventually("an exit between two reads", || {
        database.run("SELECT * FROM t");
        !database.beside("-wal").exists()
    });
    assert_eq!(database.count_in_copy(), Some(1));
}
