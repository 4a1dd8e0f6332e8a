//! Following a migration on the same slot, by reading only the tables whose rows it can have changed.
//!
//! Any further doubt ends the round, and the next one reads all tables.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Instant;

use tokio::time::sleep;

use super::Streaming;
use crate::catalog::PREAMBLE;
use crate::catalog::table::number;
use crate::error::Error;
use crate::follow::description::{Description, TableSet};
use crate::follow::round::Round;
use crate::follow::transaction::{Transaction, truncated};
use crate::follow::visibility::Visible;
use crate::follow::waiting::pause;

const LOCK_NOT_AVAILABLE: &str = "55P03";

impl Streaming<'_> {
    /// Describes the tables anew, and reads those in doubt. Returns the transactions that are still to be published.
    pub(super) async fn migrate(
        &mut self,
        mut transactions: Vec<Transaction>,
    ) -> Result<Vec<Transaction>, Error> {
        self.drop_loaded(&mut transactions, &self.covered);
        let (mut new, mut tables) = self.describe(&transactions).await?;
        if !tables.is_empty() {
            let cause = self.cause(&new);
            sleep(self.state.sink.failed(cause)).await;
            // A migration often has further steps.
            if !new.round.still_holds(self.db).await? {
                (new, tables) = self.describe(&transactions).await?;
            }
        }
        self.check.forget_constraints();
        // The read comes later, so it has the transactions that were decoded by the old description.
        self.description.send_replace(Arc::new(new));
        if tables.is_empty() {
            return Ok(transactions);
        }
        self.reload(&tables, transactions)
            .await
            .map_err(|error| match error {
                // The limit is one for all tables, so only a read of all can name the table that exceeds it.
                Error::TooLarge { .. } => Error::schema_changed(),
                other => other,
            })
    }

    /// Returns the next description, and the tables in doubt.
    async fn describe(
        &mut self,
        transactions: &[Transaction],
    ) -> Result<(Description, TableSet), Error> {
        let old = self.description();
        let start = Instant::now();
        let (new, mut tables) = loop {
            let mut round = Round::begin(self.db, self.plan, self.state).await?;
            round.slot.clone_from(&old.round.slot);
            let has_obstacle = round.tables.iter().any(|table| table.obstacle.is_some());
            if self.state.is_revoked
                || has_obstacle
                || round.parts.shared() != old.round.parts.shared()
                || self.is_detach_pending(&round).await?
            {
                return Err(Error::schema_changed());
            }
            let empty = self.find_empty(&old.new_partitions(&round)).await?;
            let enums = old.enums.refresh(self.db, &round.tables).await?;
            // The description, the labels and the empty partitions must belong to the fingerprint.
            if round.passes_check(self.db).await? {
                break old.followed_by(round, enums, empty);
            }
            sleep(pause(start)).await;
        };
        tables.extend(new.doubts(transactions, &self.covered));
        if tables.len() == new.round.tables.len() {
            // A new slot skips the backlog, which the read makes needless.
            return Err(self.cause(&new));
        }
        Ok((new, tables))
    }

    fn cause(&self, new: &Description) -> Error {
        if new.round.relevant == self.description().round.relevant {
            truncated()
        } else {
            Error::schema_changed()
        }
    }

    /// Whether a partition is halfway through `DETACH PARTITION CONCURRENTLY`. Its first step may leave the cache of the
    /// WAL sender as it is, so only a new slot stops sending the partition's rows as those of its parent.
    async fn is_detach_pending(&mut self, round: &Round) -> Result<bool, Error> {
        let sql = format!("{PREAMBLE} SELECT inhrelid FROM pg_inherits WHERE inhdetachpending");
        for [oid] in self.db.query(&sql).await? {
            if round.parts.get(number(&oid)?).is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the partitions without rows, each with a later snapshot. Their size needs no right to read them.
    async fn find_empty(&mut self, partitions: &[u32]) -> Result<HashMap<u32, Visible>, Error> {
        if partitions.is_empty() {
            return Ok(HashMap::new());
        }
        let oids = Vec::from_iter(partitions.iter().map(u32::to_string)).join(",");
        let sql = format!(
            "{PREAMBLE} SET LOCAL lock_timeout = '10ms'; SELECT oid FROM pg_class WHERE CASE WHEN oid = ANY('{{{oids}}}')
                THEN relkind = 'p' OR relam = (SELECT oid FROM pg_am WHERE amname = 'heap') AND pg_relation_size(oid) = 0 END"
        );
        let empty = match self.db.query(&sql).await {
            Err(error) if error.code() == LOCK_NOT_AVAILABLE || error.is_refusal() => Vec::new(),
            empty => empty?,
        };
        let snapshot = Visible::read(self.db).await?;
        empty
            .iter()
            .map(|[oid]| Ok((number(oid)?, snapshot.clone())))
            .collect()
    }
}
