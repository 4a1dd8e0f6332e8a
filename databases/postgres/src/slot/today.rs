//! The columns of a slot's tables in today's catalog, and the search for a value in one of them.

use std::collections::{BTreeMap, BTreeSet};

use postgres_protocol::escape::escape_identifier;
use serde::Deserialize;

use crate::catalog::PREAMBLE;
use crate::catalog::key::{Preference, key_index};
use crate::catalog::name::Name;
use crate::connection::wire::Connection;
use crate::error::Error;

/// A consumer delivers no changes during a search. With row security, the search fails instead of missing rows.
const SEARCH_LIMITS: &str =
    "SET LOCAL statement_timeout = '2s'; SET LOCAL lock_timeout = 0; SET LOCAL row_security = off;";

/// Whether the stream of a row of `pg_publication_rel` has the column of a row of `pg_attribute`.
pub(super) const IS_STREAMED: &str =
    "attrelid = prrelid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
    AND (prattrs IS NULL OR attnum = ANY(prattrs::int2[]))";

/// The part of a row of `pg_attribute` that a copy depends on. Another length of `varchar` keeps its values.
pub(super) const DEFINITION: &str =
    "ROW(attnum, attname, atttypid, CASE WHEN atttypid <> 'varchar'::regtype THEN atttypmod END)";

/// The recorded hash of `columns`, which is an array of definitions.
pub(super) const COLUMNS_HASH: &str = "hashtextextended(concat(columns) COLLATE \"C\", 0)";

/// Joins `tree`, the oids of the table `c` and of its partitions.
pub(super) const TREE: &str = "LATERAL (WITH RECURSIVE below(oid) AS (
        SELECT c.oid UNION SELECT inhrelid FROM pg_inherits JOIN below ON inhparent = below.oid
        WHERE c.relkind = 'p' AND NOT inhdetachpending
    ) SELECT array_agg(oid) FROM below) whole(tree)";

/// The files of a `tree`. The first file of a table is left out, so that a new partition does not look like a rewrite.
pub(super) const FILES: &str = "ARRAY(SELECT relfilenode::int8 FROM pg_class WHERE oid = ANY(tree) AND relfilenode NOT IN (0, oid))";

/// Built-in types have lower oids.
pub(super) const FIRST_OWN_OID: u32 = 16384;

/// Returns SQL for the hashes of the labels of each type `t` that meets a condition.
pub(super) fn labels(condition: &str) -> String {
    format!(
        "ARRAY(SELECT hashtext(concat(e.oid, ' ', enumlabel)) FROM pg_type t
            JOIN pg_enum e ON enumtypid IN (t.oid, typelem, typbasetype) WHERE {condition})"
    )
}

/// The roles whose grants decide which columns are hidden.
#[derive(Clone, Copy)]
pub(super) enum Readers {
    /// A consumer's own role.
    ThisRole,
    /// The roles that may replicate, except owners of the publication. If this role is such a role and may read the table, only it counts.
    PossibleConsumers,
}

#[derive(Deserialize)]
pub(super) struct Today {
    oid: u32,
    /// The columns that the stream has, in their order.
    pub(super) columns: Vec<Column>,
    /// The names of the generated columns. From PostgreSQL 18 on, the stream describes them too.
    pub(super) generated: Vec<String>,
    /// The highest number of any column, including dropped and generated ones.
    pub(super) last_number: u16,
    /// The highest number of a dropped column, or 0.
    pub(super) last_dropped: u16,
    /// The files that rewrites have made for the table and its partitions.
    pub(super) files: BTreeSet<u32>,
    /// Whether the [`Readers`] are this role alone.
    pub(super) is_for_this_role: bool,
}

#[derive(Clone, Deserialize)]
pub(super) struct Column {
    pub(super) name: String,
    pub(super) number: u16,
    /// The oid of its declared type.
    pub(super) kind: u32,
    /// A hash of its number, its name and its type.
    pub(super) hash: i32,
    /// The hash that a load would record if the table ended with this column.
    pub(super) hash_so_far: i64,
    /// A hash of each label of its enum.
    pub(super) labels: BTreeSet<i32>,
    pub(super) is_key: bool,
    /// Whether old rows got a default without a rewrite, in the table or in any partition.
    pub(super) has_missing: bool,
    /// Whether the [`Readers`] may read only other columns.
    pub(super) is_denied: bool,
}

impl Today {
    /// Reads these tables of a publication, by their oids.
    pub(super) async fn read(
        db: &mut Connection,
        publication: u32,
        tables: &[u32],
        readers: Readers,
    ) -> Result<BTreeMap<u32, Self>, Error> {
        if tables.is_empty() {
            return Ok(BTreeMap::new());
        }
        let tables = Vec::from_iter(tables.iter().map(u32::to_string)).join(",");
        let is_candidate = match readers {
            Readers::ThisRole => "rolname = current_user",
            // Amazon RDS grants replication through that role.
            Readers::PossibleConsumers => {
                "(rolreplication OR pg_has_role(r.oid, to_regrole('rds_replication'), 'MEMBER')) AND NOT pg_has_role(r.oid, pubowner, 'USAGE')"
            }
        };
        let key_index = key_index("prrelid", &Preference::default());
        let labels = labels(&format!("t.oid = atttypid AND atttypid >= {FIRST_OWN_OID}"));
        // One snapshot must show both the columns and the files.
        let sql = format!(
            "{PREAMBLE} WITH candidates AS MATERIALIZED (
                SELECT r.oid, rolname = current_user AS is_own FROM pg_roles r, pg_publication p WHERE p.oid = {publication} AND {is_candidate}
            ) SELECT json_build_object('oid', prrelid::int8, 'last_number', c.relnatts, 'files', {FILES}, 'is_for_this_role', own IS NOT NULL,
                'generated', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = prrelid AND attgenerated <> ''),
                'last_dropped', (SELECT coalesce(max(attnum), 0) FROM pg_attribute WHERE attrelid = prrelid AND attisdropped),
                'columns', ARRAY(SELECT json_build_object('name', attname, 'number', attnum, 'kind', atttypid::int8,
                    'hash', hashtext({DEFINITION}::text COLLATE \"C\"), 'hash_so_far', {COLUMNS_HASH}, 'labels', {labels},
                    'is_key', (attnum = ANY(key)) IS TRUE, 'has_missing', attname = ANY(defaulted),
                    'is_denied', (SELECT bool_or(has_column_privilege(reader, attrelid, attnum, 'SELECT')) FROM unnest(coalesce(own, readers)) reader) IS FALSE)
                    FROM (SELECT *, array_agg({DEFINITION}) OVER (ORDER BY attnum) AS columns FROM pg_attribute WHERE {IS_STREAMED}) so_far
                    ORDER BY attnum))
            FROM pg_publication_rel JOIN pg_class c ON c.oid = prrelid LEFT JOIN LATERAL {key_index} key_index ON true, {TREE}, LATERAL (
                SELECT ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = ANY(tree) AND attnum > 0 AND atthasmissing),
                    array_agg(oid), array_agg(oid) FILTER (WHERE is_own)
                FROM candidates WHERE has_any_column_privilege(oid, prrelid, 'SELECT')
            ) traits(defaulted, readers, own) WHERE prpubid = {publication} AND prrelid = ANY('{{{tables}}}')"
        );
        let mut read = BTreeMap::new();
        for [json] in db.query(&sql).await? {
            let table: Self = serde_json::from_str(&json).map_err(|_| Error::malformed())?;
            read.insert(table.oid, table);
        }
        Ok(read)
    }
}

/// Whether a search proves that a column is `NULL` in every row. A large table, a long lock or a missing right prevents that.
pub(super) async fn is_empty(
    db: &mut Connection,
    table: &Name,
    column: &Column,
) -> Result<bool, Error> {
    // With a stricter isolation, a table would look empty after a rewrite for whose lock the search has waited.
    // Unlike `IS NOT NULL`, `num_nonnulls` also finds a composite value with a `NULL` field.
    let sql = format!(
        "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {PREAMBLE} {SEARCH_LIMITS}
        SELECT EXISTS(SELECT FROM {} WHERE num_nonnulls({}) = 1)",
        table.sql(),
        escape_identifier(&column.name)
    );
    match db.query_one(&sql).await {
        Ok([exists]) => Ok(exists == "f"),
        Err(Error::Server { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}
