//! What the `kvwatch` command learns about a database.

use kvwatch_sqlite::Retention;
use kvwatch_sqlite::status::Status;

use super::*;

const SCHEMA: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); CREATE UNIQUE INDEX i ON t(v); \
                      CREATE TABLE u(id INTEGER PRIMARY KEY)";

fn outdated(database: &Database) -> Vec<String> {
    let watched = Status::read(&database.path).unwrap().watched.into_iter();
    watched
        .filter(|it| it.is_outdated)
        .map(|it| it.name)
        .collect()
}

#[test]
fn names_the_tables_with_outdated_triggers() {
    for migration in [
        "DROP INDEX i",
        "CREATE UNIQUE INDEX j ON t(v, id)",
        "ALTER TABLE t ADD COLUMN added",
        "CREATE TRIGGER later AFTER INSERT ON t BEGIN SELECT 1; END",
        "DROP TABLE kvwatch_spare_t",
    ] {
        let database = Database::new(SCHEMA);
        drop(database.watch(&["t", "u"]));
        database.connect().execute_batch(migration).unwrap();
        assert_eq!(outdated(&database), ["t"], "{migration}");
        drop(database.watch(&[]));
        assert_eq!(outdated(&database), [""; 0], "{migration}");
    }
}

#[test]
fn source_is_stale_until_the_repair() {
    let database = Database::new(SCHEMA);
    let (_hub, driver) = database.watch(&["t"]);
    let suspended = driver.suspend(2 * HANG).unwrap();
    let status = || driver.source().status().to_string();
    eventually("stale", || status().starts_with("stale: the triggers"));
    assert!(driver.error().is_none());
    suspended.resume().unwrap();
    eventually("live", || status() == "live");
}

#[test]
fn endless_migrations_do_not_prevent_the_repair() {
    for damage in ["ALTER TABLE t ADD COLUMN added", "DROP TABLE kvwatch_notes"] {
        let database = Database::new(SCHEMA);
        let writer = database.connect();
        let settings = "PRAGMA journal_mode = WAL; PRAGMA synchronous = OFF";
        writer.execute_batch(settings).unwrap();
        let watched = database.open().repair_delay(Duration::from_millis(50));
        let (hub, _driver) = watched.table("t").unwrap().spawn().unwrap();
        let (mut watcher, reader) = (hub.watch(Selector::all()).unwrap(), database.connect());
        reader.execute_batch("BEGIN; SELECT * FROM t").unwrap();
        writer.execute_batch(damage).unwrap();
        eventually("the lag of the repair", || {
            let stage = "BEGIN IMMEDIATE; CREATE TABLE stage(x); DROP TABLE stage; COMMIT";
            writer.execute_batch(stage).unwrap();
            let received = watcher.recv_timeout(Duration::from_millis(1));
            matches!(received, Err(RecvTimeoutError::Lagged(_)))
        });
    }
}

#[test]
fn measures_the_log_after_trims() {
    let (database, retention) = (Database::new(SCHEMA), Retention::new().bytes(1 << 18));
    drop(
        database
            .open()
            .table("t")
            .unwrap()
            .retention(retention)
            .spawn()
            .unwrap(),
    );
    let writer = database.connect();
    for sql in [
        "INSERT INTO t VALUES(0, 0)",
        &fill("t", 5_001, "n, randomblob(100)"),
        "DELETE FROM kvwatch_log WHERE seq < 4003",
    ] {
        writer.execute_batch(sql).unwrap();
        let kept =
            "FROM kvwatch_log WHERE seq > (SELECT value FROM kvwatch_state WHERE name = 'floor')";
        let sum = |what| number(&writer, &format!("SELECT sum({what}) {kept}")).unsigned_abs();
        let status = Status::read(&database.path).unwrap();
        assert_eq!(
            (status.log_size, status.retention),
            (Some((sum("1"), sum("size"))), retention)
        );
        assert!(sum("size") < (1 << 18) * 17 / 16);
    }
}
