//! A failover slot's waits for the standbys in `synchronized_standby_slots`, from PostgreSQL 17 on.
//!
//! The server sends no change that those standbys lack. It still answers each check meanwhile, so the stream is not silent.

use super::state::SlotName;
use crate::catalog::PREAMBLE;
use crate::connection::wire::Connection;
use crate::error::Error;

/// Whether the sender waits for a standby right now, as it does briefly after each commit.
///
/// `None` if the sender has ended or is running. It also runs between two waits.
pub(super) async fn is_waiting(db: &mut Connection, sender: u32) -> Result<Option<bool>, Error> {
    // The sender belongs to the login, whose default role may not see it. The role returns when this query ends.
    let sql = format!(
        "{PREAMBLE} SET LOCAL ROLE NONE; SELECT wait_event FROM pg_stat_get_activity({sender}) WHERE wait_event IS NOT NULL"
    );
    let event = db.query(&sql).await?.pop();
    Ok(event.map(|[event]| event == "WaitForStandbyConfirmation"))
}

/// Returns a warning for each standby that holds this slot back.
pub(super) async fn warnings(db: &mut Connection, name: &SlotName) -> Result<Vec<String>, Error> {
    // Earlier versions lack the setting, and the column `failover`.
    let sql = format!(
        "{PREAMBLE} SELECT standby[1]
        FROM regexp_matches(lower(current_setting('synchronized_standby_slots', true)), '[a-z0-9_]+', 'g') standby
        WHERE NOT pg_is_in_recovery()
            AND EXISTS(SELECT FROM pg_replication_slots s WHERE slot_name = '{name}' AND to_jsonb(s)->>'failover' = 'true')
            AND NOT EXISTS(SELECT FROM pg_replication_slots WHERE slot_name = standby[1] AND slot_type = 'physical' AND active)"
    );
    let warning = |[standby]: [String; 1]| {
        format!(
            "slot {name} gets no changes, because synchronized_standby_slots names the missing or inactive slot `{standby}`: \
             start that standby, or correct the setting"
        )
    };
    Ok(db.query(&sql).await?.into_iter().map(warning).collect())
}
