//! Current rows: the pages of a load, and the rows whose changes lack large values.
//!
//! Each read is one short transaction. It first locks the table, so that no migration separates the layout from the rows.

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

/// A key, and its columns as JSON.
pub(super) type Row = (Bytes, Bytes);

pub(super) enum Job<'a> {
    /// Up to this many rows.
    Page(&'a Cursor, usize),
    /// The rows with these keys, or with the first of them.
    Lookup(&'a [KeyValues]),
}

#[derive(Default)]
pub(super) struct Found {
    /// A lookup has `None` for a row that is gone.
    pub(super) rows: Vec<Option<Row>>,
    pub(super) bytes: usize,
    /// The start of the next page. `None` at the end of the table.
    pub(super) next: Option<Cursor>,
}

/// What earlier reads have learned about each table.
#[derive(Default)]
pub(super) struct Reader(HashMap<u32, Known>);

#[derive(Default)]
struct Known {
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
        let known = self.0.entry(member.oid).or_default();
        let mut found = known.read(db, rights, member, job).await;
        if found.as_ref().is_err_and(is_invalid_value) {
            db.execute("ROLLBACK").await?;
            found = match job {
                Job::Page(cursor, rows) => {
                    let mut start = Cursor::clone(cursor);
                    start.start_at(member.oid);
                    known
                        .read(db, rights, member, &Job::Page(&start, *rows))
                        .await
                }
                Job::Lookup([_]) => return Ok(Some(skip_stale_key(member))),
                Job::Lookup(keys) => {
                    return Box::pin(self.read(db, rights, member, &Job::Lookup(&keys[..1]))).await;
                }
            };
        }
        let found = match found {
            // A lock, a deadlock, or a name that is gone.
            Err(error) if matches!(error.code(), "55P03" | "40P01" | "42P01" | "3F000") => None,
            Err(error) if error.code() == "22P05" => {
                return Err(Error::Table {
                    table: member.name().to_string(),
                    reason: format!(
                        "one of its rows cannot be read ({error}): correct that value, or leave its column out"
                    ),
                });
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

/// Whether a key does not fit its type. A row that cannot be converted to UTF-8 has another code.
fn is_invalid_value(error: &Error) -> bool {
    error.code().starts_with("22") && error.code() != "22P05"
}

fn skip_stale_key(member: &Member) -> Found {
    warn_once(&format!(
        "earlier changes of table {} lack large values, because a migration has changed its key: load the rows again with \
         `kvwatch install URL --slot NAME --state`",
        member.name()
    ));
    Found {
        rows: vec![None],
        ..Found::default()
    }
}

impl Known {
    async fn read(
        &mut self,
        db: &mut Connection,
        rights: &mut Rights,
        member: &Member,
        job: &Job<'_>,
    ) -> Result<Option<Found>, Error> {
        let name = member.name();
        // A snapshot from before the lock would see a rewritten table as empty.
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
        let order = grant
            .access
            .find_key(&names)
            .filter(|_| shape.key_kind == KeyKind::Unique);
        let order = order.ok_or_else(|| {
            relation.unfit(
                "it has no key, which a slot with a state needs: add a primary key".to_owned(),
            )
        })?;
        let select = layout.select(|position| shape.shows(position) || order.contains(&position));
        let mut table = Reading {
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
            Job::Lookup(keys) if keys[0].len() != table.shape.key.len() => skip_stale_key(member),
            Job::Lookup(keys) => table.lookup(keys).await?,
        };
        Ok(Some(found))
    }
}

/// A locked table.
struct Reading<'a> {
    db: &'a mut Connection,
    layout: Layout,
    shape: Shape,
    select: String,
    query_rows: &'a mut usize,
}

impl Reading<'_> {
    async fn page(
        &mut self,
        mut cursor: Cursor,
        order: &[usize],
        max_rows: usize,
    ) -> Result<Found, Error> {
        let mut found = Found::default();
        let mut buffer = Vec::new();
        // The rows that follow a key differ from it in its last column, then in the one before that, and so on.
        let mut depth = cursor.after.len();
        loop {
            let before = found.rows.len();
            let limit = (*self.query_rows).min(max_rows - before);
            let sql = self
                .layout
                .page(&self.select, order, &cursor.after[..depth], limit);
            let visit = |row: Fields<'_>| {
                if !found.is_full() {
                    let data = found.push(&self.shape, row, &mut buffer)?;
                    if found.is_full() || found.rows.len() == before + limit {
                        cursor.after =
                            key_values(order, &data).ok_or_else(Error::schema_changed)?;
                    }
                }
                Ok(())
            };
            self.db.visit_rows(&sql, visit).await?;
            self.adapt(&found);
            if !found.is_full() && found.rows.len() < before + limit {
                if depth <= 1 {
                    return Ok(found);
                }
                depth -= 1;
            } else if found.rows.len() == max_rows || found.bytes > READ_BYTES / 2 {
                cursor.rows = cursor.rows.saturating_add(found.rows.len() as u64);
                found.next = Some(cursor);
                return Ok(found);
            } else {
                depth = order.len();
            }
        }
    }

    async fn lookup(&mut self, keys: &[KeyValues]) -> Result<Found, Error> {
        let fitting = keys
            .iter()
            .take(*self.query_rows)
            .take_while(|key| key.len() == self.shape.key.len());
        let keys = &keys[..fitting.count()];
        let mut found = Found::default();
        let mut buffer = Vec::new();
        let visit = |mut row: Fields<'_>| {
            let nth: usize = number(&String::from_utf8_lossy(row.value()?.unwrap_or_default()))?;
            if !found.is_full() && nth < keys.len() {
                found.rows.resize(nth, None);
                found.push(&self.shape, row, &mut buffer)?;
            }
            Ok(())
        };
        self.db
            .visit_rows(
                &self.layout.lookup(&self.select, &self.shape.key, keys),
                visit,
            )
            .await?;
        if !found.is_full() {
            found.rows.resize(keys.len(), None);
        }
        self.adapt(&found);
        Ok(found)
    }

    /// Lets the next query ask for rows that take three quarters of the bound, if they are like these.
    fn adapt(&mut self, found: &Found) {
        if let Some(average) = found.bytes.checked_div(found.rows.len()) {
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
