//! Positions in a redb database.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use ::redb::{
    Database, Error, ReadableDatabase, ReadableTable, TableDefinition, TableError, WriteTransaction,
};

use super::Positions;
use crate::Bookmark;

/// The epoch and the revision of each name.
const POSITIONS: TableDefinition<&str, (u64, u64)> = TableDefinition::new("kvwatch_positions");
/// The acknowledged part of the transaction after each position.
const PARTIALS: TableDefinition<&str, &str> = TableDefinition::new("kvwatch_partial_positions");

/// Keeps positions in the tables `kvwatch_positions` and `kvwatch_partial_positions` of a redb database.
/// Requires the `redb` feature.
///
/// redb allows one write transaction at a time. [`ack`](super::Subscription::ack) begins one, and so do
/// [`open`](super::Subscription::open) and [`begin`](super::Subscription::begin) for a new name.
/// **These calls deadlock if the same thread has a write transaction open on this database.** In that
/// case, use [`store_in`](Self::store_in) instead of `ack`, and open subscriptions before the
/// transaction.
///
/// # After an I/O error
///
/// If the disk fails during a commit, the database and the disk may differ. Every later call on this
/// handle and its clones then fails with [`Error::PreviousIo`], including reads. Close the database,
/// and [drop its cached
/// pages](https://github.com/kvwatch/kvwatch/blob/main/docs/library/replay.md#after-an-io-error) before you
/// reopen it. Events whose position was lost are delivered again.
#[derive(Clone)]
pub struct RedbPositions {
    database: Arc<Database>,
    /// Whether an access to the disk has failed.
    has_failed: Arc<AtomicBool>,
}

impl RedbPositions {
    /// Keeps positions in this database.
    #[must_use]
    pub fn new(database: Arc<Database>) -> Self {
        Self {
            database,
            has_failed: Arc::default(),
        }
    }

    /// Runs an access to the database, unless an earlier one has met an I/O error: redb would still answer
    /// reads from its memory.
    fn access<T>(&self, access: impl FnOnce(&Database) -> Result<T, Error>) -> Result<T, Error> {
        if self.has_failed.load(Relaxed) {
            return Err(Error::PreviousIo);
        }
        access(&self.database).inspect_err(|error| {
            if let Error::Io(_) | Error::Backend(_) | Error::PreviousIo = error {
                self.has_failed.store(true, Relaxed);
            }
        })
    }

    /// Stores a position in your transaction, together with the effects of the events up to it, so that
    /// each event takes effect exactly once. Pass the [`bookmark`](crate::Watcher::bookmark) of the
    /// subscription's watcher. This call replaces [`ack`](super::Subscription::ack).
    ///
    /// Receive whole transactions with [`recv_batch`](crate::Watcher::recv_batch), and commit once per
    /// batch. In the middle of a transaction the bookmark is still before it, so after a crash the
    /// received part would take effect again.
    ///
    /// ```
    /// use kvwatch::subscription::{RedbPositions, Subscription};
    /// use kvwatch::{Builder, Change, Selector, WatchOptions};
    /// use redb::backends::InMemoryBackend;
    /// use redb::{Database, ReadableTable, TableDefinition};
    /// use std::sync::Arc;
    ///
    /// const TOTAL: TableDefinition<&str, u64> = TableDefinition::new("total");
    /// let database = Database::builder().create_with_backend(InMemoryBackend::new())?;
    /// let database = Arc::new(database);
    /// let positions = RedbPositions::new(Arc::clone(&database));
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let options = WatchOptions::new();
    /// let mut orders = Subscription::open(&hub, "sums", Selector::all(), options, positions)?;
    ///
    /// publisher.publish_transaction([Change::put("order/1", "30"), Change::put("order/2", "40")])?;
    /// let mut sum = 0;
    /// for order in &orders.get_mut().recv_batch()? {
    ///     sum += str::from_utf8(order.value().unwrap())?.parse::<u64>()?;
    /// }
    /// let position = orders.get_ref().bookmark();
    /// let transaction = database.begin_write()?;
    /// {
    ///     let mut total = transaction.open_table(TOTAL)?;
    ///     let before = total.get("orders")?.map_or(0, |total| total.value());
    ///     total.insert("orders", before + sum)?;
    /// }
    /// RedbPositions::store_in(&transaction, "sums", position)?;
    /// transaction.commit()?;
    /// orders.set_acknowledged(position);
    /// # assert_eq!(sum, 70);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// If the table cannot be written.
    pub fn store_in(
        transaction: &WriteTransaction,
        name: &str,
        position: Bookmark,
    ) -> Result<(), Error> {
        let mut positions = transaction.open_table(POSITIONS)?;
        positions.insert(name, (position.epoch, position.revision))?;
        transaction.open_table(PARTIALS)?.remove(name)?;
        Ok(())
    }
}

impl Positions for RedbPositions {
    type Error = Error;

    fn load(&mut self, name: &str) -> Result<Option<Bookmark>, Error> {
        self.access(|database| {
            let positions = match database.begin_read()?.open_table(POSITIONS) {
                Ok(positions) => positions,
                Err(TableError::TableDoesNotExist(_)) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            let position = positions.get(name)?;
            Ok(position.map(|position| {
                let (epoch, revision) = position.value();
                Bookmark { epoch, revision }
            }))
        })
    }

    fn store(&mut self, name: &str, position: Bookmark) -> Result<(), Error> {
        self.access(|database| {
            let transaction = database.begin_write()?;
            Self::store_in(&transaction, name, position)?;
            transaction.commit()?;
            Ok(())
        })
    }

    fn store_partial(&mut self, name: &str, partial: &str) -> Result<(), Error> {
        self.access(|database| {
            let transaction = database.begin_write()?;
            transaction.open_table(PARTIALS)?.insert(name, partial)?;
            transaction.commit()?;
            Ok(())
        })
    }

    fn load_partial(&mut self, name: &str) -> Result<Option<String>, Error> {
        self.access(|database| {
            let partials = match database.begin_read()?.open_table(PARTIALS) {
                Ok(partials) => partials,
                Err(TableError::TableDoesNotExist(_)) => return Ok(None),
                Err(error) => return Err(error.into()),
            };
            let partial = partials.get(name)?;
            Ok(partial.map(|partial| partial.value().to_owned()))
        })
    }
}

impl fmt::Debug for RedbPositions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedbPositions").finish_non_exhaustive()
    }
}
