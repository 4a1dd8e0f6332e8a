//! Bringing the data file up to date, so that the journal can start over.

use std::ops::RangeInclusive;

use kvwatch_etcd::StoreError;

use crate::error::catch;
use crate::store::data_file::DataFile;
use crate::store::disk::space::rows_that_fit;
use crate::store::disk::{DATA, Disk, JOURNAL};
use crate::store::journal::Journal;
use crate::store::tables::{COMMIT, IN_USE, STATE, failed, number};

/// The rows that merging and cleaning write between two checkpoints, depending on the free space.
const ROWS: RangeInclusive<usize> = 64..=64 * 1024;

/// A compaction or a shutdown writes one row per 16 pages of the file between checkpoints, but at least
/// [`FRUGAL_ROWS`].
const FILE_BYTES_PER_ROW: u64 = 64 * 1024;
const FRUGAL_ROWS: usize = 1024;

/// What merging and cleaning have done since the last checkpoint. They do not fill the journal, and redb reuses
/// the pages that they replace only after a checkpoint.
#[derive(Debug, Default)]
pub(crate) struct Unreleased {
    /// The rows that were written, each of which may have replaced a page.
    pub(crate) rows: usize,
    /// The bytes of the rows that were removed.
    pub(crate) removed: u64,
}

impl Unreleased {
    /// The rows that may still be written before the next checkpoint. With `is_frugal`, they make the file grow
    /// by a small part of it, because a compaction or a shutdown should not push a store over its quota.
    pub(crate) fn rows_left(&self, disk: &dyn Disk, is_frugal: bool) -> usize {
        let mut rows = rows_that_fit(disk).clamp(*ROWS.start(), *ROWS.end());
        if is_frugal {
            let share = usize::try_from(disk.length(DATA) / FILE_BYTES_PER_ROW).unwrap_or(rows);
            rows = rows.min(share.max(FRUGAL_ROWS));
        }
        rows.saturating_sub(self.rows)
    }

    pub(crate) fn is_full(&self, disk: &dyn Disk, is_frugal: bool) -> bool {
        self.rows >= *ROWS.start() && self.rows_left(disk, is_frugal) == 0
    }
}

/// Makes every commit durable that redb keeps in memory, and starts the journal over.
///
/// The store is marked as in use after the journal has its marks. So marks that are missing later are
/// always a loss.
///
/// # Errors
/// The name of the file too that cannot be written.
pub(crate) fn checkpoint(
    database: &DataFile,
    journal: &mut Journal,
) -> Result<(), (&'static str, StoreError)> {
    let of_data = |error| (DATA, error);
    let last = catch(|| {
        let transaction = database.begin_read()?;
        let last = number(&transaction.open_table(STATE).map_err(failed)?, COMMIT)?;
        write(database, COMMIT, last)?;
        Ok(last)
    });
    let restarted = journal.restart(last.map_err(of_data)?);
    restarted.map_err(|error| (JOURNAL, StoreError::failed(error)))?;
    catch(|| write(database, IN_USE, 1)).map_err(of_data)
}

/// Makes every commit durable before the store is closed. It can then do without its journal.
pub(crate) fn close(database: &DataFile) -> Result<(), StoreError> {
    write(database, IN_USE, 0)
}

/// Writes a number of the state in a durable commit. redb may skip a commit that writes nothing.
fn write(database: &DataFile, name: &str, value: u64) -> Result<(), StoreError> {
    let transaction = database.begin_durable()?;
    let mut state = transaction.open_table(STATE).map_err(failed)?;
    state.insert(name, value).map_err(failed)?;
    drop(state);
    transaction.commit().map_err(failed)
}
