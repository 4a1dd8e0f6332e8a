//! The tables whose copies need a load, because a migration has changed their rows without any event.
//!
//! `status` and consumers judge alike: each brings the recorded [`Copied`] of a table up to today's catalog. A consumer then keeps
//! the result, and records it if its role owns the publication. `status` thus knows what that consumer hides and has delivered.

use std::collections::BTreeMap;

use postgres_protocol::escape::escape_identifier;

use super::copied::Copied;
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
    columns: Vec<String>,
}

#[derive(Default)]
pub(super) struct Outdated {
    /// The position of each table's last order and its copy since then, by the table's oid.
    copies: BTreeMap<u32, (u64, Copied)>,
    /// The deliveries with unknown columns, until the next check.
    deliveries: Vec<Delivery>,
    /// Whether the server has refused to store the record. Another attempt each second would only fill its log.
    is_refused: bool,
}

impl Outdated {
    /// Notes the columns that the decoder shows for a table, in its current transaction.
    pub(super) fn note_delivery(&mut self, decoder: &Decoder, table: u32) {
        let Some((order, copied)) = self.copies.get(&table) else {
            return;
        };
        let commit = decoder.transaction.commit;
        let columns = decoder.shown_names(table);
        if commit >= *order && !columns.iter().all(|name| copied.has(name)) {
            self.deliveries.push(Delivery {
                table,
                commit,
                columns,
            });
        }
    }

    /// Whether a change has had a column that the last check did not know.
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
            let needed = find_difference(record, table, copied)
                .map(|difference| difference.advice(&member.name(), slot));
            let needs_load = needed.is_some();
            let advice = needed.or_else(|| {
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
        if !changed.is_empty() {
            self.record(db, slot, changed).await?;
        }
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
        let Some(mut copied) = kept.or_else(|| record.structures.first_copied(table)) else {
            return Ok(());
        };
        let name = member.name();
        let choice = rights.map(|rights| rights.columns(member.oid, &name));
        for column in copied.update(&table.today, choice) {
            if is_empty(db, member, &column).await? {
                copied.note_empty(&column);
            }
        }
        for delivery in &self.deliveries {
            // A load replaces the rows of earlier changes.
            if delivery.table == member.oid && delivery.commit >= order {
                for column in &delivery.columns {
                    copied.note_delivered(column);
                }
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
            // An `install` is writing the record. The next check tries again.
            Err(error) if error.code() == LOCK_NOT_AVAILABLE => Ok(()),
            Err(error @ Error::Server { .. }) => {
                self.is_refused = true;
                warn_once(&format!(
                    "cannot record the columns of slot {slot}, so `status` and later consumers may misjudge a migration: {error}"
                ));
                Ok(())
            }
            other => other,
        }
    }
}

fn find_difference(
    record: &Record,
    table: &Current,
    copied: Option<&Copied>,
) -> Option<Difference> {
    match (record.difference(table), copied) {
        // The list of columns is more exact than the hashes of the whole table.
        (None | Some(Difference::Columns | Difference::Labels), Some(copied)) => {
            let column = copied.find_wrong(&table.today)?;
            Some(Difference::Column(column.to_owned()))
        }
        (difference, _) => difference,
    }
}

/// Whether a column is `NULL` in every row. A large table, a lock or a missing right leaves that in doubt, which counts as a value.
async fn is_empty(db: &mut Connection, member: &Member, column: &str) -> Result<bool, Error> {
    // Unlike `IS NOT NULL`, this function also finds a composite value with a `NULL` field.
    let sql = format!(
        "{PREAMBLE} {SEARCH_LIMITS} SELECT EXISTS(SELECT FROM {} WHERE num_nonnulls({}) = 1)",
        member.name().sql(),
        escape_identifier(column)
    );
    match db.query_one(&sql).await {
        Ok([exists]) => Ok(exists == "f"),
        Err(Error::Server { .. }) => Ok(false),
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
        "table {table} has the new column {column:?}, which needs no load now. A rename or a drop of that column can go unnoticed \
         until a consumer has run as role {}, or you have run `{}`",
        publication.owner,
        load_command(&table, slot)
    )
}
