//! The tables as they were when their loads were ordered. A migration can change their rows without any event.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::copied::Copied;
use super::difference::Difference;
use super::today::{
    COLUMNS_HASH, DEFINITION, FILES, FIRST_OWN_OID, IS_STREAMED, TREE, Today, labels,
};
use crate::catalog::PREAMBLE;
use crate::catalog::key::{Preference, key_index};
use crate::connection::wire::Connection;
use crate::error::Error;

/// The rows of a table depend on this. Upkeep, such as `VACUUM FULL`, changes none of it.
#[derive(Deserialize, Serialize)]
pub(super) struct Structure {
    /// A hash of their numbers, names and types.
    columns: i64,
    /// A hash of each label of an enum, with its oid.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    labels: BTreeSet<i32>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    partitions: BTreeSet<u32>,
    /// A consumer's last check since the load. Earlier releases erase this field when they write the record.
    #[serde(rename = "shown", skip_serializing_if = "Option::is_none")]
    pub(super) copied: Option<Copied>,
}

impl Structure {
    /// The copy that the load has made.
    pub(super) fn first_copy(&self, today: &Today) -> Copied {
        Copied::from_load(today, self.columns, &self.labels)
    }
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

    pub(super) fn get(&self, table: &Current) -> Option<&Structure> {
        self.0.get(&table.membership)
    }

    pub(super) fn copied(&self, table: &Current) -> Option<&Copied> {
        self.get(table)?.copied.as_ref()
    }

    pub(super) fn note_copy(&mut self, table: &Current, copied: Copied) {
        if let Some(loaded) = self.0.get_mut(&table.membership) {
            loaded.copied = Some(copied);
        }
    }
}

/// A table of a publication, as it is now.
#[derive(Deserialize)]
pub(super) struct Current {
    pub(super) membership: u32,
    pub(super) oid: u32,
    key: String,
    structure: Structure,
    /// A hash of everything that can change the verdict on its columns. It saves reading them each second.
    pub(super) stamp: i64,
}

impl Current {
    pub(super) async fn read_all(
        db: &mut Connection,
        publication: u32,
    ) -> Result<Vec<Self>, Error> {
        let key_index = key_index("prrelid", &Preference::default());
        let labels = labels("t.oid = ANY(own_types)");
        // A wider integer or text keeps its keys. The right to a whole table is cheaper to test than that to each column.
        let sql = format!(
            "{PREAMBLE} SELECT json_build_object('membership', r.oid::int8, 'oid', prrelid::int8, 'key', concat(prrelid::regclass, ARRAY(
                SELECT concat(attnum, CASE WHEN atttypid = ANY('{{int2,int4,int8}}'::regtype[]) THEN 'integer'
                    WHEN atttypid = 'varchar'::regtype THEN 'text' ELSE format_type(atttypid, atttypmod) END) FROM pg_attribute
                WHERE attrelid = prrelid AND attnum = ANY(key) ORDER BY array_position(key, attnum))),
                'structure', json_build_object('columns', hash, 'labels', labels,
                    'partitions', CASE WHEN c.relkind = 'p' THEN tree::int8[] ELSE '{{}}' END),
                'stamp', hashtextextended(ROW(hash, labels, denied, c.relnatts, {FILES})::text COLLATE \"C\", 0))
            FROM pg_publication_rel r JOIN pg_class c ON c.oid = prrelid LEFT JOIN LATERAL {key_index} key_index ON true, {TREE}, LATERAL (
                SELECT array_agg({DEFINITION} ORDER BY attnum), array_agg(atttypid) FILTER (WHERE atttypid >= {FIRST_OWN_OID}),
                    array_agg(attnum) FILTER (WHERE NOT ((SELECT has_table_privilege(prrelid, 'SELECT'))
                        OR has_column_privilege(attrelid, attnum, 'SELECT')))
                FROM pg_attribute WHERE {IS_STREAMED}
            ) streamed(columns, own_types, denied), LATERAL (SELECT {COLUMNS_HASH}, {labels} OFFSET 0) hashes(hash, labels)
            WHERE prpubid = {publication}"
        );
        let rows = db.query(&sql).await?;
        rows.iter()
            .map(|[json]| serde_json::from_str(json).map_err(|_| Error::malformed()))
            .collect()
    }

    /// Compares everything except the columns, which depend on the consumer.
    pub(super) fn difference(&self, keys: &Keys, structures: &Structures) -> Option<Difference> {
        match keys.get(&self.membership) {
            Some(key) if *key == self.key => {}
            Some(key) if table_in(key) != table_in(&self.key) => return Some(Difference::Name),
            _ => return Some(Difference::Key),
        }
        // A new partition changes no loaded row.
        let loaded = &structures.get(self)?.partitions;
        (!loaded.is_subset(&self.structure.partitions)).then_some(Difference::Partitions)
    }

    pub(super) fn note_load(self, keys: &mut Keys, structures: &mut Structures) {
        keys.insert(self.membership, self.key);
        structures.0.insert(self.membership, self.structure);
    }
}

fn table_in(key: &str) -> &str {
    key.rsplit_once('{').map_or(key, |(table, _)| table)
}
