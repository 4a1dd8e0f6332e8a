//! The columns with which a row was logged, and the encoding of its key and value.
//!
//! A *shape* is a table's name, logged columns and key at one time. An *image* is one table row in that shape. A shape is
//! *narrowed* if the user has chosen columns since its rows were logged.
//!
//! For example, the shape `users(id, name, password)` encodes the image `(1, 'ann', 'x')` under the key `users/1`. After
//! `install --columns name`, a replay of that row gives only `{"id":1,"name":"ann"}`.

use bytes::Bytes;
use kvwatch::mirror::pack;
use rusqlite::types::{Type, ValueRef};
use rusqlite::{Connection, OptionalExtension as _, Row};
use serde_json::json;

use crate::capture::choices::{self, Choices};
use crate::capture::schema::{Table, value};
use crate::row::key::{print_column, table_prefix};
use crate::row::value::RowWriter;

/// The columns of a table at some time. Each log row names its shape, so it stays readable after a migration.
#[derive(Debug)]
pub(crate) struct Shape {
    /// The common prefix of the table's keys.
    prefix: Vec<u8>,
    writer: RowWriter,
    columns: usize,
    keys: Vec<usize>,
    has_rowid: bool,
    narrowed: Option<Narrowed>,
}

/// The columns of a shape that are left after a later choice.
#[derive(Debug)]
struct Narrowed {
    /// The last row of the log before that choice.
    upto: i64,
    writer: RowWriter,
    columns: Vec<usize>,
}

impl Shape {
    /// The number of the shape that this table has now, if it was stored.
    pub(crate) fn find(connection: &Connection, table: &Table) -> rusqlite::Result<Option<i64>> {
        // The shapes have no index, so try the installed one before a scan.
        let sql = "SELECT id FROM kvwatch_shapes WHERE id = (SELECT shape FROM kvwatch_tables WHERE name = ?1) \
                   AND (name, columns, keys, rowid) = (?1, ?2, ?3, ?4) \
                   UNION ALL SELECT id FROM kvwatch_shapes WHERE (name, columns, keys, rowid) = (?1, ?2, ?3, ?4)";
        value(connection, sql, Self::stored(table)).optional()
    }

    /// The number of the shape that this table has now. Stores it if it is new.
    pub(crate) fn store(connection: &Connection, table: &Table) -> rusqlite::Result<i64> {
        if let Some(id) = Self::find(connection, table)? {
            return Ok(id);
        }
        let sql = "INSERT INTO kvwatch_shapes(name, columns, keys, rowid) VALUES(?, ?, ?, ?)";
        connection.prepare(sql)?.insert(Self::stored(table))
    }

    fn stored(table: &Table) -> (&str, String, String, bool) {
        let [columns, keys] =
            [json!(table.column_names()), json!(table.keys)].map(|it| it.to_string());
        (&table.name, columns, keys, table.has_nullable_key())
    }

    pub(super) fn load(connection: &Connection, id: i64) -> rusqlite::Result<Self> {
        let sql = "SELECT name, columns, keys, rowid FROM kvwatch_shapes WHERE id = ?1";
        connection.query_row(sql, [id], |row| {
            let (name, columns, keys): (String, String, String) = row.try_into()?;
            let wrong = |it| rusqlite::Error::FromSqlConversionFailure(1, Type::Text, Box::new(it));
            let columns: Vec<String> = serde_json::from_str(&columns).map_err(wrong)?;
            let keys = serde_json::from_str(&keys).map_err(wrong)?;
            let mut shape = Self::new(&name, &columns, keys, row.get(3)?);
            if let Some((upto, chosen)) = Choices::load(connection)?.of(&name) {
                shape.narrow(&columns, upto, chosen);
            }
            Ok(shape)
        })
    }

    fn narrow(&mut self, names: &[String], upto: i64, chosen: &[String]) {
        let is_left = |(nth, name): &(usize, String)| {
            self.keys.contains(nth) || choices::contains(chosen, name)
        };
        let left = names.iter().cloned().enumerate().filter(is_left);
        let (columns, names): (_, Vec<_>) = left.unzip();
        self.narrowed = Some(Narrowed {
            upto,
            writer: RowWriter::new(&names),
            columns,
        });
    }

    fn new(table: &str, columns: &[String], keys: Vec<usize>, has_rowid: bool) -> Self {
        Self {
            prefix: table_prefix(table),
            writer: RowWriter::new(columns),
            columns: columns.len(),
            keys,
            has_rowid,
            narrowed: None,
        }
    }

    pub(crate) fn of(table: &Table) -> Self {
        let (columns, keys) = (table.column_names(), table.keys.clone());
        Self::new(&table.name, &columns, keys, table.has_nullable_key())
    }

    /// The shape of rows whose key is the rowid, which follows these columns.
    pub(crate) fn by_rowid(table: &str, columns: &[String]) -> Self {
        Self::new(table, columns, vec![columns.len()], true)
    }

    /// The columns of the key, in its order.
    pub(crate) fn keys(&self) -> &[usize] {
        &self.keys
    }

    /// The number of columns that an image of a row has in the log.
    pub(super) fn width(&self) -> usize {
        self.columns + usize::from(self.has_rowid)
    }

    /// The key and the value of the row whose image begins at this column.
    pub(crate) fn read(&self, row: &Row<'_>, start: usize) -> rusqlite::Result<(Bytes, Bytes)> {
        self.encode(|nth| row.get_ref(start + nth))
    }

    /// The key and the value of the row whose image has these cells.
    pub(crate) fn encode<'a>(
        &self,
        cell: impl Fn(usize) -> rusqlite::Result<ValueRef<'a>>,
    ) -> rusqlite::Result<(Bytes, Bytes)> {
        let value = self.writer.write(&cell)?;
        Ok(pack(&self.write_key(cell)?, &value))
    }

    /// The value of the image that begins at this column, in the log's row `seq`.
    pub(super) fn logged(&self, row: &Row<'_>, start: usize, seq: i64) -> rusqlite::Result<Bytes> {
        let value = |nth: usize| row.get_ref(start + nth);
        let written = match self.narrowed.as_ref().filter(|it| seq <= it.upto) {
            // The row was logged before the choice, so it may hold a column that is now hidden.
            Some(left) => left.writer.write(|nth| value(left.columns[nth])),
            None => self.writer.write(value),
        };
        // A revision may have a million of these, so they keep no spare capacity.
        Ok(Bytes::copy_from_slice(&written?))
    }

    pub(super) fn read_key(&self, row: &Row<'_>, start: usize) -> rusqlite::Result<Bytes> {
        let key = self.write_key(|nth| row.get_ref(start + nth))?;
        Ok(Bytes::copy_from_slice(&key))
    }

    fn write_key<'a>(
        &self,
        cell: impl Fn(usize) -> rusqlite::Result<ValueRef<'a>>,
    ) -> rusqlite::Result<Vec<u8>> {
        let mut key = Vec::with_capacity(self.prefix.len() + 24);
        key.extend_from_slice(&self.prefix);
        let mut has_null = false;
        for (nth, column) in self.keys.iter().enumerate() {
            if nth > 0 {
                key.push(b',');
            }
            let value = cell(*column)?;
            has_null |= value == ValueRef::Null;
            print_column(value, &mut key);
        }
        // SQLite lets several rows have NULL in the same primary key. The rowid keeps their keys distinct.
        if has_null && self.has_rowid {
            key.push(b',');
            print_column(cell(self.columns)?, &mut key);
        }
        Ok(key)
    }
}
