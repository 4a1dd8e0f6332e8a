//! The tables that need a list of columns, as a connected consumer reports them to `status`.
//!
//! The catalog does not show a consumer's `--columns`, and only the owner can write the record. The consumer's stream therefore holds
//! an advisory lock for each such table. A pooler may share the ordinary connection, but never the stream.

use super::outdated;
use super::rights::Rights;
use super::state::{SlotName, State};
use crate::catalog::PREAMBLE;
use crate::catalog::table::number;
use crate::connection::wire::Connection;
use crate::error::Error;

/// All sessions share the server's table of locks, which has this many entries per session by default.
const MAX_LOCKS: usize = 64;

/// Takes a lock for each table of which the consumer shows other columns than the record expects. The `stream` must not have started.
pub(super) async fn report(
    stream: &mut Connection,
    state: &State,
    slot: &SlotName,
    rights: &Rights,
) -> Result<(), Error> {
    let oids = state.members().iter().map(|member| member.oid);
    let oids = oids.filter(|oid| {
        lacks_list(state, *oid) && outdated::advise_consumer(state, *oid, slot, rights).is_some()
    });
    let lock = |oid| {
        format!(
            "SELECT pg_catalog.pg_try_advisory_lock_shared(pg_catalog.hashtext('{slot}'), {oid}::oid::int4);"
        )
    };
    let sql = String::from_iter(oids.take(MAX_LOCKS).map(lock));
    if sql.is_empty() {
        return Ok(());
    }
    match stream.execute(&sql).await {
        // An operator may have revoked the function, which must not stop the consumer.
        Err(error) if error.is_refusal() => Ok(()),
        other => other,
    }
}

/// Returns advice for each table that the connected consumer has reported, and that still has no list.
pub(super) async fn find(db: &mut Connection, state: &State) -> Result<Vec<String>, Error> {
    let Some(process) = state.slot.as_ref().and_then(|slot| slot.process) else {
        return Ok(Vec::new());
    };
    let sql = format!(
        "{PREAMBLE} SELECT objid FROM pg_locks WHERE locktype = 'advisory' AND pid = {process} ORDER BY objid"
    );
    let locks = match db.query(&sql).await {
        Err(error) if error.is_refusal() => Vec::new(),
        locks => locks?,
    };
    let mut advice = Vec::new();
    for [oid] in locks {
        let oid = number(&oid)?;
        if let Some(member) = state.member(oid).filter(|_| lacks_list(state, oid)) {
            advice.push(format!(
                "when the consumer connected, the slot's record did not list the columns of table {} that it shows. Run the \
                 `install --columns` from the consumer's log. If the consumer's own checks pass by now, restart it instead",
                member.name()
            ));
        }
    }
    Ok(advice)
}

fn lacks_list(state: &State, oid: u32) -> bool {
    outdated::look_up(state, oid).is_some_and(|(_, record, _)| !record.has_stated_columns(oid))
}
