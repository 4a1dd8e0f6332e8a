//! The tables whose copies may be wrong, each with its remedy.
//!
//! `status` and consumers compare the same fingerprints with the catalog. A consumer also compares them with the columns that it shows.

use std::collections::BTreeSet;

use super::difference::{Difference, load_flags};
use super::lists::Shown;
use super::record::Record;
use super::rights::Rights;
use super::state::{Member, Publication, SlotName};
use super::today::Today;
use crate::catalog::choice::Columns;
use crate::error::Error;

/// Returns the advice for each such table, with the position of the table's last order. A consumer gives its `rights`.
pub(super) fn find(
    publication: &Publication,
    slot: &SlotName,
    rights: Option<&Rights>,
) -> Vec<(u64, String)> {
    let Some(record) = publication.record() else {
        return Vec::new();
    };
    let advise = |member: &Member| {
        let table = publication.tables.get(&member.oid)?;
        let chosen = rights.map(|rights| rights.columns(member.oid, &member.name()));
        // A load of the wrong columns would be in vain, so their advice comes first.
        let advice = chosen
            .and_then(|chosen| compare_shown(record, member, table, chosen, slot))
            .or_else(|| Some(record.difference(table)?.advice(&member.name(), slot)))?;
        Some((record.ordered_at(member.oid)?, advice))
    };
    publication.members.iter().filter_map(advise).collect()
}

/// Returns an error if `install --columns` has named a table's columns, and the consumer shows other ones.
pub(super) fn refuse_load(
    publication: &Publication,
    member: &Member,
    slot: &SlotName,
    rights: &Rights,
) -> Option<Error> {
    let record = publication.record()?;
    if !record.lists.contains_key(&member.oid) && !record.cleared.contains(&member.oid) {
        return None;
    }
    let table = publication.tables.get(&member.oid)?;
    let chosen = rights.columns(member.oid, &member.name());
    let advice = compare_shown(record, member, table, chosen, slot)?;
    Some(Error::Table {
        table: member.name().to_string(),
        reason: format!("its load waits, because {advice}"),
    })
}

/// Returns advice if a consumer with these `chosen` columns shows other columns than the record expects.
fn compare_shown(
    record: &Record,
    member: &Member,
    table: &Today,
    chosen: &Columns,
    slot: &SlotName,
) -> Option<String> {
    let readable = table.columns.iter().filter(|column| column.is_readable);
    let shown = readable.filter(|column| column.is_primary || chosen.contains(&column.name));
    let (numbers, names): (BTreeSet<u16>, Vec<&str>) =
        shown.map(|column| (column.number, &*column.name)).unzip();
    // Without any right to the table, a consumer delivers nothing of it.
    if numbers.is_empty() {
        return None;
    }
    let matching = record.matching(table).ok();
    let is_expected = |number| match (&matching, record.lists.get(&table.oid)) {
        (Some(fingerprint), _) => fingerprint.expects(number),
        (None, list) => list.is_none_or(|list| list.contains(&number)),
    };
    let mut columns = table.columns.iter();
    let odd =
        columns.find(|column| is_expected(column.number) != numbers.contains(&column.number))?;

    let name = member.name();
    let load = if record.takes_list_without_load(table, &numbers) {
        String::new()
    } else {
        load_flags(&name, record.difference(table) == Some(Difference::Name))
    };
    let shown = Shown {
        table: &name,
        is_all: *chosen == Columns::All && names.len() == table.columns.len(),
        names,
    };
    Some(shown.advice(&odd.name, slot, &load))
}
