//! Reading some tables again, while the stream brings the others to the snapshot of that read.
//!
//! Both go out as one difference, so no row overtakes a change that a migration has hidden.
//!
//! A backfill can make the stream's backlog far larger than the tables. A new slot skips the backlog, but needs a read
//! of all tables. The server cannot tell the size of a backlog, so the follower takes a new slot once the backlog has cost
//! as many bytes as that would add. It then pays at most twice the cheaper way.

use std::collections::BTreeSet;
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

/// The progress of one reload.
pub(super) struct Reload {
    /// The transactions that have arrived, and are not applied.
    pub(super) pending: Vec<Transaction>,
    pub(super) others: OtherTables,
    backlog: Backlog,
}

impl Reload {
    pub(super) fn new(published: Applied, pending: Vec<Transaction>) -> Self {
        Self {
            pending,
            others: OtherTables {
                chosen: TableSet::new(),
                chosen_bytes: 0,
                applied: published,
                written_keys: BTreeSet::new(),
            },
            backlog: Backlog::default(),
        }
    }
}

impl Streaming<'_> {
    /// Publishes a read of the chosen tables, and returns the transactions that it has not seen.
    pub(super) async fn read_chosen(
        &mut self,
        mut reload: Reload,
    ) -> Result<Vec<Transaction>, Error> {
        let round = &self.description().round;
        let Reload {
            others, backlog, ..
        } = &mut reload;
        let limit = self.plan.limit(false).saturating_sub(others.applied.bytes);
        let mut reader = Reader::new(self.db, round, self.state, limit);
        reader.tables = others
            .chosen
            .iter()
            .map(|nth| &round.tables[*nth])
            .collect();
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
        if !self.catch_up(&seen, &mut reload).await? {
            return Err(Error::schema_changed());
        }
        let read = reload.others.into_read(changed, &self.state.applied().rows);
        self.state.replace(read, &round.tables, None)?;
        self.state.prove(Proof::Fresh(noted, FULL_CHECK));
        Ok(reload.pending)
    }

    /// Applies each transaction that is `seen`. Returns `false` if another migration interrupts that.
    pub(super) async fn catch_up(
        &mut self,
        seen: &Seen,
        reload: &mut Reload,
    ) -> Result<bool, Error> {
        let Reload {
            pending,
            others,
            backlog,
        } = reload;
        let description = self.description();
        let tables = &description.round.tables;
        let read = &seen.snapshot;
        let end = seen.end_of_log;
        if self.queue.passed() < end {
            flush_log(self.db, true).await?;
        }
        let is_seen = |transaction: &Transaction| read.sees_streamed(transaction.xid);
        let mut checked = Instant::now();
        loop {
            let next = self.queue.take();
            backlog.churn_bytes += next.churn_bytes;
            pending.extend(next.transactions);
            self.drop_loaded(pending, read);
            let doubts = description.doubts(
                pending.iter().filter(|transaction| is_seen(transaction)),
                read,
            );
            if !doubts.is_subset(&others.chosen) {
                return Ok(false);
            }
            let batch = Vec::from_iter(pending.extract_if(.., |transaction| is_seen(transaction)));
            self.check_subtransactions(&batch, read).await?;
            for transaction in batch {
                others.apply(transaction, tables, self.plan.limit(false))?;
            }
            if next.passed >= end {
                return Ok(true);
            }
            if backlog.exceeds_reload(others, tables) && backlog.allows_new_slot(self.db).await? {
                return Err(Error::reloading(
                    "the changes after a migration are larger than the tables",
                ));
            }
            _ = timeout(FULL_CHECK, self.queue.ready(end)).await;
            if checked.elapsed() >= FULL_CHECK {
                if !description.round.passes_check(self.db).await? {
                    return Ok(false);
                }
                checked = Instant::now();
            }
        }
    }
}

/// The tables that are not read, with the transactions so far applied.
pub(super) struct OtherTables {
    /// The tables that are read.
    chosen: TableSet,
    /// Their size, once they were read.
    chosen_bytes: usize,
    /// It keeps the old rows of the chosen tables, but does not count them.
    applied: Applied,
    written_keys: BTreeSet<Bytes>,
}

impl OtherTables {
    /// Chooses more of `all` tables for the read.
    pub(super) fn exclude(&mut self, tables: &TableSet, all: &[Table]) {
        let view = self.applied.rows.clone().into_view();
        for nth in tables.difference(&self.chosen) {
            let prefix = prefix(&all[*nth]);
            for (key, value) in view.prefix(&prefix) {
                self.applied.bytes -= size_of_row(key, value);
            }
            self.written_keys.retain(|key| !key.starts_with(&prefix));
        }
        self.chosen.extend(tables);
    }

    /// `limit` is the one for all tables.
    fn apply(
        &mut self,
        mut transaction: Transaction,
        all: &[Table],
        limit: usize,
    ) -> Result<(), Error> {
        transaction
            .writes
            .retain(|write| !self.chosen.contains(&write.table));
        self.applied
            .push(transaction, all, limit.saturating_sub(self.chosen_bytes))?;
        for (_, changes) in self.applied.revisions.drain(..) {
            self.written_keys
                .extend(changes.iter().map(|change| change.key().clone()));
        }
        Ok(())
    }

    /// Estimates the traffic of reading them. It visits each row.
    fn transfer_size(&self, all: &[Table]) -> usize {
        let view = self.applied.rows.clone().into_view();
        let others = (0..all.len()).filter(|nth| !self.chosen.contains(nth));
        let counts = others.map(|nth| (&all[nth], view.prefix(&prefix(&all[nth])).count()));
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

/// The stream's [churn](crate::follow::traffic) during one reload, beside the bytes that a new slot would add.
#[derive(Default)]
struct Backlog {
    churn_bytes: usize,
    /// Zero until the chosen tables were read, because both ways need that read.
    cost_of_chosen: usize,
    cost_of_others: Option<usize>,
    /// The open transactions at the last check.
    writers: Option<Writers>,
    /// Whether all of them had begun since the check before it.
    are_writers_new: bool,
}

impl Backlog {
    fn exceeds_reload(&mut self, others: &OtherTables, all: &[Table]) -> bool {
        // Traffic that fits into the queue is no backlog, however small the tables are.
        if self.churn_bytes < QUEUE_BYTES {
            return false;
        }
        let cost_of_others = *self
            .cost_of_others
            .get_or_insert_with(|| others.transfer_size(all));
        self.churn_bytes > self.cost_of_chosen + cost_of_others
    }

    /// Whether the server has no open writers, or only short ones. A new slot would wait for a long one.
    async fn allows_new_slot(&mut self, db: &mut Connection) -> Result<bool, Error> {
        let now = Writers::now(db).await?;
        if now.oldest().is_none() {
            return Ok(true);
        }
        let have_ended = self
            .writers
            .as_ref()
            .is_some_and(|last| !last.overlaps(&now));
        // Long transactions end too, and the next one may have begun already.
        let were_short = self.are_writers_new && have_ended;
        self.are_writers_new = have_ended;
        self.writers = Some(now);
        Ok(were_short)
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
