//! The columns that a fingerprint expects, and that delivered rows have lacked.
//!
//! A consumer that hides such a column fails its checks. The record must remember the omission, because a successor that shows the
//! column would otherwise pass with a copy that lacks its values. Only the owner of the publication can write the record.
//!
//! An omission ends with the table's next load, or when a consumer shows the column and finds it empty.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use super::load::Load;
use super::outdated;
use super::record::Record;
use super::renewal::{Limits, is_empty};
use super::rights::Rights;
use super::state::{Publication, SlotName, State};
use crate::connection::wire::Connection;
use crate::error::Error;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Omission {
    table: u32,
    /// The position of the order whose copy lacks the column.
    order: Option<u64>,
    column: u16,
}

/// The omissions that the record does not have yet. They outlast a connection, so that the next one can record them.
#[derive(Clone, Debug, Default)]
pub(super) struct Omissions(Arc<Mutex<BTreeSet<Omission>>>);

impl Omissions {
    /// Notes that rows of the table with this `oid` lack the `hidden` columns. Returns whether that is a new omission.
    pub(super) fn note(
        &self,
        state: &State,
        load: &Load,
        oid: u32,
        hidden: &BTreeSet<u16>,
    ) -> bool {
        let publication = state.publication.as_ref();
        if hidden.is_empty() || !publication.is_some_and(|publication| publication.is_own) {
            return false;
        }
        let Some((_, record, table)) = outdated::look_up(state, oid) else {
            return false;
        };
        // A load that has yet to begin replaces these rows.
        let order = record.ordered_at(oid);
        if load.is_queued(oid) || order > Some(load.passed_orders) {
            return false;
        }
        let is_expected = record.expectation(table);
        let mut is_new = false;
        for &column in hidden {
            if is_expected(column) && !record.is_omitted(table, column) {
                is_new |= self.0.lock().insert(Omission {
                    table: oid,
                    order,
                    column,
                });
            }
        }
        is_new
    }

    /// Adds the omissions to the record, both on the server and in `publication`. After an error, they stay for the next attempt.
    pub(super) async fn record(
        &self,
        db: &mut Connection,
        slot: &SlotName,
        publication: &mut Publication,
        settings: &str,
    ) -> Result<(), Error> {
        let omissions = self.0.lock().clone();
        let Some(record) = publication
            .record
            .as_mut()
            .filter(|_| !omissions.is_empty())
        else {
            return Ok(());
        };
        let add = |record: &mut Record| {
            for omission in &omissions {
                // An `install` may have ordered another load since.
                if record.ordered_at(omission.table) == omission.order
                    && let Some(table) = publication.tables.get(&omission.table)
                {
                    record.add_omission(table, omission.column);
                }
            }
        };
        Record::update(db, &slot.publication(), settings, add).await?;
        add(record);
        self.0.lock().clear();
        Ok(())
    }
}

/// Ends the omission of each empty column that the consumer shows now. A copy takes a missing column as `NULL`, and is then right.
///
/// `install` must not do this, because a consumer that hides the column could deliver a value of it during the search.
pub(super) async fn accept_empty(
    db: &mut Connection,
    slot: &SlotName,
    publication: &mut Publication,
    rights: &Rights,
) -> Result<(), Error> {
    let Some(record) = &mut publication.record else {
        return Ok(());
    };
    for member in &publication.members {
        let Some(table) = publication.tables.get(&member.oid) else {
            continue;
        };
        let name = member.name();
        for column in &table.columns {
            if record.is_omitted(table, column.number)
                && column.is_shown(rights.columns(table.oid, &name))
                && is_empty(db, &name, column, &Limits::CONSUMER).await?
            {
                let remove = |record: &mut Record| record.remove_omission(table, column.number);
                Record::update(db, &slot.publication(), Limits::CONSUMER.write, remove).await?;
                remove(record);
            }
        }
    }
    Ok(())
}
