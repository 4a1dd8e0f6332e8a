//! The labels of the enums in watched columns, while one slot lasts.
//!
//! A renamed label changes rows without a message, and a new label changes none. But a label may be added, used and
//! renamed between two checks, and the catalog then shows only a new one. The decoder therefore notes each use of a
//! label that is newer than the slot, and the transaction is published only if that text still means the same label.

use std::collections::{BTreeMap, BTreeSet};

use kvwatch_rows::encoding::parse_array;

use crate::catalog::PREAMBLE;
use crate::catalog::table::{Column, Table, number};
use crate::connection::wire::Connection;
use crate::encode::from_hex;
use crate::error::Error;

/// The oids below this one belong to built-in objects, among which is no enum.
const FIRST_USER_OID: u32 = 16384;

/// The labels by their text, for each enum by its oid.
#[derive(Default)]
pub(super) struct Enums(BTreeMap<u32, BTreeMap<Vec<u8>, Label>>);

struct Label {
    /// Its oid and `xmin`, which change with any rename.
    version: String,
    /// For a label that is newer than the slot: transactions from this id on have seen no earlier name of it.
    known_since: Option<u64>,
}

/// A label in a written row that the slot's first description lacks.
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
            let labels = enums.0.entry(number(&oid)?).or_default();
            // An enum may have no label yet.
            if !version.is_empty() {
                let text = from_hex(hex.as_bytes()).ok_or_else(Error::malformed)?;
                let known_since = None;
                labels.insert(
                    text,
                    Label {
                        version,
                        known_since,
                    },
                );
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
        let none = BTreeMap::new();
        let mut added = Vec::new();
        for (oid, labels) in &mut next.0 {
            // All labels of a newly watched enum are new.
            let known = self.0.get(oid).unwrap_or(&none);
            for (text, old) in known {
                let same = labels
                    .get_mut(text)
                    .filter(|new| new.version == old.version);
                same.ok_or_else(Error::schema_changed)?.known_since = old.known_since;
            }
            added.extend(
                labels
                    .iter_mut()
                    .filter(|(text, _)| !known.contains_key(*text)),
            );
        }
        if !added.is_empty() {
            // A snapshot would not do, because running transactions may have ids beyond its end.
            let [xid] = db
                .query_one("SELECT pg_catalog.pg_current_xact_id()")
                .await?;
            for (_, label) in added {
                label.known_since = Some(number(&xid)?);
            }
        }
        Ok(next)
    }

    /// The positions of a table's columns that hold an enum, or an array of one.
    pub(super) fn columns_of(&self, table: &Table) -> Vec<usize> {
        let has_enum = |nth: &usize| self.0.contains_key(&member_type(&table.columns[*nth]));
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
        let labels = &self.0[&enum_oid];
        let mut check = |text: &[u8]| {
            if labels
                .get(text)
                .is_none_or(|label| label.known_since.is_some())
            {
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

    /// Whether the label that transaction `xid` has written is sure to have the same text now.
    pub(super) fn is_current(&self, written: &NewLabel, xid: u64) -> bool {
        let Some(labels) = self.0.get(&written.enum_oid) else {
            return false;
        };
        let may_be_renamed = |label: &&Label| label.known_since.is_some_and(|since| xid < since);
        match labels.get(&written.text) {
            None => false,
            // The text may have passed to this label from another new one.
            Some(label) if may_be_renamed(&label) => {
                labels.values().filter(may_be_renamed).count() == 1
            }
            Some(_) => true,
        }
    }
}

/// The type of a column, or of its elements.
fn member_type(column: &Column) -> u32 {
    column.element.unwrap_or(column.kind)
}
