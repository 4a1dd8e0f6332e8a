//! The tables for which the connected consumer needs a list of columns, as `status` finds them.
//!
//! The catalog shows neither the consumer's `--columns` nor the role that it has switched to, and only the owner can write the record.
//! The consumer's stream therefore holds advisory locks that name both. A pooler may share the ordinary connection, but never the stream.

use super::outdated;
use super::record::Order;
use super::rights::Rights;
use super::state::{SlotName, State};
use crate::catalog::PREAMBLE;
use crate::catalog::choice::Columns;
use crate::catalog::table::number;
use crate::connection::wire::Connection;
use crate::error::Error;

/// The first key of the lock on the oid of the consumer's role. The arbitrary value keeps our locks apart from the application's.
const ROLE_KEY: u32 = 0x6b76_7700;
/// The first key of the locks on the oid and on the name of a table that must have a list.
///
/// The oid finds the table after a rename. The name finds it after it is recreated.
const TABLE_KEY: u32 = ROLE_KEY + 1;

/// Takes the locks that name the consumer's role and tables. The `stream` must not have started, because it then accepts no SQL.
pub(super) async fn report(
    db: &mut Connection,
    stream: &mut Connection,
    state: &State,
    slot: &SlotName,
    rights: &Rights,
) -> Result<(), Error> {
    let Some(publication) = state
        .publication
        .as_ref()
        .filter(|_| state.order() != Order::Never)
    else {
        return Ok(());
    };
    // The stream itself has switched back to the login's role.
    let [role] = db
        .query_one(&format!(
            "{PREAMBLE} SELECT oid FROM pg_roles WHERE rolname = current_user"
        ))
        .await?;
    let mut sql =
        format!("{PREAMBLE} SELECT pg_try_advisory_lock_shared({ROLE_KEY}, {role}::oid::int4);");
    for member in &publication.members {
        let oid = member.oid;
        let needs_list = if publication.is_own {
            // An owner records its omissions, so `status` already sees those. After an upgrade without a list, it may also show
            // columns that the earlier release has hidden, and the record does not say so.
            expects_fewer_columns(state, oid)
                && outdated::advise_consumer(state, oid, slot, rights).is_some()
        } else {
            *rights.columns(oid, &member.name()) != Columns::All
        };
        if needs_list {
            sql += &format!(
                "SELECT pg_try_advisory_lock_shared({TABLE_KEY}, {oid}::oid::int4),
                    pg_try_advisory_lock_shared({TABLE_KEY}, hashtext({oid}::oid::regclass::text));"
            );
        }
    }
    match stream.execute(&sql).await {
        // An operator may have revoked the function, which must not stop the consumer.
        Err(error) if error.is_refusal() => Ok(()),
        other => other,
    }
}

/// Returns advice for each table that has no list, although the connected consumer needs one.
pub(super) async fn find(db: &mut Connection, state: &State) -> Result<Vec<String>, Error> {
    let process = state.slot.as_ref().and_then(|slot| slot.process);
    let (Some(process), Some(publication)) = (process, &state.publication) else {
        return Ok(Vec::new());
    };
    let sql = format!(
        "{PREAMBLE} WITH held AS (SELECT classid, objid FROM pg_locks WHERE locktype = 'advisory' AND pid = {process})
        SELECT prrelid, pg_has_role(role.objid, pubowner, 'USAGE')
        FROM pg_publication p JOIN pg_publication_rel ON prpubid = p.oid JOIN held role ON role.classid = {ROLE_KEY}
        WHERE p.oid = {} AND (ARRAY[prrelid, hashtext(prrelid::regclass::text)::oid] && ARRAY(SELECT objid FROM held WHERE classid = {TABLE_KEY})
            OR NOT pg_has_role(role.objid, pubowner, 'USAGE') AND NOT has_table_privilege(role.objid, prrelid, 'SELECT')
                AND has_any_column_privilege(role.objid, prrelid, 'SELECT'))
        ORDER BY prrelid",
        publication.oid
    );
    let tables = match db.query(&sql).await {
        Err(error) if error.is_refusal() => Vec::new(),
        tables => tables?,
    };
    let mut advice = Vec::new();
    for [oid, is_owner] in tables {
        let oid = number(&oid)?;
        let Some((name, record, _)) = outdated::look_up(state, oid) else {
            continue;
        };
        // The owner's lock is obsolete once a new load has replaced the fingerprint of the earlier release.
        let is_loaded_again = is_owner == "t" && !expects_fewer_columns(state, oid);
        if !record.lists.contains_key(&oid) && !is_loaded_again {
            advice.push(format!(
                "the slot's record does not list the columns of table {name} that the connected consumer shows. Run the `install \
                 --columns` from the consumer's log. If you remove the consumer's --columns or grant it the whole table instead, \
                 also order a load of the table"
            ));
        }
    }
    Ok(advice)
}

/// Whether the record leaves out a column of the table with this `oid`. Without a list, that happens only after an upgrade.
fn expects_fewer_columns(state: &State, oid: u32) -> bool {
    outdated::look_up(state, oid).is_some_and(|(_, record, table)| {
        let is_expected = record.expectation(table);
        table
            .columns
            .iter()
            .any(|column| !is_expected(column.number))
    })
}
