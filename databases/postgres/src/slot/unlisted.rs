//! The tables that need a list of columns, as a connected consumer reports them to `status`.
//!
//! The catalog does not show a consumer's `--columns`, and only the owner can write the record. The consumer's stream therefore holds
//! an advisory lock for each such table. A pooler may share the ordinary connection, but never the stream.

use super::difference::load_flags;
use super::outdated;
use super::rights::Rights;
use super::state::{Member, SlotName, State};
use crate::catalog::PREAMBLE;
use crate::catalog::table::number;
use crate::connection::wire::Connection;
use crate::error::Error;

/// All sessions share the server's table of locks, which has this many entries per session by default.
const MAX_LOCKS: usize = 64;
/// An arbitrary start for the first key of our locks, which keeps them apart from those of the application.
const FIRST_KEY: u32 = 0x6b76_7700;

/// Takes a lock for each table of which the consumer shows other columns than the record expects. The `stream` must not have started.
pub(super) async fn report(
    stream: &mut Connection,
    state: &State,
    slot: &SlotName,
    rights: &Rights,
) -> Result<(), Error> {
    let lock = |member: &Member| {
        let key = lock_key(state, member.oid)?;
        outdated::advise_consumer(state, member.oid, slot, rights)?;
        Some(format!(
            "SELECT pg_catalog.pg_try_advisory_lock_shared({key}, {}::oid::int4);",
            member.oid
        ))
    };
    let sql = String::from_iter(state.members().iter().filter_map(lock).take(MAX_LOCKS));
    if sql.is_empty() {
        return Ok(());
    }
    match stream.execute(&sql).await {
        // An operator may have revoked the function, which must not stop the consumer.
        Err(error) if error.is_refusal() => Ok(()),
        other => other,
    }
}

/// Returns advice for each table that the connected consumer has reported, unless `install --columns` has named it since.
pub(super) async fn find(
    db: &mut Connection,
    state: &State,
    slot: &SlotName,
) -> Result<Vec<String>, Error> {
    let Some(process) = state.slot.as_ref().and_then(|slot| slot.process) else {
        return Ok(Vec::new());
    };
    let sql = format!(
        "{PREAMBLE} SELECT classid, objid FROM pg_locks WHERE locktype = 'advisory' AND pid = {process} ORDER BY objid"
    );
    let locks = match db.query(&sql).await {
        Err(error) if error.is_refusal() => Vec::new(),
        locks => locks?,
    };
    let mut advice = Vec::new();
    for [key, oid] in locks {
        let oid = number(&oid)?;
        if lock_key(state, oid) == Some(number(&key)?)
            && let Some(member) = state.member(oid)
        {
            let table = member.name();
            advice.push(format!(
                "when the consumer connected, the slot's record did not list the columns of table {table} that it shows. Run the \
                 `install --columns` from the consumer's log. If you have granted it the whole table since, restart it instead, and \
                 run `kvwatch install URL --slot {slot}{}`",
                load_flags(&table, false)
            ));
        }
    }
    Ok(advice)
}

/// Returns the first key of a table's lock, or `None` if the table has a list. A first `--columns 'T=*'` changes the key, so that an older lock no longer counts.
fn lock_key(state: &State, oid: u32) -> Option<u32> {
    let (_, record, _) = outdated::look_up(state, oid)?;
    if record.lists.contains_key(&oid) {
        return None;
    }
    Some(FIRST_KEY + u32::from(record.has_stated_columns(oid)))
}
