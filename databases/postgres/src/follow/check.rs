//! The check of a round that has a slot: its fingerprint, the slot, and the server's position.

use std::time::{Duration, Instant};

use crate::catalog::constraints::Constraints;
use crate::catalog::fingerprint::{Edits, fingerprint};
use crate::catalog::table::number;
use crate::catalog::{PREAMBLE, PREPARED_PREAMBLE};
use crate::connection::wire::{Connection, Prepared};
use crate::error::Error;
use crate::plan::Plan;

/// The most log that our slot may hold back, in bytes. A healthy slot on a busy server can trail by `max_wal_size`.
const MAX_LOG: &str = "greatest(2 * pg_size_bytes(current_setting('max_wal_size')), 256 << 20)";
const NO_SUCH_STATEMENT: &str = "26000";
/// Unique indexes and foreign keys affect no row, so the description may have them late. Polling renews it as often.
const CONSTRAINTS_CHECK: Duration = Duration::from_secs(10);

pub(super) struct Check {
    sql: String,
    prepared: Option<Prepared>,
}

/// The server's state at a check.
pub(super) struct Checked {
    pub(super) snapshot: String,
    pub(super) fingerprint: String,
    /// The value of [`Constraints::digest`], or empty if the check has not read it.
    digest: String,
    /// Set if a [`StreamCheck`] has found new constraints.
    pub(super) constraints: Option<Constraints>,
    /// The position in the log after all durable commits. `None` if the server does not have the slot.
    pub(super) flushed: Option<u64>,
    /// The time that the server has spent on the check.
    pub(super) work: Duration,
}

impl Check {
    pub(super) fn new(fingerprint: &str, slot: &str) -> Self {
        Self::with_constraints(fingerprint, "NULL", "NULL", slot)
    }

    fn with_constraints(fingerprint: &str, digest: &str, constraints: &str, slot: &str) -> Self {
        let sql = format!(
            "SELECT pg_current_snapshot(), {fingerprint}, {digest}, {constraints}, slot.*, extract(epoch FROM clock_timestamp() - now())
            FROM (SELECT) always LEFT JOIN (
                SELECT pg_current_wal_lsn() - restart_lsn > {MAX_LOG}, pg_current_wal_flush_lsn() - '0/0'
                FROM pg_replication_slots WHERE slot_name = '{slot}') slot ON true"
        );
        Self {
            sql,
            prepared: None,
        }
    }

    /// Prepares the check for repeated use on one connection. Planning takes several times as long as running it.
    fn prepared(mut self, name: &str) -> Self {
        self.prepared = Some(Prepared::new(name, [PREPARED_PREAMBLE, &self.sql]));
        self
    }

    /// Ends the round if the slot holds back too much log.
    pub(super) async fn run(&mut self, db: &mut Connection) -> Result<Checked, Error> {
        let [
            snapshot,
            fingerprint,
            digest,
            constraints,
            is_excessive,
            flushed,
            seconds,
        ] = self.query(db).await?;
        if is_excessive == "t" {
            return Err(Error::reloading(
                "the slot has held back too much of the server's log",
            ));
        }
        Ok(Checked {
            snapshot,
            fingerprint,
            digest,
            constraints: (!constraints.is_empty())
                .then(|| Constraints::parse(&constraints))
                .transpose()?,
            flushed: (!flushed.is_empty())
                .then(|| number(&flushed))
                .transpose()?,
            // The server's clock may go back.
            work: Duration::try_from_secs_f64(number(&seconds)?).unwrap_or_default(),
        })
    }

    async fn query(&mut self, db: &mut Connection) -> Result<[String; 7], Error> {
        if let Some(prepared) = &mut self.prepared {
            match db.query_prepared(prepared).await {
                // A pooler may pass replication through, and still change the session of this connection.
                Err(error) if error.code() == NO_SUCH_STATEMENT => self.prepared = None,
                row => return row,
            }
        }
        db.query_one(&format!("{PREAMBLE} {}", self.sql)).await
    }
}

/// The repeated check of a stream, which also notices new [`Constraints`].
///
/// Now and then, a check reads their digest. If that differs, the next check reads the constraints themselves. A request of
/// their own would make the next batch wait for a further round trip.
pub(super) struct StreamCheck {
    usual: Check,
    with_digest: Check,
    with_constraints: Check,
    /// The digest of the constraints that a check has read. `None` while the follower has those of a description, which
    /// takes several requests, and so belongs to no single digest.
    known: Option<String>,
    compared: Instant,
    is_outdated: bool,
}

impl StreamCheck {
    pub(super) fn new(plan: &Plan, slot: &str) -> Self {
        let names = || plan.tables.iter().map(|table| &table.name);
        let relevant = fingerprint(names(), Edits::Relevant);
        let digest = Constraints::digest(names());
        let constraints = Constraints::sql(names());
        let with_digest = Check::with_constraints(&relevant, &digest, "NULL", slot);
        Self {
            usual: Check::new(&relevant, slot).prepared(slot),
            with_digest: with_digest.prepared(&format!("{slot}_digest")),
            with_constraints: Check::with_constraints(&relevant, &digest, &constraints, slot),
            known: None,
            compared: Instant::now(),
            is_outdated: false,
        }
    }

    /// Notes that the tables were described anew.
    pub(super) fn forget_constraints(&mut self) {
        self.known = None;
    }

    pub(super) async fn run(&mut self, db: &mut Connection) -> Result<Checked, Error> {
        if self.is_outdated {
            let checked = self.with_constraints.run(db).await?;
            self.known = Some(checked.digest.clone());
            self.is_outdated = false;
            return Ok(checked);
        }
        if self.compared.elapsed() < CONSTRAINTS_CHECK {
            return self.usual.run(db).await;
        }
        self.compared = Instant::now();
        let checked = self.with_digest.run(db).await?;
        self.is_outdated = self.known.as_ref() != Some(&checked.digest);
        Ok(checked)
    }
}
