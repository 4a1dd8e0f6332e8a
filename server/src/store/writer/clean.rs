//! Removes what compactions made unreadable: versions that no readable revision shows, and the
//! log of revisions at which no watch can start.
//!
//! The log names the keys that changed up to the compaction. Of each key, every version older than
//! the newest one by then is removed, and that one too if it is a delete. The compacted revision's
//! own changes stay, because a watch may start there.
//!
//! The log is taken in batches. A batch is read, its keys are cleaned in key order, so that they share pages, and
//! then its rows leave the log. Any part of that can be repeated.
//!
//! Each step is a short transaction of its own, so that it and the operations of clients cannot fail each other.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::{Duration, Instant};

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb::{ReadableTable, Table, WriteTransaction};
use smallvec::SmallVec;

use crate::error::catch;
use crate::store::tables::versions::VersionTable;
use crate::store::tables::{
    CLEANED, LOG, POSITIONS, STATE, VERSIONS, VersionKey, failed, verified,
};
use crate::store::used::{log_bytes, record_bytes};

/// How long a step takes, unless it has more [work](Limits::work) to do. Writes wait meanwhile.
const STEP_TIME: Duration = Duration::from_millis(5);

/// How many rows are removed between two looks at the clock.
const ROWS: usize = 64;

/// The memory of a batch.
const BATCH_BYTES: usize = if cfg!(test) { 8 << 10 } else { 24 << 20 };

/// The memory of a row in a batch, besides its key.
const ROW_BYTES: usize = 80;

/// The most work for one version: reading its row of the log, cleaning its key, and removing both rows.
pub(crate) const WORK_PER_VERSION: usize = 4;

/// A key and a revision. A search compares short keys without following a pointer.
type Name = (SmallVec<[u8; 24]>, Revision);

/// A revision, and a position in its transaction.
type Position = (Revision, u32);

/// The tables that a compaction leaves rows in.
struct Tables<'t> {
    versions: Table<'t, VersionKey, &'static [u8]>,
    log: Table<'t, Position, &'static [u8]>,
    /// The positions that the log has lost.
    positions: Table<'t, VersionKey, u32>,
}

impl<'t> Tables<'t> {
    fn open(transaction: &'t WriteTransaction) -> Result<Self, StoreError> {
        Ok(Self {
            versions: transaction.open_table(VERSIONS).map_err(failed)?,
            log: transaction.open_table(LOG).map_err(failed)?,
            positions: transaction.open_table(POSITIONS).map_err(failed)?,
        })
    }
}

/// When a step ends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// The work that it must do, however long that takes.
    pub(crate) work: usize,
    /// The most keys that it may clean, whatever work is left.
    pub(crate) keys: usize,
}

/// What a step has done.
#[derive(Debug, Default)]
pub(crate) struct Step {
    /// The bytes of the rows that it has removed.
    pub(crate) removed: u64,
    /// The keys that it has cleaned.
    pub(crate) keys: usize,
    /// The rows that it has read, checked or removed.
    pub(crate) work: usize,
    /// The revision up to which compactions are complete, if the step has reached one.
    pub(crate) cleaned: Option<Revision>,
}

/// How far the cleaning of a compaction is.
#[derive(Debug, Default)]
pub(crate) struct Cleaning {
    /// The compaction that the batch belongs to.
    compacted: Revision,
    /// The first row of the log after the batch.
    next: Position,
    /// The versions of the batch whose keys are not clean yet, with their positions.
    batch: BTreeSet<(Name, u32)>,
    stage: Stage,
    step: Step,
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    BetweenBatches,
    /// The batch takes so many bytes.
    Reading(usize),
    CleaningKeys,
    TrimmingLog,
}

impl Cleaning {
    /// Runs a step towards the revision `compacted`. After an error, the cleaning must start over.
    pub(crate) fn step(
        &mut self,
        transaction: &WriteTransaction,
        compacted: Revision,
        limits: Limits,
    ) -> Result<Step, StoreError> {
        let deadline = Instant::now() + STEP_TIME;
        let is_over = |step: &Step| {
            step.keys >= limits.keys || (step.work >= limits.work && Instant::now() >= deadline)
        };
        if self.run(&mut Tables::open(transaction)?, compacted, is_over)? {
            self.step.cleaned = Some(compacted);
        }
        if self.step.cleaned == Some(compacted) {
            let mut state = transaction.open_table(STATE).map_err(failed)?;
            state.insert(CLEANED, compacted).map_err(failed)?;
        }
        Ok(std::mem::take(&mut self.step))
    }

    /// Continues until the step `is_over`. Returns whether nothing is left to remove.
    fn run(
        &mut self,
        tables: &mut Tables<'_>,
        compacted: Revision,
        is_over: impl Fn(&Step) -> bool,
    ) -> Result<bool, StoreError> {
        loop {
            self.stage = match self.stage {
                Stage::BetweenBatches => {
                    // A later compaction waits for the end of a batch, which frequent ones would otherwise prevent.
                    if self.compacted != compacted {
                        (self.compacted, self.next) = (compacted, (0, 0));
                    }
                    let stage = self.read_log(tables, 0)?;
                    if self.batch.is_empty() {
                        return Ok(true);
                    }
                    stage
                }
                Stage::Reading(bytes) => self.read_log(tables, bytes)?,
                Stage::CleaningKeys => self.clean_key(tables)?,
                Stage::TrimmingLog => self.trim_log(tables)?,
            };
            if is_over(&self.step) {
                return Ok(false);
            }
        }
    }

    /// Adds up to [`ROWS`] rows to the batch, which takes `bytes`.
    fn read_log(&mut self, tables: &Tables<'_>, mut bytes: usize) -> Result<Stage, StoreError> {
        let rows = tables.log.range(self.next..(self.compacted + 1, 0));
        let mut count = 0;
        for row in rows.map_err(failed)?.take(ROWS) {
            let (position, key) = row.map_err(failed)?;
            let ((revision, position), key) = (position.value(), key.value());
            self.batch
                .insert(((SmallVec::from_slice(key), revision), position));
            self.next = (revision, position + 1);
            bytes += ROW_BYTES + key.len();
            count += 1;
        }
        self.step.work += count;
        if count < ROWS {
            // The batch ends with the compaction, so it completes that revision.
            self.next = (self.compacted + 1, 0);
        } else if bytes < BATCH_BYTES {
            return Ok(Stage::Reading(bytes));
        }
        Ok(Stage::CleaningKeys)
    }

    /// Removes some versions of the batch's first key. Once it is clean, takes some of its rows off the batch.
    fn clean_key(&mut self, tables: &mut Tables<'_>) -> Result<Stage, StoreError> {
        let Some(((key, _), _)) = self.batch.first().cloned() else {
            return Ok(Stage::TrimmingLog);
        };
        self.step.keys += 1;
        let Some(first_kept) = remove_versions(tables, &key, self.compacted, &mut self.step)?
        else {
            return Ok(Stage::CleaningKeys);
        };
        let of_key = ..=((key.clone(), Revision::MAX), u32::MAX);
        for ((_, revision), position) in self.batch.extract_if(of_key, |_| true).take(ROWS) {
            self.step.work += 1;
            if position > 0 && (first_kept..self.compacted).contains(&revision) {
                let inserted = tables.positions.insert((&key[..], revision), position);
                inserted.map_err(failed)?;
            }
        }
        Ok(Stage::CleaningKeys)
    }

    /// Removes up to [`ROWS`] rows of the batch from the log.
    fn trim_log(&mut self, tables: &mut Tables<'_>) -> Result<Stage, StoreError> {
        let end = self.next.min((self.compacted, 0));
        let mut removed = tables.log.extract_if(..end, |_, _| true).map_err(failed)?;
        let mut count = 0;
        for row in removed.by_ref().take(ROWS) {
            self.step.removed += log_bytes(row.map_err(failed)?.1.value().len());
            count += 1;
        }
        removed.close().map_err(failed)?;
        self.step.work += count;
        if count == ROWS {
            return Ok(Stage::TrimmingLog);
        }
        self.step.cleaned = Some(self.next.0.saturating_sub(1));
        Ok(Stage::BetweenBatches)
    }
}

/// The newest version of a key up to a compaction.
struct Newest {
    revision: Revision,
    is_delete: bool,
    /// The revisions of the two versions before it, as far as they exist.
    older: [Option<Revision>; 2],
}

impl Newest {
    fn find(
        versions: &impl VersionTable,
        key: &[u8],
        compacted: Revision,
    ) -> Result<Option<Self>, StoreError> {
        let mut cursor = versions
            .upper_bound(Bound::Included((key, compacted)))
            .map_err(failed)?;
        let mut previous = || {
            let row = cursor.prev().map_err(failed)?;
            let row = row.filter(|(name, _)| name.value().0 == key);
            Ok::<_, StoreError>(row.map(|(name, value)| (name.value().1, value)))
        };
        let Some((revision, value)) = previous()? else {
            return Ok(None);
        };
        Ok(Some(Self {
            revision,
            is_delete: verified(key, revision, value.value())?.is_empty(),
            older: [previous()?, previous()?].map(|row| row.map(|(revision, _)| revision)),
        }))
    }
}

/// Removes up to [`ROWS`] versions of one key that no revision from `compacted` on shows, and counts them
/// in `step`. Once none is left, returns the revision from which the key's versions stay.
fn remove_versions(
    tables: &mut Tables<'_>,
    key: &[u8],
    compacted: Revision,
    step: &mut Step,
) -> Result<Option<Revision>, StoreError> {
    let (versions, positions) = (&mut tables.versions, &mut tables.positions);
    let newest = match catch(|| Newest::find(versions, key, compacted)) {
        Ok(newest) => newest,
        Err(StoreError::Damaged(reason)) => {
            // Whether it is a delete is unknown, so everything stays that may be needed.
            tracing::warn!(%reason, "a compaction keeps the versions of a damaged key");
            return Ok(Some(0));
        }
        Err(error) => return Err(error),
    };
    let Some(newest) = newest else {
        return Ok(Some(compacted));
    };
    let stays = !newest.is_delete || newest.revision == compacted;
    let first_kept = newest.revision + u64::from(!stays);
    // Most keys of a large store lose one version or none, for which removing a range is much slower.
    if stays && let [older, None] = newest.older {
        if let Some(older) = older {
            positions.remove((key, older)).map_err(failed)?;
            let value = versions.remove((key, older)).map_err(failed)?;
            step.work += 1;
            step.removed += value.map_or(0, |value| record_bytes(key.len(), value.value().len()));
        }
        return Ok(Some(first_kept));
    }
    let range = (key, 0)..(key, first_kept);
    positions
        .retain_in(range.clone(), |_, _| false)
        .map_err(failed)?;
    let mut removed = versions.extract_if(range, |_, _| true).map_err(failed)?;
    let mut count = 0;
    for row in removed.by_ref().take(ROWS) {
        let (_, value) = row.map_err(failed)?;
        step.work += 1;
        step.removed += record_bytes(key.len(), value.value().len());
        count += 1;
    }
    removed.close().map_err(failed)?;
    Ok((count < ROWS).then_some(first_kept))
}

#[cfg(test)]
mod tests {
    use redb::backends::InMemoryBackend;
    use redb::{Database, ReadableTableMetadata};

    use super::*;
    use crate::store::tables::insert_version;

    /// Runs steps that end at once, and returns how many it takes. `compacted` gives the revision for each step.
    fn clean_with(
        versions: &[(&str, Revision, &str)],
        compacted: impl Fn(usize) -> Revision,
    ) -> (usize, Vec<Revision>) {
        let database = Database::builder().create_with_backend(InMemoryBackend::new());
        let transaction = database.unwrap().begin_write().unwrap();
        let mut tables = Tables::open(&transaction).unwrap();
        for (key, revision, record) in versions {
            let key = key.as_bytes();
            insert_version(&mut tables.versions, key, *revision, record.as_bytes()).unwrap();
            tables.log.insert((*revision, 0), key).unwrap();
        }
        let mut cleaning = Cleaning::default();
        let mut step = |nth| cleaning.run(&mut tables, compacted(nth), |_| true);
        let steps = (1..).find(|nth| step(*nth).unwrap()).unwrap();
        let compacted = compacted(steps);
        let later = versions.iter().filter(|version| version.1 >= compacted);
        assert_eq!(tables.log.len().unwrap(), later.count() as u64);
        let rows = tables.versions.iter().unwrap();
        (steps, rows.map(|row| row.unwrap().0.value().1).collect())
    }

    fn clean(versions: &[(&str, Revision, &str)], compacted: Revision) -> (usize, Vec<Revision>) {
        clean_with(versions, |_| compacted)
    }

    #[test]
    fn progresses_while_compactions_keep_coming() {
        let keys = ["a", "b", "c"].into_iter().cycle();
        let many: Vec<_> = keys.zip(2..=1001).map(|(key, at)| (key, at, "1")).collect();
        let (_, kept) = clean_with(&many, |step| 2000 + step as Revision);
        assert_eq!(kept, [1001, 999, 1000]);
    }

    #[test]
    fn a_step_ends_in_the_middle_of_a_key_and_the_next_one_goes_on() {
        let many: Vec<_> = (2..=1001)
            .map(|revision| ("key", revision, "record"))
            .collect();
        let (steps, kept) = clean(&many, 1000);
        assert_eq!(kept, [1000, 1001]);
        assert!(steps > 1000 / ROWS, "{steps}");
    }

    #[test]
    fn deletes_are_removed_but_those_of_the_compacted_revision() {
        let versions = [
            ("a", 2, "1"),
            ("b", 3, "1"),
            ("a", 4, ""),
            ("b", 5, ""),
            ("c", 6, "1"),
        ];
        assert_eq!(clean(&versions, 5).1, [5, 6]);
        assert_eq!(clean(&versions, 4).1, [4, 3, 5, 6]);
    }
}
