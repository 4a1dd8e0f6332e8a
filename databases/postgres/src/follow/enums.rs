//! The labels of the enums in watched tables, while one slot lasts.
//!
//! A renamed label changes rows without a message, and a new label changes none. But a label may be added, used and
//! renamed between two checks, and the catalog then shows only a new one. The stream may bring the old text at any later
//! time, because some servers cache it. So a text is *trusted* only if no other label can have had it:
//!
//! | label | trusted |
//! | --- | --- |
//! | older than the slot | yes, because a check notices its rename |
//! | the first new one of its enum, if it comes alone | yes, because it has had its text since before any other new one |
//! | any other | no: its text may be the earlier one of another new label |
//!
//! A row with an untrusted text ends the round. The next slot trusts all labels again.
//!
//! A new label also ends the round if a composite or range type contains its enum, or if PostgreSQL renumbers the labels,
//! as it does after about 20 new ones between the same two neighbours. The follower cannot rule out a rename in either case.

use std::collections::{BTreeMap, BTreeSet};

use kvwatch_rows::encoding::parse_array;

use crate::catalog::PREAMBLE;
use crate::catalog::table::{Column, Table, number};
use crate::connection::wire::Connection;
use crate::encode::from_hex;
use crate::error::Error;

/// The oids below this one belong to built-in objects, among which is no enum.
const FIRST_USER_OID: u32 = 16384;

#[derive(Default)]
pub(super) struct Enums {
    by_oid: BTreeMap<u32, Labels>,
}

/// The labels of one enum, by their text.
#[derive(Default)]
struct Labels {
    /// The oid and `xmin` of each.
    versions: BTreeMap<Vec<u8>, String>,
    trusted: BTreeSet<Vec<u8>>,
    /// The number of labels that are newer than the slot.
    added: usize,
}

impl Labels {
    fn follow(&mut self, old: &Self) -> Result<(), Error> {
        let is_kept =
            |(text, version): (&Vec<u8>, &String)| self.versions.get(text) == Some(version);
        if !old.versions.iter().all(is_kept) {
            return Err(Error::schema_changed());
        }
        self.added = old.added + self.versions.len() - old.versions.len();
        if self.added > 1 {
            self.trusted.clone_from(&old.trusted);
        }
        Ok(())
    }
}

/// A label in a written row that the decoder's description does not trust.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NewLabel {
    enum_oid: u32,
    text: Vec<u8>,
}

impl Enums {
    /// Reads the labels. The round's next check proves that they belong to its fingerprint.
    pub(super) async fn read(db: &mut Connection, tables: &[Table]) -> Result<Self, Error> {
        let columns = tables.iter().flat_map(|table| &table.streamed);
        let types = BTreeSet::from_iter(columns.map(|(_, declared)| *declared));
        let oids = Vec::from_iter(types.range(FIRST_USER_OID..).map(u32::to_string)).join(",");
        let mut enums = Self::default();
        if oids.is_empty() {
            return Ok(enums);
        }
        // In an `SQL_ASCII` database, a label need not be UTF-8.
        let sql = format!(
            "{PREAMBLE} SET LOCAL bytea_output = hex; WITH RECURSIVE used(oid) AS (
                SELECT unnest('{{{oids}}}'::oid[])
                UNION SELECT unnest(ARRAY[typbasetype, typelem]) FROM pg_type JOIN used USING (oid)
            ) SELECT t.oid, textsend(enumlabel), e.oid || ' ' || e.xmin FROM pg_type t LEFT JOIN pg_enum e ON enumtypid = t.oid
            WHERE t.oid = ANY(ARRAY(SELECT oid FROM used)) AND typtype = 'e'"
        );
        for [oid, hex, version] in db.query(&sql).await? {
            let labels = enums.by_oid.entry(number(&oid)?).or_default();
            // An enum may have no label yet.
            if !version.is_empty() {
                let text = from_hex(hex.as_bytes()).ok_or_else(Error::malformed)?;
                labels.trusted.insert(text.clone());
                labels.versions.insert(text, version);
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
        for (oid, labels) in &mut next.by_oid {
            // No check has covered the past of a newly watched enum.
            labels.follow(self.by_oid.get(oid).ok_or_else(Error::schema_changed)?)?;
        }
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
            if !labels.trusted.contains(text) {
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

    pub(super) fn trusts(&self, label: &NewLabel) -> bool {
        let labels = self.by_oid.get(&label.enum_oid);
        labels.is_some_and(|labels| labels.trusted.contains(&label.text))
    }
}

/// The type of a column, or of its elements.
fn member_type(column: &Column) -> u32 {
    column.element.unwrap_or(column.kind)
}
