//! The bytes that a store has in use.
//!
//! redb knows them only after reading every page. So they are measured once for each data file, and the rows are
//! counted from then on.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use kvwatch_etcd::StoreError;
use parking_lot::Mutex;
use redb::{ReadableTableMetadata, TableHandle};

use super::data_file::DataFile;
use super::tables::{CHECKSUM, LOG, VERSIONS, failed};
use crate::error::run_blocking;

/// A revision in a key.
const REVISION_BYTES: u64 = 8;

/// A position in a transaction.
const POSITION_BYTES: u64 = 4;

/// The bytes of a version's row: `value` has the record and its checksum.
pub(crate) fn record_bytes(key: usize, value: usize) -> u64 {
    key as u64 + REVISION_BYTES + value as u64
}

/// The bytes of a row in the log of revisions.
pub(crate) fn log_bytes(key: usize) -> u64 {
    REVISION_BYTES + POSITION_BYTES + key as u64
}

/// The bytes of both rows that a change adds.
pub(crate) fn version_bytes(key: usize, record: usize) -> u64 {
    record_bytes(key, record + CHECKSUM) + log_bytes(key)
}

/// The bytes in use.
#[derive(Debug, Default)]
pub(crate) struct Used {
    last: Mutex<Option<Measurement>>,
    /// Held by the task that makes the first measurement.
    measuring: tokio::sync::Mutex<()>,
    is_requested: AtomicBool,
    /// The bytes that were added less those that were removed since the start; it wraps.
    changed: AtomicU64,
}

#[derive(Clone, Copy, Debug, Default)]
struct Measurement {
    /// The bytes of the versions and the log.
    rows: u64,
    /// The other bytes of all pages in use.
    overhead: u64,
    /// [`Used::changed`] at that time.
    changed: u64,
}

impl Used {
    /// Counts the rows of a commit.
    pub(crate) fn change(&self, added: u64, removed: u64) {
        let change = added.wrapping_sub(removed);
        self.changed.fetch_add(change, Ordering::Relaxed);
    }

    /// Reads the whole file, and counts on from there.
    pub(crate) fn measure(&self, database: &DataFile) -> Result<(), StoreError> {
        let mut measured = Measurement {
            changed: self.changed.load(Ordering::Relaxed),
            ..Measurement::default()
        };
        let transaction = database.begin_read()?;
        for table in transaction.list_tables().map_err(failed)? {
            let has_rows = [VERSIONS.name(), LOG.name()].contains(&table.name());
            let table = transaction.open_untyped_table(table).map_err(failed)?;
            let stats = table.stats().map_err(failed)?;
            measured.overhead += stats.metadata_bytes() + stats.fragmented_bytes();
            if has_rows {
                measured.rows += stats.stored_bytes();
            } else {
                measured.overhead += stats.stored_bytes();
            }
        }
        *self.last.lock() = Some(measured);
        Ok(())
    }

    /// The bytes of the versions and the log. Measures them if they are unknown.
    pub(crate) async fn rows(self: Arc<Self>, database: Arc<DataFile>) -> Result<u64, StoreError> {
        let _measuring = self.measuring.lock().await;
        if self.last.lock().is_none() {
            let used = Arc::clone(&self);
            run_blocking(move || used.measure(&database)).await?;
        }
        Ok(self.rows_since(self.last.lock().unwrap_or_default()))
    }

    /// Starts a measurement in the background, once. Does nothing outside of a runtime.
    pub(crate) fn request(self: &Arc<Self>, database: Arc<DataFile>) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current()
            && !self.is_requested.swap(true, Ordering::Relaxed)
        {
            runtime.spawn(Arc::clone(self).rows(database));
        }
    }

    /// An estimate of the bytes of the pages in use, if they were measured. It is at least [`rows`](Self::rows).
    ///
    /// The overhead shrinks with the rows, and does not grow with them: the measurement may be of a few rows.
    pub(crate) fn pages(&self) -> Option<u64> {
        let last = (*self.last.lock())?;
        let rows = self.rows_since(last);
        let overhead = if rows < last.rows {
            (u128::from(last.overhead) * u128::from(rows) / u128::from(last.rows)) as u64
        } else {
            last.overhead
        };
        Some(rows + overhead)
    }

    fn rows_since(&self, last: Measurement) -> u64 {
        let changed = self.changed.load(Ordering::Relaxed);
        // A commit during the measurement may count twice or not at all.
        let change = changed.wrapping_sub(last.changed).cast_signed();
        last.rows.saturating_add_signed(change)
    }
}
