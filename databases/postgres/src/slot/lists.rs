//! The lists of `install --slot --columns`, which tell the record the columns that the consumer shows.
//!
//! A list hides nothing, because `remove --slot` and `pg_upgrade` discard it. It has the numbers of columns, so that no other
//! column can take the place of a listed one.

use std::collections::{BTreeMap, BTreeSet};

use super::difference::{quote, with_schema};
use super::state::SlotName;
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::catalog::table::Table;
use crate::plan::Plan;

/// The list to record for each table, by its oid. `None` clears it.
pub(super) type Lists = BTreeMap<u32, Option<BTreeSet<u16>>>;

/// Finds the chosen columns of the plan's `tables`. A `replaced` table without a choice loses its list.
pub(super) fn find(plan: &Plan, tables: &[Table], replaced: &[Name]) -> Lists {
    let mut lists = Lists::new();
    for (table, choice) in tables.iter().zip(&plan.tables) {
        if choice.columns != Columns::All {
            let numbers = table.columns.iter().map(|column| column.number);
            lists.insert(table.oid, Some(numbers.collect()));
        } else if replaced.iter().any(|name| plan.qualify(name) == table.name) {
            lists.insert(table.oid, None);
        }
    }
    lists
}

/// The columns of a table that a consumer shows.
pub(super) struct Shown<'a> {
    pub(super) table: &'a Name,
    pub(super) names: Vec<&'a str>,
    /// Whether it would also show any new column.
    pub(super) is_all: bool,
}

impl Shown<'_> {
    /// Says that the record disagrees about a `column`, and how to record these columns. The command ends with `load_flags`.
    pub(super) fn advice(&self, column: &str, slot: &SlotName, load_flags: &str) -> String {
        let Self { table, names, .. } = self;
        let (cause, remedy) = if names.contains(&column) {
            ("would show", "hide it")
        } else {
            ("hides", "show it, and then load the table")
        };
        let names = if self.is_all { "*" } else { &names.join(",") };
        let list = quote(format!("{}={names}", with_schema(table)));
        format!(
            "the consumer {cause} column {column:?} of table {table}, unlike the slot's record. If that is intended, run `kvwatch \
             install URL --slot {slot} --columns {list}{load_flags}`. Otherwise, change the consumer's --columns or grants to {remedy}"
        )
    }
}
