//! The unique indexes and foreign keys of the watched tables.
//!
//! They change no row, so they are no part of a fingerprint, which would restart a read.

use std::collections::HashMap;

use kvwatch_rows::schema::ForeignKey;

use super::fingerprint::DIGEST;
use super::key::{FOREIGN_KEYS, IS_UNIQUE, parse_foreign_keys};
use super::name::Name;
use crate::error::Error;

/// A query for the foreign keys of the tables in `roots`.
///
/// A key has a copy for each partition of the referenced table, which would only add work. A watched partition has its own keys as
/// such copies, so it keeps them all.
const OF_ROOTS: &str = "SELECT conrelid, conkey, confrelid, confkey FROM pg_constraint
    WHERE conrelid = ANY(ARRAY(TABLE roots)) AND contype = 'f' AND (conparentid = 0
        OR conrelid = ANY(ARRAY(SELECT oid FROM pg_class WHERE oid = ANY(ARRAY(TABLE roots)) AND relispartition)))";

/// The constraints of one column.
#[derive(Clone, Default)]
pub(crate) struct ColumnConstraints {
    pub(crate) is_unique: bool,
    pub(crate) foreign_keys: Vec<ForeignKey>,
}

/// The constraints of the columns that have any, by the table's oid and the column's number.
pub(crate) struct Constraints(HashMap<(u32, u16), ColumnConstraints>);

impl Constraints {
    /// An expression that changes with the constraints. It costs far less than [`sql`](Self::sql), and is never empty.
    pub(crate) fn digest<'a>(names: impl Iterator<Item = &'a Name>) -> String {
        let roots = Vec::from_iter(names.map(Name::oid)).join(", ");
        // No subquery depends on a row, so each runs once, however stale the catalog's statistics are.
        format!(
            "(WITH roots AS MATERIALIZED (SELECT unnest(ARRAY[{roots}])), foreign_keys AS MATERIALIZED ({OF_ROOTS})
            SELECT coalesce({DIGEST}, 'none') FROM (
                SELECT conrelid, (conkey, confrelid, confkey)::text FROM foreign_keys
                UNION ALL SELECT indrelid, (indkey, indnkeyatts, indisvalid, indpred IS NULL)::text FROM pg_index
                    WHERE indrelid = ANY(ARRAY(TABLE roots UNION SELECT confrelid FROM foreign_keys)) AND indisunique
            ) facts(oid, fact))"
        )
    }

    /// An expression for [`parse`](Self::parse).
    pub(crate) fn sql<'a>(names: impl Iterator<Item = &'a Name>) -> String {
        let roots = Vec::from_iter(names.map(Name::oid)).join(", ");
        format!(
            "(WITH roots AS MATERIALIZED (SELECT unnest(ARRAY[{roots}])), constrained(attrelid, attnum) AS MATERIALIZED (
                SELECT conrelid, unnest(conkey) FROM ({OF_ROOTS}) foreign_keys
                UNION SELECT indrelid, indkey[0] FROM pg_index WHERE indrelid = ANY(ARRAY(TABLE roots)) AND indisunique
            ) SELECT to_json(ARRAY(
                SELECT json_build_array(attrelid::int8, attnum, {IS_UNIQUE}, {FOREIGN_KEYS}::text) FROM constrained)))"
        )
    }

    pub(crate) fn parse(json: &str) -> Result<Self, Error> {
        let rows: Vec<(u32, u16, bool, String)> =
            serde_json::from_str(json).map_err(|_| Error::malformed())?;
        let mut columns = HashMap::new();
        for (table, number, is_unique, foreign_keys) in rows {
            let column = ColumnConstraints {
                is_unique,
                foreign_keys: parse_foreign_keys(&foreign_keys)?,
            };
            columns.insert((table, number), column);
        }
        Ok(Self(columns))
    }

    pub(crate) fn get(&self, table: u32, number: u16) -> ColumnConstraints {
        self.0.get(&(table, number)).cloned().unwrap_or_default()
    }
}
