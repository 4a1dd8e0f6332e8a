//! The tables in a record up to version 3, and their conversion to fingerprints.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::difference::Difference;
use super::fingerprint::{Fingerprint, Origin};
use super::today::{Column, Today};

/// A table at its load.
#[derive(Deserialize, Serialize)]
pub(super) struct Structure {
    /// One hash of the numbers, names and types of all columns, including hidden ones.
    columns: i64,
    #[serde(default)]
    labels: BTreeSet<i32>,
    /// The oids of a partitioned table and of its partitions.
    #[serde(default)]
    partitions: BTreeSet<u32>,
    shown: Option<Shown>,
}

/// The columns of the copy, as a consumer that owns the publication has last recorded them.
#[derive(Deserialize, Serialize)]
struct Shown {
    /// The hash of each column.
    columns: BTreeSet<i32>,
    #[serde(default)]
    labels: BTreeSet<i32>,
    /// A column with a higher number is new.
    last_number: u16,
    /// The files that rewrites had made. The first file of a table has the table's oid.
    #[serde(default)]
    files: BTreeSet<u32>,
    shows_all: bool,
    wrong: Option<Difference>,
}

impl Structure {
    /// Returns today's fingerprint of the recorded columns, unless they have changed.
    pub(super) fn convert(&self, table: &Today) -> Result<Fingerprint, Difference> {
        let (numbers, labels, shows_all) = match &self.shown {
            Some(shown) => (shown.find(table)?, &shown.labels, shown.shows_all),
            None => (self.find(table)?, &self.labels, true),
        };
        if !labels.is_subset(&table.labels()) {
            return Err(Difference::Labels);
        }
        let is_kept = |oid: &u32| *oid == table.oid || table.partitions.contains_key(oid);
        if !self.partitions.iter().all(is_kept) {
            return Err(Difference::Partitions);
        }
        let mut fingerprint = Fingerprint::new(table, Some(&numbers), Origin::Converted);
        if let Some(shown) = &self.shown {
            for column in &table.columns {
                if shown.accepts(table, column) {
                    fingerprint.accept(column);
                }
            }
        }
        Ok(fingerprint.with_dropped(shows_all.then_some(table.dropped.len())))
    }

    /// If columns were only added, the first few still have the recorded hash.
    fn find(&self, table: &Today) -> Result<BTreeSet<u16>, Difference> {
        let is_last = |column: &&Column| column.old.hash_so_far == self.columns;
        let last = table.columns.iter().find(is_last);
        let last = last.ok_or(Difference::Columns)?.number;
        Ok(table.numbers().range(..=last).copied().collect())
    }
}

impl Shown {
    fn find(&self, table: &Today) -> Result<BTreeSet<u16>, Difference> {
        if let Some(wrong) = &self.wrong {
            return Err(wrong.clone());
        }
        let hashes = BTreeSet::from_iter(table.columns.iter().map(|column| column.old.hash));
        let has_stray = table.dropped.iter().any(|number| self.would_show(*number));
        if has_stray || !self.columns.is_subset(&hashes) {
            return Err(Difference::Columns);
        }
        let is_copied = |column: &&Column| self.columns.contains(&column.old.hash);
        let copied = table.columns.iter().filter(is_copied);
        Ok(copied.map(|column| column.number).collect())
    }

    /// Whether this is a new column that gets all its values through changes. Earlier releases needed no load for such a column.
    fn accepts(&self, table: &Today, column: &Column) -> bool {
        let is_rewritten = table.file != table.oid && !self.files.contains(&table.file);
        let is_plain = column.old.is_just_added && column.labels.is_empty() && !is_rewritten;
        is_plain && self.would_show(column.number)
    }

    /// Whether this is a later column, and the consumer hides none.
    fn would_show(&self, number: u16) -> bool {
        self.shows_all && number > self.last_number
    }
}
