//! Following a migration on the same slot, by reading only the tables whose rows it can have changed.
//!
//! The stream brings the other tables to the snapshot of that read. Both go out as one difference, so no row overtakes
//! a change that the migration has hidden. Any further doubt ends the round, and the next one reads all tables.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use kvwatch::source::Freshness;
use kvwatch_rows::encoding::table_prefix;
use tokio::time::{sleep, timeout};

use super::{FULL_CHECK, Streaming};
use crate::catalog::PREAMBLE;
use crate::catalog::table::{Table, number};
use crate::error::Error;
use crate::follow::apply::{Applied, size_of_row};
use crate::follow::description::{Description, TableSet};
use crate::follow::read::{Reader, Seen};
use crate::follow::round::Round;
use crate::follow::slot::flush_log;
use crate::follow::state::{Content, Proof, Read};
use crate::follow::transaction::Transaction;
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
            (new, tables) = self.describe(&transactions).await?;
        }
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
            // The description and the empty partitions must belong to the fingerprint.
            if round.passes_check(self.db).await? {
                break old.followed_by(round, empty);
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
            Error::reloading("a table was truncated, or its schema has changed")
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

    /// Publishes a read of some tables, and returns the transactions that it has not seen.
    async fn reload(
        &mut self,
        tables: &TableSet,
        transactions: Vec<Transaction>,
    ) -> Result<Vec<Transaction>, Error> {
        let round = &self.description().round;
        let chosen = Vec::from_iter(tables.iter().map(|nth| &round.tables[*nth]));
        let mut others = self.state.applied();
        others.bytes -= size_of_tables(&others, &chosen);
        let limit = self.plan.limit(false).saturating_sub(others.bytes);
        let mut reader = Reader::new(self.db, round, self.state, limit);
        reader.tables = chosen;
        reader.measure().await?;
        let noted = Freshness::now();
        let (Read { content, bytes }, seen) = reader.rows().await?;
        let Content::Difference(mut changed) = content else {
            unreachable!("a stream has published rows");
        };
        // A table that was rewritten after the snapshot has looked empty.
        round.check(self.db).await?;
        others.bytes += bytes;
        let mut keys = BTreeSet::new();
        let limit = self.plan.limit(false);
        let apply = |mut transaction: Transaction| {
            transaction
                .writes
                .retain(|write| !tables.contains(&write.table));
            others.push(transaction, &round.tables, limit)?;
            let changes = others.revisions.drain(..).flat_map(|(_, changes)| changes);
            keys.extend(changes.map(|change| change.key().clone()));
            Ok(())
        };
        let later = self.catch_up(&seen, tables, transactions, apply).await?;
        let before = self.state.applied().rows;
        for key in keys {
            let value = others.rows.get(&key);
            if value != before.get(&key) {
                changed.push((key, value.cloned()));
            }
        }
        changed.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        let rows = Read {
            content: Content::Difference(changed),
            bytes: others.bytes,
        };
        // These would keep the old rows in memory.
        drop((before, others));
        self.state.replace(rows, &round.tables, None)?;
        self.state.prove(Proof::Fresh(noted, FULL_CHECK));
        Ok(later)
    }

    /// Applies each transaction that a read of some `tables` has seen, starting with those of `batch`. Returns the
    /// others that have arrived.
    async fn catch_up(
        &mut self,
        seen: &Seen,
        tables: &TableSet,
        mut batch: Vec<Transaction>,
        mut apply: impl FnMut(Transaction) -> Result<(), Error>,
    ) -> Result<Vec<Transaction>, Error> {
        let description = self.description();
        let read = &seen.snapshot;
        let end = seen.end_of_log;
        if self.queue.passed() < end {
            flush_log(self.db, true).await?;
        }
        let mut later = Vec::new();
        let mut checked = Instant::now();
        loop {
            let next = self.queue.take();
            batch.extend(next.transactions);
            self.drop_loaded(&mut batch, read);
            later.extend(batch.extract_if(.., |transaction| !read.sees_streamed(transaction.xid)));
            if !description.doubts(&batch, read).is_subset(tables) {
                return Err(Error::schema_changed());
            }
            self.check_subtransactions(&batch, read).await?;
            batch.drain(..).try_for_each(&mut apply)?;
            if next.passed >= end {
                return Ok(later);
            }
            _ = timeout(FULL_CHECK, self.queue.ready(end)).await;
            if checked.elapsed() >= FULL_CHECK {
                description.round.check(self.db).await?;
                checked = Instant::now();
            }
        }
    }
}

fn size_of_tables(applied: &Applied, tables: &[&Table]) -> usize {
    let view = applied.rows.clone().into_view();
    let mut bytes = 0;
    for table in tables {
        for (key, value) in view.prefix(&table_prefix(&table.name.in_keys())) {
            bytes += size_of_row(key, value);
        }
    }
    bytes
}
