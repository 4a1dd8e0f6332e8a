//! The lists of `install --slot --columns`, and the rule that a consumer shows exactly the recorded columns, or stops.
//!
//! A consumer that delivered other columns would leave a wrong copy, and nothing in the catalog would show that afterwards.
//! Without a list, a slot with a state expects all columns, including later ones. A slot without a state then expects nothing.
//!
//! A list hides nothing, because `remove --slot` discards it. It has the numbers of columns, so that no other column can take the
//! place of a listed one.

use std::collections::{BTreeMap, BTreeSet};

use super::access::{Access, CurrentColumn, Subject};
use super::difference::{Difference, ask_for_list, columns_flag, load_flags};
use super::state::{Publication, SlotName, State};
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::catalog::table::Table;
use crate::error::Error;
use crate::plan::Plan;

/// The list to record for each table, by its oid. `None` clears it.
pub(super) type Lists = BTreeMap<u32, Option<BTreeSet<u16>>>;

/// Finds the chosen columns of the `replaced` tables, and with a state also those of each table that has no list.
///
/// Other lists stay, because a program that calls `install` at each start must not accept a secret that has taken a chosen name.
pub(super) fn find(
    plan: &Plan,
    tables: &[Table],
    replaced: &[Name],
    state: &State,
    has_state: bool,
) -> Lists {
    let record = state.publication.as_ref().and_then(Publication::record);
    let mut lists = Lists::new();
    for (table, choice) in tables.iter().zip(&plan.tables) {
        let recorded = record.and_then(|record| record.lists.get(&table.oid));
        let needs_list = has_state && recorded.is_none_or(BTreeSet::is_empty);
        let is_chosen = choice.columns != Columns::All;
        let is_replaced = replaced.iter().any(|name| plan.qualify(name) == table.name);
        if is_replaced || (is_chosen && needs_list) {
            let numbers = table.columns.iter().map(|column| column.number);
            lists.insert(table.oid, is_chosen.then(|| numbers.collect()));
        }
    }
    lists
}

/// The columns that the record expects of a table, by their numbers.
#[derive(Default)]
pub(super) struct Expected {
    /// `None` stands for all columns, including later ones.
    list: Option<BTreeSet<u16>>,
    /// If a loaded column was dropped, was renamed or has another type: the loaded columns that are still the same.
    intact: Option<BTreeSet<u16>>,
    /// A first list of these columns needs no load.
    inherited: BTreeSet<u16>,
    /// The flags of the load that another list needs. Empty without a state.
    load_flags: String,
}

impl Expected {
    /// Returns the expectation for each table that has a load or a list, by the table's oid.
    pub(super) fn find_all(publication: &Publication) -> BTreeMap<u32, Self> {
        let mut all = BTreeMap::<u32, Self>::new();
        let Some(record) = publication.record() else {
            return all;
        };
        for member in &publication.members {
            if let Some(table) = publication.tables.get(&member.oid) {
                let expected = all.entry(member.oid).or_default();
                let matching = record.matching(table);
                expected.load_flags = load_flags(&member.name(), matching == Err(Difference::Name));
                expected.inherited = record.inherited(table);
                let stored = record.fingerprints.get(&table.membership);
                if let Some(fingerprint) = stored.or(matching.as_ref().ok()) {
                    // A record up to version 3 has no lists, but may say which columns its consumer has shown.
                    expected.list = fingerprint.list();
                    expected.intact = fingerprint.intact(table);
                }
            }
            if let Some(list) = record.lists.get(&member.oid) {
                all.entry(member.oid).or_default().list = Some(list.clone());
            }
        }
        all
    }

    /// Fails unless the consumer shows exactly these columns. The error has a command that lets it continue.
    pub(super) fn require(
        &self,
        access: &Access,
        table: &Subject<'_>,
        slot: &SlotName,
    ) -> Result<(), Error> {
        let list = self.list.as_ref();
        let columns = access.published();
        let (mut shown, mut missing): (Vec<_>, Vec<_>) =
            columns.partition(|column| access.shows(column, table.chosen));
        missing.retain(|column| list.is_some() && !lacks(list, column));
        let unlisted = shown.iter().copied().find(|column| lacks(list, column));
        let shows_all = access.shows_all(table.chosen);
        let needs_list = list.is_none() && !shows_all;
        // Without any right to the table, a consumer stops at its next change, and prints the missing grant.
        if shown.is_empty() || (unlisted.is_none() && missing.is_empty() && !needs_list) {
            return Ok(());
        }

        if list.is_some_and(BTreeSet::is_empty) {
            let advice = ask_for_list(table.name, slot, &self.load_flags);
            return Err(table.name.unfit(format!("it {advice}")));
        }
        // Each chosen name existed when the consumer connected.
        let is_lost = |name: &String| !access.has_column(name);
        let has_lost_name = table.chosen.required().iter().any(is_lost);
        let readable = Vec::from_iter(missing.iter().copied().filter(|column| column.is_shown()));
        let trusted = self.trusted(&shown);
        // A grant follows its column, and no choice hides the primary key.
        let is_usurper = |column: &&CurrentColumn| {
            *table.chosen != Columns::All && !access.is_primary(column) && lacks(trusted, column)
        };
        let cause = if let Some(CurrentColumn { name, .. }) = shown.iter().copied().find(is_usurper)
        {
            shown.retain(|column| !is_usurper(column));
            // The command keeps a listed column under its new name.
            shown.extend(readable);
            format!(
                "the consumer would show column {name:?}, which may be a secret that has taken a chosen name. This command leaves \
                 it out, so add the name only if it is no secret. Give the consumer the same --columns, and run"
            )
        } else if let Some(CurrentColumn { name, .. }) = unlisted {
            format!(
                "the consumer would show column {name:?}, which the slot's list lacks. Hide it with the consumer's --columns or \
                 grants, or if it is no secret, run"
            )
        } else if has_lost_name && let Some(&CurrentColumn { name, .. }) = readable.first() {
            shown.extend(readable);
            format!(
                "a listed column is now called {name:?}. Give the consumer the same --columns, and run"
            )
        } else if let Some(CurrentColumn { name, .. }) = missing.first() {
            format!(
                "the consumer hides column {name:?}, which the slot's list has. Show it with the consumer's --columns and grants, \
                 or if it should stay hidden, run"
            )
        } else {
            "the consumer has --columns or column grants, so a slot with a state needs a list of its columns. Run".to_owned()
        };
        let flags = self.install_flags(table.name, &shown, shows_all);
        let command = format!("kvwatch install URL --slot {slot} {flags}");
        Err(table.name.unfit(format!("{cause} `{command}`")))
    }

    /// The flags that record the `shown` columns, or clear the list.
    fn install_flags(&self, table: &Name, shown: &[&CurrentColumn], shows_all: bool) -> String {
        if shows_all {
            return columns_flag(table, &["*"]) + &self.load_flags;
        }
        let names = Vec::from_iter(shown.iter().map(|column| &*column.name));
        let is_inherited = |column: &&CurrentColumn| self.inherited.contains(&column.number);
        let needs_load = !shown.iter().all(is_inherited);
        columns_flag(table, &names) + if needs_load { &self.load_flags } else { "" }
    }

    /// If a recorded column may have lost its name to a secret, returns the columns that certainly are no such secret.
    fn trusted(&self, shown: &[&CurrentColumn]) -> Option<&BTreeSet<u16>> {
        let Some(list) = &self.list else {
            return self.intact.as_ref();
        };
        let is_shown = |number: &u16| shown.iter().any(|column| column.number == *number);
        (self.intact.is_some() || !list.iter().all(is_shown)).then_some(list)
    }
}

/// Whether there is a set of `numbers`, and it leaves out this column.
fn lacks(numbers: Option<&BTreeSet<u16>>, column: &CurrentColumn) -> bool {
    numbers.is_some_and(|numbers| !numbers.contains(&column.number))
}
