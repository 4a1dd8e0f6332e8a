//! A table as the stream would describe it now, and the queries for its rows.

use std::fmt::Write as _;

use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde::Deserialize;

use super::shape::{Column, KeyValues, Relation};
use super::state::Member;
use crate::catalog::name::Name;

#[derive(Deserialize)]
pub(super) struct Layout {
    identity: char,
    /// The table, as an item for `FROM`.
    rows: String,
    /// The publication's filter on rows.
    filter: String,
    columns: Vec<TypedColumn>,
}

#[derive(Deserialize)]
struct TypedColumn {
    #[serde(flatten)]
    column: Column,
    /// The type, or a domain's base type.
    type_name: String,
    /// The schema of the operators that order it. Our search path lacks that of an extension, and `citext` would compare as `text`.
    operators: String,
}

impl Layout {
    /// Returns a query for the layout as JSON. It has no row if the table has left the publication, or has another name by now.
    ///
    /// The JSON also changes with the numbers of the columns and with the indexes, on which the rights depend.
    pub(super) fn query(member: &Member) -> String {
        format!(
            "SELECT json_build_object('identity', relreplident, 'filter', coalesce(pg_get_expr(prqual, prrelid), 'true'),
                'rows', concat(CASE WHEN relkind <> 'p' THEN 'ONLY ' END, c.oid::regclass),
                'indexes', ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = c.oid ORDER BY 1),
                'columns', ARRAY(SELECT json_build_object('name', attname, 'number', attnum, 'kind', kind::int8,
                    'type_name', format_type(kind, -1),
                    'operators', coalesce((SELECT min(opcnamespace::regnamespace::text) FROM pg_opclass
                        WHERE opcintype = kind AND opcdefault AND opcmethod = {BTREE}), 'pg_catalog'),
                    'is_flagged', relreplident = 'f' OR EXISTS(SELECT FROM pg_index WHERE indrelid = c.oid
                        AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END
                        AND attnum = ANY(trim_array(indkey::int2[], indnatts - indnkeyatts))))
                    FROM pg_attribute, LATERAL (WITH RECURSIVE chain(oid, base) AS (
                        SELECT oid, typbasetype FROM pg_type WHERE oid = atttypid
                        UNION ALL SELECT t.oid, typbasetype FROM pg_type t JOIN chain ON t.oid = base
                    ) SELECT oid FROM chain WHERE base = 0) base_type(kind)
                    WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
                        AND (prattrs IS NULL OR attnum = ANY(prattrs::int2[])) ORDER BY attnum))
            FROM pg_publication_rel r JOIN pg_class c ON c.oid = prrelid WHERE r.oid = {} AND c.oid = {}",
            member.membership,
            member.name().oid()
        )
    }

    pub(super) fn relation(&self, name: Name) -> Relation {
        Relation {
            name,
            identity: self.identity as u8,
            is_current: true,
            columns: self
                .columns
                .iter()
                .map(|typed| typed.column.clone())
                .collect(),
        }
    }

    /// Returns a query for all rows, to which conditions can be added. Columns that are not wanted are NULL.
    pub(super) fn select(&self, is_wanted: impl Fn(usize) -> bool) -> String {
        let values = self.columns.iter().enumerate().map(|(position, typed)| {
            if is_wanted(position) {
                escape_identifier(&typed.column.name)
            } else {
                "NULL".to_owned()
            }
        });
        format!(
            "SELECT {} FROM {} t WHERE ({})",
            Vec::from_iter(values).join(", "),
            self.rows,
            self.filter
        )
    }

    /// Extends a [`select`](Self::select) to the rows whose key starts as `after` does, but has a higher value in its last place.
    ///
    /// A comparison of whole rows would need one schema for the operators of all columns.
    pub(super) fn page(
        &self,
        select: &str,
        key: &[usize],
        after: &[Vec<u8>],
        limit: usize,
    ) -> String {
        let conditions = key
            .iter()
            .zip(after)
            .enumerate()
            .map(|(nth, (position, value))| {
                let column = &self.columns[*position];
                column.compare(
                    if nth + 1 == after.len() { '>' } else { '=' },
                    &column.literal(value),
                )
            });
        let order = key.iter().map(|position| {
            let column = &self.columns[*position];
            format!("{} USING OPERATOR({}.<)", column.value(), column.operators)
        });
        format!(
            "{select}{} ORDER BY {} LIMIT {limit}",
            String::from_iter(conditions),
            Vec::from_iter(order).join(", ")
        )
    }

    /// Extends a [`select`](Self::select) to the rows with these keys. Each row starts with the index of its key.
    pub(super) fn lookup(&self, select: &str, key: &[usize], wanted: &[KeyValues]) -> String {
        let lists = wanted.iter().enumerate().map(|(nth, values)| {
            let literals = key
                .iter()
                .zip(values)
                .map(|(position, value)| self.columns[*position].literal(value));
            format!("({nth}, {})", Vec::from_iter(literals).join(", "))
        });
        let conditions = (2..).zip(key).map(|(nth, position)| {
            self.columns[*position].compare('=', &format!("wanted.column{nth}"))
        });
        format!(
            "SELECT wanted.column1, found.* FROM (VALUES {}) wanted, LATERAL ({select}{} LIMIT 1) found ORDER BY 1",
            Vec::from_iter(lists).join(", "),
            String::from_iter(conditions)
        )
    }
}

/// The oid of the access method.
const BTREE: u32 = 403;

impl TypedColumn {
    fn value(&self) -> String {
        format!(
            "t.{}::{}",
            escape_identifier(&self.column.name),
            self.type_name
        )
    }

    fn compare(&self, operator: char, other: &str) -> String {
        format!(
            " AND {} OPERATOR({}.{operator}) {other}",
            self.value(),
            self.operators
        )
    }

    /// Any bytes stay a value. A database without an encoding may have such text, and anybody can forge a cursor.
    fn literal(&self, value: &[u8]) -> String {
        let text = str::from_utf8(value)
            .ok()
            .filter(|text| !text.contains('\0'));
        let literal = text.map_or_else(|| escape_bytes(value), escape_literal);
        format!("{literal}::{}", self.type_name)
    }
}

fn escape_bytes(value: &[u8]) -> String {
    let mut literal = "E'".to_owned();
    for byte in value {
        _ = write!(literal, "\\x{byte:02x}");
    }
    literal + "'"
}
