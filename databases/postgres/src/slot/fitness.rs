//! The tables and servers that suit a slot.

use super::state::Publication;
use crate::catalog::obstacles;
use crate::catalog::table::Table;
use crate::connection::wire::Connection;
use crate::error::{Error, Obstacle};

pub(super) fn check_table(table: &Table) -> Result<(), Error> {
    table.warn_of_rival_key();
    if table.key.is_empty() && table.is_partitioned {
        tracing::warn!(
            "table {} has no key, and a new partition inherits no replica identity: give each REPLICA IDENTITY FULL, or its \
             updates and deletes fail",
            table.name
        );
    }
    table
        .obstacle
        .clone()
        .map_or(Ok(()), |obstacle| Err(Error::NoSlot(obstacle)))
}

/// The changes of a partition come under the keys of its parent, so the other rows in a copy would stay for ever.
pub(super) fn require_unrelated(table: &Table, publication: &Publication) -> Result<(), Error> {
    for member in &publication.members {
        let name = member.name();
        if member.partitions.contains(&table.oid) {
            return Err(table.unfit(format!(
                "its changes come as those of {name}: load that table"
            )));
        }
        if table.descendants.contains(&member.oid) {
            return Err(table.unfit(format!(
                "the slot has its partition {name}: remove that, and give --table and --state"
            )));
        }
    }
    Ok(())
}

/// Fails if the server cannot have a slot, or if a slot's log could fill its disk and the caller has not said that this `is_safe`.
pub(super) async fn require_fit_server(db: &mut Connection, is_safe: bool) -> Result<(), Error> {
    if let Some(obstacle) = obstacles::judge(db, &[]).await?.decide()? {
        return Err(Error::NoSlot(obstacle));
    }
    if !is_safe {
        return Err(Error::NoSlot(Obstacle::new(
            "the server has no max_slot_wal_keep_size, so a slot that nobody consumes would fill its disk",
            "run `ALTER SYSTEM SET max_slot_wal_keep_size = '10GB'` with a size that the disk can spare, and `SELECT \
             pg_reload_conf()`. Or accept that risk with --allow-unlimited-wal",
        )));
    }
    Ok(())
}
