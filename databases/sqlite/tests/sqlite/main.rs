//! Watches for SQLite through their public face, on real files.

mod added_columns;
mod application;
mod columns;
mod deleted;
mod doubts;
mod format1;
mod format2;
mod formats;
mod freshness;
mod limits;
mod migrated;
mod positions;
mod processes;
mod restart;
mod schema;
mod statements;
mod statistics;
mod status;
mod triggers;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use kvwatch::mirror::Mirror;
use kvwatch::{Hub, RecvTimeoutError, Selector, Watcher};
use kvwatch_sqlite::{Driver, Row, RowKey, Watched};
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::types::{Value, ValueRef};
use tempfile::TempDir;

/// No test waits for longer than this.
const HANG: Duration = Duration::from_secs(60);

/// A database in a folder of its own.
struct Database {
    path: PathBuf,
    _folder: TempDir,
}

impl Database {
    fn new(schema: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        let database = Self {
            path,
            _folder: folder,
        };
        let connection = database.connect();
        // The schema may begin with pragmas for an empty file.
        connection.execute_batch(schema).unwrap();
        connection
            .execute_batch("PRAGMA journal_mode = WAL")
            .unwrap();
        database
    }

    fn connect(&self) -> Connection {
        let connection = Connection::open(&self.path).unwrap();
        connection.busy_timeout(HANG).unwrap();
        connection
    }

    /// Repairs come at once, so that no test waits for them.
    fn open(&self) -> Watched {
        let watched = Watched::open(&self.path).unwrap();
        watched.repair_delay(Duration::ZERO)
    }

    fn with_doubtful_backlog(&self) -> (Hub, Driver) {
        self.open().doubtful_backlog(true).spawn().unwrap()
    }

    fn watch(&self, tables: &[&str]) -> (Hub, Driver) {
        let watched = self.open();
        let watched = tables
            .iter()
            .try_fold(watched, |watched, table| watched.table(table));
        watched.unwrap().spawn().unwrap()
    }
}

/// Waits until this is true.
fn eventually(what: &str, mut is_true: impl FnMut() -> bool) {
    let start = Instant::now();
    while !is_true() {
        assert!(start.elapsed() < HANG, "not in time: {what}");
        thread::sleep(Duration::from_millis(1));
    }
}

/// The first column of the first row of a query.
fn number(connection: &Connection, sql: &str) -> i64 {
    connection.query_row(sql, [], |row| row.get(0)).unwrap()
}

/// A statement that inserts the rows `1..=count`. `n` is the number of a row.
fn fill(table: &str, count: usize, values: &str) -> String {
    format!(
        "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n LIMIT {count}) \
         INSERT INTO {table} SELECT {values} FROM n;"
    )
}

/// One statement for each of the crate's objects of a type, from an expression on `sqlite_master`.
fn for_each_own(connection: &Connection, kind: &str, statement: &str) -> String {
    let sql = format!(
        "SELECT group_concat({statement}, '; ') || ';' FROM sqlite_master \
         WHERE type = '{kind}' AND name LIKE 'kvwatch%'"
    );
    connection.query_row(&sql, [], |row| row.get(0)).unwrap()
}

/// Copies a database as the shell's `.backup` and `.restore` do.
fn copy(from: &Connection, to: &mut Connection) {
    let backup = rusqlite::backup::Backup::new(from, to).unwrap();
    let pause = Duration::from_millis(1);
    backup.run_to_completion(1_000, pause, None).unwrap();
}

/// Removes the rows of the log after this one as a restore does, so that others get their numbers.
fn undo_log_after(connection: &Connection, seq: i64) {
    let enable = |on| connection.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_TRIGGER, on);
    enable(false).unwrap();
    let undo = "DELETE FROM kvwatch_log WHERE seq > ?1";
    connection.execute(undo, [seq]).unwrap();
    enable(true).unwrap();
}

fn assert_lag(watcher: &mut Watcher) {
    let received = watcher.recv_timeout(HANG);
    let is_lag = matches!(received, Err(RecvTimeoutError::Lagged(_)));
    assert!(is_lag, "{received:?}");
}

/// A mirror of everything that is watched, and what it is compared with.
struct Mirrored {
    driver: Driver,
    mirror: Mirror,
    connection: Connection,
}

/// Rows by the names of their columns; real numbers by their bits.
type Rows = BTreeMap<String, BTreeMap<String, String>>;

impl Mirrored {
    fn new(database: &Database, tables: &[&str]) -> Self {
        let (_hub, driver) = database.watch(tables);
        let (mirror, mut mirroring) = driver.mirror(Selector::all()).unwrap();
        thread::spawn(move || mirroring.run());
        let connection = database.connect();
        Self {
            driver,
            mirror,
            connection,
        }
    }

    /// What the mirror holds once it has everything that is committed now.
    fn view(&mut self) -> Rows {
        let committed = self
            .driver
            .begin(&mut self.connection)
            .unwrap()
            .commit()
            .unwrap();
        let view = self.mirror.wait_for(committed, HANG).unwrap();
        let row = |(key, value): (&bytes::Bytes, &bytes::Bytes)| {
            let row = Row::parse(value).unwrap();
            let columns = row.columns().map(|name| {
                let value = row.get_ref(name).unwrap();
                (name.to_owned(), print(value))
            });
            assert_eq!(RowKey::parse(key).unwrap().to_bytes(), *key);
            (String::from_utf8_lossy(key).into_owned(), columns.collect())
        };
        view.iter().map(row).collect()
    }

    /// What the table holds. The keys of `key` are columns.
    fn table(&self, table: &str, key: &[&str]) -> Rows {
        let sql = format!("SELECT * FROM \"{table}\"");
        let mut statement = self.connection.prepare(&sql).unwrap();
        let names: Vec<String> = statement.column_names().map(str::to_owned).collect();
        let rows = statement.query_map([], |row| {
            let value = |name: &str| row.get::<_, Value>(name).unwrap();
            let row_key = key
                .iter()
                .fold(RowKey::new(table), |key, name| key.column(value(name)));
            let columns = names
                .iter()
                .map(|name| (name.clone(), print(row.get_ref(&**name).unwrap())));
            let key = String::from_utf8_lossy(&row_key.to_bytes()).into_owned();
            Ok((key, columns.collect()))
        });
        rows.unwrap().map(Result::unwrap).collect()
    }

    /// Waits until the mirror is the table, as after a repair.
    fn settle(&mut self, table: &str, key: &[&str]) {
        eventually("the mirror is the table", || {
            self.view() == self.table(table, key)
        });
    }

    fn check(&mut self, table: &str, key: &[&str], after: &str) {
        let wanted = self.table(table, key);
        let count = format!("SELECT count(*) FROM \"{table}\"");
        let count: usize = self
            .connection
            .query_row(&count, [], |row| row.get::<_, i64>(0))
            .unwrap()
            .try_into()
            .unwrap();
        assert_eq!(wanted.len(), count, "the test names the wrong key: {table}");
        let prefix = format!("{table}/");
        let mut found = self.view();
        found.retain(|key, _| key.starts_with(&prefix));
        assert_eq!(found, wanted, "after {after}");
    }
}

fn print(value: ValueRef<'_>) -> String {
    match value {
        ValueRef::Real(number) => format!("Real({:x})", number.to_bits()),
        value => format!("{value:?}"),
    }
}
