//! The tables for which the connected consumer needs a list of columns, as `status` finds them.
//!
//! The catalog shows the grants of the consumer's role, but not its `--columns`, and only the owner can write the record. The consumer's
//! stream therefore holds an advisory lock for each such table. A pooler may share the ordinary connection, but never the stream.

use super::difference::{Difference, load_flags};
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

/// Returns advice for each table without a list that the connected consumer has reported, or of which its role has only column grants.
pub(super) async fn find(
    db: &mut Connection,
    state: &State,
    slot: &SlotName,
) -> Result<Vec<String>, Error> {
    let process = state.slot.as_ref().and_then(|slot| slot.process);
    let (Some(process), Some(publication)) = (process, &state.publication) else {
        return Ok(Vec::new());
    };
    let sql = format!(
        "{PREAMBLE} SELECT prrelid, coalesce(classid, 0), NOT pg_has_role(usesysid, pubowner, 'USAGE')
            AND has_any_column_privilege(usesysid, prrelid, 'SELECT') AND NOT has_table_privilege(usesysid, prrelid, 'SELECT')
        FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid JOIN pg_stat_activity a ON a.pid = {process}
        LEFT JOIN pg_locks l ON l.pid = a.pid AND locktype = 'advisory' AND objid = prrelid
        WHERE p.oid = {} ORDER BY prrelid",
        publication.oid
    );
    let tables = match db.query(&sql).await {
        Err(error) if error.is_refusal() => Vec::new(),
        tables => tables?,
    };
    let mut advice = Vec::new();
    for [oid, held_key, has_column_grants] in tables {
        let oid = number(&oid)?;
        let (Some(key), Some(member)) = (lock_key(state, oid), state.member(oid)) else {
            continue;
        };
        if has_column_grants == "t" || key == number::<u32>(&held_key)? {
            let table = member.name();
            let is_renamed = publication.difference(oid) == Some(Difference::Name);
            advice.push(format!(
                "the slot's record does not list the columns of table {table} that the connected consumer shows. Run the `install \
                 --columns` from the consumer's log. If you have granted it the whole table since its start, restart it instead, \
                 and run `kvwatch install URL --slot {slot}{}`",
                load_flags(&table, is_renamed)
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
