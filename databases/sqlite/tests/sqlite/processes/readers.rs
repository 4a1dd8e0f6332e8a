//! Repairs beside readers in other processes. Once the whole WAL is in the database, new readers hold read lock 0, which no
//! checkpoint reports.

use super::*;

const TABLE: &str = "CREATE TABLE t(id INTEGER PRIMARY KEY, v); INSERT INTO t VALUES(1, 1)";
const DELAY: Duration = Duration::from_millis(500);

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
            // Longer than commits may put a repair off.
            thread::sleep(12 * DELAY);
            execute("UPDATE t SET x = 1; COMMIT");
        }
        "readers::long_steps" => {
            execute("ALTER TABLE t ADD x; BEGIN; UPDATE t SET x = 1");
            thread::sleep(12 * DELAY);
            let schema = || {
                connection.pragma_query_value(None, "schema_version", |row| row.get::<_, i64>(0))
            };
            let (before, began) = (schema().unwrap(), Instant::now());
            execute("COMMIT");
            // The tool prepares its next step. A repair that begins now could commit during the read of that step.
            thread::sleep(DELAY / 2);
            let is_unchanged = schema().unwrap() == before;
            // On a busy machine, the pause may have lasted long enough for a repair.
            assert!(is_unchanged || began.elapsed() >= DELAY);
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
fn repair_waits_for_rest_after_a_long_step() {
    let database = Database::new(TABLE);
    let (mut watcher, _driver) = follow_with_delay(&database, DELAY);
    Process::test("readers::long_steps", &database.path).finish();
    assert_lag(&mut watcher);
}

/// Migrates with `migrate` beside four processes whose reads overlap, and waits for the repair.
fn repairs_beside_overlapping_readers(migrate: impl FnOnce(&Connection)) {
    let database = Database::new(TABLE);
    // A repair that waits as long as it would for one reader comes too late.
    let (mut watcher, _driver) = follow_with_delay(&database, HANG / 50);
    let _readers = [(); 4].map(|()| Process::test("readers::overlap", &database.path));
    migrate(&database.connect());
    assert_lag(&mut watcher);
}

#[test]
fn overlapping_readers_do_not_postpone_a_repair() {
    repairs_beside_overlapping_readers(|writer| {
        writer.execute_batch("ALTER TABLE t ADD x").unwrap();
    });
}

/// The follower reads held rows again after two seconds, which must not count as a commit.
#[test]
fn repair_follows_a_long_read_among_short_ones() {
    repairs_beside_overlapping_readers(|writer| {
        let migrate = "ALTER TABLE t ADD x; UPDATE t SET x = 1; BEGIN; SELECT * FROM t";
        writer.execute_batch(migrate).unwrap();
        thread::sleep(Duration::from_secs(4));
        writer.execute_batch("COMMIT").unwrap();
    });
}

/// Closing any descriptor of `-shm` would release all locks of this process on it.
#[test]
fn check_for_readers_keeps_the_applications_locks() {
    let database = Database::new(TABLE);
    let (_watcher, driver) = follow_with_delay(&database, DELAY);
    let writer = database.connect();
    let migrate = "ALTER TABLE t ADD x; BEGIN IMMEDIATE";
    writer.execute_batch(migrate).unwrap();
    thread::sleep(3 * DELAY);
    driver.notify();
    Process::test("readers::locked_out", &database.path).finish();
}
