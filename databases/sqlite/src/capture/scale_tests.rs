//! A database with many tables, and a counter of SQLite's work, for tests of how that work grows.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use rusqlite::Connection;

/// Creates a database with a WAL, and returns its path and its tables. Each table has ten rows, a unique index and a
/// trigger, and its deletes cascade into the next table.
pub(crate) fn chain_of_tables(directory: &Path, count: usize) -> (PathBuf, Vec<String>) {
    let path = directory.join(format!("{count}.db"));
    let tables = Vec::from_iter((0..count).map(|nth| format!("t{nth}")));
    let mut sql = "PRAGMA journal_mode = WAL; BEGIN;".to_owned();
    for (nth, table) in tables.iter().enumerate() {
        let parent = &tables[nth.saturating_sub(1)];
        sql += &format!(
            "CREATE TABLE {table}(id INTEGER PRIMARY KEY, name, parent REFERENCES {parent} ON DELETE CASCADE); \
             CREATE UNIQUE INDEX {table}_name ON {table}(name); \
             CREATE TRIGGER {table}_own AFTER DELETE ON {table} BEGIN SELECT 1; END; \
             INSERT INTO {table}(name) VALUES (0), (1), (2), (3), (4), (5), (6), (7), (8), (9);"
        );
    }
    let connection = Connection::open(&path).unwrap();
    connection.execute_batch(&(sql + "COMMIT")).unwrap();
    (path, tables)
}

/// Counts the steps of SQLite's virtual machine that this thread causes on a connection.
pub(crate) struct Steps(Arc<AtomicU64>);

impl Steps {
    pub(crate) fn count_on(connection: &mut Connection) -> Self {
        let steps = Arc::new(AtomicU64::new(0));
        let counter = Arc::clone(&steps);
        let caller = thread::current().id();
        let count = move || {
            counter.fetch_add(
                u64::from(thread::current().id() == caller),
                Ordering::Relaxed,
            );
            false
        };
        _ = connection.progress_handler(1, Some(count));
        Self(steps)
    }

    /// Returns the steps since the last call.
    pub(crate) fn take(&self) -> u64 {
        self.0.swap(0, Ordering::Relaxed)
    }
}

/// Asserts that ten times the tables take at most eleven times the steps.
#[track_caller]
pub(crate) fn assert_linear(steps_for: impl Fn(usize) -> u64) {
    let few = steps_for(10);
    let many = steps_for(100);
    assert!(
        many <= 11 * few,
        "{few} steps for 10 tables, {many} for 100"
    );
}
