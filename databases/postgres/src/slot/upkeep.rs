//! Listing and removing slots.
//!
//! The server looks up the publication as of each change, and before PostgreSQL 18 fails for good at a change that had none.
//! The publication is therefore created before its slot, and dropped only with it or after it. While the slot exists, the
//! publication may be altered, but never dropped and created again.

use postgres_protocol::escape::{escape_identifier, escape_literal};

use super::outdated;
use super::record::{BEGIN, Order, Record};
use super::retention::after_freeing;
use super::standby;
use super::state::{Member, Publication, ServerSlot, SlotName, State, in_use};
use crate::catalog::PREAMBLE;
use crate::catalog::name::{Name, PUBLIC};
use crate::catalog::table::describe_for_slot;
use crate::connection::open::connect;
use crate::connection::wire::Connection;
use crate::error::{Error, OWNED_BY};
use crate::plan::Plan;
use crate::upkeep::{LOCK_TIMEOUT, publication_options};

/// A [`Slot`](crate::Slot) of a database: from [`Watched::slots`](crate::Watched::slots).
#[derive(Debug)]
#[non_exhaustive]
pub struct SlotReport {
    /// The name on the server.
    pub name: String,
    /// The names of its tables, spelled as in the keys of events.
    pub tables: Vec<String>,
    /// The size of the log that the server keeps for it.
    pub retained_bytes: u64,
    /// Whether the server has a limit for that size.
    pub is_limited: bool,
    /// Whether a consumer is connected.
    pub is_consumed: bool,
    /// An error that every consumer would get, or that a consumer may get at the waiting changes of a dropped table.
    pub error: Option<Error>,
    /// The size of the retained log beyond which the slot is lost.
    pub allowed_bytes: Option<u64>,
    /// Problems that fail no consumer, with their remedies, such as a missing standby, or a table that has changed since its load.
    pub warnings: Vec<String>,
    /// Whether a copy may be wrong until a table is loaded again, or gets its list of columns. The warnings name each such table.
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
        // If the slot has missed changes, advise no load of a single table: `install` would refuse it, and the repair loads all tables.
        let mut remedies = Vec::new();
        if complete.is_ok() {
            remedies = outdated::find(&state, &name);
        }
        let needs_load = !remedies.is_empty();
        warnings.extend(remedies.into_iter().map(|(_, advice)| advice));
        let error = match complete {
            Ok((slot, publication)) => find_dropped(&mut db, slot, publication).await?,
            Err(error) => Some(error),
        };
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
            error: error.or_else(|| state.require_permission().err()),
        });
    }
    Ok(reports)
}

/// Finds a dropped table whose changes may still wait, and stop each consumer that does not own the publication.
async fn find_dropped(
    db: &mut Connection,
    slot: &ServerSlot,
    publication: &Publication,
) -> Result<Option<Error>, Error> {
    for (table, left_at) in publication
        .record()
        .iter()
        .flat_map(|record| &record.departed)
    {
        // Skip the table if its changes are confirmed, or if a consumer is connected: a consumer that has stopped at such
        // a change disconnects.
        if slot.confirmed >= *left_at || slot.process.is_some() {
            continue;
        }
        let name = Name::parse(table, PUBLIC)?;
        // Find the roles that may be consumers, and would stop. A standby's role may replicate too, but cannot read the
        // remaining tables. Amazon RDS grants replication through membership in a role.
        let sql = format!(
            "{PREAMBLE} SELECT string_agg(quote_ident(rolname), ', ') FROM pg_roles r
            WHERE rolcanlogin AND (rolreplication OR pg_has_role(r.oid, to_regrole('rds_replication'), 'MEMBER'))
                AND NOT pg_has_role(r.oid, {}::regrole, 'USAGE') AND NOT pg_has_role(r.oid, 'pg_read_all_data', 'USAGE')
                AND (SELECT bool_or(has_any_column_privilege(r.oid, prrelid, 'SELECT')) FROM pg_publication_rel WHERE prpubid = {}) IS NOT FALSE
                AND NOT EXISTS(SELECT FROM pg_class WHERE relname = {} AND relnamespace = to_regnamespace({}))",
            escape_literal(&publication.owner),
            publication.oid,
            escape_literal(&name.table),
            escape_literal(&escape_identifier(&name.schema))
        );
        let [roles] = db.query_one(&sql).await?;
        if !roles.is_empty() {
            let reason = format!(
                "it was dropped with its grants, and the slot may still have changes of it, which stop a consumer with the role {roles}. \
                 Run the consumer. If it stops there, create that table again until the consumer has caught up, and grant it only the \
                 columns that it may show. If no column was a secret, run `CREATE TABLE {0}(); GRANT SELECT ON {0} TO {roles}`",
                name.sql()
            );
            let table = table.clone();
            return Ok(Some(Error::Table { table, reason }));
        }
    }
    Ok(None)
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
    let has_state = state.order() != Order::Never;
    if !chosen.is_empty() {
        state.require_intact(&name)?;
        state.require_record(&name)?;
        let gap = state.publication.as_ref().and_then(Publication::gap);
        if has_state && gap.is_some() {
            // Writing the record below would erase the gap. With a state, only `install` may do that, because it also orders a load.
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
    // Write the record while the table is still a member, because the record of an earlier release lacks the tables' oids.
    // A consumer needs the oid to find the `--columns` for the waiting changes of a table that was renamed before it left.
    Record::write(&mut db, &name.publication(), None).await?;
    db.execute(&format!(
        "ALTER PUBLICATION {} DROP TABLE {leaving}",
        name.publication()
    ))
    .await?;
    Record::write(&mut db, &name.publication(), None).await?;
    db.execute("COMMIT").await?;
    warn_of_gap(&name, gap);
    if has_state {
        tracing::warn!(
            "the rows of a removed table stay in the consumer's copy: delete them there, or reset the copy with `kvwatch install \
             URL --slot {name} --state`"
        );
    }
    Ok(true)
}

/// Drops the publication and the slot. If no role may drop both, the error tells the user to drop the slot first, as the role
/// that may replicate, and then to remove the publication as its owner.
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

/// Restores the options that a slot needs in its publication. Fails if the application could then no longer update or delete.
pub(super) async fn restore_options(
    db: &mut Connection,
    name: &SlotName,
    members: &[Member],
) -> Result<(), Error> {
    // Planning a delete fails if the new options leave a table without a usable replica identity. That rolls back the `ALTER`.
    let plan_delete = |member: &Member| format!("; EXPLAIN DELETE FROM {}", member.name().sql());
    let sql = format!(
        "{PREAMBLE} {LOCK_TIMEOUT} ALTER PUBLICATION {} SET (publish = 'insert, update, delete, truncate', {}){}",
        name.publication(),
        publication_options(db),
        String::from_iter(members.iter().map(plan_delete))
    );
    db.execute(&sql).await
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
