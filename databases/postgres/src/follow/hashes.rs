//! The hashes of polled rows, with which the server finds the rows to send.
//!
//! A row's hash covers its key and its values. Its low bits are its *bucket*, and a *digest* is the XOR of hashes. We
//! send the digest of each bucket, and the server returns the buckets that differ. An updated row leaves one bucket and
//! enters another.
//!
//! The hash is SHA-256 with a secret, so a writer can neither hide a change nor crowd a bucket.
//! The secret appears only in the text of the follower's queries, so only a reader of those queries could hide a change.
//!
//! Queries take the secret and the digests from settings of their transaction. Up to PostgreSQL 15, `pg_stat_statements`
//! has an entry for each text of a `DECLARE`, and ours would evict those of the application.

use bytes::Bytes;
use postgres_protocol::escape::escape_identifier;

use crate::catalog::set_local;
use crate::catalog::table::Table;
use crate::connection::wire::Encoding;

/// The length of a digest in a query.
const DIGEST_BYTES: usize = 20;
const MAX_BUCKETS: usize = 1 << 14;
/// Common types that have a binary form, which others may lack: `boolean`, `bytea`, integers, `text`, `json`, floats,
/// `varchar`, `date`, timestamps, `numeric`, `uuid` and `jsonb`.
const BINARY_TYPES: [u32; 16] = [
    16, 17, 20, 21, 23, 25, 114, 700, 701, 1043, 1082, 1114, 1184, 1700, 2950, 3802,
];

pub(super) struct HashedRow {
    pub(super) key: Bytes,
    pub(super) hash: i64,
    /// The size that counts against the limit.
    pub(super) bytes: usize,
}

/// What the server has sent of one table.
#[derive(Default)]
pub(super) struct Fetched {
    /// The buckets whose rows are now `rows`, in ascending order.
    pub(super) buckets: Vec<usize>,
    pub(super) rows: Vec<HashedRow>,
    /// The table's digest, if it also covers rows that are not published.
    pub(super) digest: Option<i64>,
}

/// The parts of a table's description that decide how a row with given values prints.
#[derive(Default, PartialEq)]
struct Format {
    /// Each name, with its type.
    columns: Vec<(String, u32)>,
    key: Vec<usize>,
}

/// The published rows of one table.
#[derive(Default)]
pub(super) struct Hashes {
    rows: Vec<HashedRow>,
    digest: i64,
    pub(super) bytes: usize,
    /// The number of buckets for the next comparison, minus one.
    mask: usize,
    format: Format,
    /// Whether the rows were published in another format. The next fetch then replaces all of them.
    is_outdated: bool,
}

impl Hashes {
    pub(super) fn new(table: &Table) -> Self {
        let mut hashes = Self::default();
        hashes.describe(table);
        hashes
    }

    /// Notes the table's current description.
    pub(super) fn describe(&mut self, table: &Table) {
        let columns = table.columns.iter();
        let format = Format {
            columns: columns
                .map(|column| (column.name.clone(), column.kind))
                .collect(),
            key: table.key.clone(),
        };
        self.is_outdated |= format != self.format;
        self.format = format;
    }

    /// The digest of a table that needs no fetch. `None` if it needs one in any case.
    pub(super) fn digest(&self) -> Option<i64> {
        (!self.is_outdated).then_some(self.digest)
    }

    /// The number of rows that a fetch may skip.
    pub(super) fn reusable_rows(&self) -> usize {
        if self.is_outdated { 0 } else { self.rows.len() }
    }

    /// The rows that a fetch replaces.
    pub(super) fn outdated(&self, fetched: &Fetched) -> impl Iterator<Item = &HashedRow> {
        self.rows
            .iter()
            .filter(|row| self.is_outdated || fetched.replaces(row, self.mask))
    }

    pub(super) fn apply(&mut self, fetched: Fetched) {
        if std::mem::take(&mut self.is_outdated) {
            self.rows.clear();
        }
        self.rows.retain(|row| !fetched.replaces(row, self.mask));
        self.rows.extend(fetched.rows);
        let of_rows = || self.rows.iter().fold(0, |digest, row| digest ^ row.hash);
        self.digest = fetched.digest.unwrap_or_else(of_rows);
        self.bytes = self.rows.iter().map(|row| row.bytes).sum();
        // If as many buckets differ next time, their rows take about as many bytes as all digests.
        let buckets = (self.bytes / DIGEST_BYTES)
            .saturating_mul(fetched.buckets.len().max(1))
            .isqrt();
        self.mask = buckets.min(MAX_BUCKETS).next_power_of_two() - 1;
    }

    /// A statement that must precede [`select_changed`](Self::select_changed) for the `nth` table.
    pub(super) fn set_digests(&self, nth: usize) -> String {
        let mut digests = vec![0; self.mask + 1];
        for row in &self.rows {
            digests[row.hash as usize & self.mask] ^= row.hash;
        }
        let digests = Vec::from_iter(digests.iter().map(i64::to_string)).join(",");
        set_local(&format!("kvwatch.digests{nth}"), &format!("{{{digests}}}"))
    }

    /// A query for the rows in the buckets that differ, and then for the numbers of those buckets. It has two columns
    /// after those of the table: a row's hash, and a bucket's number.
    pub(super) fn select_changed(&self, nth: usize, table: &Table, hash: &str) -> String {
        let columns = table.column_list();
        let rows = table.rows();
        if self.reusable_rows() == 0 {
            return format!("SELECT {columns}, {hash}, NULL FROM {rows}");
        }
        let digests = format!("current_setting('kvwatch.digests{nth}')::int8[]");
        let mask = format!("(SELECT cardinality({digests}) - 1)");
        let aliases = String::from_iter((0..table.columns.len()).map(|nth| format!("c{nth}, ")));
        let nulls = "NULL, ".repeat(table.columns.len() + 1);
        // Equal digests cancel out. Without a join, no estimate can make the plan quadratic. `OFFSET 0` keeps the
        // planner from computing a hash twice.
        format!(
            "WITH buckets AS MATERIALIZED (
                SELECT bucket, bit_xor(hash) <> 0 AS differs FROM (
                    SELECT hash & {mask}, hash FROM (SELECT {hash} FROM {rows} OFFSET 0) hashed(hash)
                    UNION ALL SELECT nth - 1, hash FROM unnest({digests}) WITH ORDINALITY known(hash, nth)
                ) sides(bucket, hash) GROUP BY bucket
            ) SELECT *, NULL::int8 FROM (SELECT {columns}, {hash} FROM {rows} OFFSET 0) hashed({aliases} hash)
            WHERE EXISTS(SELECT FROM buckets WHERE differs)
                AND (ARRAY(SELECT differs FROM buckets ORDER BY bucket))[(hash & {mask}) + 1]
            UNION ALL SELECT {nulls} bucket FROM buckets WHERE differs"
        )
    }
}

impl Fetched {
    fn replaces(&self, row: &HashedRow, mask: usize) -> bool {
        self.buckets
            .binary_search(&(row.hash as usize & mask))
            .is_ok()
    }
}

/// A statement that must precede [`row_hash`].
pub(super) fn set_secret(secret: &str) -> String {
    set_local("kvwatch.secret", secret)
}

/// An expression for the hash of a row.
pub(super) fn row_hash(table: &Table, encoding: Encoding) -> String {
    let secret = "(SELECT current_setting('kvwatch.secret')::bytea)";
    let hash = format!("sha256({secret} || {})", row_bytes(table, encoding));
    // The outer hash only turns the bytes into a number.
    format!("hashtextextended(encode({hash}, 'hex') COLLATE \"C\", 0)")
}

/// An expression for bytes that differ whenever a row's text does.
fn row_bytes(table: &Table, encoding: Encoding) -> String {
    // The binary form takes half the time, but converts text. Only the fetch can name the table if that fails.
    if encoding == Encoding::Converted {
        return format!(
            "convert_to(ROW({})::text, getdatabaseencoding())",
            table.column_list()
        );
    }
    let values = table.columns.iter().map(|column| {
        let name = escape_identifier(&column.name);
        if BINARY_TYPES.contains(&column.kind) {
            name
        } else {
            format!("ROW({name})::text")
        }
    });
    format!("record_send(ROW({}))", Vec::from_iter(values).join(", "))
}
