//! Listing and removing slots.
//!
//! A publication is older than its slot, and outlasts it. In between, it is only altered.

use super::outdated;
use super::record::{BEGIN, Order, Record};
use super::retention::after_freeing;
use super::standby;
use super::state::{Publication, SlotName, State, in_use};
use crate::catalog::PREAMBLE;
use crate::catalog::table::describe_for_slot;
use crate::connection::open::connect;
use crate::connection::wire::Connection;
use crate::error::{Error, OWNED_BY};
use crate::plan::Plan;
use crate::upkeep::LOCK_TIMEOUT;

/// A [`Slot`](crate::Slot) of a database: from [`Watched::slots`](crate::Watched::slots).
#[derive(Debug)]
#[non_exhaustive]
pub struct SlotReport {
    /// The name on the server.
    pub name: String,
    /// The names of its tables in keys.
    pub tables: Vec<String>,
    /// The size of the log that the server keeps for it.
    pub retained_bytes: u64,
    /// Whether the server has a limit for that size.
    pub is_limited: bool,
    /// Whether a consumer is connected.
    pub is_consumed: bool,
    /// The error that any consumer would get.
    pub error: Option<Error>,
    /// The size of the retained log beyond which the slot is lost.
    pub allowed_bytes: Option<u64>,
    /// Problems that fail no consumer, with their remedies, such as a missing standby, or a table that has changed since its load.
    pub warnings: Vec<String>,
    /// Whether a copy may be wrong until a table is loaded again. The warnings name each such table.
    pub needs_load: bool,
}

pub(crate) async fn list(plan: Plan) -> Result<Vec<SlotReport>, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let mut reports = Vec::new();
    for name in SlotName::all(&mut db).await? {
        let state = State::read(&mut db, &name).await?;
        let members = state.members().iter();
        let mut warnings = standby::warnings(&mut db, &name).await?;
        let complete = state.require_complete(&name);
        // The repair of a gap loads all tables, and `install` refuses a single load before it.
        let outdated = complete.as_ref().map_or(Vec::new(), |(_, publication)| {
            outdated::find(publication, &name, None)
        });
        let needs_load = !outdated.is_empty();
        warnings.extend(outdated.into_iter().map(|(_, advice)| advice));
        reports.push(SlotReport {
            name: name.to_string(),
            tables: members.map(|member| member.name().in_keys()).collect(),
            retained_bytes: state.slot.as_ref().map_or(0, |slot| slot.retained_bytes),
            is_limited: state.allowed_bytes.is_some(),
            allowed_bytes: state.allowed_bytes,
            warnings,
            needs_load,
            is_consumed: state
                .slot
                .as_ref()
                .is_some_and(|slot| slot.process.is_some() && !slot.is_being_created()),
            error: complete.and_then(|_| state.require_permission()).err(),
        });
    }
    Ok(reports)
}

pub(super) async fn column_names(plan: Plan) -> Result<Vec<String>, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let plan = plan.resolve(&mut db).await?;
    plan.require_single_lists()?;
    let tables = describe_for_slot(&mut db, &plan.tables).await?;
    let columns = tables.into_iter().flat_map(|table| table.columns);
    Ok(columns.map(|column| column.name).collect())
}

pub(super) async fn remove(plan: Plan, name: SlotName) -> Result<bool, Error> {
    let mut db = connect(&plan.config, plan.timeout).await?;
    let chosen = plan.resolve(&mut db).await?.tables;
    let state = after_freeing(&mut db, &name).await?;
    state.require_primary()?;
    state.require_own(&name)?;
    if !chosen.is_empty() {
        state.require_intact(&name)?;
        state.require_record(&name)?;
        if state.order() != Order::Never
            && state
                .publication
                .as_ref()
                .and_then(Publication::gap)
                .is_some()
        {
            // Only `install` may accept this gap, because it orders a load.
            state.require_complete(&name)?;
        }
    }
    let Some(mut publication) = state.publication else {
        return Ok(false);
    };
    if chosen.is_empty() {
        let has_slot = state.slot.is_some();
        if let Some(process) = state.slot.and_then(|slot| slot.process) {
            return Err(in_use(&name, process));
        }
        return remove_whole(&mut db, &name, &publication, has_slot)
            .await
            .map(|()| true);
    }
    let gap = publication.gap();
    let leaving = publication.members.extract_if(.., |member| {
        chosen.iter().any(|choice| choice.name == member.name())
    });
    // Without `ONLY`, the tables that inherit from a leaving table would leave too.
    let leaving = leaving.map(|member| format!("ONLY {}", member.name().sql()));
    let leaving = Vec::from_iter(leaving).join(", ");
    if leaving.is_empty() {
        return Ok(false);
    }
    db.execute(&format!("{BEGIN} {PREAMBLE} {LOCK_TIMEOUT}"))
        .await?;
    // The record of an earlier release lacks the oids, which tie the waiting changes of a leaving table to its former name.
    Record::write(&mut db, &name.publication(), None).await?;
    db.execute(&format!(
        "ALTER PUBLICATION {} DROP TABLE {leaving}",
        name.publication()
    ))
    .await?;
    Record::write(&mut db, &name.publication(), None).await?;
    db.execute("COMMIT").await?;
    warn_of_gap(&name, gap);
    Ok(true)
}

/// With two roles, the one that may replicate comes first.
async fn remove_whole(
    db: &mut Connection,
    name: &SlotName,
    publication: &Publication,
    has_slot: bool,
) -> Result<(), Error> {
    // Dropping a slot cannot be undone, so it comes last. If it fails, the publication stays too.
    let sql = format!(
        "{PREAMBLE} {LOCK_TIMEOUT} DROP PUBLICATION {}; {}",
        name.publication(),
        drop_slot(name)
    );
    db.execute(&sql).await.map_err(|error| match error {
        Error::Server { code, message } if code == "42501" && has_slot => {
            let message = format!(
                "{message}. Unless one role may do both, first run `SELECT pg_drop_replication_slot('{name}')` as one that may \
                 replicate. That leaves the publication{OWNED_BY}{}",
                publication.owner
            );
            Error::Server { code, message }
        }
        other => other,
    })
}

pub(super) fn warn_of_gap(name: &SlotName, cause: Option<String>) {
    if let Some(cause) = cause {
        tracing::warn!(
            "slot {name} may have missed changes, because {cause}. Its consumers no longer stop for that. A replaced \
             table returns only if `install --table` names it"
        );
    }
}

pub(super) fn drop_slot(name: &SlotName) -> String {
    format!(
        "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = '{name}'"
    )
}
