//! The tables whose copies may be wrong, each with its remedy.
//!
//! `status` and consumers compare the same fingerprints with the catalog. A consumer also compares them with the columns that it shows.

use std::collections::BTreeSet;

use super::difference::{Difference, load_flags};
use super::lists::Shown;
use super::record::Record;
use super::rights::Rights;
use super::state::{Member, SlotName, State};
use super::today::Today;
use crate::catalog::choice::Columns;
use crate::catalog::name::Name;
use crate::error::Error;

/// Returns the advice for each such table, with the position of the table's last order. A consumer gives its `rights`.
pub(super) fn find(state: &State, slot: &SlotName, rights: Option<&Rights>) -> Vec<(u64, String)> {
    let advise = |member: &Member| {
        let (name, record, table) = look_up(state, member.oid)?;
        // A load of the wrong columns would be in vain, so their advice comes first.
        let advice = rights
            .and_then(|rights| advise_consumer(state, member.oid, slot, rights))
            .or_else(|| Some(record.difference(table)?.advice(&name, slot)))?;
        Some((record.ordered_at(member.oid)?, advice))
    };
    state.members().iter().filter_map(advise).collect()
}

/// Returns advice if a consumer with these `rights` fails its checks because of the columns that it shows of the table with this `oid`.
pub(super) fn advise_consumer(
    state: &State,
    oid: u32,
    slot: &SlotName,
    rights: &Rights,
) -> Option<String> {
    let (name, record, table) = look_up(state, oid)?;
    let is_own = state.publication.as_ref()?.is_own;
    compare_shown(record, table, &name, slot, rights, !is_own)
}

/// Fails if the consumer shows other columns of the table with this `oid` than `install --columns` has stated.
///
/// After `install --columns` with `--load`, the earlier consumer may still run. Its load would be in vain, and unless it owns the
/// publication, its successor would pass the checks with a copy that lacks the new columns.
pub(super) fn allow_load(
    state: &State,
    oid: u32,
    slot: &SlotName,
    rights: &Rights,
) -> Result<(), Error> {
    let Some((name, record, table)) = look_up(state, oid) else {
        return Ok(());
    };
    if !record.has_stated_columns(oid) {
        return Ok(());
    }
    match compare_shown(record, table, &name, slot, rights, false) {
        None => Ok(()),
        Some(advice) => Err(Error::Table {
            table: name.to_string(),
            reason: format!("its load waits, because {advice}"),
        }),
    }
}

/// Returns the name of the table with this `oid`, the record, and the table in today's catalog. `None` if the slot has not loaded it.
pub(super) fn look_up(state: &State, oid: u32) -> Option<(Name, &Record, &Today)> {
    let publication = state.publication.as_ref()?;
    let table = publication.tables.get(&oid)?;
    Some((state.member(oid)?.name(), publication.record()?, table))
}

/// Returns advice if a consumer with these `rights` shows other columns than the record expects.
///
/// A consumer that cannot record [omissions](super::omissions) `needs_list` if it would hide a new column. Without a list, `install`
/// would accept that column, and a successor that shows it would pass with a copy that lacks its values.
fn compare_shown(
    record: &Record,
    table: &Today,
    name: &Name,
    slot: &SlotName,
    rights: &Rights,
    needs_list: bool,
) -> Option<String> {
    let chosen = rights.columns(table.oid, name);
    let shown = table
        .columns
        .iter()
        .filter(|column| column.is_shown(chosen));
    let (numbers, names): (BTreeSet<u16>, Vec<&str>) =
        shown.map(|column| (column.number, &*column.name)).unzip();
    // Without any right to the table, a consumer delivers nothing of it.
    if numbers.is_empty() {
        return None;
    }
    let is_expected = record.expectation(table);
    let mut columns = table.columns.iter();
    let odd = columns.find(|column| is_expected(column.number) != numbers.contains(&column.number));
    let is_all = *chosen == Columns::All && table.is_readable;
    let lacks_list = needs_list && !is_all && !record.lists.contains_key(&table.oid);
    if odd.is_none() && !lacks_list {
        return None;
    }

    let load = if record.takes_list_without_load(table, &numbers) {
        String::new()
    } else {
        load_flags(name, record.difference(table) == Some(Difference::Name))
    };
    let shown = Shown {
        table: name,
        is_all,
        names,
    };
    Some(match odd {
        Some(odd) => shown.advice(&odd.name, slot, &load),
        None => format!(
            "the consumer would hide a new column of table {name}, and only a recorded list lets the checks notice that. Run `{}`",
            shown.command(slot, &load)
        ),
    })
}
