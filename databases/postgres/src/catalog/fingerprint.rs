//! One query that reveals every change that the stream omits.

use std::collections::BTreeMap;

use super::PREFIX;
use super::name::Name;
use super::obstacles::IS_SYNCHRONOUS;
use super::rights::MAY_LOG_IN;
use crate::error::Error;

/// Which edits of the tables and their columns change a fingerprint.
#[derive(Clone, Copy)]
pub(crate) enum Edits {
    /// Also those that were undone. A read needs this, because it finds tables and columns by their names.
    All,
    /// Those that can affect the rows or the role's rights. The decoder notices undone edits of names and types.
    Relevant,
}

/// An expression that changes whenever rows may change, or print differently, without a message in the stream.
///
/// A catalog row's `xmin` also reveals an edit that was undone. It takes no lock on the tables.
pub(crate) fn fingerprint<'a>(names: impl Iterator<Item = &'a Name>, edits: Edits) -> String {
    format!("(SELECT {DIGEST} FROM {})", facts(names, edits))
}

/// An aggregate over rows with an `oid` and a `fact`.
pub(super) const DIGEST: &str = "encode(sha256(convert_to(
    string_agg(concat(oid, fact), '' ORDER BY oid, fact COLLATE \"C\"), getdatabaseencoding())), 'hex')";

/// The fingerprint of [relevant](Edits::Relevant) edits, in one part for each table and partition.
pub(crate) struct Parts(BTreeMap<u32, String>);

impl Parts {
    /// An expression for [`parse`](Self::parse).
    pub(crate) fn sql<'a>(names: impl Iterator<Item = &'a Name>) -> String {
        let facts = facts(names, Edits::Relevant);
        format!(
            "(SELECT json_object_agg(oid, part) FROM (SELECT oid, {DIGEST} FROM {facts} GROUP BY oid) parts(oid, part))"
        )
    }

    pub(crate) fn parse(json: &str) -> Result<Self, Error> {
        serde_json::from_str(json)
            .map(Self)
            .map_err(|_| Error::malformed())
    }

    pub(crate) fn get(&self, oid: u32) -> Option<&str> {
        self.0.get(&oid).map(String::as_str)
    }

    /// The part that concerns all tables: the role, the publications, and types, whose edits wait for no writer.
    ///
    /// It has the labels of an enum only if another type than an array contains that enum.
    pub(crate) fn shared(&self) -> Option<&str> {
        self.get(0)
    }
}

/// An item for `FROM`, with each `fact` and the `oid` that it concerns. Partitions have the columns, the key and the
/// rights of their table. The oid is 0 for [shared](Parts::shared) facts, and 1 for the labels of enums.
fn facts<'a>(names: impl Iterator<Item = &'a Name>, edits: Edits) -> String {
    let roots = Vec::from_iter(names.map(Name::oid)).join(", ");
    let (of_table, of_column) = match edits {
        Edits::All => ("xmin", "xmin"),
        // Whatever rewrites or truncates a table gives it a new file.
        Edits::Relevant => (
            "relfilenode, relreplident, relpersistence",
            "attname, atttypid, attgenerated",
        ),
    };
    // Oids from 16384 on belong to users' objects. A type's depth is 0 in a column, 1 in its array, and more in anything
    // that the follower does not parse.
    format!(
        "(WITH RECURSIVE tables(roots) AS MATERIALIZED (SELECT ARRAY[{roots}]
        ), tree(oid, link) AS (
            SELECT unnest(roots), '' FROM tables
            UNION SELECT inhrelid, concat(inhparent, ' ', i.xmin) FROM pg_inherits i JOIN tree ON inhparent = tree.oid
        ), primary_keys AS (SELECT oid, conrelid FROM pg_constraint, tables WHERE conrelid = ANY(roots) AND contype = 'p'
        ), others(keyless) AS MATERIALIZED (
            SELECT ARRAY(SELECT unnest(roots) FROM tables EXCEPT SELECT conrelid FROM primary_keys)
        ), used(oid, depth) AS (
            SELECT atttypid, 0 FROM pg_attribute, tables WHERE attrelid = ANY(roots) AND attnum > 0 AND atttypid >= 16384
            UNION SELECT part, least(2, depth + CASE part WHEN typbasetype THEN 0 WHEN typelem THEN 1 ELSE 2 END)
            FROM used, LATERAL (SELECT * FROM pg_type WHERE oid = used.oid OFFSET 0) t, unnest(
                ARRAY[typbasetype, typelem]
                || ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0)
                || ARRAY(SELECT rngsubtype FROM pg_range WHERE t.oid IN (rngtypid, rngmultitypid))
            ) part WHERE part >= 16384
        ), types(type_oids, nested) AS (SELECT ARRAY(SELECT oid FROM used), ARRAY(SELECT oid FROM used WHERE depth = 2))
        SELECT 0::oid, ({IS_SYNCHRONOUS}, {MAY_LOG_IN}, roots,
            (SELECT rolreplication OR rolsuper FROM pg_roles WHERE rolname = session_user),
            ARRAY(SELECT row_security_active(unnest(roots))),
            ARRAY(SELECT xmin FROM pg_attribute WHERE attnum > 0
                AND attrelid = ANY(ARRAY(SELECT typrelid FROM pg_type WHERE oid = ANY(type_oids)))
                ORDER BY attrelid, attnum),
            ARRAY(SELECT xmin FROM pg_enum WHERE enumtypid = ANY(nested) ORDER BY oid),
            ARRAY(SELECT (r.oid, p.xmin) FROM pg_publication_rel r JOIN pg_publication p ON p.oid = prpubid
                WHERE prrelid = ANY(roots) AND starts_with(pubname, '{PREFIX}') ORDER BY r.oid))::text FROM tables, types
        UNION ALL SELECT 1, (oid, xmin)::text FROM pg_enum, types WHERE enumtypid = ANY(type_oids)
        UNION ALL SELECT oid, (link, (SELECT ROW({of_table}) FROM pg_class c WHERE c.oid = tree.oid))::text
            FROM tree WHERE oid IS NOT NULL
        UNION ALL SELECT attrelid, (attnum, {of_column}, has_column_privilege(attrelid, attnum, 'SELECT'),
                attnotnull AND attrelid = ANY(keyless))::text
            FROM pg_attribute, tables, others WHERE attnum > 0 AND attrelid = ANY(roots)
        UNION ALL SELECT conrelid, ROW(oid)::text FROM primary_keys
        UNION ALL SELECT indrelid, (indexrelid, indisreplident, indisvalid)::text FROM pg_index, tables, others
            WHERE indrelid = ANY(roots) AND (indisreplident OR indisunique AND indrelid = ANY(keyless))
        ) facts(oid, fact)"
    )
}
