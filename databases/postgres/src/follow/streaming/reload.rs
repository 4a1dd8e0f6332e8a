//! Reading some tables again, while the stream brings the others to the snapshot of that read.
//!
//! Both go out as one difference, so no row overtakes a change that a migration has hidden.
//!
//! A backfill can make the stream's backlog far larger than the tables. A new slot skips the backlog, but needs a read
//! of all tables. The server cannot tell the size of a backlog, so the follower takes a new slot once the backlog has cost
//! as many bytes as that would add. It then pays at most twice the cheaper way.

use std::collections::BTreeSet;
use std::mem;
use std::time::Instant;

use bytes::Bytes;
use kvwatch::mirror::Snapshot;
use kvwatch::source::Freshness;
use kvwatch_rows::encoding::table_prefix;
use tokio::time::timeout;

use super::{FULL_CHECK, Streaming};
use crate::catalog::table::Table;
use crate::connection::wire::Connection;
use crate::error::Error;
use crate::follow::apply::{Applied, ROW_OVERHEAD, size_of_row};
use crate::follow::description::TableSet;
use crate::follow::read::{Reader, Seen};
use crate::follow::receiver::QUEUE_BYTES;
use crate::follow::slot::flush_log;
use crate::follow::state::{Content, Proof, Read};
use crate::follow::transaction::Transaction;
use crate::follow::writers::Writers;

impl Streaming<'_> {
    /// Publishes a read of some tables, and returns the transactions that it has not seen.
    pub(super) async fn reload(
        &mut self,
        chosen: &TableSet,
        transactions: Vec<Transaction>,
    ) -> Result<Vec<Transaction>, Error> {
        let round = &self.description().round;
        let mut others = OtherTables::new(self.state.applied(), &round.tables, chosen);
        let mut backlog = Backlog::default();
        // The backlog comes first. A new slot would waste the read, and the transactions would share the memory with it.
        let committed = Seen::now(self.db).await?;
        let later = self
            .catch_up(&committed, transactions, &mut others, &mut backlog)
            .await?;

        let limit = self.plan.limit(false).saturating_sub(others.applied.bytes);
        let mut reader = Reader::new(self.db, round, self.state, limit);
        reader.tables = chosen.iter().map(|nth| &round.tables[*nth]).collect();
        reader.measure().await?;
        let noted = Freshness::now();
        let (Read { content, bytes }, seen) = reader.rows().await?;
        let Content::Difference(changed) = content else {
            unreachable!("a stream has published rows");
        };
        backlog.cost_of_chosen = transfer_size(bytes, reader.tables.into_iter().zip(reader.counts));
        // A table that was rewritten after the snapshot has looked empty.
        round.check(self.db).await?;
        others.chosen_bytes = bytes;
        let later = self
            .catch_up(&seen, later, &mut others, &mut backlog)
            .await?;

        let read = others.into_read(changed, &self.state.applied().rows);
        self.state.replace(read, &round.tables, None)?;
        self.state.prove(Proof::Fresh(noted, FULL_CHECK));
        Ok(later)
    }

    /// Applies each transaction that is `seen`, starting with those of `batch`. Returns the others that have arrived.
    async fn catch_up(
        &mut self,
        seen: &Seen,
        mut batch: Vec<Transaction>,
        others: &mut OtherTables<'_>,
        backlog: &mut Backlog,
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
            if !description.doubts(&batch, read).is_subset(others.chosen) {
                return Err(Error::schema_changed());
            }
            self.check_subtransactions(&batch, read).await?;
            backlog.count(next.received, &batch);
            for transaction in batch.drain(..) {
                others.apply(transaction, self.plan.limit(false))?;
            }
            if next.passed >= end {
                return Ok(later);
            }
            if backlog.exceeds_reload(others) && backlog.allows_new_slot(self.db).await? {
                return Err(Error::reloading(
                    "the changes after a migration are larger than the tables",
                ));
            }
            _ = timeout(FULL_CHECK, self.queue.ready(end)).await;
            if checked.elapsed() >= FULL_CHECK {
                description.round.check(self.db).await?;
                checked = Instant::now();
            }
        }
    }
}

/// The tables that are not read, with the transactions so far applied.
struct OtherTables<'a> {
    all: &'a [Table],
    /// The tables that are read.
    chosen: &'a TableSet,
    /// Their size, once they were read.
    chosen_bytes: usize,
    /// It keeps the old rows of the chosen tables, but does not count them.
    applied: Applied,
    written_keys: BTreeSet<Bytes>,
}

impl<'a> OtherTables<'a> {
    fn new(mut applied: Applied, all: &'a [Table], chosen: &'a TableSet) -> Self {
        let view = applied.rows.clone().into_view();
        for nth in chosen {
            for (key, value) in view.prefix(&prefix(&all[*nth])) {
                applied.bytes -= size_of_row(key, value);
            }
        }
        Self {
            all,
            chosen,
            chosen_bytes: 0,
            applied,
            written_keys: BTreeSet::new(),
        }
    }

    /// `limit` is the one for all tables.
    fn apply(&mut self, mut transaction: Transaction, limit: usize) -> Result<(), Error> {
        transaction
            .writes
            .retain(|write| !self.chosen.contains(&write.table));
        self.applied.push(
            transaction,
            self.all,
            limit.saturating_sub(self.chosen_bytes),
        )?;
        for (_, changes) in self.applied.revisions.drain(..) {
            self.written_keys
                .extend(changes.iter().map(|change| change.key().clone()));
        }
        Ok(())
    }

    /// Estimates the traffic of reading them. It visits each row.
    fn transfer_size(&self) -> usize {
        let view = self.applied.rows.clone().into_view();
        let tables = self
            .all
            .iter()
            .enumerate()
            .filter(|(nth, _)| !self.chosen.contains(nth));
        let counts = tables.map(|(_, table)| (table, view.prefix(&prefix(table)).count()));
        transfer_size(self.applied.bytes, counts)
    }

    /// Adds their difference from the `published` rows to that of the chosen tables.
    fn into_read(self, mut changed: Vec<(Bytes, Option<Bytes>)>, published: &Snapshot) -> Read {
        for key in self.written_keys {
            let value = self.applied.rows.get(&key);
            if value != published.get(&key) {
                changed.push((key, value.cloned()));
            }
        }
        changed.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        Read {
            content: Content::Difference(changed),
            bytes: self.applied.bytes + self.chosen_bytes,
        }
    }
}

/// The stream's traffic during one reload, beside the traffic that a new slot would add. All sizes are in bytes.
#[derive(Default)]
struct Backlog {
    received: usize,
    /// The newest refill of a truncated table. It belongs to the migration, and counts only once another one follows.
    refill: usize,
    /// Zero until the chosen tables were read, because both ways need that read.
    cost_of_chosen: usize,
    cost_of_others: Option<usize>,
    /// The transactions that have been open since the backlog exceeded a reload.
    writers: Option<Writers>,
}

impl Backlog {
    fn count(&mut self, received: usize, transactions: &[Transaction]) {
        self.received += received;
        for transaction in transactions {
            if transaction.refill_bytes > 0 {
                self.received += mem::replace(&mut self.refill, transaction.refill_bytes);
            }
        }
    }

    fn exceeds_reload(&mut self, others: &OtherTables<'_>) -> bool {
        // Traffic that fits into the queue is no backlog, however small the tables are.
        if self.received < QUEUE_BYTES {
            return false;
        }
        let cost_of_others = *self
            .cost_of_others
            .get_or_insert_with(|| others.transfer_size());
        self.received > self.cost_of_chosen + cost_of_others
    }

    /// A new slot would wait for a long transaction, while this one makes progress.
    async fn allows_new_slot(&mut self, db: &mut Connection) -> Result<bool, Error> {
        let writers = match &mut self.writers {
            Some(writers) => {
                writers.refresh(db).await?;
                writers
            }
            None => self.writers.insert(Writers::now(db).await?),
        };
        Ok(writers.oldest().is_none())
    }
}

fn prefix(table: &Table) -> Vec<u8> {
    table_prefix(&table.name.in_keys())
}

/// Estimates the traffic of reading rows that count as `bytes` in memory, from their number in each table.
fn transfer_size<'a>(mut bytes: usize, counts: impl Iterator<Item = (&'a Table, usize)>) -> usize {
    for (table, count) in counts {
        let names: usize = table.columns.iter().map(|column| column.name.len()).sum();
        bytes = bytes.saturating_sub(count * (ROW_OVERHEAD + names));
    }
    bytes
}
