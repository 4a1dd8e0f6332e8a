//! The tables as they were when their loads were ordered. A migration can change their rows without any event.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::catalog::PREAMBLE;
use crate::catalog::key::{Preference, key_index};
use crate::catalog::name::{Name, PUBLIC};
use crate::connection::wire::Connection;
use crate::error::Error;

/// How a table differs from its load.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Difference {
    /// A copy has its rows under the old name, which only a reset removes.
    Name,
    /// It is new, or has another key.
    Key,
    Columns,
    Labels,
    Partitions,
}

impl Difference {
    pub(super) fn advice(self, table: &Name, slot: impl Display) -> String {
        let cause = match self {
            Self::Name | Self::Key => "is new, or has another name or key",
            Self::Columns => "differs from its load in its columns",
            Self::Labels => "differs from its load in a label of an enum",
            Self::Partitions => "differs from its load by a partition that is gone",
        };
        let flag = if self == Self::Name {
            "--state".to_owned()
        } else {
            format!("--load {}", for_shell(table))
        };
        format!(
            "table {table} {cause}, so a copy of its rows may be wrong until you run `kvwatch install URL --slot {slot} {flag}`"
        )
    }
}

/// Includes the schema, because the owner's search path may lead to another table.
pub(super) fn for_shell(table: &Name) -> String {
    let name = if table.schema == PUBLIC {
        format!("{PUBLIC}.{table}")
    } else {
        table.to_string()
    };
    if name.contains(['"', '$']) {
        format!("'{}'", name.replace('\'', r"'\''"))
    } else {
        name
    }
}

/// The rows of a table depend on this. Upkeep, such as `VACUUM FULL`, changes none of it.
#[derive(Deserialize, Serialize)]
struct Structure {
    /// A hash of their numbers, names and types.
    columns: i64,
    /// A hash of each label of an enum, with its oid.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    labels: BTreeSet<i32>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    partitions: BTreeSet<u32>,
}

/// The name of each table, with the columns and types of its key, by its membership.
pub(super) type Keys = BTreeMap<u32, String>;

/// The structure of each table, by its membership. A record of 162b1c42 has none.
#[derive(Default, Deserialize, Serialize)]
pub(super) struct Structures(BTreeMap<u32, Structure>);

impl Structures {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A table of a publication, as it is now.
#[derive(Deserialize)]
pub(super) struct Current {
    pub(super) membership: u32,
    pub(super) oid: u32,
    key: String,
    structure: Structure,
}

impl Current {
    pub(super) async fn read_all(
        db: &mut Connection,
        publication: u32,
    ) -> Result<Vec<Self>, Error> {
        let key_index = key_index("prrelid", &Preference::default());
        // A wider integer or text keeps its keys, and another length of `varchar` its values.
        let sql = format!(
            "{PREAMBLE} SELECT json_build_object('membership', r.oid::int8, 'oid', prrelid::int8, 'key', concat(prrelid::regclass, ARRAY(
                SELECT concat(attnum, CASE WHEN atttypid = ANY('{{int2,int4,int8}}'::regtype[]) THEN 'integer'
                    WHEN atttypid = 'varchar'::regtype THEN 'text' ELSE format_type(atttypid, atttypmod) END) FROM pg_attribute
                WHERE attrelid = prrelid AND attnum = ANY(key) ORDER BY array_position(key, attnum))),
                'structure', json_build_object('columns', hashtextextended(concat(columns) COLLATE \"C\", 0),
                    'labels', ARRAY(SELECT hashtext(concat(e.oid, ' ', enumlabel)) FROM pg_type t
                        JOIN pg_enum e ON enumtypid IN (t.oid, typelem, typbasetype) WHERE t.oid = ANY(own_types)),
                    'partitions', ARRAY(WITH RECURSIVE tree(oid) AS (
                        SELECT oid FROM pg_class WHERE oid = prrelid AND relkind = 'p'
                        UNION SELECT inhrelid FROM pg_inherits JOIN tree ON inhparent = tree.oid WHERE NOT inhdetachpending
                    ) SELECT oid::int8 FROM tree)))
            FROM pg_publication_rel r LEFT JOIN LATERAL {key_index} key_index ON true, LATERAL (
                SELECT array_agg(ROW(attnum, attname, atttypid, CASE WHEN atttypid <> 'varchar'::regtype THEN atttypmod END) ORDER BY attnum),
                    array_agg(atttypid) FILTER (WHERE atttypid >= {FIRST_OWN_OID})
                FROM pg_attribute WHERE attrelid = prrelid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
                    AND (prattrs IS NULL OR attnum = ANY(prattrs::int2[]))
            ) streamed(columns, own_types) WHERE prpubid = {publication}"
        );
        let rows = db.query(&sql).await?;
        rows.iter()
            .map(|[json]| serde_json::from_str(json).map_err(|_| Error::malformed()))
            .collect()
    }

    pub(super) fn difference(&self, keys: &Keys, structures: &Structures) -> Option<Difference> {
        match keys.get(&self.membership) {
            Some(key) if *key == self.key => {}
            Some(key) if table_in(key) != table_in(&self.key) => return Some(Difference::Name),
            _ => return Some(Difference::Key),
        }
        let loaded = structures.0.get(&self.membership)?;
        if loaded.columns != self.structure.columns {
            return Some(Difference::Columns);
        }
        // New labels and partitions change no loaded row.
        if !loaded.labels.is_subset(&self.structure.labels) {
            return Some(Difference::Labels);
        }
        (!loaded.partitions.is_subset(&self.structure.partitions)).then_some(Difference::Partitions)
    }

    pub(super) fn note_load(self, keys: &mut Keys, structures: &mut Structures) {
        keys.insert(self.membership, self.key);
        structures.0.insert(self.membership, self.structure);
    }
}

/// Built-in types have lower oids.
const FIRST_OWN_OID: u32 = 16384;

fn table_in(key: &str) -> &str {
    key.rsplit_once('{').map_or(key, |(table, _)| table)
}
