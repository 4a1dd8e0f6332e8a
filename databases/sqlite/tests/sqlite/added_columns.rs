//! The backlog of a consumer that was stopped while its table gained columns.

use kvwatch::{Bookmark, WatchOptions};
use kvwatch_sqlite::{RowEvent, table};

use super::*;

const COLUMNS: &str = "(id INTEGER PRIMARY KEY, owner, item)";
const ADD: &str = "ALTER TABLE orders ADD COLUMN note";

/// A database with five orders that the consumer has not read.
struct Stopped {
    database: Database,
    bookmark: Bookmark,
}

impl Stopped {
    fn new(columns: &str, chosen: Option<&[&str]>) -> Self {
        let database = Database::new(&format!(
            "CREATE TABLE orders{columns}; CREATE TABLE other(id INTEGER PRIMARY KEY, a)"
        ));
        let watched = database.open().table("other").unwrap();
        let watched = match chosen {
            Some(chosen) => watched.table_columns("orders", chosen),
            None => watched.table("orders"),
        };
        let bookmark = watched.unwrap().spawn().unwrap().0.bookmark();
        Self { database, bookmark }.after(&fill("orders", 5, "n, n, 'tea'"))
    }

    fn after(self, sql: &str) -> Self {
        self.database.connect().execute_batch(sql).unwrap();
        self
    }

    /// The rows that precede the lag.
    fn resume(&self, watched: Watched, keys: Selector) -> Vec<String> {
        let (hub, _driver) = watched.spawn().unwrap();
        let options = WatchOptions::new().after(self.bookmark);
        let mut watcher = hub.watch_with(keys, options).unwrap();
        let mut rows = Vec::new();
        loop {
            match watcher.recv_timeout(HANG) {
                Ok(event) => rows.push(event.value().unwrap().to_string()),
                Err(RecvTimeoutError::Lagged(_)) => return rows,
                Err(error) => panic!("{error}"),
            }
        }
    }

    fn backlog(&self) -> Vec<String> {
        self.resume(self.database.open(), table("orders"))
    }
}

#[test]
fn the_backlog_precedes_the_lag() {
    for columns in [
        COLUMNS,
        "(id TEXT PRIMARY KEY, owner UNIQUE, item DEFAULT 'é,)' -- a, b\n)",
        "(id, owner DECIMAL(9, 2), item , PRIMARY KEY(id, owner)) WITHOUT ROWID",
    ] {
        for more in [
            "",
            "ALTER TABLE orders ADD größe NOT NULL DEFAULT 'ü'; CREATE INDEX i ON orders(note); VACUUM",
            "ALTER TABLE other ADD b; CREATE TABLE scratch(a); DROP TABLE scratch",
        ] {
            let stopped = Stopped::new(columns, None).after(ADD).after(more);
            // The second start finds the triggers repaired.
            for keys in [table("orders"), Selector::all()] {
                let rows = stopped.resume(stopped.database.open(), keys);
                assert_eq!(rows.len(), 5, "{columns}: {more}");
            }
        }
    }
}

#[test]
fn the_backlog_has_only_chosen_columns() {
    let stopped = Stopped::new(COLUMNS, Some(&["owner"]))
        .after(ADD)
        .after("ALTER TABLE orders ADD secret; INSERT INTO orders VALUES(6, 6, 'a', 'b', 'c')");
    let rows = (1..=6).map(|id| format!(r#"{{"id":{id},"owner":{id}}}"#));
    assert_eq!(stopped.backlog(), Vec::from_iter(rows));
}

#[test]
fn other_migrations_stay_in_doubt() {
    for migration in [
        "ALTER TABLE orders RENAME owner TO buyer",
        "ALTER TABLE orders RENAME owner TO buyer; ALTER TABLE orders ADD owner",
        "ALTER TABLE orders RENAME owner TO x; ALTER TABLE orders RENAME x TO owner",
        "ALTER TABLE orders RENAME TO x; ALTER TABLE x RENAME TO orders",
        "ALTER TABLE orders DROP item",
        "ALTER TABLE orders DROP owner; ALTER TABLE orders ADD owner",
        "ALTER TABLE orders DROP item; ALTER TABLE orders ADD item DEFAULT 2",
        "CREATE UNIQUE INDEX i ON orders(owner)",
        "DROP TRIGGER kvwatch_update_orders",
    ] {
        for chosen in [None, Some(&["owner", "item"][..])] {
            let stopped = Stopped::new(COLUMNS, chosen).after(migration).after(ADD);
            assert_eq!(stopped.backlog(), [""; 0], "{migration}");
        }
    }
}

#[test]
fn restored_triggers_stay_in_doubt() {
    let stopped = Stopped::new(COLUMNS, None);
    let sql = "iif(name = 'kvwatch_update_orders', sql, NULL)";
    let saved = for_each_own(&stopped.database.connect(), "trigger", sql);
    let migration = format!("DROP TRIGGER kvwatch_update_orders; {ADD}; {saved}");
    assert_eq!(stopped.after(&migration).backlog(), [""; 0]);
}

#[test]
fn a_hidden_rowid_stays_in_doubt() {
    // Only older versions of SQLite accept this name in `ADD COLUMN`.
    let rename = "PRAGMA writable_schema = ON; \
                  UPDATE sqlite_master SET sql = replace(sql, 'note', '_rowid_') WHERE name = 'orders'";
    let stopped = Stopped::new("(id TEXT PRIMARY KEY, owner, item)", None)
        .after(ADD)
        .after(rename);
    assert_eq!(stopped.backlog(), [""; 0]);
}

#[test]
fn a_rename_affects_only_its_own_watchers() {
    let stopped = Stopped::new(COLUMNS, None)
        .after(ADD)
        .after("ALTER TABLE other RENAME a TO b");
    let both = stopped.resume(stopped.database.open(), Selector::all());
    assert_eq!(both, [""; 0]);
    assert_eq!(stopped.backlog().len(), 5);
}

#[test]
fn triggers_of_earlier_releases_keep_the_backlog() {
    let earlier = "PRAGMA writable_schema = ON; UPDATE sqlite_master SET sql = replace(sql, '`', '\"'); \
                   DELETE FROM kvwatch_state WHERE name = 'vouched'";
    for (more, delivered) in [
        ("", 5),
        ("ALTER TABLE orders ADD b; ALTER TABLE other ADD b", 5),
        ("ALTER TABLE orders RENAME owner TO buyer", 0),
        ("CREATE UNIQUE INDEX i ON orders(owner)", 0),
        (
            "ALTER TABLE orders RENAME owner TO x; ALTER TABLE orders RENAME x TO owner",
            0,
        ),
    ] {
        let stopped = Stopped::new(COLUMNS, None).after(earlier).after(ADD);
        assert_eq!(stopped.after(more).backlog().len(), delivered, "{more}");
    }
}

#[test]
fn strict_consumers_get_only_the_lag() {
    let stopped = Stopped::new(COLUMNS, None).after(ADD);
    let open = || stopped.database.open();
    for watched in [open().doubtful_backlog(false), open().guards_access()] {
        assert_eq!(stopped.resume(watched, table("orders")), [""; 0]);
    }
    assert_eq!(stopped.backlog().len(), 5);
}

#[test]
fn table_watchers_read_the_state_again() {
    let stopped = Stopped::new(COLUMNS, None).after(ADD);
    let (_hub, driver) = stopped.database.watch(&[]);
    let rows = driver.watch_table_after::<Row>("orders", stopped.bookmark);
    let first = rows.unwrap().recv_timeout(HANG).unwrap();
    assert!(matches!(first, RowEvent::State(rows) if rows.len() == 5));
}

/// Mirrors are such watchers, and must not hold a row that lacks a column.
#[test]
fn running_watchers_get_no_incomplete_row() {
    let stopped = Stopped::new(COLUMNS, None);
    let (hub, _driver) = stopped.database.watch(&[]);
    let mut watcher = hub.watch(table("orders")).unwrap();
    let migration = format!("BEGIN IMMEDIATE; {ADD}; UPDATE orders SET note = 1; COMMIT");
    let writer = stopped.database.connect();
    writer.execute_batch(&migration).unwrap();
    assert_lag(&mut watcher);
}

#[test]
fn incomplete_rows_pass_only_across_added_columns() {
    let rename = "ALTER TABLE orders RENAME owner TO buyer; ALTER TABLE orders ADD owner";
    // With the long delay, the change of the other table makes the follower go on before the repair.
    for delay in [Duration::from_millis(10), Duration::from_secs(3600)] {
        for migration in [ADD, rename] {
            let stopped = Stopped::new(COLUMNS, None);
            let watched = stopped.database.open().table("other").unwrap();
            let (hub, _driver) = watched
                .repair_delay(delay)
                .incomplete_rows(true)
                .spawn()
                .unwrap();
            let mut watcher = hub.watch(table("orders")).unwrap();
            let sql = format!(
                "BEGIN IMMEDIATE; {migration}; INSERT INTO orders VALUES(6, 7, 8, 9); INSERT INTO other VALUES(1, 1); COMMIT"
            );
            stopped.database.connect().execute_batch(&sql).unwrap();
            if migration == ADD {
                let event = watcher.recv_timeout(HANG).unwrap();
                assert_eq!(
                    event.value().unwrap().to_string(),
                    r#"{"id":6,"owner":7,"item":8}"#
                );
                // Another start repairs at once.
                drop(stopped.database.watch(&[]));
            }
            assert_lag(&mut watcher);
        }
    }
}
