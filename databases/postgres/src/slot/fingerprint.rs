//! The parts of the catalog on which the copy of a table depends. A migration can change rows without any event.
//!
//! The order of a load records a fingerprint of the table. The copy needs another load once today's catalog differs from it:
//!
//! | part | differs after |
//! | --- | --- |
//! | the number, name and type of each covered column | a drop, a rename or a new type |
//! | the labels of their enums | a rename of a label |
//! | the count of dropped columns, unless the fingerprint hides columns | a column that has come and gone |
//! | the table's file **and** the `xmin` of a covered column | a rewrite within one type, as by `TYPE integer USING n * 100` |
//! | each partition's file, and the `xmin` that has attached it | a truncated, rewritten, dropped or returned partition |
//!
//! A new file alone is upkeep, such as `VACUUM FULL`, and a new `xmin` alone is a constraint, a default or a grant. To keep
//! the two from adding up, and to accept new columns, the owner [renews](super::renewal) a fingerprint that matches.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::difference::Difference;
use super::today::{Column, Partitions, Today};

#[derive(Clone, PartialEq, Deserialize, Serialize)]
pub(super) struct Fingerprint {
    /// The hash and the `xmin` of each covered column, by its number.
    columns: BTreeMap<u16, (i32, u32)>,
    labels: BTreeSet<i32>,
    /// `None` if the consumer hides all other columns, which may then come and go.
    dropped: Option<usize>,
    file: u32,
    partitions: Partitions,
    origin: Origin,
    /// The numbers of the columns that were accepted without a load.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    accepted: BTreeSet<u16>,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Origin {
    Load,
    /// An earlier release has ordered the load. It had no lists, so a first list of the columns that it copied needs no load.
    Converted,
    /// The table's list has changed since the load, so the fingerprint matches nothing.
    Relisted,
}

impl Fingerprint {
    /// Covers the `listed` columns, or without a list all of them.
    pub(super) fn new(table: &Today, listed: Option<&BTreeSet<u16>>, origin: Origin) -> Self {
        let mut fingerprint = Self {
            columns: BTreeMap::new(),
            labels: BTreeSet::new(),
            dropped: listed.is_none().then_some(table.dropped.len()),
            file: table.file,
            partitions: table.partitions.clone(),
            origin,
            accepted: BTreeSet::new(),
        };
        for column in &table.columns {
            if listed.is_none_or(|listed| listed.contains(&column.number)) {
                fingerprint.cover(column);
            }
        }
        fingerprint
    }

    fn cover(&mut self, column: &Column) {
        self.columns
            .insert(column.number, (column.hash, column.xmin));
        self.labels.extend(&column.labels);
    }

    /// Covers a new column that gets all its values through changes.
    pub(super) fn accept(&mut self, column: &Column) {
        self.cover(column);
        self.accepted.insert(column.number);
    }

    fn numbers(&self) -> BTreeSet<u16> {
        self.columns.keys().copied().collect()
    }

    /// The covered columns, unless the consumer must show later ones too.
    pub(super) fn list(&self) -> Option<BTreeSet<u16>> {
        self.dropped.is_none().then(|| self.numbers())
    }

    /// The columns that a release without lists has copied.
    ///
    /// Accepted columns do not count, because a consumer of 5c449302 may have hidden their values.
    pub(super) fn inherited(&self) -> Option<BTreeSet<u16>> {
        (self.origin == Origin::Converted).then(|| &self.numbers() - &self.accepted)
    }

    /// If a covered column is gone, or has another name or type, returns the covered columns that are still the same.
    pub(super) fn intact(&self, table: &Today) -> Option<BTreeSet<u16>> {
        let is_same = |column: &&Column| {
            let covered = self.columns.get(&column.number);
            covered.is_some_and(|(hash, _)| *hash == column.hash)
        };
        let same = table.columns.iter().filter(is_same);
        let same = BTreeSet::from_iter(same.map(|column| column.number));
        (same.len() < self.columns.len()).then_some(same)
    }

    /// Covers the same columns as they are in `table`.
    pub(super) fn renewed(&self, table: &Today) -> Self {
        Self {
            dropped: self.dropped,
            accepted: self.accepted.clone(),
            ..Self::new(table, Some(&self.numbers()), self.origin)
        }
    }

    pub(super) fn with_dropped(self, dropped: Option<usize>) -> Self {
        Self { dropped, ..self }
    }

    /// Compares everything except [new columns](Self::new_columns).
    pub(super) fn compare(&self, table: &Today) -> Result<(), Difference> {
        if self.origin == Origin::Relisted {
            return Err(Difference::List);
        }
        let dropped = table.dropped.len();
        if self.intact(table).is_some() || self.dropped.is_some_and(|count| count != dropped) {
            return Err(Difference::Columns);
        }
        if !self.labels.is_subset(&table.labels()) {
            return Err(Difference::Labels);
        }
        let is_altered = |column: &Column| {
            let covered = self.columns.get(&column.number);
            covered.is_some_and(|(_, xmin)| *xmin != column.xmin)
        };
        if self.file != table.file && table.columns.iter().any(is_altered) {
            return Err(Difference::Rewrite);
        }
        // A new partition changes no loaded row.
        let is_kept = |(oid, recorded)| table.partitions.get(oid) == Some(recorded);
        if !self.partitions.iter().all(is_kept) {
            return Err(Difference::Partitions);
        }
        Ok(())
    }

    /// Whether the consumer must show this column.
    pub(super) fn expects(&self, number: u16) -> bool {
        self.dropped.is_some() || self.columns.contains_key(&number)
    }

    /// The columns that a consumer shows, and whose values in old rows the copy lacks.
    pub(super) fn new_columns<'a>(&self, table: &'a Today) -> Vec<&'a Column> {
        let is_new = |column: &&Column| {
            self.expects(column.number) && !self.columns.contains_key(&column.number)
        };
        table.columns.iter().filter(is_new).collect()
    }
}
