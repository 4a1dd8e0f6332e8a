//! Current rows: the pages of a load, and the rows whose changes lack large values.
//!
//! A *read* does one [`Job`], in one short transaction:
//!
//! 1. It locks the table, so that no migration separates the [`Layout`] (its columns and their types) from the rows.
//! 2. It checks the role's rights, which give the [`Shape`]: the columns that form the key and the row of an event.
//! 3. It selects rows: a *page* that follows a [`Cursor`] in key order, or a *lookup* of given keys.
//!
//! A read keeps about [`READ_BYTES`]. The server can limit only the number of rows, so the reader estimates that number from
//! the sizes of earlier rows.

use std::collections::HashMap;

use bytes::Bytes;
use kvwatch::mirror::pack;

use super::cursor::Cursor;
use super::layout::Layout;
use super::rights::Rights;
use super::shape::{KeyKind, KeyValues, Shape, key_values};
use super::state::Member;
use crate::catalog::PREAMBLE;
use crate::catalog::table::number;
use crate::connection::fields::Fields;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::follow::read::begin_reading;
use crate::follow::slot::flush_log;
use crate::pgoutput::Datum;
use crate::warning::warn_once;

/// A read keeps no further row after this many bytes.
const READ_BYTES: usize = 2 << 20;
/// The rows of the first query of a table, whose sizes are unknown.
const FIRST_ROWS: usize = 16;
/// The SQLSTATEs of a lock timeout, a deadlock, and a table or a schema that is gone.
const MIGRATION_ERRORS: [&str; 4] = ["55P03", "40P01", "42P01", "3F000"];
/// The SQLSTATE of a value that has no UTF-8 form.
const UNTRANSLATABLE: &str = "22P05";

/// A key, and its columns as JSON.
pub(super) type Row = (Bytes, Bytes);

pub(super) enum Job<'a> {
    /// Up to this many rows.
    Page(&'a Cursor, usize),
    /// The rows with these keys. The result may cover only the first few, and the caller then asks for the rest.
    Lookup(&'a [KeyValues]),
}

/// The result of a read.
#[derive(Default)]
pub(super) struct Found {
    /// A lookup has `None` for a row that is gone.
    pub(super) rows: Vec<Option<Row>>,
    pub(super) bytes: usize,
    /// The start of the next page. `None` at the end of the table.
    pub(super) next: Option<Cursor>,
}

/// The readers of all tables, by their oids.
#[derive(Default)]
pub(super) struct Reader(HashMap<u32, TableReader>);

/// What earlier reads have learned about one table.
#[derive(Default)]
struct TableReader {
    /// The last layout as JSON, to notice a migration.
    layout: String,
    /// The most rows that one query asks for. The server cannot limit bytes, so rows beyond the bound are sent in vain.
    query_rows: usize,
}

impl Reader {
    /// Returns `None` if a migration is in the way. No transaction stays open.
    pub(super) async fn read(
        &mut self,
        db: &mut Connection,
        rights: &mut Rights,
        member: &Member,
        job: &Job<'_>,
    ) -> Result<Option<Found>, Error> {
        let table = self.0.entry(member.oid).or_default();
        let mut found = table.read(db, rights, member, job).await;
        // A migration has changed the key's type, and a key of the job no longer fits it.
        if found.as_ref().is_err_and(is_invalid_value) {
            db.execute("ROLLBACK").await?;
            found = match job {
                // The cursor is useless, so the table starts again.
                Job::Page(cursor, rows) => {
                    let mut start = Cursor::clone(cursor);
                    start.start_at(member.oid);
                    table
                        .read(db, rights, member, &Job::Page(&start, *rows))
                        .await
                }
                // No row can have this key any more.
                Job::Lookup([_]) => return Ok(Some(skip_stale_key(member))),
                // The error does not name the key, so try the first one alone.
                Job::Lookup(keys) => {
                    return Box::pin(self.read(db, rights, member, &Job::Lookup(&keys[..1]))).await;
                }
            };
        }
        let found = match found {
            // The caller tries again later.
            Err(error) if MIGRATION_ERRORS.contains(&error.code()) => None,
            // No retry helps.
            Err(error) if error.code() == UNTRANSLATABLE => {
                return Err(member.name().unfit(format!(
                    "one of its rows cannot be read ({error}): correct that value, or leave its column out"
                )));
            }
            found => found?,
        };
        db.execute("ROLLBACK").await?;
        if found.as_ref().is_some_and(|found| found.bytes > 0) {
            // With `synchronous_commit = off`, a crash could still undo these rows, and no change would say so.
            flush_log(db, true).await?;
        }
        Ok(found)
    }
}

/// Returns the planner's estimate of a table's rows. Nothing analyzes a partitioned table by itself, so its partitions count.
pub(super) async fn estimate_rows(
    db: &mut Connection,
    member: &Member,
) -> Result<Option<u64>, Error> {
    let oids = member
        .partitions
        .iter()
        .chain([&member.oid])
        .map(u32::to_string);
    let sql = format!(
        "{PREAMBLE} SELECT sum(reltuples::int8) FROM pg_class WHERE oid = ANY('{{{}}}') AND relkind <> 'p' AND reltuples > 0",
        Vec::from_iter(oids).join(",")
    );
    let [rows] = db.query_one(&sql).await?;
    Ok(rows.parse().ok())
}

/// Whether a key does not fit its type. SQLSTATE class 22 covers data exceptions, but an untranslatable value is a row's.
fn is_invalid_value(error: &Error) -> bool {
    error.code().starts_with("22") && error.code() != UNTRANSLATABLE
}

/// The result of a lookup whose first key is from before a migration: its row counts as gone.
fn skip_stale_key(member: &Member) -> Found {
    warn_once(&format!(
        "earlier changes of table {} lack large values, because a migration has changed its key: order a load \
         of it, unless you have done so since",
        member.name()
    ));
    Found {
        rows: vec![None],
        ..Found::default()
    }
}

impl TableReader {
    /// Does the job, and leaves its transaction open. Returns `None` if the table was renamed, or has left the publication.
    async fn read(
        &mut self,
        db: &mut Connection,
        rights: &mut Rights,
        member: &Member,
        job: &Job<'_>,
    ) -> Result<Option<Found>, Error> {
        let name = member.name();
        // The empty select takes the lock. With `READ COMMITTED`, later queries get a new snapshot: one from before the lock
        // would see a rewritten table as empty.
        let sql = format!(
            "{} SELECT FROM ONLY {} LIMIT 0; {}",
            begin_reading(db, "READ COMMITTED"),
            name.sql(),
            Layout::query(member)
        );
        let Some([json]) = db.query(&sql).await?.pop() else {
            return Ok(None);
        };
        let layout: Layout = serde_json::from_str(&json).map_err(|_| Error::malformed())?;
        // After a migration, neither the rights nor the sizes of rows are known.
        if json != self.layout {
            rights.expire_table(member.oid);
            *self = Self {
                layout: json,
                query_rows: FIRST_ROWS,
            };
        }
        let grant = rights.get(db, member.oid, &name).await?;
        let relation = layout.relation(name);
        let shape = relation.shape(&grant)?;
        let names = Vec::from_iter(relation.columns.iter().map(|column| &*column.name));
        // Pages follow the unique key. These are the positions of its columns, in the order of its index.
        let order = grant
            .access
            .find_key(&names)
            .filter(|_| shape.key_kind == KeyKind::Unique);
        let order = order.ok_or_else(|| {
            relation
                .name
                .unfit("it has no key, which a slot with a state needs: add a primary key")
        })?;
        let select = layout.select(|position| shape.shows(position) || order.contains(&position));
        let mut table = LockedTable {
            db,
            layout,
            shape,
            select,
            query_rows: &mut self.query_rows,
        };
        let found = match *job {
            Job::Page(cursor, rows) => {
                let mut start = cursor.clone();
                // Another index may have another order, so the table then starts again.
                if start.index != grant.access.index || start.after.len() != order.len() {
                    start.index = grant.access.index;
                    start.start_at(member.oid);
                }
                table.page(start, &order, rows).await?
            }
            // A migration has changed the number of key columns.
            Job::Lookup(keys) if keys[0].len() != table.shape.key.len() => skip_stale_key(member),
            Job::Lookup(keys) => table.lookup(keys).await?,
        };
        Ok(Some(found))
    }
}

/// A table within the transaction of a read.
struct LockedTable<'a> {
    db: &'a mut Connection,
    layout: Layout,
    shape: Shape,
    /// The start of each query, which names the columns.
    select: String,
    query_rows: &'a mut usize,
}

impl LockedTable<'_> {
    /// Reads the rows after the cursor, with as many queries as it takes.
    ///
    /// Each query compares only one column by `>`. After the key (1, 2, 3) of the columns a, b and c, the queries are:
    ///
    /// ```text
    /// depth 3   a = 1 AND b = 2 AND c > 3
    /// depth 2   a = 1 AND b > 2
    /// depth 1   a > 1
    /// ```
    ///
    /// At the start of a table, the depth is 0, and the query has no condition.
    async fn page(
        &mut self,
        mut cursor: Cursor,
        order: &[usize],
        max_rows: usize,
    ) -> Result<Found, Error> {
        let mut found = Found::default();
        let mut buffer = Vec::new();
        let mut depth = cursor.after.len();
        loop {
            let limit = (*self.query_rows).min(max_rows - found.rows.len());
            let rows_at_limit = found.rows.len() + limit;
            // Whether a bound has cut this query short, so that more rows may match it.
            let is_cut_short = |found: &Found| found.is_full() || found.rows.len() >= rows_at_limit;
            let after = &cursor.after[..depth];
            let sql = self.layout.page(&self.select, order, after, limit);
            let visit = |row: Fields<'_>| {
                // The server sends the remaining rows anyway. The next page reads them again.
                if found.is_full() {
                    return Ok(());
                }
                let data = found.push(&self.shape, row, &mut buffer)?;
                // Move the cursor only if the query is cut short. Otherwise a lower depth still needs the old key.
                if is_cut_short(&found) {
                    cursor.after = key_values(order, &data).ok_or_else(Error::schema_changed)?;
                }
                Ok(())
            };
            self.db.visit_rows(&sql, visit).await?;
            self.adjust_query_rows(&found);
            if !is_cut_short(&found) {
                // No more rows match at this depth. After the last depth, the table has ended.
                if depth <= 1 {
                    return Ok(found);
                }
                depth -= 1;
            } else if found.rows.len() == max_rows || found.bytes > READ_BYTES / 2 {
                // The page is complete, or so large that most rows of another query would be sent in vain.
                cursor.rows = cursor.rows.saturating_add(found.rows.len() as u64);
                found.next = Some(cursor);
                return Ok(found);
            } else {
                // The page has capacity left, so continue after the cursor's new key.
                depth = order.len();
            }
        }
    }

    /// Reads the rows of the first keys, with one query. The result has one entry per key that it covers.
    async fn lookup(&mut self, keys: &[KeyValues]) -> Result<Found, Error> {
        // A key with another number of columns ends this lookup. The next one skips it.
        let fitting = keys
            .iter()
            .take(*self.query_rows)
            .take_while(|key| key.len() == self.shape.key.len());
        let keys = &keys[..fitting.count()];
        let mut found = Found::default();
        let mut buffer = Vec::new();
        let visit = |mut row: Fields<'_>| {
            // Each row starts with the index of its key, and they arrive in that order.
            let nth: usize = number(&String::from_utf8_lossy(row.value()?.unwrap_or_default()))?;
            if !found.is_full() && nth < keys.len() {
                // The keys that were passed over have no row.
                found.rows.resize(nth, None);
                found.push(&self.shape, row, &mut buffer)?;
            }
            Ok(())
        };
        let sql = self.layout.lookup(&self.select, &self.shape.key, keys);
        self.db.visit_rows(&sql, visit).await?;
        // The remaining keys have no row either, unless the read is full.
        if !found.is_full() {
            found.rows.resize(keys.len(), None);
        }
        self.adjust_query_rows(&found);
        Ok(found)
    }

    /// Lets the next query ask for rows that take three quarters of the bound, if they are like these.
    fn adjust_query_rows(&mut self, found: &Found) {
        if let Some(average) = found.bytes.checked_div(found.rows.len()) {
            // A few small rows say little about the next ones, so the number grows to at most eight times the rows read.
            let most = (*self.query_rows).max(8 * found.rows.len());
            *self.query_rows = (READ_BYTES / 4 * 3 / average.max(1)).clamp(1, most);
        }
    }
}

impl Found {
    fn is_full(&self) -> bool {
        self.bytes >= READ_BYTES
    }

    /// Adds a row of a query, and returns its values.
    fn push<'a>(
        &mut self,
        shape: &Shape,
        mut row: Fields<'a>,
        buffer: &mut Vec<u8>,
    ) -> Result<Vec<Datum<'a>>, Error> {
        let values = (0..shape.width()).map(|_| Ok(row.value()?.map_or(Datum::Null, Datum::Text)));
        let data = values.collect::<Result<Vec<_>, Error>>()?;
        shape.write_key(&data, buffer)?;
        let key_length = buffer.len();
        shape.append_row(&data, buffer)?;
        self.bytes += buffer.len();
        self.rows
            .push(Some(pack(&buffer[..key_length], &buffer[key_length..])));
        Ok(data)
    }
}
