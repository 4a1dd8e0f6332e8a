//! The columns in which a consumer's copy of one table is right.
//!
//! A copy begins with the columns of its load, and is wrong once one of them is dropped, renamed or altered. Any other column
//! that the consumer shows is an *addition*. It joins the copy if no row has got a value for it without a change:
//!
//! | addition | evidence |
//! | --- | --- |
//! | any | a search finds the column empty |
//! | is new since the consumer's last check | the catalog shows neither a default for old rows nor a rewrite. The consumer shows every column, and compares the columns of each change with today's |
//!
//! The second proof saves the search, and allows values that have arrived as changes. It needs the result of the last check,
//! and that no other consumer has confirmed changes since. Without that result, only the first proof counts.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::difference::Difference;
use super::today::{Column, Today};

#[derive(Clone, Debug, PartialEq, Deserialize, Serialize)]
pub(super) struct Copied {
    /// The hash of each shown column.
    columns: BTreeSet<i32>,
    /// The hashes of their labels.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    labels: BTreeSet<i32>,
    /// A column with a higher number is new.
    last_number: u16,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    files: BTreeSet<u32>,
    /// Whether the consumer hides no column, and would therefore also show a new one.
    pub(super) shows_all: bool,
    /// A copy stays wrong until its next load, even if the migration is undone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) wrong: Option<Difference>,
}

impl Copied {
    /// A copy that is right in the `shown` columns.
    pub(super) fn new(today: &Today, shown: &[&Column], shows_all: bool) -> Self {
        let labels = shown.iter().flat_map(|column| &column.labels);
        Self {
            columns: shown.iter().map(|column| column.hash).collect(),
            labels: labels.copied().collect(),
            last_number: today.last_number,
            files: today.files.clone(),
            shows_all,
            wrong: None,
        }
    }

    /// The copy of a load, of which the record has only one `hash` for all columns.
    pub(super) fn from_load(today: &Today, hash: i64, labels: &BTreeSet<i32>) -> Self {
        // If columns were only added, the first few still have that hash.
        let has_hash = |column: &Column| column.hash_so_far == hash;
        let last = today.columns.iter().position(has_hash);
        let loaded = &today.columns[..last.map_or(0, |last| last + 1)];
        Self {
            columns: loaded.iter().map(|column| column.hash).collect(),
            labels: labels.clone(),
            last_number: loaded.last().map_or(0, |column| column.number),
            files: today.files.clone(),
            shows_all: false,
            wrong: last.is_none().then_some(Difference::Columns),
        }
    }

    pub(super) fn has(&self, column: &Column) -> bool {
        self.columns.contains(&column.hash)
    }

    /// Finds a migration that has made the copy wrong, apart from additions.
    pub(super) fn find_altered(&self, today: &Today) -> Option<Difference> {
        if self.wrong.is_some() {
            return self.wrong.clone();
        }
        let all = Self::new(today, &Vec::from_iter(&today.columns), true);
        // A column has come and gone since the last check, and changes may have had its values.
        let has_stray = self.shows_all && today.last_dropped > self.last_number;
        if has_stray || !self.columns.is_subset(&all.columns) {
            return Some(Difference::Columns);
        }
        (!self.labels.is_subset(&all.labels)).then_some(Difference::Labels)
    }

    /// Whether the catalog proves that each value of an addition comes as a change, if the consumer still shows every column.
    pub(super) fn has_all_values_of(&self, today: &Today, addition: &Column) -> bool {
        // An older column was hidden, or was generated until `DROP EXPRESSION`.
        let is_new = addition.number > self.last_number;
        // A rewrite stores a volatile default or an identity, and it also clears `atthasmissing`.
        let is_rewritten = !today.files.is_subset(&self.files);
        // A change does not tell whether its value was a label that has been renamed since.
        let is_enum = !addition.labels.is_empty();
        self.shows_all && is_new && !addition.has_missing && !is_rewritten && !is_enum
    }
}
