//! The tables of a slot in today's catalog.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use crate::catalog::PREAMBLE;
use crate::catalog::key::{Preference, key_index};
use crate::connection::wire::Connection;
use crate::error::Error;

/// Built-in types have lower oids.
const FIRST_OWN_OID: u32 = 16384;

/// The number, name and type of a row of `pg_attribute`. `varchar` of any length counts as `text`, which has the same values.
const DEFINITION: &str = "CASE WHEN atttypid = 'varchar'::regtype THEN ROW(attnum, attname, 'text'::regtype::oid, -1)::text
    ELSE ROW(attnum, attname, atttypid, atttypmod)::text END";

/// The same for records up to version 3, which tell `varchar` from `text`.
const OLD_DEFINITION: &str =
    "ROW(attnum, attname, atttypid, CASE WHEN atttypid <> 'varchar'::regtype THEN atttypmod END)";

/// The file of each partition and the `xmin` of its row in `pg_inherits`, by the partition's oid.
pub(super) type Partitions = BTreeMap<u32, (u32, u32)>;

#[derive(Clone, PartialEq, Deserialize)]
pub(super) struct Today {
    /// The oid of its row in `pg_publication_rel`.
    pub(super) membership: u32,
    pub(super) oid: u32,
    /// Its name, with the columns and types of its key.
    pub(super) key: String,
    /// The columns that lines can have, in their order.
    pub(super) columns: Vec<Column>,
    /// The numbers of the dropped columns.
    pub(super) dropped: Vec<u16>,
    /// Its `relfilenode`, which each rewrite changes.
    pub(super) file: u32,
    pub(super) partitions: Partitions,
}

/// The query returns these fields as an array, because a consumer reads them each second.
#[derive(Clone, PartialEq, Deserialize)]
pub(super) struct Column {
    pub(super) number: u16,
    pub(super) name: String,
    /// A hash of its [`DEFINITION`].
    pub(super) hash: i32,
    /// The transaction that has last altered or granted it.
    pub(super) xmin: u32,
    /// A hash of each label of its enum, with that label's oid.
    pub(super) labels: BTreeSet<i32>,
    /// Only a record of an earlier release needs this.
    #[serde(default)]
    pub(super) old: OldColumn,
}

/// A column in the terms of records up to version 3.
#[derive(Clone, Default, PartialEq, Deserialize)]
pub(super) struct OldColumn {
    pub(super) hash: i32,
    /// The hash that a load would have recorded if the table ended with this column.
    pub(super) hash_so_far: i64,
    /// Whether the last migration of an unpartitioned table has added it, without a default for old rows.
    pub(super) is_just_added: bool,
}

impl Today {
    /// Reads the tables of a publication, by their oids. One snapshot shows both the columns and the files.
    pub(super) async fn read_all(
        db: &mut Connection,
        publication: u32,
        wants_old_columns: bool,
    ) -> Result<BTreeMap<u32, Self>, Error> {
        let key_index = key_index("prrelid", &Preference::default());
        let old = if wants_old_columns {
            format!(
                ", json_build_array(hashtext({OLD_DEFINITION}::text COLLATE \"C\"),
                hashtextextended(concat(array_agg({OLD_DEFINITION}) OVER (ORDER BY attnum)) COLLATE \"C\", 0),
                a.xmin = c.xmin AND c.relkind = 'r' AND NOT atthasmissing)"
            )
        } else {
            String::new()
        };
        // A wider integer or text keeps its keys.
        let sql = format!(
            "{PREAMBLE} SELECT json_build_object('membership', r.oid::int8, 'oid', prrelid::int8, 'file', c.relfilenode::int8,
                'key', concat(prrelid::regclass, ARRAY(
                    SELECT concat(attnum, CASE WHEN atttypid = ANY('{{int2,int4,int8}}'::regtype[]) THEN 'integer'
                        WHEN atttypid = 'varchar'::regtype THEN 'text' ELSE format_type(atttypid, atttypmod) END) FROM pg_attribute
                    WHERE attrelid = prrelid AND attnum = ANY(key) ORDER BY array_position(key, attnum))),
                'dropped', ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = prrelid AND attisdropped),
                'partitions', (WITH RECURSIVE below(id, attached) AS (
                        SELECT inhrelid, xmin FROM pg_inherits WHERE inhparent = c.oid AND c.relkind = 'p' AND NOT inhdetachpending
                        UNION ALL SELECT inhrelid, i.xmin FROM pg_inherits i JOIN below ON inhparent = id WHERE NOT inhdetachpending
                    ) SELECT coalesce(json_object_agg(id, ARRAY[(SELECT relfilenode::int8 FROM pg_class WHERE oid = id),
                        attached::text::int8]), '{{}}') FROM below),
                'columns', ARRAY(SELECT json_build_array(attnum, attname, hashtext({DEFINITION} COLLATE \"C\"), a.xmin::text::int8,
                        ARRAY(SELECT hashtext(concat(e.oid, ' ', enumlabel)) FROM pg_type t JOIN pg_enum e
                            ON enumtypid IN (t.oid, typelem, typbasetype) WHERE t.oid = atttypid AND atttypid >= {FIRST_OWN_OID}){old})
                    FROM pg_attribute a WHERE attrelid = prrelid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
                        AND (prattrs IS NULL OR attnum = ANY(prattrs::int2[])) ORDER BY attnum))
            FROM pg_publication_rel r JOIN pg_class c ON c.oid = prrelid LEFT JOIN LATERAL {key_index} key_index ON true
            WHERE prpubid = {publication}"
        );
        let mut tables = BTreeMap::new();
        for [json] in db.query(&sql).await? {
            let table: Self = serde_json::from_str(&json).map_err(|_| Error::malformed())?;
            tables.insert(table.oid, table);
        }
        Ok(tables)
    }

    pub(super) fn numbers(&self) -> BTreeSet<u16> {
        self.columns.iter().map(|column| column.number).collect()
    }

    /// The labels of all its enums.
    pub(super) fn labels(&self) -> BTreeSet<i32> {
        let labels = self.columns.iter().flat_map(|column| &column.labels);
        labels.copied().collect()
    }
}
