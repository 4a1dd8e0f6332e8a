//! The log that the server keeps for a slot.

use std::time::Instant;

use tokio::time::sleep;

use super::state::{SlotName, State};
use crate::catalog::PREAMBLE;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::follow::waiting::pause;
use crate::warning::warn_once;

/// The `application_name` of a process that has the slot, and is no consumer.
const FREEING: &str = "kvwatch frees the log";

/// Whether the server has the fix of 15.13, 16.9 and 17.5. Before it, an advance lets vacuum remove rows of the catalog that an open
/// transaction needs, whose changes then have wrong values.
const MAY_ADVANCE: &str = "(SELECT version % 10000 >= CASE version / 10000 WHEN 15 THEN 13 WHEN 16 THEN 9 WHEN 17 THEN 5 ELSE 0 END
    FROM CAST(current_setting('server_version_num') AS integer) version)";

/// Lets the slot give up the log before its own position. The server finishes this also after we have left.
///
/// A stream moves the start of the retained log only one step per confirmation, so most of a backlog would stay until the
/// next consumer comes. This confirms nothing, and fails without harm if a spare has taken the slot.
pub(super) async fn free_log(stream: &mut Connection, name: &SlotName) -> Result<(), Error> {
    // The stream has released the slot once it is ready for a query.
    while stream.receive().await?.0 != b'Z' {}
    let sql = format!(
        "SET client_connection_check_interval = 0; SET application_name = '{FREEING}';
        SELECT pg_replication_slot_advance(slot_name, confirmed_flush_lsn)
        FROM pg_replication_slots WHERE slot_name = '{name}' AND NOT active AND {MAY_ADVANCE}"
    );
    stream.execute(&sql).await
}

/// Reads the state once the server has finished [`free_log`] for an earlier consumer.
pub(super) async fn after_freeing(db: &mut Connection, name: &SlotName) -> Result<State, Error> {
    let start = Instant::now();
    loop {
        let state = State::read(db, name).await?;
        let Some(process) = state.slot.as_ref().and_then(|slot| slot.process) else {
            return Ok(state);
        };
        let sql = format!(
            "{PREAMBLE} SELECT application_name FROM pg_stat_activity WHERE pid = {process}"
        );
        match db.query(&sql).await.map(|mut rows| rows.pop()) {
            Ok(Some([application])) if application == FREEING => sleep(pause(start)).await,
            // The process has ended meanwhile.
            Ok(None) => return State::read(db, name).await,
            Err(error) if !error.is_refusal() => return Err(error),
            _ => return Ok(state),
        }
    }
}

/// Warns at each tenth of the limit, from its half on.
pub(super) fn warn_near_limit(state: &State, name: &SlotName) {
    let Some((slot, allowed)) = state.slot.as_ref().zip(state.allowed_bytes) else {
        return;
    };
    let tenths = slot
        .retained_bytes
        .saturating_mul(10)
        .checked_div(allowed)
        .unwrap_or(10)
        .min(10);
    if tenths >= 5 {
        warn_once(&format!(
            "slot {name} retains over {tenths}0% of the {allowed} bytes of WAL beyond which it is lost: let its consumer \
             catch up, end long transactions, or raise max_slot_wal_keep_size"
        ));
    }
}
