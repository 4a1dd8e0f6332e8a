//! The read of the watched tables, and its difference from the last state.
//!
//! A read has two steps. The first copies the cells in one transaction, and may hold up commits. The second holds no
//! lock. It hashes each row, and encodes only those with a new hash as keys and JSON.

use std::hash::{BuildHasher as _, Hash as _, RandomState};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use std::{io, iter};

use bytes::Bytes;
use kvwatch_rows::schema::{self, Schema};
use rusqlite::Connection;

use super::cells::Cells;
use super::file::{self, Stamp};
use super::layout::Layout;
use crate::capture::definitions::Definitions;
use crate::capture::references;
use crate::capture::settings::Settings;
use crate::error::{Doing as _, Error};
use crate::follow::latest::{Difference, HashedRow, State};

/// What a row takes in memory beside its key and its value.
const ROW_OVERHEAD: usize = 128;

/// The tables to read.
#[derive(Debug, Default)]
pub(super) struct Tables {
    pub(super) path: PathBuf,
    pub(super) names: Vec<String>,
    pub(super) max_bytes: usize,
    pub(super) schema: Schema,
    /// The layouts of the last read, which `schema` describes.
    layouts: Option<Arc<Layouts>>,
    /// Its key is random, so that nobody can choose a row that hides a change.
    hasher: RandomState,
}

/// How to read the tables while the schema stays the same.
#[derive(Debug)]
struct Layouts {
    /// The SQL of the whole schema. Its version would not do, because a replaced file may have the same one.
    statements: String,
    /// One for each name, with the columns as consumers see them. `None` if the table is missing.
    tables: Vec<Option<(Layout, Vec<schema::Column>)>>,
}

/// The watched tables in one transaction.
pub(super) struct Snapshot {
    layouts: Arc<Layouts>,
    /// One for each name. `None` if the table is missing.
    tables: Vec<Option<CopiedTable>>,
}

struct CopiedTable {
    cells: Cells,
    /// Whether the copy stopped at the limit. Only encoding finds the exact sizes, so an earlier table may be to blame.
    is_truncated: bool,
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
        file::read(&self.path, patience, |connection| self.copy_all(connection))
    }

    /// Compares a snapshot with the `last` state, and updates the schema. A missing table keeps its rows.
    pub(super) fn compare(
        &mut self,
        snapshot: Snapshot,
        last: &State,
    ) -> Result<Difference, Error> {
        let mut difference = Difference::default();
        let mut total = 0;
        let is_described = self
            .layouts
            .as_ref()
            .is_some_and(|last| Arc::ptr_eq(last, &snapshot.layouts));
        let tables = iter::zip(&snapshot.layouts.tables, snapshot.tables);
        for (name, (layout, table)) in self.names.iter().zip(tables) {
            total += last.rows_of(name).map(size_of_row).sum::<usize>();
            let (Some((layout, columns)), Some(table)) = (layout, table) else {
                self.check_size(name, total)?;
                difference.missing.push(name.clone());
                continue;
            };
            if table.is_truncated {
                return Err(self.too_large(name));
            }
            self.compare_table(name, layout, table, last, &mut total, &mut difference)?;
            self.check_size(name, total)?;
            if !is_described {
                self.schema.set(name, columns.iter().cloned());
            }
        }
        self.layouts = Some(snapshot.layouts);
        difference.gone.sort_unstable();
        difference
            .added
            .sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Ok(difference)
    }

    /// Adds a table's rows to the difference, and corrects the `total` size by them.
    fn compare_table(
        &self,
        name: &str,
        layout: &Layout,
        table: CopiedTable,
        last: &State,
        total: &mut usize,
        difference: &mut Difference,
    ) -> Result<(), Error> {
        let Layout { query, shape, .. } = layout;
        let mut seed = self.hasher.build_hasher();
        (query, shape.keys()).hash(&mut seed);
        let hashes = table.cells.hashes(&seed);
        let known = last.rows_of(name).map(|(_, row)| row.hash);
        // Most commits concern other tables.
        if known.clone().fold(0, u64::wrapping_add)
            == hashes.iter().copied().fold(0, u64::wrapping_add)
        {
            return Ok(());
        }
        let is_kept = keeps(known.collect(), hashes.clone());
        for (key, row) in last.rows_of(name).filter(|(_, row)| !is_kept(row.hash)) {
            *total -= size_of_row((key, row));
            difference.gone.push(key.clone());
        }
        let mut hashes = hashes.into_iter();
        table.cells.try_for_each(|cells| {
            let hash = hashes.next().expect("each row has a hash");
            if is_kept(hash) {
                return Ok(());
            }
            let (key, value) = shape.encode(|nth| Ok(cells[nth])).doing("read a table")?;
            let row = HashedRow { value, hash };
            *total += size_of_row((&key, &row));
            difference.added.push((key, row));
            self.check_size(name, *total)
        })
    }

    fn check_size(&self, table: &str, total: usize) -> Result<(), Error> {
        if total > self.max_bytes {
            return Err(self.too_large(table));
        }
        Ok(())
    }

    fn copy_all(&self, connection: &Connection) -> Result<Snapshot, Error> {
        let sql = "SELECT (SELECT page_count FROM pragma_page_count), ifnull(group_concat(hex(sql)), '') FROM sqlite_master";
        let found = connection.query_row(sql, [], |row| <(i64, String)>::try_from(row));
        let (pages, statements) = found.doing("read the database")?;
        if pages == 0 {
            return Err(self.empty());
        }
        let settings = Settings::salvage(connection, Settings::default());
        let settings = settings.doing("read the choices of columns")?;
        let has_choice = |name: &&String| {
            settings
                .find(name)
                .is_some_and(|choice| choice.columns.is_some())
        };
        if let Some(table) = self.names.iter().find(has_choice).cloned() {
            return Err(Error::HasChosenColumns { table });
        }
        let layouts = match &self.layouts {
            Some(last) if last.statements == statements => Arc::clone(last),
            _ => Arc::new(self.inspect(connection, statements)?),
        };
        let mut tables = Vec::new();
        let mut total = 0;
        for table in &layouts.tables {
            let copied = table
                .as_ref()
                .map(|(layout, _)| self.copy_table(connection, layout, &mut total));
            tables.push(copied.transpose()?);
        }
        Ok(Snapshot { layouts, tables })
    }

    fn inspect(&self, connection: &Connection, statements: String) -> Result<Layouts, Error> {
        let definitions = Definitions::read(connection)?;
        let inspect = |name: &String| {
            let Some(layout) = Layout::inspect(connection, &definitions, name)? else {
                return Ok(None);
            };
            let columns = references::describe(connection, &definitions, name, &layout.columns)?;
            Ok(Some((layout, columns)))
        };
        let tables = self
            .names
            .iter()
            .map(inspect)
            .collect::<Result<_, Error>>()?;
        Ok(Layouts { statements, tables })
    }

    fn copy_table(
        &self,
        connection: &Connection,
        layout: &Layout,
        total: &mut usize,
    ) -> Result<CopiedTable, Error> {
        let doing = "read a table";
        let mut statement = connection.prepare(&layout.query).doing(doing)?;
        let mut cells = Cells::new(statement.column_count());
        let mut rows = statement.query([]).doing(doing)?;
        while *total <= self.max_bytes
            && let Some(row) = rows.next().doing(doing)?
        {
            *total += cells.push(row).doing(doing)? + ROW_OVERHEAD;
        }
        Ok(CopiedTable {
            cells,
            is_truncated: *total > self.max_bytes,
        })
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

fn size_of_row((key, row): (&Bytes, &HashedRow)) -> usize {
    key.len() + row.value.len() + ROW_OVERHEAD
}

/// Returns a function that tells whether a hash from either list is in both.
fn keeps(mut old: Vec<u64>, mut new: Vec<u64>) -> impl Fn(u64) -> bool {
    old.sort_unstable();
    new.sort_unstable();
    let mut kept = Vec::new();
    let mut changed = Vec::new();
    let mut old = old.into_iter().peekable();
    for hash in new {
        changed.extend(iter::from_fn(|| old.next_if(|old| *old < hash)));
        if old.next_if_eq(&hash).is_some() {
            kept.push(hash);
        } else {
            changed.push(hash);
        }
    }
    changed.extend(old);
    // Usually few rows change, or all. The shorter list then fits the cache.
    let lists_kept = kept.len() < changed.len();
    let listed = if lists_kept { kept } else { changed };
    move |hash| listed.binary_search(&hash).is_ok() == lists_kept
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::capture::scale_tests::{Steps, assert_linear, chain_of_tables};
    use crate::follow::latest::Latest;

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

    fn read(tables: &mut Tables) -> Result<Difference, Error> {
        tables.compare(tables.copy(Duration::ZERO)?, &State::default())
    }

    #[test]
    fn encodes_without_holding_up_commits() {
        let (_directory, mut tables, writer) = watched();
        let snapshot = tables.copy(Duration::ZERO).unwrap();
        writer
            .execute_batch("UPDATE t SET a = 3; BEGIN EXCLUSIVE")
            .unwrap();
        let difference = tables.compare(snapshot, &State::default()).unwrap();
        assert_eq!(difference.added[0].1.value, r#"{"a":1,"b":2}"#);
    }

    #[test]
    fn only_changed_rows_need_encoding() {
        let (_directory, mut tables, writer) = watched();
        let latest = Latest::new(Vec::new(), read(&mut tables).unwrap().added);
        for (sql, encoded, changes) in [
            ("INSERT INTO other VALUES(1)", 0, 0),
            ("UPDATE t SET a = a", 0, 0),
            ("UPDATE t SET a = NULL", 1, 1),
            ("UPDATE t SET a = 0", 1, 1),
            ("UPDATE t SET a = 0.0", 1, 1),
            ("UPDATE t SET a = ''", 1, 1),
            ("UPDATE t SET a = x''", 1, 1),
            ("UPDATE t SET a = 'xy', b = 'z'", 1, 1),
            ("UPDATE t SET a = 'x', b = 'yz'", 1, 1),
            ("UPDATE t SET rowid = 2", 1, 2),
            ("INSERT INTO t VALUES(1, 1), (1, 1), (2, 2)", 3, 3),
            ("UPDATE t SET a = 3 WHERE a = 2", 1, 1),
            ("ALTER TABLE t RENAME a TO c", 4, 4),
            ("DELETE FROM t WHERE c = 1", 0, 2),
            ("DROP TABLE t", 0, 0),
            ("CREATE TABLE t(a)", 0, 2),
        ] {
            writer.execute_batch(sql).unwrap();
            let snapshot = tables.copy(Duration::ZERO).unwrap();
            let difference = tables.compare(snapshot, &latest.get().1).unwrap();
            assert_eq!(difference.added.len(), encoded, "{sql}");
            assert_eq!(
                latest.apply(difference).unwrap_or_default().1.len(),
                changes,
                "{sql}"
            );
        }
    }

    #[test]
    fn keeps_rows_of_any_size() {
        let (_directory, mut tables, writer) = watched();
        let fill = "WITH n(i) AS (SELECT 2 UNION ALL SELECT i + 1 FROM n WHERE i < 50) \
                    INSERT INTO t SELECT hex(zeroblob(i * i * i)), -i FROM n";
        writer.execute_batch(fill).unwrap();
        let rows = std::collections::BTreeMap::from_iter(read(&mut tables).unwrap().added);
        assert_eq!(rows.len(), 50);
        for i in 2..=50 {
            let wanted = format!(r#"{{"a":"{}","b":-{i}}}"#, "00".repeat(i * i * i));
            assert!(rows[format!("t/{i}").as_bytes()].value == wanted, "row {i}");
        }
    }

    /// Returns the steps of the first read of so many tables, of the second read, and of plain `SELECT`s.
    fn steps_of_reads(count: usize) -> [u64; 3] {
        let directory = tempfile::tempdir().unwrap();
        let (path, names) = chain_of_tables(directory.path(), count);
        let mut connection = Connection::open(&path).unwrap();
        let mut tables = Tables::new(path, usize::MAX);
        tables.names = names;
        let steps = Steps::count_on(&mut connection);
        let [first, second] = [(); 2].map(|()| {
            let snapshot = tables.copy_all(&connection).unwrap();
            tables.compare(snapshot, &State::default()).unwrap();
            steps.take()
        });
        for name in &tables.names {
            let select = format!("SELECT * FROM {name}");
            crate::capture::schema::query(&connection, &select, [], |_| Ok(())).unwrap();
        }
        [first, second, steps.take()]
    }

    #[test]
    fn the_first_read_is_linear_in_tables() {
        assert_linear(|count| steps_of_reads(count)[0]);
    }

    #[test]
    fn later_reads_cost_little_beyond_their_selects() {
        let [_, read, selects] = steps_of_reads(100);
        assert!(read <= 3 * selects, "{read} steps instead of {selects}");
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
