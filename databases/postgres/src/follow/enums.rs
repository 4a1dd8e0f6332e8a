//! The labels of the enums in watched columns, while one slot lasts.
//!
//! A renamed label changes rows without a message, and a new label changes none. But a label may be added, used and
//! renamed between two checks, and the catalog then shows only a new one. So once there is a new label, any update of
//! `pg_enum` in the server's [statistics](RENAMES) ends the round. They can be seconds late, so a transaction is also
//! held back if it has a label that does not exist.

use std::collections::{BTreeMap, BTreeSet};

use kvwatch_rows::encoding::parse_array;

use crate::catalog::PREAMBLE;
use crate::catalog::table::{Column, Table, number};
use crate::connection::wire::Connection;
use crate::encode::from_hex;
use crate::error::Error;

/// The oids below this one belong to built-in objects, among which is no enum.
const FIRST_USER_OID: u32 = 16384;

/// An expression that counts the renames of all labels in the database. It is NULL if the server does not count.
pub(super) const RENAMES: &str = "CASE WHEN current_setting('track_counts')::bool THEN pg_stat_get_tuples_updated('pg_enum'::regclass) END";

#[derive(Default)]
pub(super) struct Enums {
    by_oid: BTreeMap<u32, Labels>,
    /// Whether any label is newer than the slot.
    pub(super) has_new_labels: bool,
}

/// The oid and `xmin` of each label, by its text.
type Labels = BTreeMap<Vec<u8>, String>;

/// A label in a written row that the decoder's description lacks.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NewLabel {
    enum_oid: u32,
    text: Vec<u8>,
}

impl Enums {
    /// Reads the labels. The round's next check proves that they belong to its fingerprint.
    pub(super) async fn read(db: &mut Connection, tables: &[Table]) -> Result<Self, Error> {
        let columns = tables.iter().flat_map(|table| &table.columns);
        let types = BTreeSet::from_iter(columns.map(member_type));
        let oids = Vec::from_iter(types.range(FIRST_USER_OID..).map(u32::to_string)).join(",");
        let mut enums = Self::default();
        if oids.is_empty() {
            return Ok(enums);
        }
        // In an `SQL_ASCII` database, a label need not be UTF-8.
        let sql = format!(
            "{PREAMBLE} SET LOCAL bytea_output = hex; SELECT t.oid, textsend(enumlabel), e.oid || ' ' || e.xmin
            FROM pg_type t LEFT JOIN pg_enum e ON enumtypid = t.oid WHERE t.oid = ANY('{{{oids}}}') AND typtype = 'e'"
        );
        for [oid, hex, version] in db.query(&sql).await? {
            let labels = enums.by_oid.entry(number(&oid)?).or_default();
            // An enum may have no label yet.
            if !version.is_empty() {
                let text = from_hex(hex.as_bytes()).ok_or_else(Error::malformed)?;
                labels.insert(text, version);
            }
        }
        Ok(enums)
    }

    /// Reads the labels again. Ends the round after any other edit than a new label.
    pub(super) async fn refresh(
        &self,
        db: &mut Connection,
        tables: &[Table],
    ) -> Result<Self, Error> {
        let mut next = Self::read(db, tables).await?;
        for (oid, old) in &self.by_oid {
            if let Some(new) = next.by_oid.get(oid)
                && old
                    .iter()
                    .any(|(text, version)| new.get(text) != Some(version))
            {
                return Err(Error::schema_changed());
            }
        }
        next.has_new_labels = self.has_new_labels || next.by_oid != self.by_oid;
        Ok(next)
    }

    /// The positions of a table's columns that hold an enum, or an array of one.
    pub(super) fn columns_of(&self, table: &Table) -> Vec<usize> {
        let has_enum = |nth: &usize| self.by_oid.contains_key(&member_type(&table.columns[*nth]));
        (0..table.columns.len()).filter(has_enum).collect()
    }

    /// Adds the new labels in a value of [such a column](Self::columns_of) to `found`.
    pub(super) fn find_new(
        &self,
        column: &Column,
        value: &[u8],
        found: &mut BTreeSet<NewLabel>,
    ) -> Result<(), Error> {
        let enum_oid = member_type(column);
        let labels = &self.by_oid[&enum_oid];
        let mut check = |text: &[u8]| {
            if !labels.contains_key(text) {
                let text = text.to_vec();
                found.insert(NewLabel { enum_oid, text });
            }
        };
        if column.element.is_none() {
            check(value);
            return Ok(());
        }
        for member in parse_array(value).ok_or_else(Error::malformed)? {
            check(&member);
        }
        Ok(())
    }

    pub(super) fn contains(&self, label: &NewLabel) -> bool {
        let labels = self.by_oid.get(&label.enum_oid);
        labels.is_some_and(|labels| labels.contains_key(&label.text))
    }
}

/// The type of a column, or of its elements.
fn member_type(column: &Column) -> u32 {
    column.element.unwrap_or(column.kind)
}
