//! Repairs beside readers in other processes. Once the whole WAL is in the database, new readers hold read lock 0, which no
//! checkpoint reports.

use super::*;

const TABLE: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 1)";
const DELAY: Duration = Duration::from_secs(1);

pub(super) fn play(role: &str, path: &str) {
    let connection = Connection::open(path).unwrap();
    let execute = |sql| connection.execute_batch(sql).unwrap();
    connection.busy_timeout(HANG).unwrap();
    match role {
        "readers::backfill" => {
            execute("ALTER TABLE t ADD x");
            // SQLite does this by itself after a step that has written 4 MB.
            execute("PRAGMA wal_checkpoint(FULL)");
            execute("BEGIN; SELECT * FROM t");
            thread::sleep(2 * DELAY);
            execute("UPDATE t SET x = 1; COMMIT");
        }
        "readers::overlap" => loop {
            execute("BEGIN; SELECT * FROM t");
            thread::sleep(Duration::from_millis(50));
            execute("COMMIT");
        },
        "readers::locked_out" => {
            connection.busy_timeout(Duration::ZERO).unwrap();
            connection.execute_batch("BEGIN IMMEDIATE").unwrap_err();
        }
        role => panic!("no role is called {role}"),
    }
}

fn follow_with_delay(database: &Database, delay: Duration) -> (Watcher, Driver) {
    let watched = database.open().table("t").unwrap();
    let (hub, driver) = watched.repair_delay(delay).spawn().unwrap();
    (hub.watch(Selector::prefix("t/")).unwrap(), driver)
}

#[test]
fn repair_waits_for_reader_after_a_checkpoint() {
    let database = Database::new(TABLE);
    let (mut watcher, _driver) = follow_with_delay(&database, DELAY);
    Process::test("readers::backfill", &database.path).finish();
    assert_lag(&mut watcher);
}

#[test]
fn overlapping_readers_postpone_a_repair_only_briefly() {
    let database = Database::new(TABLE);
    // A repair that waits 60 times as long, as for one reader, comes too late.
    let (mut watcher, _driver) = follow_with_delay(&database, HANG / 50);
    let _readers = [(); 4].map(|()| Process::test("readers::overlap", &database.path));
    let migrate = "ALTER TABLE t ADD x; PRAGMA wal_checkpoint(FULL)";
    database.connect().execute_batch(migrate).unwrap();
    assert_lag(&mut watcher);
}

/// Closing any descriptor of `-shm` would release all locks of this process on it.
#[test]
fn check_for_readers_keeps_the_applications_locks() {
    let database = Database::new(TABLE);
    let (_watcher, driver) = follow_with_delay(&database, DELAY);
    let writer = database.connect();
    let migrate = "ALTER TABLE t ADD x; BEGIN IMMEDIATE";
    writer.execute_batch(migrate).unwrap();
    thread::sleep(2 * DELAY);
    driver.notify();
    Process::test("readers::locked_out", &database.path).finish();
}
