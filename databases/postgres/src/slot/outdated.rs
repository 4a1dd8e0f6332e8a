//! The tables whose copies need a load, because a migration has changed their rows without any event.
//!
//! `status` and consumers judge alike: each brings the recorded [`Copied`] of a table up to today's catalog. A consumer then keeps
//! the result, and records it if its role owns the publication. `status` thus knows what that consumer hides and has delivered.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use postgres_protocol::escape::escape_identifier;

use super::copied::{Copied, Delivered};
use super::decoder::Decoder;
use super::loaded::{Current, Difference, load_command};
use super::record::{CopyNote, Record};
use super::rights::Rights;
use super::state::{Member, Publication, SlotName, State};
use crate::catalog::PREAMBLE;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::warning::warn_once;

/// A consumer delivers no changes during the search for a value. With row security, the search fails instead of missing rows.
const SEARCH_LIMITS: &str = "SET LOCAL statement_timeout = '2s'; SET LOCAL lock_timeout = '100ms'; SET LOCAL row_security = off;";
const LOCK_NOT_AVAILABLE: &str = "55P03";
const DEADLOCK: &str = "40P01";

/// The position of each table's last order and its copy since then, by the table's oid.
pub(super) type Copies = BTreeMap<u32, (u64, Copied)>;

pub(super) struct Finding {
    /// The position of the table's last order.
    pub(super) order: u64,
    /// Without this, the advice is only a warning.
    pub(super) needs_load: bool,
    pub(super) advice: String,
}

/// The columns that a change has delivered.
struct Delivery {
    table: u32,
    commit: u64,
    columns: Delivered,
}

#[derive(Default)]
pub(super) struct Outdated {
    copies: Copies,
    /// The copies for the next session. Recorded ones are left out, because a spare may record newer ones meanwhile.
    kept: Arc<Mutex<Copies>>,
    /// The deliveries that do not fit their copies, until the next check.
    deliveries: Vec<Delivery>,
    /// Whether the server has refused to store the record. Another attempt each second would only fill its log.
    is_refused: bool,
    /// Whether the next check tries again to store the record.
    pub(super) owes_record: bool,
}

impl Outdated {
    pub(super) fn new(kept: Arc<Mutex<Copies>>) -> Self {
        let copies = kept.lock().clone();
        Self {
            copies,
            kept,
            ..Self::default()
        }
    }

    /// Notes the columns that the decoder shows for a table, in its current transaction.
    pub(super) fn note_delivery(&mut self, decoder: &Decoder, state: &State, table: u32) {
        let (Some((order, copied)), Some(current)) = (self.copies.get(&table), state.table(table))
        else {
            return;
        };
        let commit = decoder.transaction.commit;
        let columns = decoder.delivered(table);
        // The state may be older than the change, so only the next check can judge.
        let mut noted = copied.clone();
        noted.note_delivered(&current.today, &columns);
        if commit >= *order && noted != *copied {
            self.deliveries.push(Delivery {
                table,
                commit,
                columns,
            });
        }
    }

    /// Notes that a load empties the copy of a table. No check may lie between the read of its first page and this call.
    pub(super) fn note_first_page(&mut self, state: &State, table: u32) {
        if let (Some((_, copied)), Some(current)) =
            (self.copies.get_mut(&table), state.table(table))
        {
            copied.note_first_page(&current.today);
        }
    }

    /// Whether a change has not fit the columns of the last check.
    pub(super) fn has_deliveries(&self) -> bool {
        !self.deliveries.is_empty()
    }

    /// Judges each table of a state that was just read. Only a consumer has `rights`.
    pub(super) async fn check(
        &mut self,
        db: &mut Connection,
        state: &State,
        slot: &SlotName,
        rights: Option<&Rights>,
    ) -> Result<Vec<Finding>, Error> {
        let mut findings = Vec::new();
        let Some(publication) = &state.publication else {
            return Ok(findings);
        };
        let Some(record) = publication.record() else {
            return Ok(findings);
        };
        let records = rights.is_some() && publication.is_own && !self.is_refused;
        let mut changed = Vec::new();
        for member in &publication.members {
            let (Some(table), Some(order)) = (
                publication.tables.get(&member.oid),
                record.ordered_at(member.oid),
            ) else {
                continue;
            };
            self.update(db, record, member, table, order, rights)
                .await?;
            let copied = self.copies.get(&member.oid).map(|(_, copied)| copied);
            let recorded = record.structures.copied(table);
            if let Some(copied) = copied.filter(|copied| records && Some(*copied) != recorded) {
                changed.push(CopyNote {
                    table,
                    order,
                    copied: copied.clone(),
                });
            }
            let name = member.name();
            let needed = find_difference(record, table, copied);
            let needs_load = needed.is_some();
            // Only the hashes of the whole table cover the time before a list of columns. They may differ for a harmless reason.
            let is_listed =
                copied.is_some_and(|copied| !copied.is_late) && (records || recorded.is_some());
            let difference = needed.or_else(|| record.difference(table).filter(|_| !is_listed));
            let advice = difference.map(|difference| difference.advice(&name, slot));
            let advice = advice.or_else(|| {
                let column = copied?
                    .find_new(&table.today, recorded?)
                    .filter(|_| !records)?;
                Some(explain_unrecorded(member, column, publication, slot))
            });
            findings.extend(advice.map(|advice| Finding {
                order,
                needs_load,
                advice,
            }));
        }
        self.deliveries.clear();
        self.owes_record = !changed.is_empty();
        if self.owes_record {
            self.record(db, slot, changed).await?;
        }
        *self.kept.lock() = if records && !self.is_refused {
            Copies::new()
        } else {
            self.copies.clone()
        };
        Ok(findings)
    }

    /// Brings the copy of one table up to today.
    async fn update(
        &mut self,
        db: &mut Connection,
        record: &Record,
        member: &Member,
        table: &Current,
        order: u64,
        rights: Option<&Rights>,
    ) -> Result<(), Error> {
        let kept = self.copies.remove(&member.oid);
        let kept = kept.and_then(|(earlier, copied)| (earlier == order).then_some(copied));
        let mut known = kept.or_else(|| record.structures.copied(table).cloned());
        // `status` cannot know which columns the consumer of an earlier release has hidden.
        if known.is_none() && rights.is_some() {
            known = record.structures.infer_copied(db, table).await?;
        }
        let Some(mut copied) = known else {
            return Ok(());
        };
        let name = member.name();
        let choice = rights.map(|rights| rights.columns(member.oid, &name));
        copied.update(&table.today, choice);
        for column in copied.suspects(&table.today) {
            // The next check searches a locked table again.
            let Some(is_empty) = is_empty(db, member, &column).await? else {
                break;
            };
            copied.note_search(&column, is_empty);
        }
        for delivery in &self.deliveries {
            // A load replaces the rows of earlier changes.
            if delivery.table == member.oid && delivery.commit >= order {
                copied.note_delivered(&table.today, &delivery.columns);
            }
        }
        self.copies.insert(member.oid, (order, copied));
        Ok(())
    }

    /// A failure to record stops no consumer, because the slot would grow.
    async fn record(
        &mut self,
        db: &mut Connection,
        slot: &SlotName,
        copies: Vec<CopyNote<'_>>,
    ) -> Result<(), Error> {
        match Record::note_copies(db, &slot.publication(), copies).await {
            // These end by themselves. Any other error could last, and the slot would grow until it does.
            Err(error) if matches!(error.code(), LOCK_NOT_AVAILABLE | DEADLOCK) => return Ok(()),
            Err(error @ Error::Server { .. }) => {
                self.is_refused = true;
                warn_once(&format!(
                    "cannot record the columns of slot {slot}, so `status` and later consumers may misjudge a migration: {error}"
                ));
            }
            other => other?,
        }
        self.owes_record = false;
        Ok(())
    }
}

fn find_difference(
    record: &Record,
    table: &Current,
    copied: Option<&Copied>,
) -> Option<Difference> {
    match (record.difference(table), copied) {
        // The list of columns is more exact than the hashes of the whole table.
        (None | Some(Difference::Columns | Difference::Labels), copied) => {
            let copied = copied?;
            let column = copied.find_wrong(&table.today).map(str::to_owned);
            column
                .map(Difference::Column)
                .or(copied.has_strays.then_some(Difference::Columns))
        }
        (difference, _) => difference,
    }
}

/// Whether a column is `NULL` in every row. A large table or a missing right counts as a value. Returns `None` if the table is locked.
async fn is_empty(
    db: &mut Connection,
    member: &Member,
    column: &str,
) -> Result<Option<bool>, Error> {
    // Unlike `IS NOT NULL`, this function also finds a composite value with a `NULL` field.
    let sql = format!(
        "{PREAMBLE} {SEARCH_LIMITS} SELECT EXISTS(SELECT FROM {} WHERE num_nonnulls({}) = 1)",
        member.name().sql(),
        escape_identifier(column)
    );
    match db.query_one(&sql).await {
        Ok([exists]) => Ok(Some(exists == "f")),
        Err(error) if error.code() == LOCK_NOT_AVAILABLE => Ok(None),
        Err(Error::Server { .. }) => Ok(Some(false)),
        Err(error) => Err(error),
    }
}

fn explain_unrecorded(
    member: &Member,
    column: &str,
    publication: &Publication,
    slot: &SlotName,
) -> String {
    let table = member.name();
    format!(
        "table {table} has the new column {column:?}, which needs no load now. A new name or type of that column can go unnoticed \
         until a consumer has run as role {}, or you have run `{}`",
        publication.owner,
        load_command(&table, slot)
    )
}
