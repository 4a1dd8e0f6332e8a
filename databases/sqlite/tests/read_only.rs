//! The read-only mode, on real files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvwatch::{
    Builder, EndReason, Hub, PrevValue, RecvTimeoutError, Selector, WatchOptions, Watcher,
};
use kvwatch_sqlite::{Error, ReadOnly, ReadOnlyDriver, RowEvent, Watched};
use rusqlite::Connection;
use tempfile::TempDir;

const HANG: Duration = Duration::from_secs(60);
const JOURNALS: [&str; 2] = ["WAL", "DELETE"];

/// A database that nobody has open between writes. Its table `t` has the row `t/a`.
struct Database {
    path: PathBuf,
    directory: TempDir,
}

impl Database {
    fn new(journal: &str) -> Self {
        let directory = tempfile::tempdir().unwrap();
        // These characters mean something in a URI.
        let path = directory.path().join("my app 100%#é.db");
        let database = Self { path, directory };
        database.write(&format!(
            "PRAGMA journal_mode = {journal}; CREATE TABLE t(k TEXT PRIMARY KEY, v); INSERT INTO t VALUES('a', 1)"
        ));
        database
    }

    fn connect(&self) -> Connection {
        let connection = Connection::open(&self.path).unwrap();
        connection.busy_timeout(HANG).unwrap();
        connection
    }

    fn write(&self, sql: &str) {
        self.connect().execute_batch(sql).unwrap();
    }

    fn open(&self) -> ReadOnly {
        ReadOnly::open(&self.path).unwrap().table("T").unwrap()
    }

    fn watch(&self) -> (Watcher, ReadOnlyDriver) {
        let (hub, driver) = self.open().spawn().unwrap();
        (watch(&hub), driver)
    }

    fn files(&self) -> BTreeMap<PathBuf, Vec<u8>> {
        let paths = fs::read_dir(&self.directory)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        paths
            .map(|path| (path.clone(), fs::read(path).unwrap()))
            .collect()
    }
}

fn watch(hub: &Hub) -> Watcher {
    hub.watch_with(Selector::all(), WatchOptions::new().prev_value(true))
        .unwrap()
}

/// The next revision, as keys with their values.
fn next(watcher: &mut Watcher) -> Vec<String> {
    let batch = watcher.recv_batch_timeout(HANG).unwrap();
    assert_eq!(batch.first_revision(), batch.last_revision());
    let print = |event: kvwatch::EventRef<'_>| match event.value() {
        Some(value) => format!("{} {value}", event.key()),
        None => format!("{} deleted", event.key()),
    };
    batch.iter().map(print).collect()
}

fn wait_for_error(driver: &ReadOnlyDriver, is_wanted: impl Fn(&Error) -> bool) {
    let start = Instant::now();
    while !driver.error().is_some_and(|error| is_wanted(&error)) {
        assert!(start.elapsed() < HANG, "{:?}", driver.error());
        thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn publishes_the_difference_as_one_revision() {
    for journal in JOURNALS {
        let database = Database::new(journal);
        let writer = database.connect();
        writer
            .execute_batch("INSERT INTO t VALUES('same', 1), ('z', 1)")
            .unwrap();
        let (mut watcher, _driver) = database.watch();
        let changes = "BEGIN; UPDATE t SET v = 2 WHERE k = 'a'; INSERT INTO t VALUES('b', 3), ('brief', 4); \
                       DELETE FROM t WHERE k IN ('z', 'brief'); COMMIT";
        writer.execute_batch(changes).unwrap();
        let value = |row: &'static str| PrevValue::Value(Bytes::from(row));
        let wanted = [
            ("t/z", value(r#"{"k":"z","v":1}"#)),
            ("t/a", value(r#"{"k":"a","v":1}"#)),
            ("t/b", PrevValue::Absent),
        ];
        for (key, previous) in wanted {
            let event = watcher.recv_timeout(HANG).unwrap();
            assert_eq!(
                (
                    event.revision(),
                    event.key_bytes(),
                    event.prev_value_bytes()
                ),
                (1, key.into(), previous)
            );
        }
        writer.execute_batch("DELETE FROM t WHERE k = 'b'").unwrap();
        assert_eq!(next(&mut watcher), ["t/b deleted"]);
    }
}

#[test]
fn mirrors_what_the_trigger_mode_mirrors() {
    let database = Database::new("WAL");
    database.write("INSERT INTO t VALUES(NULL, x'00ff'), (NULL, 9e999), ('7', 1.0), ('a,b', CAST(x'ff' AS TEXT))");
    let (_hub, read_only) = database.open().spawn().unwrap();
    let (_hub, triggers) = Watched::open(&database.path)
        .unwrap()
        .table("t")
        .unwrap()
        .spawn()
        .unwrap();
    let mirrors = [
        read_only.mirror(Selector::all()),
        triggers.mirror(Selector::all()),
    ];
    let [found, wanted] = mirrors.map(|mirror| {
        let (mirror, mut mirroring) = mirror.unwrap();
        mirroring.step().unwrap();
        let view = mirror.view().unwrap();
        view.iter()
            .map(|(key, row)| (key.clone(), row.clone()))
            .collect::<Vec<_>>()
    });
    assert_eq!((found.len(), found), (5, wanted));
}

#[test]
fn delivers_typed_rows_of_one_table() {
    #[derive(Debug, PartialEq, serde::Deserialize)]
    struct Flag {
        on: bool,
        data: Vec<u8>,
    }
    let database = Database::new("WAL");
    database.write("CREATE TABLE flags(k INTEGER PRIMARY KEY, [on], data); INSERT INTO flags VALUES(1, false, x'ff')");
    let (_hub, driver) = database.open().table("flags").unwrap().spawn().unwrap();
    assert!(matches!(
        driver.watch_table::<Flag>("other"),
        Err(Error::NoSuchTable { .. })
    ));
    let mut flags = driver.watch_table::<Flag>("FLAGS").unwrap();
    let key = kvwatch_sqlite::RowKey::new("flags").column(1);
    let flag = |on| Flag {
        on,
        data: vec![255],
    };
    assert_eq!(
        flags.recv().unwrap(),
        RowEvent::State(vec![(key.clone(), flag(false))])
    );
    database.write("UPDATE flags SET [on] = true");
    assert_eq!(flags.recv().unwrap(), RowEvent::Put(key, flag(true)));
}

#[test]
fn keys_other_tables_by_their_rowid() {
    let database = Database::new("WAL");
    database.write("CREATE TABLE Notes(rowid, text); INSERT INTO notes VALUES('a', 1), ('a', 1)");
    let (hub, _driver) = database.open().table("notes").unwrap().spawn().unwrap();
    let mut watcher = watch(&hub);
    database.write("UPDATE notes SET text = 2 WHERE oid = 2");
    assert_eq!(next(&mut watcher), [r#"Notes/2 {"rowid":"a","text":2}"#]);
    database.write("DELETE FROM notes WHERE oid = 1");
    assert_eq!(next(&mut watcher), ["Notes/1 deleted"]);
}

#[test]
fn changes_and_creates_no_file() {
    for journal in JOURNALS {
        let database = Database::new(journal);
        let before = database.files();
        let (watcher, driver) = database.watch();
        drop((watcher, driver));
        assert_eq!(database.files(), before, "{journal}");
    }
}

/// Permissions do not bind root, for whom the test above shows that nothing is written.
#[test]
#[cfg(unix)]
fn reads_from_a_read_only_directory() {
    use std::os::unix::fs::PermissionsExt as _;

    let set_mode =
        |path: &Path, mode| fs::set_permissions(path, fs::Permissions::from_mode(mode)).unwrap();
    for journal in JOURNALS {
        let database = Database::new(journal);
        set_mode(&database.path, 0o444);
        set_mode(database.directory.path(), 0o555);
        let (_hub, driver) = database.open().spawn().unwrap();
        let rows = driver
            .watch_table::<kvwatch_sqlite::Row>("t")
            .unwrap()
            .recv()
            .unwrap();
        assert!(matches!(rows, RowEvent::State(rows) if rows.len() == 1));
        set_mode(database.directory.path(), 0o755);
    }
}

#[test]
fn follows_migrations() {
    let database = Database::new("WAL");
    let (mut watcher, _driver) = database.watch();
    let migrations = [
        (
            "ALTER TABLE t ADD COLUMN w DEFAULT 2",
            r#"t/a {"k":"a","v":1,"w":2}"#,
        ),
        ("ALTER TABLE t DROP COLUMN v", r#"t/a {"k":"a","w":2}"#),
        (
            "PRAGMA journal_mode = DELETE; VACUUM; DELETE FROM t",
            "t/a deleted",
        ),
        (
            "BEGIN; DROP TABLE t; CREATE TABLE t(id INTEGER PRIMARY KEY); INSERT INTO t VALUES(7); COMMIT",
            r#"t/7 {"id":7}"#,
        ),
    ];
    for (migration, event) in migrations {
        database.write(migration);
        assert_eq!(next(&mut watcher), [event]);
    }
}

#[test]
fn follows_a_replaced_file() {
    for journal in JOURNALS {
        let (database, backup) = (Database::new(journal), Database::new(journal));
        let (mut watcher, driver) = database.watch();
        backup.write("UPDATE t SET v = 2");
        fs::rename(&backup.path, &database.path).unwrap();
        assert_eq!(next(&mut watcher), [r#"t/a {"k":"a","v":2}"#]);

        // Neither a missing file, nor an empty or a damaged one, is a state.
        fs::rename(&database.path, &backup.path).unwrap();
        wait_for_error(&driver, |error| matches!(error, Error::File { .. }));
        fs::write(&database.path, "").unwrap();
        wait_for_error(&driver, |error| error.to_string().contains("is empty"));
        fs::write(&database.path, [7; 4096]).unwrap();
        wait_for_error(&driver, |error| matches!(error, Error::Sqlite { .. }));
        backup.write("UPDATE t SET v = 3");
        fs::rename(&backup.path, &database.path).unwrap();
        assert_eq!(next(&mut watcher), [r#"t/a {"k":"a","v":3}"#]);
    }
}

#[test]
fn copying_over_the_file_deletes_no_rows() {
    for journal in JOURNALS {
        let database = Database::new(journal);
        let (content, pause) = (fs::read(&database.path).unwrap(), Duration::from_millis(1));
        let (hub, _driver) = database.open().poll_interval(pause).spawn().unwrap();
        let mut watcher = watch(&hub);
        for _ in 0..300 {
            for written in [&[][..], &content] {
                fs::write(&database.path, written).unwrap();
                thread::sleep(pause);
            }
        }
        let changed = Database::new(journal);
        changed.write("UPDATE t SET v = 2");
        fs::rename(&changed.path, &database.path).unwrap();
        assert_eq!(next(&mut watcher), [r#"t/a {"k":"a","v":2}"#]);
    }
}

#[test]
#[cfg(unix)]
fn follows_a_symbolic_link_that_moves() {
    let (first, second) = (Database::new("WAL"), Database::new("WAL"));
    let [link, moved] = ["link", "moved"].map(|name| first.directory.path().join(name));
    std::os::unix::fs::symlink(&first.path, &link).unwrap();
    let (hub, _driver) = ReadOnly::open(&link)
        .unwrap()
        .table("t")
        .unwrap()
        .spawn()
        .unwrap();
    let mut watcher = watch(&hub);
    // The commit stays in the WAL beside the target.
    let writer = second.connect();
    writer.execute_batch("UPDATE t SET v = 2").unwrap();
    std::os::unix::fs::symlink(&second.path, &moved).unwrap();
    fs::rename(moved, link).unwrap();
    assert_eq!(next(&mut watcher), [r#"t/a {"k":"a","v":2}"#]);
}

#[test]
fn waits_for_an_exclusive_lock() {
    let start = Instant::now();
    let database = Database::new("DELETE");
    let (mut watcher, driver) = database.watch();
    let writer = database.connect();
    writer
        .execute_batch("PRAGMA locking_mode = EXCLUSIVE; UPDATE t SET v = 2")
        .unwrap();
    wait_for_error(&driver, |error| error.to_string().contains("locked"));
    let held = start.elapsed();
    assert!(held >= Duration::from_secs(5), "failed after {held:?}");
    drop(writer);
    assert_eq!(next(&mut watcher), [r#"t/a {"k":"a","v":2}"#]);
}

#[test]
#[cfg(unix)]
fn drivers_leave_their_process_its_locks() {
    for journal in JOURNALS {
        let database = Database::new(journal);
        // Only another process notices a dropped lock.
        let is_locked = || {
            let program =
                "import sqlite3, sys; sqlite3.connect(sys.argv[1], 0).execute('BEGIN IMMEDIATE')";
            let mut python = std::process::Command::new("python3");
            let output = python
                .args(["-c", program])
                .arg(&database.path)
                .output()
                .unwrap();
            String::from_utf8_lossy(&output.stderr).contains("is locked")
        };
        let writer = database.connect();
        writer.execute_batch("BEGIN IMMEDIATE").unwrap();
        assert!(database.open().max_bytes(1).spawn().is_err());
        for driver in [database.watch(), database.watch()] {
            assert!(is_locked());
            drop(driver);
        }
        assert!(is_locked());
        drop(writer);
        assert!(!is_locked());
    }
}

#[test]
fn names_the_remedy_for_a_killed_writer() {
    let killed = Database::new("DELETE");
    let writer = killed.connect();
    writer.execute_batch("BEGIN; UPDATE t SET v = 2").unwrap();
    writer.cache_flush().unwrap();
    let database = Database::new("DELETE");
    let (mut watcher, driver) = database.watch();
    let journal = |database: &Database| database.path.with_extension("db-journal");
    fs::copy(journal(&killed), journal(&database)).unwrap();
    fs::copy(&killed.path, &database.path).unwrap();
    wait_for_error(&driver, |error| matches!(error, Error::Sqlite { .. }));
    let message = driver.error().unwrap().to_string();
    assert!(message.contains("once with write access"), "{message}");
    database.write("UPDATE t SET v = 3");
    assert_eq!(next(&mut watcher), [r#"t/a {"k":"a","v":3}"#]);
}

#[test]
fn never_shows_half_a_transaction() {
    let dotfile = cfg!(unix).then_some(("DELETE", "?vfs=unix-dotfile"));
    for (journal, vfs) in JOURNALS.map(|it| (it, "")).into_iter().chain(dotfile) {
        let database = Database::new(journal);
        let fill = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 199) \
                    INSERT INTO t SELECT printf('%0200d', i), 1 FROM n";
        database.write(fill);
        let (hub, _driver) = database
            .open()
            .poll_interval(Duration::ZERO)
            .spawn()
            .unwrap();
        let mut watcher = watch(&hub);
        thread::scope(|scope| {
            let path = database.path.to_str().unwrap();
            let uri = format!("file:{}{vfs}", path.replace('%', "%25").replace('#', "%23"));
            let update = move || {
                let writer = Connection::open(&uri).unwrap();
                writer.busy_timeout(HANG).unwrap();
                let sql = "PRAGMA synchronous = OFF; UPDATE t SET v = v + 1";
                writer.execute_batch(sql).unwrap();
            };
            scope.spawn(move || (0..99).for_each(|_| update()));
            let mut values = BTreeMap::new();
            loop {
                let event = watcher.recv_timeout(HANG).unwrap();
                let row = kvwatch_sqlite::Row::parse(event.value().unwrap()).unwrap();
                let value: i64 = row.get("v").unwrap();
                let (first, count) = values.entry(event.revision()).or_insert((value, 0));
                *count += 1;
                assert_eq!(*first, value);
                if (value, *count) == (100, 200) {
                    break;
                }
            }
            assert!(values.values().all(|(_, count)| *count == 200));
        });
    }
}

#[test]
fn refuses_tables_above_the_limit() {
    let database = Database::new("WAL");
    let refused = database.open().max_bytes(100).spawn().unwrap_err();
    assert!(matches!(&refused, Error::TooLarge { table, limit: 100 } if table == "t"));

    let (hub, driver) = database.open().max_bytes(1_000).spawn().unwrap();
    let mut watcher = watch(&hub);
    database.write("UPDATE t SET v = zeroblob(1000)");
    assert_eq!(
        watcher.recv_timeout(HANG),
        Err(RecvTimeoutError::Closed(EndReason::SourceReset))
    );
    assert!(matches!(*driver.error().unwrap(), Error::TooLarge { .. }));
}

#[test]
fn refuses_bookmarks_of_an_earlier_run() {
    let database = Database::new("WAL");
    let start = || {
        database
            .open()
            .engine(Builder::new().epoch(1))
            .spawn()
            .unwrap()
    };
    let earlier = start().0.bookmark();
    database.write("UPDATE t SET v = 2");
    let (hub, _driver) = start();
    assert!(
        hub.watch_with("t/a", WatchOptions::new().after(earlier))
            .is_err()
    );
}

#[test]
fn names_what_it_cannot_watch() {
    let database = Database::new("WAL");
    database.write("CREATE TABLE keyless(rowid, _rowid_, oid)");
    let open = |path: &Path| ReadOnly::open(path);
    assert!(matches!(open(":memory:".as_ref()), Err(Error::NotAFile)));
    assert!(matches!(
        open(&database.path.with_extension("no")),
        Err(Error::File { .. })
    ));
    assert!(matches!(
        open(database.directory.path()),
        Err(Error::Sqlite { .. })
    ));
    assert!(matches!(
        open(&database.path).unwrap().spawn(),
        Err(Error::NothingWatched)
    ));
    assert!(matches!(
        database.open().table("no"),
        Err(Error::NoSuchTable { .. })
    ));
    assert!(matches!(
        database.open().table("keyless"),
        Err(Error::NoPrimaryKey { .. })
    ));
}

#[test]
fn reads_more_columns_than_the_log_takes() {
    let database = Database::new("WAL");
    let columns = String::from_iter((1..1_200).map(|nth| format!(", c{nth}")));
    database.write(&format!(
        "DROP TABLE t; CREATE TABLE t(id INTEGER PRIMARY KEY{columns})"
    ));
    let (mut watcher, _driver) = database.watch();
    database.write("INSERT INTO t(id, c1199) VALUES(7, 'last')");
    let row = next(&mut watcher).remove(0);
    assert!(
        row.starts_with("t/7 ") && row.ends_with(r#""c1199":"last"}"#),
        "{row}"
    );
}

#[test]
fn checks_each_of_many_names() {
    let database = Database::new("WAL");
    database.write("CREATE VIEW v AS SELECT 1; CREATE TABLE keyless(rowid, _rowid_, oid)");
    database.write(&String::from_iter(
        (0..8).map(|nth| format!("CREATE TABLE t{nth}(v);")),
    ));
    let many = || {
        (0..8).fold(database.open(), |opened, nth| {
            opened.table(&format!("T{nth}")).unwrap()
        })
    };
    assert!(matches!(many().table("v"), Err(Error::NotATable { .. })));
    assert!(matches!(
        many().table("keyless"),
        Err(Error::NoPrimaryKey { .. })
    ));
    let opened = many();
    database.write("CREATE TABLE late(v)");
    let (hub, _driver) = opened.table("late").unwrap().spawn().unwrap();
    let mut watcher = watch(&hub);
    database.write("BEGIN; INSERT INTO t7 VALUES(7); INSERT INTO late VALUES(8); COMMIT");
    assert_eq!(next(&mut watcher), [r#"late/1 {"v":8}"#, r#"t7/1 {"v":7}"#]);
}
