//! Merging memtables into the table of versions, a step with each commit.
//!
//! ```text
//!   small versions of a large store ─▶ active memtable ─ full ─▶ frozen memtable ─ in key order ─▶ table
//!   other versions, and all while both memtables are full ───────────────────────────────────────▶ table
//! ```
//!
//! Each version that is written pays for merging one, so the merge keeps pace with the active memtable.
//! Beside a large commit, a second thread merges for as long as the operations run.

use std::ops::{Bound, ControlFlow};
use std::time::{Duration, Instant};

use kvwatch_etcd::{Operation, StoreError};
use redb5::WriteTransaction;

use super::beside::beside;
use crate::error::catch;
use crate::store::data_file::DataFile;
use crate::store::tables::memtable::{Memtable, Memtables, Name};
use crate::store::tables::{VERSIONS, failed, is_final};

/// The most memory of a full memtable. A larger one has more versions for each page of the table.
///
/// This crate's tests use small limits, so that all of them run on memtables.
const MOST_BYTES: usize = if cfg!(test) { 8 << 10 } else { 96 << 20 };

/// The memory of a full memtable for each version in the table. It then has about a third as many.
const BYTES_PER_VERSION: usize = if cfg!(test) { 1024 } else { 96 };

/// The mean memory up to which versions are small. Few larger ones would share a page.
const SMALL_BYTES: usize = 768;

/// The most versions that writes wait for in one step.
const STEP_DEBT: isize = if cfg!(test) { 16 } else { 4096 };

/// The bytes of operations that take longer than starting a thread to merge beside them.
const PARALLEL_BYTES: usize = if cfg!(test) { 256 } else { 4096 };

/// How long a step of an urgent merge takes. Writes wait meanwhile.
const URGENT_TIME: Duration = Duration::from_millis(5);

/// The memory at which a memtable is full, beside a table with so many versions.
pub(crate) fn full_bytes(versions: u64) -> usize {
    let versions = usize::try_from(versions).unwrap_or(usize::MAX);
    MOST_BYTES.min(versions.saturating_mul(BYTES_PER_VERSION))
}

/// Whether the versions of a commit in a large store go to the active memtable, which is `full` at so many bytes.
pub(crate) fn should_defer(new: &Memtable, memtables: &Memtables, full: usize) -> bool {
    let active = memtables.active.as_ref().map_or(0, |active| active.bytes());
    new.bytes() < new.len() * SMALL_BYTES && new.bytes() <= full / 4 && active < full
}

/// The progress of merging.
#[derive(Clone, Debug, Default)]
pub(crate) struct Merge {
    /// The last version of the frozen memtable that is merged.
    last: Option<Name>,
    is_done: bool,
    /// The versions that were written less those that were merged, since the memtable was frozen.
    debt: isize,
    /// The versions that the last step has merged.
    pub(crate) merged: usize,
    /// The memory at which the active memtable is full. Unknown before the first commit.
    pub(crate) full_bytes: Option<usize>,
    /// A compaction or a shutdown needs the merge, which then runs without writes and freezes a partial memtable.
    pub(crate) is_urgent: bool,
    /// The file is being copied. A merge would grow it, because the copy keeps the replaced pages in use. Once the
    /// active memtable is full, writes slow down, so that the copy can catch up. An urgent merge runs anyway.
    pub(crate) is_paused: bool,
    /// The table is damaged. The memtables stay as they are.
    pub(crate) has_failed: bool,
}

impl Merge {
    /// Counts the versions of a commit.
    pub(crate) fn add_debt(&mut self, versions: usize) {
        self.debt += versions.cast_signed();
    }

    /// Whether [`rotate`](Self::rotate) has work to do.
    pub(crate) fn needs_rotation(&self, memtables: &Memtables) -> bool {
        let is_full =
            |active: &Memtable| self.full_bytes.is_some_and(|full| active.bytes() >= full);
        match (&memtables.frozen, &memtables.active) {
            (Some(_), _) => self.is_done,
            (None, Some(active)) => self.is_urgent || (!self.is_paused && is_full(active)),
            (None, None) => false,
        }
    }

    /// Releases the frozen memtable if it is merged, or else freezes the active one.
    pub(crate) fn rotate(&mut self, file: &DataFile) -> Result<(), StoreError> {
        if self.is_done {
            file.release_frozen()?;
        } else {
            file.freeze()?;
        }
        (self.last, self.is_done, self.debt) = (None, false, 0);
        Ok(())
    }

    /// Runs `work` together with a step of at most `most` versions, in `transaction`. `work` runs `operations`,
    /// and must not open the table of versions. Returns the progress too, if there is any, which counts once the
    /// transaction is committed.
    ///
    /// # Errors
    /// That of `work` or of the merge, which [has failed](Self::has_failed) if the file is still usable.
    pub(crate) fn step_beside<T>(
        &mut self,
        (file, transaction): (&DataFile, &WriteTransaction),
        most: impl FnOnce() -> usize,
        operations: &[Operation],
        work: impl FnOnce() -> Result<T, StoreError>,
    ) -> Result<(T, Option<Self>), StoreError> {
        let frozen = file.memtables().frozen;
        let is_due = !self.is_done && !self.has_failed && (self.is_urgent || !self.is_paused);
        let Some(frozen) = frozen.filter(|_| is_due) else {
            return Ok((work()?, None));
        };
        let (next, start) = (self.clone(), Instant::now());
        let (is_urgent, most) = (self.is_urgent, most());
        let step = |is_working: &dyn Fn() -> bool| {
            let has_time = || is_working() || (is_urgent && start.elapsed() < URGENT_TIME);
            catch(|| next.step(&frozen, transaction, most, has_time))
        };
        if operations.iter().map(Operation::size).sum::<usize>() >= PARALLEL_BYTES {
            let (done, next) = beside("merge", step, work)?;
            Ok((done, next.transpose().map_err(|error| self.fail(error))?))
        } else {
            let next = step(&|| false).map_err(|error| self.fail(error))?;
            Ok((work()?, Some(next)))
        }
    }

    /// Merges until it has paid its debt and `has_time` is false: at least one version, and otherwise up to `most`.
    fn step(
        mut self,
        frozen: &Memtable,
        transaction: &WriteTransaction,
        most: usize,
        has_time: impl Fn() -> bool,
    ) -> Result<Self, StoreError> {
        let mut table = transaction.open_table(VERSIONS).map_err(failed)?;
        let last = self.last.take();
        self.merged = 0;
        let paid = (self.debt - STEP_DEBT).max(0);
        let start = last.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let ended = frozen.visit(start, |name, value| {
            if let Err(error) = table.insert((&name.0[..], name.1), &value[..]) {
                return ControlFlow::Break(Err(failed(error)));
            }
            self.debt -= 1;
            self.merged += 1;
            if self.merged < most && (self.debt > paid || has_time()) {
                return ControlFlow::Continue(());
            }
            ControlFlow::Break(Ok(name.clone()))
        });
        self.last = ended.break_value().transpose()?;
        self.is_done = self.last.is_none();
        Ok(self)
    }

    fn fail(&mut self, error: StoreError) -> StoreError {
        self.has_failed = !is_final(&error);
        error
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use redb5::backends::InMemoryBackend;

    use super::*;

    #[test]
    fn a_step_pays_a_bounded_debt() {
        let file = DataFile::open(InMemoryBackend::new(), false).unwrap();
        let frozen = Memtable::default();
        for revision in 0..100 {
            frozen.insert((b"key", revision), Bytes::new());
        }
        let merged = |debt, most, has_time| {
            let mut merge = Merge::default();
            merge.add_debt(debt);
            let next = merge.step(&frozen, &file.begin_write().unwrap(), most, || has_time);
            next.unwrap().merged
        };
        assert_eq!(merged(5, 64, false), 5);
        assert_eq!(merged(300_000, 64, false).cast_signed(), STEP_DEBT);
        assert_eq!(merged(0, 64, true), 64);
    }
}
