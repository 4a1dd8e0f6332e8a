//! The work that is left of a load.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::shape::KeyValues;

/// The start of a page.
///
/// A whole load reads the tables in the order of their oids, so the default precedes all rows. The queued tables follow.
#[derive(Clone, Default, Deserialize, Serialize)]
pub(super) struct Cursor {
    pub(super) table: u32,
    /// The index whose order the pages follow.
    pub(super) index: Option<u32>,
    /// The last key that was read. Empty at the start of the table.
    pub(super) after: KeyValues,
    /// The rows up to that key.
    #[serde(default)]
    pub(super) rows: u64,
    /// Whether only the queued tables follow this one.
    #[serde(default)]
    is_partial: bool,
    /// The tables that were ordered by name, and still need their `Truncate`.
    #[serde(default)]
    pub(super) queued: BTreeSet<u32>,
}

/// How a load goes on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Read,
    TruncateAndRead,
}

impl Cursor {
    pub(super) fn partial(queued: BTreeSet<u32>) -> Self {
        Self {
            is_partial: true,
            queued,
            ..Self::default()
        }
    }

    /// Moves to the next work among the slot's tables. Returns `None` at the end of the load.
    pub(super) fn advance(&mut self, tables: &BTreeSet<u32>) -> Option<Step> {
        self.queued.retain(|table| tables.contains(table));
        let is_due = |table: &&u32| {
            let is_begun = **table == self.table && !self.after.is_empty();
            (is_begun || !self.is_partial) && !self.queued.contains(table)
        };
        if let Some(&table) = tables.range(self.table..).find(is_due) {
            if table != self.table {
                self.start_at(table);
            }
            return Some(Step::Read);
        }
        let table = self.queued.pop_first()?;
        self.start_at(table);
        self.is_partial = true;
        Some(Step::TruncateAndRead)
    }

    pub(super) fn finish_table(&mut self) {
        self.is_partial |= self.table == u32::MAX;
        self.start_at(self.table.saturating_add(1));
    }

    pub(super) fn start_at(&mut self, table: u32) {
        self.table = table;
        self.after.clear();
        self.rows = 0;
    }
}
