//! The reading of whole tables.
//!
//! A migration that waits for our locks would block the application's queries behind it. So no lock waits for the
//! link: one request takes the locks, copies the rows into cursors on the server, and commits. The rows are fetched
//! afterwards.
//!
//! While it has cursors, the session is in a transaction. A pooler keeps such a session for us, and discards it when
//! we disconnect. After any failure, we disconnect.

use std::time::{Duration, Instant};

use postgres_protocol::escape::{escape_identifier, escape_literal};
use tokio::time::sleep;

use super::apply::{ROW_OVERHEAD, too_large};
use super::fetch::{Cursors, fetch};
use super::hashes::{Fetched, Hashes, row_hash, set_secret};
use super::round::{REPORT_AFTER, Round};
use super::state::{Read, State};
use super::visibility::Visible;
use crate::catalog::table::{Table, number};
use crate::catalog::{PREAMBLE, set_local};
use crate::connection::wire::Connection;
use crate::encode::SETTINGS;
use crate::error::Error;

/// The seconds since the server has received the request.
const ELAPSED: &str =
    "SELECT extract(epoch FROM pg_catalog.clock_timestamp() - pg_catalog.statement_timestamp())";
/// The server's memory for the copies of all tables, in KiB. The rest goes to temporary files.
const COPY_MEMORY: usize = 32 << 10;
/// The most cursors that a request declares without [`isolate`]. Their copies of its text take a few MiB.
const MAX_PLAIN_CURSORS: usize = 50;
/// The server is silent while it copies. Each multiple of this size adds one timeout.
const BYTES_PER_TIMEOUT: usize = 32 << 20;

/// Unlike the flushed position, this one follows commits with `synchronous_commit = off` too.
pub(crate) const END_OF_LOG: &str = "pg_current_wal_insert_lsn() - '0/0'";

pub(crate) async fn read_end_of_log(db: &mut Connection) -> Result<u64, Error> {
    let sql = format!("{PREAMBLE} SELECT {END_OF_LOG}");
    let [position] = db.query_one(&sql).await?;
    number(&position)
}

/// The transactions that a read contains.
pub(super) struct Seen {
    pub(super) snapshot: Visible,
    /// All their commits precede this position.
    pub(super) end_of_log: u64,
}

/// One attempt to read the tables of a round.
pub(super) struct Reader<'a> {
    db: &'a mut Connection,
    round: &'a Round,
    /// The tables to read: all, unless the caller chooses before it measures.
    pub(super) tables: Vec<&'a Table>,
    state: &'a mut State,
    limit: usize,
    /// An estimate of the tables' size.
    bytes: usize,
    /// The number of rows in each table, when they were measured.
    pub(super) counts: Vec<usize>,
    /// A lower bound of each table's size.
    sizes: Vec<usize>,
    /// The time that the server has spent scanning, without waits for locks or for the network.
    pub(super) work: Duration,
}

impl<'a> Reader<'a> {
    pub(super) fn new(
        db: &'a mut Connection,
        round: &'a Round,
        state: &'a mut State,
        limit: usize,
    ) -> Self {
        Self {
            db,
            round,
            tables: round.tables.iter().collect(),
            bytes: state.bytes,
            state,
            limit,
            counts: Vec::new(),
            sizes: Vec::new(),
            work: Duration::ZERO,
        }
    }

    /// Refuses tables that are too large for the limit, without copying them. It precedes a read of the rows.
    pub(super) async fn measure(&mut self) -> Result<(), Error> {
        let tables = self.tables.clone();
        let sql = String::from_iter(tables.iter().map(|table| least_size(table, self.limit)));
        let sizes = self.locked(&format!("{sql} COMMIT"), None).await?;
        self.bytes = 0;
        for (table, size) in tables.iter().zip(sizes) {
            let (count, bytes) = size.split_once(' ').ok_or_else(Error::malformed)?;
            self.counts.push(number(count)?);
            self.sizes.push(number(bytes)?);
            self.bytes = self.bytes.saturating_add(number(bytes)?);
            if self.bytes > self.limit {
                return Err(too_large(table, self.limit));
            }
        }
        Ok(())
    }

    fn digest_query(&self, table: &Table) -> String {
        let hashes = each_row(table, &row_hash(table, self.db.encoding), self.limit);
        // Inheriting tables may have equal rows, which would cancel out. Removing them would take a sort.
        let digest = if table.is_inherited {
            "mod(sum(value), 9e18)"
        } else {
            "bit_xor(value)"
        };
        format!("SELECT coalesce({digest}, 0)::int8 FROM {hashes};")
    }

    /// The digest of each table.
    pub(super) async fn digests(&mut self, secret: &str) -> Result<Vec<i64>, Error> {
        let tables = self.tables.iter();
        let sql = String::from_iter(tables.map(|table| self.digest_query(table)));
        let digests = self
            .locked(&format!("{} {sql} COMMIT", set_secret(secret)), None)
            .await?;
        digests.iter().map(|digest| number(digest)).collect()
    }

    /// Returns the rows, and the transactions that they contain.
    pub(super) async fn rows(&mut self) -> Result<(Read, Seen), Error> {
        let select =
            |table: &Table| format!("SELECT {} FROM {}", table.column_list(), table.rows());
        let queries = self.tables.iter().copied().map(select).collect();
        let moment = format!("SELECT pg_current_snapshot(); SELECT {END_OF_LOG};");
        let [snapshot, end_of_log] = &self.copy(&moment, queries).await?[..] else {
            return Err(Error::malformed());
        };
        let seen = Seen {
            snapshot: Visible::parse(snapshot)?,
            end_of_log: number(end_of_log)?,
        };
        Ok((self.fetch(None).await?.0, seen))
    }

    /// Returns the rows with their hashes. It fetches only the buckets that differ from the `known` ones.
    pub(super) async fn hashed_rows(
        &mut self,
        secret: &str,
        known: Option<&[Hashes]>,
    ) -> Result<(Read, Vec<Fetched>), Error> {
        let empty = Hashes::default();
        let mut settings = set_secret(secret);
        let mut queries = Vec::new();
        for (nth, table) in self.tables.iter().enumerate() {
            let hashes = known.map_or(&empty, |known| &known[nth]);
            self.counts[nth] = self.counts[nth].saturating_sub(hashes.reusable_rows());
            settings += &hashes.set_digests(nth);
            queries.push(hashes.select_changed(nth, table, &row_hash(table, self.db.encoding)));
        }
        let tables = self.tables.clone();
        let inherited = (0..tables.len()).filter(|nth| tables[*nth].is_inherited);
        let sql = String::from_iter(inherited.clone().map(|nth| self.digest_query(tables[nth])));
        let digests = self.copy(&(settings + &sql), queries).await?;
        let (rows, mut fetched) = self.fetch(known).await?;
        for (nth, digest) in inherited.zip(digests) {
            fetched[nth].digest = Some(number(&digest)?);
        }
        Ok((rows, fetched))
    }

    async fn fetch(&mut self, known: Option<&[Hashes]>) -> Result<(Read, Vec<Fetched>), Error> {
        let cursors = Cursors {
            db: self.db,
            tables: &self.tables,
            counts: &self.counts,
            limit: self.limit,
        };
        fetch(cursors, self.state.published(), known)
            .await
            .map_err(explain)
    }

    /// Copies the result of one query per table into cursors, and returns the values of `before` in the same snapshot.
    async fn copy(&mut self, before: &str, queries: Vec<String>) -> Result<Vec<String>, Error> {
        debug_assert_eq!(self.counts.len(), self.tables.len());
        let declare =
            |(nth, query)| format!("DECLARE copy{nth} NO SCROLL CURSOR WITH HOLD FOR {query};");
        let declarations = queries.iter().enumerate().map(declare);
        let cursors = if queries.len() > MAX_PLAIN_CURSORS && self.round.has_plpgsql {
            isolate(declarations)
        } else {
            String::from_iter(declarations)
        };
        let memory = set_local("work_mem", &memory_per_copy(&self.sizes).to_string());
        let sql = format!("{before} {memory} CLOSE ALL; {cursors} COMMIT AND CHAIN");
        // A commit that fails begins no transaction, and may leave some of the cursors.
        let next = format!("ROLLBACK; {}", begin(self.db));
        self.locked(&sql, Some(&next)).await
    }

    /// Runs statements in a transaction that has locked the tables, which they must end. Returns their values.
    /// A copy passes `next`, the request that follows it even after an error.
    ///
    /// It never queues for a lock for long. In a deadlock with a migration, PostgreSQL might abort the migration.
    async fn locked(&mut self, statements: &str, next: Option<&str>) -> Result<Vec<String>, Error> {
        // LOCK TABLE would need a right on all columns.
        let lock = |table: &Table| format!("SELECT FROM {} LIMIT 0;", table.name.sql());
        let locks = String::from_iter(self.tables.iter().copied().map(lock));
        let sql = format!("{} {locks} {statements}; {ELAPSED}", begin(self.db));
        let timeouts = u32::try_from(1 + self.bytes / BYTES_PER_TIMEOUT).unwrap_or(u32::MAX);
        let (start, timeout) = (Instant::now(), self.db.timeout);
        loop {
            let sent = Instant::now();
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
                    let mut values = values.map_err(explain)?.into_flattened();
                    let seconds = number(&values.pop().unwrap_or_default())?;
                    // The server's clock may jump either way.
                    let work = Duration::try_from_secs_f64(seconds).unwrap_or_default();
                    self.work += work.min(sent.elapsed());
                    return Ok(values);
                }
            }
            if start.elapsed() > REPORT_AFTER {
                let reason = "waiting until a table is unlocked: see pg_locks";
                self.round.waits(self.db, self.state, reason).await?;
            }
            sleep(
                start
                    .elapsed()
                    .clamp(Duration::from_millis(20), REPORT_AFTER),
            )
            .await;
        }
    }
}

/// One statement that runs each declaration as a text of its own.
///
/// The server keeps a copy of the whole request for each cursor, which would grow with the square of the tables. Separate
/// requests would hold the locks while they wait for the link.
///
/// This needs the role's default `USAGE` on `plpgsql`. Without that right, a poll of 1,000 tables takes almost 2 GiB on the server.
fn isolate(declarations: impl Iterator<Item = String>) -> String {
    let execute = |sql: String| format!("EXECUTE {};", escape_literal(&sql));
    let block = format!("BEGIN {} END", String::from_iter(declarations.map(execute)));
    format!("DO {};", escape_literal(&block))
}

/// The memory for each copy, in KiB. All have the same limit, so large tables share what small ones leave.
fn memory_per_copy(least_sizes: &[usize]) -> usize {
    // A lower bound is at least a quarter of the stored size.
    let mut needs = Vec::from_iter(least_sizes.iter().map(|bytes| bytes.div_ceil(1024) * 4));
    needs.sort_unstable_by(|one, other| other.cmp(one));
    let mut left = COPY_MEMORY;
    while let [_, .., smallest] = needs[..]
        && smallest <= left / needs.len()
    {
        left -= smallest;
        needs.pop();
    }
    (left / needs.len().max(1)).max(64)
}

/// Settings that end a frozen follower's session, and keep a role's own timeouts from ending a healthy one.
pub(super) fn timeouts(db: &Connection) -> Vec<String> {
    let mut settings = vec![
        format!(
            "idle_in_transaction_session_timeout = {}",
            db.timeout.as_millis()
        ),
        "statement_timeout = 0".to_owned(),
    ];
    settings.extend((db.version >= 17).then(|| "transaction_timeout = 0".to_owned()));
    settings
}

fn begin(db: &Connection) -> String {
    begin_reading(db, "REPEATABLE READ")
}

/// Starts a transaction that spells values as the stream does, and fails rather than wait for a lock.
pub(crate) fn begin_reading(db: &Connection, isolation: &str) -> String {
    let mut settings = timeouts(db);
    settings.push(format!("tcp_user_timeout = {}", db.timeout.as_millis()));
    let own = [
        "lock_timeout = '10ms'",
        "jit = off",
        "cursor_tuple_fraction = 1",
    ];
    settings.extend(SETTINGS.into_iter().chain(own).map(str::to_owned));
    let settings = settings.join("; SET LOCAL ");
    format!("BEGIN ISOLATION LEVEL {isolation} READ ONLY; SET LOCAL {settings};")
}

/// A table, schema or column that has just been described can be missing or locked only because of a migration.
fn explain(error: Error) -> Error {
    match error.code() {
        "42P01" | "3F000" | "42703" | "55P03" => Error::schema_changed(),
        _ => error,
    }
}

/// A lower bound of a row's size in our memory.
fn least_row_size(table: &Table) -> usize {
    // The name, two quotes, a colon, a digit and a comma.
    let columns = table.columns.iter().map(|column| column.name.len() + 5);
    ROW_OVERHEAD + columns.sum::<usize>()
}

/// A subquery with the `value` of each row. It stops at the first row that cannot fit the limit.
fn each_row(table: &Table, value: &str, limit: usize) -> String {
    let rows = limit / least_row_size(table) + 1;
    format!(
        "(SELECT {value} AS value FROM {} LIMIT {rows}) t",
        table.name.sql()
    )
}

/// The query for the number of a table's rows, and a lower bound of their size in our memory.
fn least_size(table: &Table, limit: usize) -> String {
    let names = table
        .columns
        .iter()
        .map(|column| escape_identifier(&column.name));
    let stored =
        String::from_iter(names.map(|name| format!("+ coalesce(pg_column_size({name}), 0)")));
    let rows = each_row(table, &format!("0::int8 {stored}"), limit);
    let least = least_row_size(table);
    // The stored size bounds the server's copy. It exceeds that of the text for some types, such as `jsonb`.
    format!(
        "SELECT concat(count(*), ' ', greatest(count(*) * {least}, div(sum(value), 4))) FROM {rows};"
    )
}
