//! The lists of `install --slot --columns`, which tell the record the columns that the consumer shows.
//!
//! A list hides nothing, because `remove --slot` and `pg_upgrade` discard it. It has the numbers of columns, so that no other
//! column can take the place of a listed one.

use std::collections::{BTreeMap, BTreeSet};

use super::difference::{quote, with_schema};
use super::state::{Publication, SlotName, State};
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::catalog::table::Table;
use crate::plan::Plan;

/// The list to record for each table, by its oid. `None` clears it.
pub(super) type Lists = BTreeMap<u32, Option<BTreeSet<u16>>>;

/// Finds the chosen columns of the plan's `tables`. Only a `replaced` table loses a list that the record has.
///
/// A program that calls `install` at each start must not accept a secret that has taken a chosen name.
pub(super) fn find(plan: &Plan, tables: &[Table], replaced: &[Name], state: &State) -> Lists {
    let record = state.publication.as_ref().and_then(Publication::record);
    let mut lists = Lists::new();
    for (table, choice) in tables.iter().zip(&plan.tables) {
        let has_list = record.is_some_and(|record| record.lists.contains_key(&table.oid));
        let is_chosen = choice.columns != Columns::All;
        let is_replaced = replaced.iter().any(|name| plan.qualify(name) == table.name);
        if is_replaced || (is_chosen && !has_list) {
            let numbers = table.columns.iter().map(|column| column.number);
            lists.insert(table.oid, is_chosen.then(|| numbers.collect()));
        }
    }
    lists
}

/// The list that the record has for a table.
pub(super) struct RecordedList {
    pub(super) numbers: BTreeSet<u16>,
    /// Whether the table was renamed since its load, so that only a load of all tables can follow a new list.
    pub(super) is_renamed: bool,
}

/// The columns of a table that a consumer shows.
pub(super) struct Shown<'a> {
    pub(super) table: &'a Name,
    pub(super) names: Vec<&'a str>,
    /// Whether it would also show any new column.
    pub(super) is_all: bool,
}

impl Shown<'_> {
    /// Says that the record disagrees about a `column`, and how to record these columns.
    pub(super) fn advice(&self, column: &str, slot: &SlotName, load_flags: &str) -> String {
        let Self { table, names, .. } = self;
        let (cause, condition, remedy) = if names.contains(&column) {
            (
                "would show",
                "the consumer may show what that column holds now, even if a migration has reused its name",
                "hide it",
            )
        } else {
            (
                "hides",
                "that is intended",
                "show it. Rows that were delivered without its value need a load",
            )
        };
        format!(
            "the consumer {cause} column {column:?} of table {table}, unlike the slot's record. If {condition}, run `{}`. \
             Otherwise, change the consumer's --columns or grants to {remedy}",
            self.command(slot, load_flags)
        )
    }

    /// The command that records these columns. It ends with `load_flags`.
    pub(super) fn command(&self, slot: &SlotName, load_flags: &str) -> String {
        let names = if self.is_all {
            "*"
        } else {
            &self.names.join(",")
        };
        let list = quote(format!("{}={names}", with_schema(self.table)));
        format!("kvwatch install URL --slot {slot} --columns {list}{load_flags}")
    }
}
