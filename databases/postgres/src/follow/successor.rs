//! A second slot, which skips the backlog of the current one.
//!
//! It opens on connections of its own, so none of its waits or failures concerns the current stream.

use std::sync::Arc;

use super::round::Round;
use super::slot::{self, Slot};
use super::waiting::wait_for_writers;
use crate::catalog::obstacles::leaves_backup_reserve;
use crate::connection::open::connect_if;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::plan::Plan;

pub(super) struct Successor {
    pub(super) db: Connection,
    pub(super) round: Arc<Round>,
    pub(super) slot: Slot,
}

impl Successor {
    /// Opens the slot of `round` beside the `current` one. Dropping the future frees the slot.
    pub(super) async fn open(plan: &Plan, current: &str, round: Round) -> Result<Self, Error> {
        let is_same_server = format!(
            "EXISTS (SELECT FROM pg_catalog.pg_replication_slots WHERE slot_name = '{current}')"
        );
        let mut db = connect_if(&plan.config, plan.timeout, &is_same_server).await?;
        // The slot would wait for the same transactions, and take a WAL sender meanwhile.
        wait_for_writers(&mut db).await?;
        // All followers of the database see the migration at the same time, so they take turns.
        db.execute("BEGIN; SELECT pg_catalog.pg_advisory_xact_lock(pg_catalog.hashtextextended('kvwatch sender', 0))").await?;
        check_reserve(&mut db, 1).await?;
        let (mut stream, _process) = slot::prepare(&plan.config, &db).await?;
        db.execute("ROLLBACK").await?;
        // Other programs do not take that lock.
        check_reserve(&mut db, 0).await?;
        slot::create(&mut stream, &round).await?;
        wait_for_writers(&mut stream).await?;
        // `db` may have timed out during the wait.
        round.check(&mut db).await?;
        slot::start(&mut stream, &round).await?;
        let slot = Slot {
            stream,
            is_start_visible: true,
        };
        let round = Arc::new(round);
        Ok(Self { db, round, slot })
    }
}

async fn check_reserve(db: &mut Connection, needed: i64) -> Result<(), Error> {
    if !leaves_backup_reserve(db, needed).await? {
        return Err(Error::reloading(
            "the server has few WAL senders or slots left",
        ));
    }
    Ok(())
}
