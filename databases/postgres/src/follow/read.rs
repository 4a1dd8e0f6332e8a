//! The reading of whole tables.
//!
//! A migration that waits for our locks would block the application's queries behind it. So no lock waits for the
//! link: one request takes the locks, copies the rows into cursors on the server, and commits. The rows are fetched
//! afterwards.
//!
//! While it has cursors, the session is in a transaction. A pooler keeps such a session for us, and discards it when
//! we disconnect. After any failure, we disconnect.

use std::time::{Duration, Instant};

use bytes::Bytes;
use kvwatch::mirror::{Snapshot, View};
use postgres_protocol::escape::escape_identifier;
use tokio::time::sleep;

use super::round::Round;
use super::slot::{PATIENCE, timeouts};
use super::state::{Content, ROW_OVERHEAD, Read, State, size_of_row, too_large};
use super::visibility::Visible;
use crate::catalog::table::{Table, number};
use crate::connection::wire::Connection;
use crate::encode::{Datum, Encoder, SETTINGS};
use crate::error::Error;

const PAGE_ROWS: usize = 1000;
/// The server's memory for the copies of all tables, in KiB. The rest goes to temporary files.
const COPY_MEMORY: usize = 32 << 10;
/// The server is silent while it copies. Each multiple of this size adds one timeout.
const BYTES_PER_TIMEOUT: usize = 32 << 20;

/// The hashes of each table's rows, summed.
pub(super) type Digest = Vec<String>;

/// One attempt to read the tables of a round.
pub(super) struct Reader<'a> {
    db: &'a mut Connection,
    round: &'a Round,
    state: &'a mut State,
    limit: usize,
    /// A lower bound of the tables' size.
    bytes: usize,
    /// The time spent waiting for locks.
    pub(super) waited: Duration,
}

impl<'a> Reader<'a> {
    /// Refuses tables that are too large for the limit, without copying them.
    pub(super) async fn new(
        db: &'a mut Connection,
        round: &'a Round,
        state: &'a mut State,
        limit: usize,
    ) -> Result<Self, Error> {
        let mut reader = Self {
            db,
            round,
            state,
            limit,
            bytes: 0,
            waited: Duration::ZERO,
        };
        let sql = String::from_iter(round.tables.iter().map(|it| least_size(it, limit)));
        let sizes = reader.locked(&format!("{sql} COMMIT"), None).await?;
        for (table, size) in round.tables.iter().zip(sizes) {
            reader.bytes = reader.bytes.saturating_add(number(&size)?);
            if reader.bytes > limit {
                return Err(too_large(table, limit));
            }
        }
        Ok(reader)
    }

    pub(super) async fn digest(&mut self) -> Result<Digest, Error> {
        let sql = format!("{} COMMIT", digest(&self.round.tables));
        self.locked(&sql, None).await
    }

    /// Returns the rows, and the transactions that they contain.
    pub(super) async fn rows(&mut self) -> Result<(Read, Visible), Error> {
        let (rows, mut values) = self.rows_with("SELECT pg_current_snapshot();").await?;
        Ok((rows, Visible::parse(&values.pop().unwrap_or_default())?))
    }

    pub(super) async fn rows_and_digest(&mut self) -> Result<(Read, Digest), Error> {
        self.rows_with(&digest(&self.round.tables)).await
    }

    /// Returns the rows, and the values of these queries in the same snapshot.
    async fn rows_with(&mut self, queries: &str) -> Result<(Read, Vec<String>), Error> {
        let tables = &self.round.tables;
        let declare = |(nth, table)| {
            let select = select(table);
            format!("DECLARE copy{nth} NO SCROLL CURSOR WITH HOLD FOR {select};")
        };
        let cursors = String::from_iter(tables.iter().enumerate().map(declare));
        let memory = (COPY_MEMORY / tables.len().max(1)).max(64);
        let sql = format!(
            "{queries} SET LOCAL work_mem = {memory}; CLOSE ALL; {cursors} COMMIT AND CHAIN"
        );
        // A commit that fails begins no transaction, and may leave some of the cursors.
        let next = format!("ROLLBACK; {}", begin(self.db));
        let values = self.locked(&sql, Some(&next)).await?;
        let rows = fetch(self.db, tables, self.state.published(), self.limit).await?;
        Ok((rows, values))
    }

    /// Runs statements in a transaction that has locked the tables, which they must end. Returns their values.
    /// A copy passes `next`, the request that follows it even after an error.
    ///
    /// It never queues for a lock for long. In a deadlock with a migration, PostgreSQL might abort the migration.
    async fn locked(&mut self, statements: &str, next: Option<&str>) -> Result<Vec<String>, Error> {
        // LOCK TABLE would need a right on all columns.
        let lock = |table: &Table| format!("SELECT FROM {} LIMIT 0;", table.name.sql());
        let locks = String::from_iter(self.round.tables.iter().map(lock));
        let sql = format!("{} {locks} {statements}", begin(self.db));
        let timeouts = u32::try_from(1 + self.bytes / BYTES_PER_TIMEOUT).unwrap_or(u32::MAX);
        let (start, timeout) = (Instant::now(), self.db.timeout);
        loop {
            let waited = start.elapsed();
            self.db.timeout = timeout.saturating_mul(timeouts);
            let values = match next {
                Some(next) => self.db.query_then::<1>(&sql, next).await,
                None => self.db.query(&sql).await,
            };
            self.db.timeout = timeout;
            match values {
                // A copy may have left cursors, so it is repeated on a new connection.
                Err(error) if error.code() == "55P03" && next.is_none() => {
                    self.db.execute("ROLLBACK").await?;
                }
                values => {
                    self.waited += waited;
                    return Ok(values.map_err(explain)?.into_flattened());
                }
            }
            if start.elapsed() > PATIENCE {
                let reason = "waiting until a table is unlocked: see pg_locks";
                self.round.waits(self.db, self.state, reason).await?;
            }
            sleep(start.elapsed().clamp(Duration::from_millis(20), PATIENCE)).await;
        }
    }
}

fn begin(db: &Connection) -> String {
    let mut settings = timeouts(db);
    settings.push(format!("tcp_user_timeout = {}", db.timeout.as_millis()));
    let own = ["lock_timeout = '10ms'", "jit = off"];
    settings.extend(SETTINGS.into_iter().chain(own).map(str::to_owned));
    let settings = settings.join("; SET LOCAL ");
    format!("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SET LOCAL {settings};")
}

/// A table, schema or column that has just been described can be missing or locked only because of a migration.
fn explain(error: Error) -> Error {
    match error.code() {
        "42P01" | "3F000" | "42703" | "55P03" => Error::schema_changed(),
        _ => error,
    }
}

fn select(table: &Table) -> String {
    let (columns, name) = (table.column_list(), table.name.sql());
    if !table.is_inherited {
        return format!("SELECT {columns} FROM {name}");
    }
    // A primary key does not cover inheriting tables.
    let key = Vec::from_iter(
        table
            .key
            .iter()
            .map(|it| escape_identifier(&table.columns[*it].name)),
    )
    .join(", ");
    format!(
        "SELECT DISTINCT ON ({key}) {columns} FROM {name} t ORDER BY {key}, ROW({columns})::text"
    )
}

/// The query for a lower bound of a table's size in our memory. It stops counting above the limit.
fn least_size(table: &Table, limit: usize) -> String {
    let columns = table.columns.iter().map(|it| &it.name);
    // The name, two quotes, a colon, a digit and a comma.
    let least = ROW_OVERHEAD + columns.clone().map(|it| it.len() + 5).sum::<usize>();
    let stored =
        |name: &String| format!("+ coalesce(pg_column_size({}), 0)", escape_identifier(name));
    let (stored, name) = (String::from_iter(columns.map(stored)), table.name.sql());
    let rows = limit.min(isize::MAX.unsigned_abs()) / least + 1;
    // The stored size bounds the server's copy. It exceeds that of the text for some types, such as `jsonb`.
    format!(
        "SELECT greatest(count(*) * {least}, div(sum(size), 4)) FROM (SELECT 0::int8 {stored} AS size FROM {name} LIMIT {rows}) t;"
    )
}

fn digest(tables: &[Table]) -> String {
    let sum = |table: &Table| {
        let (columns, name) = (table.column_list(), table.name.sql());
        format!("SELECT sum(hashtextextended(ROW({columns})::text COLLATE \"C\", 0)) FROM {name};")
    };
    tables.iter().map(sum).collect()
}

/// Fetches all rows. If rows were published before, it keeps only the difference, so that there is no second copy.
async fn fetch(
    db: &mut Connection,
    tables: &[Table],
    published: Option<View>,
    limit: usize,
) -> Result<Read, Error> {
    let Some(published) = published else {
        let mut rows = Snapshot::at(0);
        let bytes = scan(db, tables, limit, |key, value| rows.insert(key, value)).await?;
        return Ok(Read {
            content: Content::All(rows),
            bytes,
        });
    };
    // The address of a value within the map identifies its row in eight bytes.
    let address = |value: &Bytes| std::ptr::from_ref(value).addr();
    let (mut kept, mut changed) = (Vec::new(), Vec::new());
    let compare = |key: Bytes, value: Bytes| {
        let old = published.get(&key);
        kept.extend(old.map(address));
        if old != Some(&value) {
            changed.push((key, Some(value)));
        }
    };
    let bytes = scan(db, tables, limit, compare).await?;
    kept.sort_unstable();
    let gone = published
        .iter()
        .filter(|(_, value)| kept.binary_search(&address(value)).is_err());
    changed.extend(gone.map(|(key, _)| (key.clone(), None)));
    changed.sort_by(|one, other| one.0.cmp(&other.0));
    Ok(Read {
        content: Content::Difference(changed),
        bytes,
    })
}

/// Visits each row of the cursors, closes them, and returns the size of all rows.
async fn scan(
    db: &mut Connection,
    tables: &[Table],
    limit: usize,
    mut visit: impl FnMut(Bytes, Bytes),
) -> Result<usize, Error> {
    let mut bytes = 0;
    for (nth, table) in tables.iter().enumerate() {
        let fetch = format!("FETCH {PAGE_ROWS} FROM copy{nth}");
        let (mut encoder, mut fetched) = (Encoder::new(table), PAGE_ROWS);
        while std::mem::take(&mut fetched) == PAGE_ROWS {
            let page = db.for_each(&fetch, |_, mut fields| {
                let mut data = Vec::with_capacity(table.columns.len());
                for _ in &table.columns {
                    data.push(fields.value()?.map_or(Datum::Null, Datum::Text));
                }
                let row = encoder.row(|nth| data[nth])?;
                fetched += 1;
                bytes += size_of_row(&row.key, &row.value);
                visit(row.key, row.value);
                if bytes > limit {
                    Err(too_large(table, limit))
                } else {
                    Ok(())
                }
            });
            page.await.map_err(explain)?;
        }
    }
    db.execute("CLOSE ALL; COMMIT").await?;
    Ok(bytes)
}
