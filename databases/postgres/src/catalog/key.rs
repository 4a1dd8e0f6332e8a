//! The index whose columns name a table's rows, and the foreign keys.

use kvwatch_rows::schema::ForeignKey;

use super::choice::Columns;
use super::name::Name;
use crate::error::Error;

/// A condition on `pg_index` and its column numbers, `key`, that holds for the index that already names published rows.
pub(crate) struct KnownKey(pub(super) String);

/// Conditions on `pg_index` and `key` that choose among unique indexes.
#[derive(Default)]
pub(crate) struct Preference<'a> {
    pub(super) known: &'a [KnownKey],
    /// Each holds for the indexes that have a column which the user has left out.
    pub(super) left_out: Vec<String>,
}

impl Preference<'_> {
    /// Prefers the indexes on the chosen columns of the table with this oid.
    pub(crate) fn within(oid: &str, chosen: &Columns) -> Self {
        Self {
            known: &[],
            left_out: Vec::from_iter(chosen.left_out(oid)),
        }
    }
}

/// A subquery for the key of the table with this oid: its primary key, or else a unique index on `NOT NULL` columns.
///
/// It has the columns of `pg_index`, the column numbers as `key`, and `has_rival` if another key would qualify too. The
/// choice survives a dump, a `REINDEX`, and a new index on later columns.
pub(crate) fn key_index(oid: &str, preference: &Preference<'_>) -> String {
    let is_known = String::from_iter(preference.known.iter().map(|key| format!(" OR {}", key.0)));
    let is_left_out = String::from_iter(preference.left_out.iter().map(|key| format!(" OR {key}")));
    // From PostgreSQL 18 on, a column with `NOT NULL .. NOT VALID` may hold NULL.
    format!(
        "(SELECT *, min(key) OVER rivals <> max(key) OVER rivals AS has_rival
            FROM pg_index, trim_array(indkey::int2[], indnatts - indnkeyatts) key,
                LATERAL (SELECT (false{is_left_out}) IS TRUE) choice(is_left_out)
            WHERE indrelid = {oid} AND (indisprimary OR indisunique AND indisvalid AND indpred IS NULL
                AND key <@ ARRAY(SELECT attnum FROM pg_attribute
                    WHERE attrelid = indrelid AND attnotnull AND attgenerated = '')
                AND NOT EXISTS(SELECT FROM pg_constraint
                    WHERE conrelid = indrelid AND contype = 'n' AND NOT convalidated AND conkey <@ key))
            WINDOW rivals AS (PARTITION BY is_left_out)
            ORDER BY indisprimary DESC, (false{is_known}) IS TRUE DESC, is_left_out,
                indisreplident DESC, indimmediate DESC, key LIMIT 1)"
    )
}

/// Whether the stream has the old key for each change of a table. `member` is the row of `pg_class` for that table or
/// for a partition, and a [`key_index`] must be in scope.
pub(crate) fn identifies_rows(member: &str) -> String {
    format!(
        "CASE {member}.relreplident WHEN 'f' THEN true WHEN 'd' THEN indisprimary
            WHEN 'i' THEN indisreplident AND indrelid = {member}.oid ELSE false END"
    )
}

/// An expression for whether a row of `pg_attribute` is the only column of a unique index that covers all rows.
pub(super) const IS_UNIQUE: &str = "EXISTS(SELECT FROM pg_index i
    WHERE i.indrelid = attrelid AND i.indisunique AND i.indisvalid AND i.indpred IS NULL AND i.indnkeyatts = 1 AND i.indkey[0] = attnum)";

/// An expression for the foreign keys that contain a row of `pg_attribute`, as JSON for [`parse_foreign_keys`].
///
/// It leaves out the copies that a key has for each partition of the referenced table.
pub(super) const FOREIGN_KEYS: &str = "to_json(ARRAY(SELECT json_build_array(nspname, relname,
        ARRAY(SELECT json_build_array(own.attname, other.attname)
            FROM unnest(conkey, confkey) WITH ORDINALITY pair(own_number, other_number, nth)
            JOIN pg_attribute own ON own.attrelid = conrelid AND own.attnum = own_number
            JOIN pg_attribute other ON other.attrelid = confrelid AND other.attnum = other_number ORDER BY nth),
        EXISTS(SELECT FROM pg_index WHERE indrelid = confrelid AND indisunique AND indisvalid AND indpred IS NULL
            AND indnkeyatts = 1 AND indkey[0] = confkey[array_position(conkey, attnum)]))
    FROM pg_constraint c JOIN pg_class t ON t.oid = confrelid JOIN pg_namespace n ON n.oid = relnamespace
    WHERE conrelid = attrelid AND contype = 'f' AND attnum = ANY(conkey)
        AND NOT EXISTS(SELECT FROM pg_constraint whole WHERE whole.oid = c.conparentid AND whole.conrelid = c.conrelid)
    ORDER BY conname))";

pub(super) fn parse_foreign_keys(json: &str) -> Result<Vec<ForeignKey>, Error> {
    let keys: Vec<_> = serde_json::from_str(json).map_err(|_| Error::malformed())?;
    let parse = |(schema, table, columns, is_unique_alone)| ForeignKey {
        table: Name { schema, table }.in_keys(),
        columns,
        is_unique_alone,
    };
    Ok(keys.into_iter().map(parse).collect())
}
