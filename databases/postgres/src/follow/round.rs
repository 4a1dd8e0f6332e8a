//! The tables as one round sees them.

use std::time::Duration;

use postgres_protocol::escape::escape_literal;

use super::check::Check;
use super::state::State;
use crate::catalog::fingerprint::{Edits, Parts, fingerprint};
use crate::catalog::rights::Shown;
use crate::catalog::table::{Table, describe_all};
use crate::catalog::{PREAMBLE, random_name, rights};
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::plan::Plan;

/// A wait for other sessions is reported after this long.
pub(super) const REPORT_AFTER: Duration = Duration::from_secs(1);

const HAS_PLPGSQL: &str =
    "(SELECT has_language_privilege(oid, 'USAGE') FROM pg_language WHERE lanname = 'plpgsql')";

/// The description of the tables, which holds while the fingerprint stays the same.
pub(super) struct Round {
    pub(super) tables: Vec<Table>,
    /// An expression that is true until any edit of the tables.
    pub(super) holds: String,
    /// The value of the fingerprint of [relevant](Edits::Relevant) edits.
    pub(super) relevant: String,
    pub(super) parts: Parts,
    /// The name of the round's slot, if it gets one.
    pub(super) slot: String,
    /// Whether the server was a standby at the round's start.
    pub(super) is_standby: bool,
    /// Whether the role may run a `DO` block, which it may by default.
    pub(super) has_plpgsql: bool,
}

impl Round {
    pub(super) async fn begin(
        db: &mut Connection,
        plan: &Plan,
        state: &mut State,
    ) -> Result<Self, Error> {
        // The fingerprint comes first, so that it reveals a change during the description.
        let names = || plan.tables.iter().map(|table| &table.name);
        let all = fingerprint(names(), Edits::All);
        let relevant = fingerprint(names(), Edits::Relevant);
        let parts = Parts::sql(names());
        let sql = format!(
            "{PREAMBLE} SELECT {all}, {relevant}, {parts}, pg_is_in_recovery(), {HAS_PLPGSQL}"
        );
        let [of_all, relevant, parts, is_standby, has_plpgsql] = db.query_one(&sql).await?;
        state.is_standby.send_replace(is_standby == "t");
        let is_revoked = rights::is_revoked(db, &state.shown, state.is_revoked).await?;
        state.set_revoked(is_revoked);
        let known = Vec::from_iter(state.shown.iter().filter_map(Shown::known_key));
        let mut round = Self {
            slot: random_name(),
            is_standby: is_standby == "t",
            has_plpgsql: has_plpgsql == "t",
            tables: describe_all(db, &plan.tables, &known).await?,
            holds: format!("{all} = {}", escape_literal(&of_all)),
            relevant,
            parts: Parts::parse(&parts)?,
        };
        // A list that has vanished during the description would be noted with all columns.
        if round.tables.iter().any(|table| table.has_list) && !round.still_holds(db).await? {
            return Err(Error::schema_changed());
        }
        for table in &mut round.tables {
            if state.shown.iter().any(|shown| shown.has_lost_key(table)) {
                return Err(table.unfit(
                    "it has no primary key, and its unique index would change all keys: add a primary key, or restart the follower",
                ));
            }
            if state.shown.is_empty() {
                plan.safeguards.lists.check_start(table)?;
            }
            plan.safeguards.lists.apply(table);
            table.warn_of_rival_key();
        }
        Ok(round)
    }

    pub(super) async fn still_holds(&self, db: &mut Connection) -> Result<bool, Error> {
        Ok(db
            .query_one(&format!("{PREAMBLE} SELECT {}", self.holds))
            .await?
            == ["t"])
    }

    /// Whether each change of the rows also changes the server's snapshot. A standby's lists no running transactions.
    pub(super) fn snapshots_show_changes(&self) -> bool {
        !self.is_standby && self.tables.iter().all(|table| table.is_local)
    }

    /// Returns a text that changes whenever a write transaction ends, or `None` if the description no longer holds.
    pub(super) async fn snapshot(&self, db: &mut Connection) -> Result<Option<String>, Error> {
        // The process reveals a crash or a failover behind a pooler, after which a snapshot may repeat.
        let sql = format!(
            "{PREAMBLE} SELECT {}, concat(pg_backend_pid(), ' ', pg_current_snapshot())",
            self.holds
        );
        let [holds, snapshot] = db.query_one(&sql).await?;
        Ok((holds == "t").then_some(snapshot))
    }

    /// Ends the round if the fingerprint has changed, or if the slot holds back too much log.
    pub(super) async fn check(&self, db: &mut Connection) -> Result<(), Error> {
        if !self.passes_check(db).await? {
            return Err(Error::schema_changed());
        }
        Ok(())
    }

    /// Like [`check`](Self::check), but returns whether the fingerprint is the same.
    pub(super) async fn passes_check(&self, db: &mut Connection) -> Result<bool, Error> {
        let checked = Check::new(&self.holds, &self.slot).run(db).await?;
        Ok(checked.fingerprint == "t")
    }

    /// Reports why the round waits. A wait has no deadline, so each one must keep checking.
    pub(super) async fn waits(
        &self,
        db: &mut Connection,
        state: &mut State,
        reason: &str,
    ) -> Result<(), Error> {
        self.check(db).await?;
        state.report(reason);
        Ok(())
    }
}
