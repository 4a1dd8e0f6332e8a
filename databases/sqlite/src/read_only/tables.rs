//! The state of the watched tables, and the difference between two states.
//!
//! A read has two steps. The first copies the cells in one transaction, and may hold up commits. The second encodes them
//! as keys and JSON. It takes most of the time, so it holds no lock, and is skipped if the copy has a known hash.

use std::hash::{BuildHasher as _, Hash, Hasher, RandomState};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use kvwatch::{Change, PrevValue};
use kvwatch_rows::schema::{self, Schema};
use rusqlite::Connection;

use super::cells::Cells;
use super::file::{self, Stamp};
use super::layout::Layout;
use crate::capture::references;
use crate::capture::settings::Settings;
use crate::error::{Doing as _, Error};
use crate::follow::latest::{RowMap, State};
use crate::history::log::Shape;
use crate::row::key::table_prefix;

/// What a row takes in memory beside its key and its value.
const ROW_OVERHEAD: usize = 128;

/// The tables to read.
#[derive(Debug, Default)]
pub(super) struct Tables {
    pub(super) path: PathBuf,
    pub(super) names: Vec<String>,
    pub(super) max_bytes: usize,
    pub(super) schema: Schema,
    /// The statements of the database that `schema` describes.
    described: String,
    /// Its key is random, so that nobody can choose a row that hides a change.
    hasher: RandomState,
    /// The hash of the snapshot that was encoded last.
    encoded: Option<u64>,
}

/// The watched tables in one transaction.
pub(super) struct Snapshot {
    content: Content,
    hash: u64,
}

#[derive(Hash)]
struct Content {
    statements: String,
    /// One for each name. `None` if the table is missing.
    tables: Vec<Option<CopiedTable>>,
}

struct CopiedTable {
    shape: Shape,
    cells: Cells,
    /// Whether the copy stopped at the limit. Only encoding finds the exact sizes, and the table to blame.
    is_truncated: bool,
    /// `None` if the schema already describes the table.
    columns: Option<Vec<schema::Column>>,
}

impl Hash for CopiedTable {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        // The statements determine the rest.
        self.shape.keys().hash(hasher);
        self.cells.hash(hasher);
    }
}

impl Tables {
    pub(super) fn new(path: PathBuf, max_bytes: usize) -> Self {
        Self {
            path,
            max_bytes,
            ..Self::default()
        }
    }

    /// Copies all rows in one transaction. Waits for a writer's lock for `patience` at most.
    pub(super) fn copy(&self, patience: Duration) -> Result<Snapshot, Error> {
        // SQLite would delete a WAL beside an empty file.
        if Stamp::of(&self.path)?.is_empty() {
            return Err(self.empty());
        }
        let content = file::read(&self.path, patience, |connection| self.copy_all(connection))?;
        let hash = self.hasher.hash_one(&content);
        Ok(Snapshot { content, hash })
    }

    /// Whether a snapshot differs from the one that was encoded last.
    pub(super) fn is_new(&self, snapshot: &Snapshot) -> bool {
        self.encoded != Some(snapshot.hash)
    }

    /// Whether a database without a WAL still has the snapshot that was encoded last. It takes no lock.
    ///
    /// A writer may begin to change the file during the read, so only a match tells anything.
    pub(super) fn is_unchanged(&self) -> bool {
        let found = file::read_unlocked(&self.path, |connection| self.copy_all(connection));
        found.is_ok_and(|content| self.encoded == Some(self.hasher.hash_one(content)))
    }

    /// Returns the state of a snapshot, and updates the schema. A missing table keeps its rows of the `last` state.
    pub(super) fn encode(&mut self, snapshot: Snapshot, last: &State) -> Result<State, Error> {
        let mut state = State::default();
        let mut total = 0;
        for (name, table) in self.names.iter().zip(snapshot.content.tables) {
            let mut keep = |key: Bytes, value: Bytes| {
                total += key.len() + value.len() + ROW_OVERHEAD;
                if total > self.max_bytes {
                    return Err(self.too_large(name));
                }
                state.rows.insert(key, value);
                Ok(())
            };
            let Some(table) = table else {
                let prefix = Bytes::from(table_prefix(name));
                let later = last.rows.range(prefix.clone()..);
                for (key, value) in later.take_while(|(key, _)| key.starts_with(&prefix)) {
                    keep(key.clone(), value.clone())?;
                }
                state.missing.push(name.clone());
                continue;
            };
            table.cells.try_for_each(|row| {
                let (key, value) = table
                    .shape
                    .encode(|nth| Ok(row[nth]))
                    .doing("read a table")?;
                keep(key, value)
            })?;
            if table.is_truncated {
                return Err(self.too_large(name));
            }
            if let Some(columns) = table.columns {
                self.schema.set(name, columns);
            }
        }
        self.described = snapshot.content.statements;
        self.encoded = Some(snapshot.hash);
        Ok(state)
    }

    fn copy_all(&self, connection: &Connection) -> Result<Content, Error> {
        let sql = "SELECT (SELECT page_count FROM pragma_page_count), ifnull(group_concat(hex(sql)), '') FROM sqlite_master";
        let found = connection.query_row(sql, [], |row| <(i64, String)>::try_from(row));
        let (pages, statements) = found.doing("read the database")?;
        if pages == 0 {
            return Err(self.empty());
        }
        let settings = Settings::salvage(connection, Settings::default());
        let settings = settings.doing("read the choices of columns")?;
        let is_described = self.described == statements;
        let mut tables = Vec::new();
        let mut total = 0;
        for name in &self.names {
            if settings
                .find(name)
                .is_some_and(|choice| choice.columns.is_some())
            {
                let table = name.clone();
                return Err(Error::HasChosenColumns { table });
            }
            tables.push(self.copy_table(connection, name, is_described, &mut total)?);
        }
        Ok(Content { statements, tables })
    }

    fn copy_table(
        &self,
        connection: &Connection,
        name: &str,
        is_described: bool,
        total: &mut usize,
    ) -> Result<Option<CopiedTable>, Error> {
        let Some(layout) = Layout::inspect(connection, name)? else {
            return Ok(None);
        };
        let doing = "read a table";
        let mut statement = connection.prepare(&layout.query).doing(doing)?;
        let mut cells = Cells::new(statement.column_count());
        let mut rows = statement.query([]).doing(doing)?;
        while *total <= self.max_bytes
            && let Some(row) = rows.next().doing(doing)?
        {
            *total += cells.push(row).doing(doing)? + ROW_OVERHEAD;
        }
        let columns = if is_described {
            None
        } else {
            Some(references::describe(connection, name, &layout.columns)?)
        };
        Ok(Some(CopiedTable {
            shape: layout.shape,
            cells,
            is_truncated: *total > self.max_bytes,
            columns,
        }))
    }

    fn too_large(&self, table: &str) -> Error {
        Error::TooLarge {
            table: table.to_owned(),
            limit: self.max_bytes,
        }
    }

    /// `cp` truncates its target first, at any moment, and SQLite takes an empty file for a database without tables.
    fn empty(&self) -> Error {
        let source = io::Error::new(io::ErrorKind::UnexpectedEof, "the file is empty");
        let path = self.path.clone();
        Error::File { path, source }
    }
}

/// The changes that turn one state into the next: deletes and then puts, each in the order of their keys.
pub(super) fn difference(old: &RowMap, new: &RowMap) -> Vec<Change> {
    let deleted = old.iter().filter(|(key, _)| !new.contains_key(*key));
    let deletes = deleted.map(|(key, value)| {
        Change::delete(key.clone()).with_prev_value(PrevValue::Value(value.clone()))
    });
    let puts = new.iter().filter_map(|(key, value)| {
        let previous = match old.get(key) {
            Some(previous) if previous == value => return None,
            Some(previous) => PrevValue::Value(previous.clone()),
            None => PrevValue::Absent,
        };
        Some(Change::put(key.clone(), value.clone()).with_prev_value(previous))
    });
    deletes.chain(puts).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A watched table `t` with a rollback journal, and a writer that waits for no lock.
    fn watched() -> (tempfile::TempDir, Tables, Connection) {
        let directory = tempfile::tempdir().unwrap();
        let mut tables = Tables::new(directory.path().join("app.db"), usize::MAX);
        tables.names.push("t".to_owned());
        let writer = Connection::open(&tables.path).unwrap();
        let create = "PRAGMA busy_timeout = 0; CREATE TABLE t(a, b); CREATE TABLE other(v); INSERT INTO t VALUES(1, 2)";
        writer.execute_batch(create).unwrap();
        (directory, tables, writer)
    }

    fn read(tables: &mut Tables) -> Result<State, Error> {
        tables.encode(tables.copy(Duration::ZERO)?, &State::default())
    }

    #[test]
    fn encodes_without_holding_up_commits() {
        let (_directory, mut tables, writer) = watched();
        let snapshot = tables.copy(Duration::ZERO).unwrap();
        writer
            .execute_batch("UPDATE t SET a = 3; BEGIN EXCLUSIVE")
            .unwrap();
        let state = tables.encode(snapshot, &State::default()).unwrap();
        assert_eq!(state.rows[&b"t/1"[..]], r#"{"a":1,"b":2}"#);
    }

    #[test]
    fn only_changed_tables_need_encoding() {
        let (_directory, mut tables, writer) = watched();
        for (sql, is_new) in [
            ("INSERT INTO other VALUES(1)", false),
            ("UPDATE t SET a = a", false),
            ("UPDATE t SET a = NULL", true),
            ("UPDATE t SET a = 0", true),
            ("UPDATE t SET a = 0.0", true),
            ("UPDATE t SET a = ''", true),
            ("UPDATE t SET a = x''", true),
            ("UPDATE t SET a = 'xy', b = 'z'", true),
            ("UPDATE t SET a = 'x', b = 'yz'", true),
            ("UPDATE t SET rowid = 2", true),
            ("ALTER TABLE t RENAME a TO c", true),
            ("DELETE FROM t", true),
            ("DROP TABLE t", true),
            ("INSERT INTO other VALUES(2)", false),
        ] {
            read(&mut tables).unwrap();
            writer.execute_batch(sql).unwrap();
            let snapshot = tables.copy(Duration::ZERO).unwrap();
            assert_eq!(tables.is_new(&snapshot), is_new, "{sql}");
            assert_eq!(tables.is_unchanged(), !is_new, "{sql}");
        }
    }

    #[test]
    fn keeps_rows_of_any_size() {
        let (_directory, mut tables, writer) = watched();
        let fill = "WITH n(i) AS (SELECT 2 UNION ALL SELECT i + 1 FROM n WHERE i < 50) \
                    INSERT INTO t SELECT hex(zeroblob(i * i * i)), -i FROM n";
        writer.execute_batch(fill).unwrap();
        let rows = read(&mut tables).unwrap().rows;
        assert_eq!(rows.len(), 50);
        for i in 2..=50 {
            let wanted = format!(r#"{{"a":"{}","b":-{i}}}"#, "00".repeat(i * i * i));
            assert!(rows[format!("t/{i}").as_bytes()] == wanted, "row {i}");
        }
    }

    #[test]
    fn limit_is_exact() {
        let (_directory, mut tables, writer) = watched();
        tables.max_bytes = r#"t/1{"a":1,"b":2}"#.len() + ROW_OVERHEAD;
        assert!(read(&mut tables).is_ok());
        writer.execute_batch("UPDATE t SET a = 10").unwrap();
        assert!(matches!(read(&mut tables), Err(Error::TooLarge { .. })));
    }

    #[test]
    fn names_the_first_table_above_the_limit() {
        let (_directory, mut tables, writer) = watched();
        tables.names.push("other".to_owned());
        tables.max_bytes = r#"t/1{"a":1,"b":2}"#.len() + ROW_OVERHEAD - 1;
        writer.execute_batch("INSERT INTO other VALUES(1)").unwrap();
        assert!(matches!(read(&mut tables), Err(Error::TooLarge { table, .. }) if table == "t"));
    }
}
