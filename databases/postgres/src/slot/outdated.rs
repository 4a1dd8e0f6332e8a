//! The tables whose copies need a load, because a migration has changed their rows without any event.
//!
//! `status` and consumers judge alike: each compares the known columns of a table's copy with today's catalog. A consumer keeps the result
//! for its next check. If its role owns the publication, it also records the result for `status` and for later consumers.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kvwatch::Backoff;

use super::checked::{Checked, Checker, Description, judge};
use super::difference::{Difference, load_command};
use super::record::{CopyNote, Record};
use super::state::{Publication, SlotName, State};
use super::today::{Readers, Today};
use crate::catalog::name::Name;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::warning::warn_once;

/// The pauses between attempts to record. The server logs each attempt that it refuses.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
const LOCK_NOT_AVAILABLE: &str = "55P03";

pub(super) struct Finding {
    /// The position of the table's last order.
    pub(super) order: u64,
    /// Without this, the advice is only a warning.
    pub(super) needs_load: bool,
    pub(super) advice: String,
}

#[derive(Default)]
pub(super) struct Outdated {
    tables: BTreeMap<u32, Checked>,
    /// The number of attempts to record that have failed in a row, and the time of the last one.
    failures: Option<(u32, Instant)>,
}

impl Outdated {
    /// Judges each table of a state that was just read.
    pub(super) async fn check(
        &mut self,
        db: &mut Connection,
        state: &State,
        slot: &SlotName,
        checker: Checker<'_>,
    ) -> Result<Vec<Finding>, Error> {
        let Some(publication) = &state.publication else {
            return Ok(Vec::new());
        };
        let Some(record) = publication.record() else {
            return Ok(Vec::new());
        };
        self.update(db, publication, record, checker).await?;
        if matches!(checker, Checker::Consumer(_)) && publication.is_own {
            self.record(db, publication, record, slot).await?;
        }

        let mut findings = Vec::new();
        for member in &publication.members {
            let Some(table) = publication.tables.get(&member.oid) else {
                continue;
            };
            let checked = self.tables.get(&member.oid);
            let difference = record
                .difference(table)
                .or_else(|| checked?.copied.wrong.clone());
            let unrecorded = checked.and_then(|checked| checked.unrecorded.as_ref());
            let needs_load = difference.is_some();
            let advice = match (difference, unrecorded) {
                (Some(difference), _) => difference.advice(&member.name(), slot),
                (None, Some(column)) => explain_unrecorded(&member.name(), column, slot),
                _ => continue,
            };
            findings.push(Finding {
                order: record.ordered_at(member.oid).unwrap_or(0),
                needs_load,
                advice,
            });
        }
        Ok(findings)
    }

    /// Checks the tables whose stamps or orders are new.
    async fn update(
        &mut self,
        db: &mut Connection,
        publication: &Publication,
        record: &Record,
        checker: Checker<'_>,
    ) -> Result<(), Error> {
        self.tables.retain(|oid, checked| {
            publication.tables.contains_key(oid) && record.ordered_at(*oid) == Some(checked.order)
        });
        let mut changed = Vec::new();
        for (oid, table) in &publication.tables {
            let stamp = self.tables.get(oid).map(|checked| checked.stamp);
            if stamp != Some(table.stamp) && record.structures.get(table).is_some() {
                changed.push(*oid);
            }
        }
        let readers = match checker {
            Checker::Consumer(_) => Readers::ThisRole,
            Checker::Status(_) => Readers::PossibleConsumers,
        };
        let todays = Today::read(db, record.publication, &changed, readers).await?;
        for member in &publication.members {
            let Some(today) = todays.get(&member.oid) else {
                continue;
            };
            // Without any right to the table, a consumer delivers nothing of it, and cannot tell which columns are hidden.
            if matches!(checker, Checker::Consumer(_)) && !today.is_for_this_role {
                continue;
            }
            let table = &publication.tables[&member.oid];
            let (Some(load), Some(order)) =
                (record.structures.get(table), record.ordered_at(member.oid))
            else {
                continue;
            };
            let kept = self.tables.remove(&member.oid);
            // A consumer that cannot record must not trust the record, which lacks its earlier checks. Nor does `status` if it
            // runs as such a consumer's role. A copy that is recorded as wrong stays wrong for every role.
            let is_trusted = publication.is_own || !today.is_for_this_role;
            let recorded = load
                .copied
                .clone()
                .filter(|copied| is_trusted || copied.wrong.is_some());
            let is_recorded = match checker {
                Checker::Consumer(_) => publication.is_own,
                Checker::Status(_) => recorded.is_some(),
            };
            let earlier = kept.map(|checked| checked.copied).or(recorded);
            let shown = checker.shown(member, today, earlier.as_ref());
            let known = earlier.unwrap_or_else(|| load.first_copy(today));
            let (copied, addition) = judge(db, member, today, known, &shown).await?;
            let checked = Checked {
                order,
                stamp: table.stamp,
                copied,
                unrecorded: addition.filter(|_| !is_recorded),
                columns: today.columns.clone(),
                generated: today.generated.clone(),
            };
            self.tables.insert(member.oid, checked);
        }
        Ok(())
    }

    /// Whether the described changes can be right in the copy of their table.
    pub(super) fn accepts(&self, described: &Description, commit: u64) -> bool {
        let checked = self.tables.get(&described.table);
        // The load replaces the rows of earlier changes.
        checked.is_none_or(|checked| commit < checked.order || checked.accepts(described))
    }

    /// Notes changes that are not [accepted](Self::accepts).
    pub(super) fn note_misfit(&mut self, table: u32) {
        if let Some(checked) = self.tables.get_mut(&table) {
            checked.copied.wrong = Some(Difference::Columns);
        }
    }

    /// Stores the copies that differ from the record. A refusal stops no consumer, because the slot would grow.
    async fn record(
        &mut self,
        db: &mut Connection,
        publication: &Publication,
        record: &Record,
        slot: &SlotName,
    ) -> Result<(), Error> {
        let mut notes = Vec::new();
        for (oid, checked) in &self.tables {
            let table = &publication.tables[oid];
            if Some(&checked.copied) != record.structures.copied(table) {
                notes.push(CopyNote {
                    table,
                    order: checked.order,
                    copied: checked.copied.clone(),
                });
            }
        }
        let is_paused = |(count, last): (u32, Instant)| last.elapsed() < BACKOFF.delay(count);
        if notes.is_empty() || self.failures.is_some_and(is_paused) {
            return Ok(());
        }
        let count = self.failures.take().map_or(0, |(count, _)| count);
        match Record::note_copies(db, &slot.publication(), notes).await {
            // An `install` holds the lock briefly, and the next check tries again.
            Err(error) if error.code() == LOCK_NOT_AVAILABLE => Ok(()),
            Err(error @ Error::Server { .. }) => {
                self.failures = Some((count.saturating_add(1), Instant::now()));
                warn_once(&format!(
                    "cannot record the columns of slot {slot}, so `status` and later consumers may misjudge a migration: {error}"
                ));
                Ok(())
            }
            other => other,
        }
    }
}

fn explain_unrecorded(table: &Name, column: &str, slot: &SlotName) -> String {
    format!(
        "table {table} has the new column {column:?}, which needs no load while it is empty. If it has a value before a consumer has \
         recorded it, `status` and each new consumer fail their checks until you run `{}`",
        load_command(table, slot)
    )
}
