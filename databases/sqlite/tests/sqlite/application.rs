//! What worked without a follower works with it.

use std::fs;

use kvwatch::{EndReason, Subscription, WatchOptions};
use kvwatch_sqlite::{Retention, SqlitePositions, table};
use rusqlite::StatementStatus;
use rusqlite::functions::FunctionFlags;

use super::*;

const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 0)";
const UPDATE: &str = "UPDATE t SET v = v + 1";

#[test]
fn a_waiting_start_keeps_no_reader_out() {
    let database = Database::new(SCHEMA);
    let (report, reader) = (
        database.connect(),
        Connection::open(&database.path).unwrap(),
    );
    report
        .pragma_update(None, "journal_mode", "DELETE")
        .unwrap();
    report.execute_batch("BEGIN; SELECT * FROM t").unwrap();
    let watched = database.open().table("t").unwrap();
    let start = thread::spawn(|| watched.spawn().map(drop));
    // A start opens this file just before it asks for the lock.
    let ends = database.path.with_extension("db-kvwatch-ends");
    eventually("the start has begun", || ends.exists());
    for _ in 0..20 {
        thread::sleep(Duration::from_millis(10));
        assert_eq!(number(&reader, "SELECT count(*) FROM t"), 1);
    }
    report.execute_batch("COMMIT").unwrap();
    start.join().unwrap().unwrap();
}

#[test]
fn followers_and_acknowledgements_never_write() {
    let database = Database::new(SCHEMA);
    let watched = database.open().table("t").unwrap();
    let (hub, driver) = watched
        .retention(Retention::new().events(64))
        .spawn()
        .unwrap();
    let writer = database.connect();
    let positions = SqlitePositions::open(&database.path).unwrap();
    let mut worker =
        Subscription::open(&hub, "worker", table("t"), WatchOptions::new(), positions).unwrap();
    let version = number(&writer, "PRAGMA data_version");
    for _ in 0..200 {
        writer.execute(UPDATE, []).unwrap();
        worker.recv_timeout(HANG).unwrap();
        worker.ack().unwrap();
    }
    drop(driver);
    // SQLite changes it with each commit of another connection.
    assert_eq!(number(&writer, "PRAGMA data_version"), version);
}

#[test]
fn repairs_wait_for_open_transactions() {
    for journal in ["WAL", "DELETE"] {
        let database = Database::new(SCHEMA);
        let writer = database.connect();
        let journal = format!("PRAGMA journal_mode = {journal}");
        writer.execute_batch(&journal).unwrap();
        let watched = database.open().table("t").unwrap();
        let (hub, driver) = watched
            .repair_delay(Duration::from_millis(300))
            .spawn()
            .unwrap();
        let mut watcher = hub.watch(table("t")).unwrap();
        // On a busy machine, the repair may come between the two transactions.
        for round in 0.. {
            let migrate = format!("BEGIN IMMEDIATE; ALTER TABLE t ADD x{round}; {UPDATE}");
            writer.execute_batch(&migrate).unwrap();
            let migrated = number(&writer, "PRAGMA schema_version");
            writer
                .execute_batch("COMMIT; BEGIN; SELECT * FROM t")
                .unwrap();
            if number(&writer, "PRAGMA schema_version") == migrated {
                break;
            }
            writer.execute_batch("COMMIT").unwrap();
            assert_lag(&mut watcher);
        }
        driver.notify();
        eventually("the repair is due", || !driver.source().status().is_live());
        // The delay passes, and the lag of the repair does not come.
        let early = watcher.recv_timeout(Duration::from_millis(700));
        assert_eq!(early, Err(RecvTimeoutError::Timeout));
        // Each check for readers holds the write lock briefly, and SQLite does not wait within a read transaction.
        // With a WAL, this write could never succeed after a repair.
        eventually("the lock is free", || writer.execute(UPDATE, []).is_ok());
        writer.execute_batch("COMMIT").unwrap();
        assert_lag(&mut watcher);
    }
}

/// With a rollback journal, a commit that waits for one reader shuts all new readers out.
#[test]
fn overdue_repairs_keep_no_reader_out() {
    let database = Database::new(SCHEMA);
    let (writer, reader) = (database.connect(), database.connect());
    writer
        .execute_batch("PRAGMA journal_mode = DELETE")
        .unwrap();
    reader.busy_timeout(Duration::from_secs(10)).unwrap();
    let (hub, _driver) = database.watch(&["t"]);
    let mut watcher = hub.watch(table("t")).unwrap();
    let migrate = "ALTER TABLE t ADD COLUMN x; BEGIN; SELECT * FROM t";
    writer.execute_batch(migrate).unwrap();
    let start = Instant::now();
    while start.elapsed() < Duration::from_millis(500) {
        assert_eq!(number(&reader, "SELECT count(*) FROM t"), 1);
        thread::sleep(Duration::from_millis(10));
    }
    writer.execute_batch("COMMIT").unwrap();
    assert_lag(&mut watcher);
}

/// Removes the tables of the crate in the ways of migration tools and test fixtures.
fn damages(writer: &Connection) -> [String; 4] {
    [
        for_each_own(writer, "table", "'DROP TABLE ' || name"),
        for_each_own(writer, "table", "'DELETE FROM ' || name"),
        "DROP TABLE kvwatch_notes;".to_owned(),
        "DELETE FROM kvwatch_shapes;".to_owned(),
    ]
}

#[test]
fn a_follower_repairs_dropped_and_emptied_tables() {
    let database = Database::new(SCHEMA);
    let mut mirrored = Mirrored::new(&database, &["t"]);
    let writer = database.connect();
    for damage in damages(&writer) {
        mirrored.check("t", &["id"], "a repair");
        let damage = format!("BEGIN IMMEDIATE; {UPDATE}; {damage} COMMIT");
        writer.execute_batch(&damage).unwrap();
        let is_rebuilt = "SELECT 1 FROM kvwatch_shapes, kvwatch_log WHERE tag = 0 AND NOT EXISTS \
                          (SELECT 1 FROM kvwatch_log WHERE tag <> 0 UNION SELECT 1 FROM kvwatch_notes)";
        eventually("the log is back", || {
            writer.query_row(is_rebuilt, [], |_| Ok(())).is_ok()
        });
        writer.execute(UPDATE, []).unwrap();
        mirrored.check("t", &["id"], &damage);
    }
}

#[test]
fn a_start_repairs_dropped_and_emptied_tables() {
    let database = Database::new(SCHEMA);
    let mut before = database.watch(&["t"]).0.bookmark();
    let writer = database.connect();
    for damage in damages(&writer) {
        writer
            .execute_batch(&format!("{UPDATE}; {damage}"))
            .unwrap();
        let (hub, _driver) = database.watch(&[]);
        let refused = hub.watch_with(table("t"), WatchOptions::new().after(before));
        assert!(refused.is_err(), "{damage}");
        let mut watcher = hub.watch(table("t")).unwrap();
        // A missing table in a trigger does not make SQLite load the schema again, but any read does.
        number(&writer, "SELECT count(*) FROM t");
        writer.execute(UPDATE, []).unwrap();
        before = watcher.recv_timeout(HANG).unwrap().transaction_bookmark();
    }
}

#[test]
fn no_kind_of_index_makes_writes_scan() {
    for index in [
        "(email) WHERE deleted IS NULL",
        "(email COLLATE NOCASE DESC) WHERE t.deleted IS NULL OR deleted > 5",
        "(lower(email) /* it's, ) */ -- why\n) WHERE deleted IS NULL",
        "(json_extract(iif(deleted, '{', json_quote(email)), '$')) WHERE deleted IS NULL",
        "(CAST(email AS TEXT) COLLATE NOCASE, deleted)",
        "(g)",
    ] {
        let database = Database::new(&format!(
            "CREATE TABLE t(id TEXT, email TEXT, deleted, g AS (email || '!'), PRIMARY KEY(id COLLATE NOCASE)); \
             CREATE UNIQUE INDEX i ON t{index}; {}",
            fill("t", 1_000, "n, 'm' || n, NULL")
        ));
        let mut mirrored = Mirrored::new(&database, &["t"]);
        mirrored.check("t", &["id"], "the start");
        let writer = database.connect();
        for sql in [
            "INSERT INTO t VALUES('new', 'new', NULL)",
            "INSERT INTO t VALUES('old', 'old', 1)",
            "REPLACE INTO t VALUES('other', 'm5', NULL)",
            "UPDATE OR REPLACE t SET email = 'm6', id = 'moved' WHERE rowid = 7",
            "DELETE FROM t WHERE rowid = 8",
        ] {
            let mut statement = writer.prepare(sql).unwrap();
            statement.execute([]).unwrap();
            let steps = statement.get_status(StatementStatus::VmStep);
            assert!(steps < 2_000, "{steps} steps with {index}: {sql}");
        }
        mirrored.check("t", &["id"], index);
    }
}

#[test]
fn other_writers_need_no_functions_of_the_application() {
    let database = Database::new("CREATE TABLE t(id INTEGER PRIMARY KEY, name, v)");
    let application = database.connect();
    let flags = FunctionFlags::SQLITE_DETERMINISTIC;
    application
        .create_scalar_function("fold", 1, flags, |call| {
            Ok(call.get::<String>(0)?.to_lowercase())
        })
        .unwrap();
    let index = "CREATE UNIQUE INDEX i ON t(fold(name)); INSERT INTO t VALUES(1, 'Ann', 0)";
    application.execute_batch(index).unwrap();
    let mut mirrored = Mirrored::new(&database, &["t"]);
    mirrored.check("t", &["id"], "the start");
    database.connect().execute(UPDATE, []).unwrap();
    let replace = "REPLACE INTO t VALUES(2, 'ANN', 0)";
    application.execute(replace, []).unwrap();
    mirrored.check("t", &["id"], replace);
}

#[test]
fn a_moved_backup_stays_whole() {
    let database = Database::new(SCHEMA);
    let (hub, _driver) = database.watch(&["t"]);
    let (writer, mut watcher) = (database.connect(), hub.watch(table("t")).unwrap());
    let backup = database.path.with_extension("backup");
    writer
        .execute("VACUUM INTO ?1", [backup.to_str().unwrap()])
        .unwrap();
    let later = fill("t", 500, "n + 1, zeroblob(100)");
    writer.execute_batch(&later).unwrap();
    drop(writer);
    watcher.recv_batch_timeout(HANG).unwrap();
    fs::rename(backup, &database.path).unwrap();
    let reset = Err(RecvTimeoutError::Closed(EndReason::SourceReset));
    assert_eq!(watcher.recv_timeout(HANG), reset);
    let restored = database.connect();
    let is_whole = "SELECT integrity_check = 'ok' FROM pragma_integrity_check";
    assert_eq!(number(&restored, is_whole), 1);
    assert_eq!(number(&restored, "SELECT count(*) FROM t"), 1);
}

#[cfg(unix)]
#[test]
fn side_files_get_the_access_of_the_database() {
    use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};

    for mode in [0o600, 0o666] {
        let database = Database::new(SCHEMA);
        fs::set_permissions(&database.path, fs::Permissions::from_mode(mode)).unwrap();
        // Only root may do that.
        _ = chown(&database.path, Some(4_242), Some(4_242));
        let _followed = database.watch(&["t"]);
        let access = |file: fs::Metadata| (file.mode(), file.uid(), file.gid());
        let wanted = access(fs::metadata(&database.path).unwrap());
        for file in fs::read_dir(database.path.parent().unwrap()).unwrap() {
            let file = file.unwrap();
            assert_eq!(access(file.metadata().unwrap()), wanted, "{file:?}");
        }
    }
}
