//! Reading the log: from rows to changes.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use kvwatch::{Change, PrevValue, Revision, Selector};
use rusqlite::types::ValueRef;
use rusqlite::{Connection, OptionalExtension as _, params};

use crate::choices::{self, Choices};
use crate::ends::{self, Ends, Span};
use crate::file;
use crate::key::{print_column, table_prefix};
use crate::previous;
use crate::retention;
use crate::row::RowWriter;
use crate::schema::Table;
use crate::state::{self, BEGUN, FINISHED, GAP, log_for};
use crate::triggers::{DELETE, INSERT, MOVE, SHAPE};

/// The values of a row come after its id, its tag and its size.
const START: usize = 3;
/// With a rollback journal, commits wait for readers. A read therefore lets them in after so many rows or bytes.
const PIECE: (u64, u64) = (4_096, 4 << 20);

/// The columns of a table at some time. Log rows name theirs, so they stay readable after a migration.
#[derive(Debug)]
pub(crate) struct Shape {
    /// What the keys of the table begin with.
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
        let (columns, keys) = Self::as_json(table);
        let sql =
            "SELECT id FROM kvwatch_shapes WHERE (name, columns, keys, rowid) = (?1, ?2, ?3, ?4)";
        let values = params![table.name, columns, keys, table.has_nullable_key()];
        connection
            .query_row(sql, values, |row| row.get(0))
            .optional()
    }

    /// The number of the shape that this table has now. Stores it if it is new.
    pub(crate) fn store(connection: &Connection, table: &Table) -> rusqlite::Result<i64> {
        if let Some(id) = Self::find(connection, table)? {
            return Ok(id);
        }
        let (columns, keys) = Self::as_json(table);
        let sql = "INSERT INTO kvwatch_shapes(name, columns, keys, rowid) VALUES(?1, ?2, ?3, ?4)";
        let values = params![table.name, columns, keys, table.has_nullable_key()];
        connection.execute(sql, values)?;
        Ok(connection.last_insert_rowid())
    }

    fn as_json(table: &Table) -> (String, String) {
        let columns = serde_json::to_string(&table.column_names());
        let keys = serde_json::to_string(&table.keys);
        (
            columns.expect("names have a JSON form"),
            keys.expect("numbers have a JSON form"),
        )
    }

    fn load(connection: &Connection, id: i64) -> rusqlite::Result<Self> {
        let sql = "SELECT name, columns, keys, rowid FROM kvwatch_shapes WHERE id = ?1";
        connection.query_row(sql, [id], |row| {
            let (name, columns, keys): (String, String, String) =
                (row.get(0)?, row.get(1)?, row.get(2)?);
            let wrong = |error| {
                let kind = rusqlite::types::Type::Text;
                rusqlite::Error::FromSqlConversionFailure(1, kind, Box::new(error))
            };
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
        let columns = table.column_names();
        Self::new(
            &table.name,
            &columns,
            table.keys.clone(),
            table.has_nullable_key(),
        )
    }

    /// The number of columns that an image of a row has in the log.
    fn width(&self) -> usize {
        self.columns + usize::from(self.has_rowid)
    }

    /// The key and the value of the row whose image begins at this column.
    pub(crate) fn read(
        &self,
        row: &rusqlite::Row<'_>,
        start: usize,
    ) -> rusqlite::Result<(Bytes, Bytes)> {
        Ok((
            self.read_key(row, start)?,
            self.writer.write(|nth| row.get_ref(start + nth))?,
        ))
    }

    /// The value of the image that begins at this column, in the log's row `seq`.
    fn read_logged(
        &self,
        row: &rusqlite::Row<'_>,
        start: usize,
        seq: i64,
    ) -> rusqlite::Result<Bytes> {
        match self.narrowed.as_ref().filter(|it| seq <= it.upto) {
            Some(left) => left
                .writer
                .write(|nth| row.get_ref(start + left.columns[nth])),
            None => self.writer.write(|nth| row.get_ref(start + nth)),
        }
    }

    fn read_key(&self, row: &rusqlite::Row<'_>, start: usize) -> rusqlite::Result<Bytes> {
        let mut key = Vec::with_capacity(self.prefix.len() + 24);
        key.extend_from_slice(&self.prefix);
        let mut has_null = false;
        for (nth, column) in self.keys.iter().enumerate() {
            if nth > 0 {
                key.push(b',');
            }
            let value = row.get_ref(start + column)?;
            has_null |= value == ValueRef::Null;
            print_column(value, &mut key);
        }
        if has_null && self.has_rowid {
            key.push(b',');
            print_column(row.get_ref(start + self.columns)?, &mut key);
        }
        Ok(key.into())
    }
}

/// What one read of the log may take.
pub(crate) struct Limits<'a> {
    pub(crate) events: usize,
    pub(crate) bytes: usize,
    /// Changes of other keys are left out.
    pub(crate) selector: Option<&'a Selector>,
    pub(crate) prev_values: bool,
}

/// The result of one read.
#[derive(Debug)]
pub(crate) enum Read {
    /// Revisions with their changes, and the revision up to which they are complete.
    Changes(Vec<(Revision, Vec<Change>)>, i64),
    /// The log lacks changes of the revisions up to this one, or the last of them is too large to deliver.
    Missing(i64),
}

/// A connection that reads the log.
#[derive(Debug)]
pub(crate) struct LogReader {
    pub(crate) connection: Connection,
    pub(crate) ends: Ends,
    /// The version of the schema for which the next fields hold. A rebuilt log has others.
    schema: Option<i64>,
    select: String,
    shapes: HashMap<i64, Shape>,
    /// The most rows and bytes of one revision.
    largest: (u64, u64),
}

impl LogReader {
    pub(crate) fn new(connection: Connection, ends: Ends) -> Self {
        Self {
            connection,
            ends,
            schema: None,
            select: String::new(),
            shapes: HashMap::new(),
            largest: (0, 0),
        }
    }

    /// Reads the first revisions of a span. The caller has begun a read transaction, in which the log has this floor.
    pub(crate) fn read(
        &mut self,
        span: &Span,
        floor: i64,
        limits: &Limits<'_>,
    ) -> rusqlite::Result<Read> {
        if span.after < floor {
            // The rest of a transaction that has lost its beginning is missing too.
            return Ok(Read::Missing(self.ends.at_or_after(floor)?));
        }
        self.refresh()?;
        let mut select = self.connection.prepare_cached(&self.select)?;
        let mut rows = select.query([span.after])?;
        let mut decoder = Decoder {
            connection: &self.connection,
            shapes: &mut self.shapes,
            limits,
            changes: Vec::new(),
        };
        let (mut transactions, mut upto, mut events, mut bytes) = (Vec::new(), span.after, 0, 0);
        let mut piece = (0, 0);
        for &end in &span.ends {
            let (fits, mut logged) = (end.abs_diff(upto) <= self.largest.0, 0);
            for seq in upto + 1..=end {
                if piece.0 >= PIECE.0 || piece.1 >= PIECE.1 {
                    drop(rows);
                    if !let_writers_in(&self.connection, span)? {
                        return Ok(Read::Missing(end));
                    }
                    (rows, piece) = (select.query([seq - 1])?, (0, 0));
                }
                let is_read = match rows.next()? {
                    Some(row) if fits && row.get::<_, i64>(0)? == seq => {
                        // Rows of format 1 have no size.
                        let size = row.get::<_, Option<i64>>(2)?.map_or(0, i64::unsigned_abs);
                        (logged, piece) = (logged + size, (piece.0 + 1, piece.1 + size));
                        logged <= self.largest.1 && decoder.decode(seq, row)?
                    }
                    _ => false,
                };
                match is_read {
                    true => {}
                    false if upto == span.after => return Ok(Read::Missing(end)),
                    false => return Ok(Read::Changes(transactions, upto)),
                }
            }
            let changes = previous::reconcile(std::mem::take(&mut decoder.changes));
            events += changes.len();
            bytes += changes.iter().map(size).sum::<usize>();
            if !changes.is_empty() {
                transactions.push((end.unsigned_abs(), changes));
            }
            upto = end;
            if events >= limits.events || bytes >= limits.bytes {
                return Ok(Read::Changes(transactions, upto));
            }
        }
        Ok(Read::Changes(transactions, span.upto))
    }

    fn refresh(&mut self) -> rusqlite::Result<()> {
        let schema = Some(state::schema_version(&self.connection)?);
        if self.schema != schema {
            let columns = state::values_of_log(&self.connection)?.join(", ");
            self.select = format!(
                "SELECT seq, tag, size, {columns} FROM kvwatch_log WHERE seq > ?1 ORDER BY seq"
            );
            self.shapes.clear();
            self.largest = retention::largest_revision(&self.connection)?;
            self.schema = schema;
        }
        Ok(())
    }
}

/// Begins a new read transaction if the current one blocks writers. Returns `false` if a restore has replaced the
/// rows of the span meanwhile.
fn let_writers_in(log: &Connection, span: &Span) -> rusqlite::Result<bool> {
    if file::has_wal(log) {
        return Ok(true);
    }
    let last = span.ends.last().copied().unwrap_or_default();
    let mark = state::mark(log, last)?.unwrap_or_default();
    file::roll_back(log)?;
    file::begin_read(log)?;
    ends::is_in(log, (last, mark))
}

/// The bytes that a change keeps in memory.
fn size(change: &Change) -> usize {
    let prev = match change.prev_value() {
        PrevValue::Value(value) => value.len(),
        _ => 0,
    };
    change.key().len() + change.value().map_or(0, Bytes::len) + prev
}

/// Collects the changes of one revision.
struct Decoder<'a> {
    connection: &'a Connection,
    shapes: &'a mut HashMap<i64, Shape>,
    limits: &'a Limits<'a>,
    changes: Vec<Change>,
}

impl Decoder<'_> {
    /// Adds the changes of a row. `false` for a gap, and if the shape or the values of the row were removed.
    fn decode(&mut self, seq: i64, row: &rusqlite::Row<'_>) -> rusqlite::Result<bool> {
        let decoded = match row.get::<_, i64>(1)? {
            GAP | BEGUN => return Ok(false),
            FINISHED => return Ok(true),
            tag @ 1.. => self.decode_values(seq, tag, row),
            negated => {
                let (id, width): (i64, u16) = (row.get(START)?, row.get(START + 1)?);
                let sql = format!("SELECT * FROM {} WHERE id = ?1", log_for(width.into()));
                let mut wide = self.connection.prepare_cached(&sql)?;
                wide.query_row([id], |row| self.decode_values(seq, -negated, row))
            }
        };
        Ok(decoded.optional()?.is_some())
    }

    fn decode_values(
        &mut self,
        seq: i64,
        tag: i64,
        row: &rusqlite::Row<'_>,
    ) -> rusqlite::Result<()> {
        let (id, operation, limits) = (tag / SHAPE, tag % SHAPE, self.limits);
        let shape = match self.shapes.entry(id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(new) => new.insert(Shape::load(self.connection, id)?),
        };
        let matches = |key: &Bytes| limits.selector.is_none_or(|selector| selector.matches(key));
        let read = |start| shape.read_logged(row, start, seq);
        let read_old = |start| match limits.prev_values {
            true => read(start).map(PrevValue::Value),
            false => Ok(PrevValue::Unavailable),
        };
        let (key, old) = (shape.read_key(row, START)?, START + shape.width());
        let old_key = match operation {
            INSERT | DELETE => None,
            _ => Some(shape.read_key(row, old)?),
        };
        let is_same = old_key.as_ref() == Some(&key);
        if let Some(old_key) = old_key.filter(|it| operation == MOVE && !is_same && matches(it)) {
            let delete = Change::delete(old_key).with_prev_value(read_old(old)?);
            self.changes.push(delete);
        }
        if matches(&key) {
            self.changes.push(match operation {
                DELETE => Change::delete(key).with_prev_value(read_old(START)?),
                _ if is_same => Change::put(key, read(START)?).with_prev_value(read_old(old)?),
                _ => Change::put(key, read(START)?),
            });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;
    use crate::Watched;
    use crate::ends::Begun;

    #[test]
    fn a_long_read_lets_writers_commit() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("app.db");
        let writer = Connection::open(&path).unwrap();
        writer
            .execute_batch("CREATE TABLE t(id INTEGER PRIMARY KEY)")
            .unwrap();
        drop(Watched::open(&path).unwrap().table("t").unwrap().spawn());
        let fill = "WITH RECURSIVE n(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n LIMIT 10000) \
                    INSERT INTO t SELECT n FROM n";
        writer.execute_batch(fill).unwrap();
        let mut log = LogReader::new(file::connect(&path).unwrap(), Ends::open(&path).unwrap());
        let Begun::At(position, span) = log.ends.begin(&log.connection, 1).unwrap() else {
            panic!("the log is intact")
        };
        let (committed, commits) = mpsc::channel();
        let commit = move || _ = committed.send(writer.execute("INSERT INTO t VALUES(NULL)", []));
        _ = log.connection.rollback_hook(Some(commit));
        let limits = Limits {
            events: 1,
            bytes: 1,
            selector: None,
            prev_values: false,
        };
        let read = log.read(&span, position.floor, &limits);
        _ = log.connection.rollback_hook(None::<fn()>);
        assert!(matches!(read, Ok(Read::Changes(all, 10_000)) if all[0].1.len() == 10_000));
        assert_eq!(Vec::from_iter(commits.try_iter()), [Ok(1), Ok(1)]);
    }
}
