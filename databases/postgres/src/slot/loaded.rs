//! The tables as they were when their loads were ordered. A migration can change their rows without any event.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use serde::{Deserialize, Serialize};

use super::copied::{Copied, Today};
use crate::catalog::PREAMBLE;
use crate::catalog::key::{Preference, key_index};
use crate::catalog::name::{Name, PUBLIC};
use crate::catalog::table::number;
use crate::connection::wire::Connection;
use crate::error::Error;

/// How a table differs from its load.
#[derive(PartialEq, Eq)]
pub(super) enum Difference {
    /// A copy has its rows under the old name, which only a reset removes.
    Name,
    /// It is new, or has another key.
    Key,
    /// This column of the copy is wrong.
    Column(String),
    /// Any column differs, even one that the consumer hides. So may any label.
    Columns,
    Labels,
    Partitions,
}

impl Difference {
    pub(super) fn advice(self, table: &Name, slot: impl Display) -> String {
        let cause = match &self {
            Self::Name | Self::Key => "is new, or has another name or key",
            Self::Column(name) => &format!("differs from its load in column {name:?}"),
            Self::Columns => "differs from its load in its columns",
            Self::Labels => "differs from its load in a label of an enum",
            Self::Partitions => "differs from its load by a partition that is gone",
        };
        let command = if self == Self::Name {
            format!("kvwatch install URL --slot {slot} --state")
        } else {
            load_command(table, slot)
        };
        format!(
            "table {table} {cause}, so a copy of its rows may be wrong until you run `{command}`"
        )
    }
}

pub(super) fn load_command(table: &Name, slot: impl Display) -> String {
    format!(
        "kvwatch install URL --slot {slot} --load {}",
        for_shell(table)
    )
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
    /// Earlier releases know only the fields above, and erase this one when they write the record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    copied: Option<Copied>,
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

    pub(super) fn copied(&self, table: &Current) -> Option<&Copied> {
        self.0.get(&table.membership)?.copied.as_ref()
    }

    /// Begins the copy of a table for which an earlier release has recorded only hashes.
    pub(super) async fn infer_copied(
        &self,
        db: &mut Connection,
        table: &Current,
    ) -> Result<Option<Copied>, Error> {
        let Some(loaded) = self.0.get(&table.membership) else {
            return Ok(None);
        };
        if loaded.columns == table.structure.columns
            && loaded.labels.is_subset(&table.structure.labels)
        {
            return Ok(Some(Copied::new(&table.today)));
        }
        // If columns were only added, the first few still have the recorded hash.
        let sql = format!(
            "{PREAMBLE} SELECT attnum FROM (
                SELECT attnum, array_agg(ROW(attnum, attname, atttypid, {MODIFIER})) OVER (ORDER BY attnum) AS columns
                FROM pg_attribute WHERE attrelid = {} AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
            ) prefixes WHERE hashtextextended(concat(columns) COLLATE \"C\", 0) = '{}'",
            table.oid, loaded.columns
        );
        let last_loaded = db.query(&sql).await?.pop().map(|[last]| number(&last));
        Ok(Some(Copied::late(&table.today, last_loaded.transpose()?)))
    }

    /// Forgets all other tables.
    pub(super) fn retain(&mut self, tables: &[Current]) {
        self.0
            .retain(|membership, _| tables.iter().any(|table| table.membership == *membership));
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
    pub(super) today: Today,
}

impl Current {
    pub(super) async fn read_all(
        db: &mut Connection,
        publication: u32,
    ) -> Result<Vec<Self>, Error> {
        let key_index = key_index("prrelid", &Preference::default());
        // A wider integer or text keeps its keys. `OFFSET 0` makes the server evaluate a subquery once per table.
        let sql = format!(
            "{PREAMBLE} SELECT json_build_object('membership', r.oid::int8, 'oid', prrelid::int8, 'key', concat(prrelid::regclass, ARRAY(
                SELECT concat(attnum, CASE WHEN atttypid = ANY('{{int2,int4,int8}}'::regtype[]) THEN 'integer'
                    WHEN atttypid = 'varchar'::regtype THEN 'text' ELSE format_type(atttypid, atttypmod) END) FROM pg_attribute
                WHERE attrelid = prrelid AND attnum = ANY(key) ORDER BY array_position(key, attnum))),
                'structure', json_build_object('columns', hashtextextended(concat(columns) COLLATE \"C\", 0),
                    'labels', ARRAY(SELECT hashtext(concat(e.oid, ' ', enumlabel)) FROM pg_type t
                        JOIN pg_enum e ON enumtypid IN (t.oid, typelem, typbasetype) WHERE t.oid = ANY(own_types)),
                    'partitions', CASE WHEN c.relkind = 'p' THEN tree::int8[] ELSE '{{}}' END),
                'today', json_build_object('last_number', c.relnatts, 'is_restricted', is_restricted, 'columns', coalesce(described, '[]'),
                    'last_dropped', (SELECT coalesce(max(attnum), 0) FROM pg_attribute WHERE attrelid = prrelid AND attisdropped),
                    'files', ARRAY(SELECT relfilenode::int8 FROM pg_class WHERE oid = ANY(tree) AND relfilenode NOT IN (0, oid))))
            FROM pg_publication_rel r JOIN pg_class c ON c.oid = prrelid LEFT JOIN LATERAL {key_index} key_index ON true, LATERAL (
                SELECT ARRAY(WITH RECURSIVE below(oid) AS (
                    SELECT prrelid UNION SELECT inhrelid FROM pg_inherits JOIN below ON inhparent = below.oid
                    WHERE c.relkind = 'p' AND NOT inhdetachpending
                ) SELECT oid FROM below),
                (has_any_column_privilege(prrelid, 'SELECT') AND NOT has_table_privilege(prrelid, 'SELECT')) IS TRUE OFFSET 0
            ) whole(tree, is_restricted), LATERAL (
                SELECT ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = ANY(tree) AND attnum > 0 AND atthasmissing),
                    EXISTS(SELECT FROM pg_attribute, aclexplode(attacl) WHERE attrelid = prrelid AND privilege_type = 'SELECT') OFFSET 0
            ) traits(defaulted, has_column_grants), LATERAL (
                SELECT array_agg(ROW(attnum, attname, atttypid, {MODIFIER}) ORDER BY attnum),
                    array_agg(atttypid) FILTER (WHERE atttypid >= {FIRST_OWN_OID}),
                    json_agg(json_build_object('name', attname, 'number', attnum, 'kind', atttypid::int8,
                        'hash', hashtext(ROW(attnum, atttypid, {MODIFIER})::text COLLATE \"C\"),
                        'labels', ARRAY(SELECT hashtext(concat(e.oid, ' ', enumlabel)) FROM pg_type t
                            JOIN pg_enum e ON enumtypid IN (t.oid, typelem, typbasetype) WHERE t.oid = atttypid AND atttypid >= {FIRST_OWN_OID}),
                        'is_key', (attnum = ANY(key)) IS TRUE, 'has_missing', attname = ANY(defaulted),
                        'is_ungranted', CASE WHEN is_restricted THEN has_column_privilege(attrelid, attnum, 'SELECT') IS FALSE
                            ELSE has_column_grants AND NOT EXISTS(SELECT FROM aclexplode(attacl) WHERE privilege_type = 'SELECT') END)
                        ORDER BY attnum)
                FROM pg_attribute WHERE attrelid = prrelid AND attnum > 0 AND NOT attisdropped AND attgenerated = ''
                    AND (prattrs IS NULL OR attnum = ANY(prattrs::int2[]))
            ) streamed(columns, own_types, described) WHERE prpubid = {publication}"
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
        // New labels and partitions change no loaded row. Partitions come first, because a harmless column must not hide them.
        if !loaded.partitions.is_subset(&self.structure.partitions) {
            return Some(Difference::Partitions);
        }
        if loaded.columns != self.structure.columns {
            return Some(Difference::Columns);
        }
        (!loaded.labels.is_subset(&self.structure.labels)).then_some(Difference::Labels)
    }

    pub(super) fn note_load(mut self, keys: &mut Keys, structures: &mut Structures) {
        let mut copied = Copied::new(&self.today);
        if let Some(earlier) = structures.copied(&self) {
            copied.keep_choice(earlier);
        }
        self.structure.copied = Some(copied);
        keys.insert(self.membership, self.key);
        structures.0.insert(self.membership, self.structure);
    }
}

/// The part of a column's type that changes its values. Another length of `varchar` keeps them.
const MODIFIER: &str = "CASE WHEN atttypid <> 'varchar'::regtype THEN atttypmod END";

/// Built-in types have lower oids.
const FIRST_OWN_OID: u32 = 16384;

fn table_in(key: &str) -> &str {
    key.rsplit_once('{').map_or(key, |(table, _)| table)
}
