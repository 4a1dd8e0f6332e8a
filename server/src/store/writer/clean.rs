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
use std::time::{Duration, Instant};

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb5::{ReadableTable, Table, WriteTransaction};

use crate::error::catch;
use crate::store::data_file::DataFile;
use crate::store::tables::memtable::{Name, name};
use crate::store::tables::versions::newest_in;
use crate::store::tables::{
    CLEANED, COMPACTED, LOG, POSITIONS, STATE, VERSIONS, VersionKey, failed, is_final, number,
};
use crate::store::used::{log_bytes, record_bytes};

/// How long a step takes. Writes wait meanwhile.
const STEP_TIME: Duration = Duration::from_millis(5);

/// How many rows are removed between two looks at the clock.
const ROWS: usize = 64;

/// The memory of a batch.
const BATCH_BYTES: usize = if cfg!(test) { 8 << 10 } else { 24 << 20 };

/// The memory of a row in a batch, besides its key.
const ROW_BYTES: usize = 80;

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

/// What a step has done.
#[derive(Debug, Default)]
pub(crate) struct Step {
    /// The bytes of the rows that it has removed.
    pub(crate) removed: u64,
    /// The keys that it has cleaned.
    pub(crate) keys: usize,
    /// Nothing is left that can be removed without a merge.
    pub(crate) is_last: bool,
    /// Memtables hold compacted versions, which must be merged before they can be removed.
    pub(crate) needs_merge: bool,
    /// The damage that has ended the cleaning. The rows stay until the next compaction.
    pub(crate) damage: Option<StoreError>,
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
    /// Runs and commits a step, which cleans at most `keys`, but at least one.
    ///
    /// # Errors
    /// If the file can no longer be written.
    pub(crate) fn step(&mut self, file: &DataFile, keys: usize) -> Result<Step, StoreError> {
        let (compacted, cleaned) = {
            let state = file.begin_read()?.open_table(STATE).map_err(failed)?;
            (number(&state, COMPACTED)?, number(&state, CLEANED)?)
        };
        let memtables = file.memtables();
        let unmerged = memtables.iter().filter_map(|memtable| memtable.oldest());
        let last = unmerged.fold(compacted, |last, oldest| last.min(oldest.saturating_sub(1)));
        self.step.is_last = cleaned >= last || self.commit_step(file, last, keys)?;
        self.step.needs_merge = last < compacted;
        Ok(std::mem::take(&mut self.step))
    }

    /// Returns whether the step was the last one up to `compacted`.
    fn commit_step(
        &mut self,
        file: &DataFile,
        compacted: Revision,
        keys: usize,
    ) -> Result<bool, StoreError> {
        let mut transaction = file.begin_write()?;
        let deadline = Instant::now() + STEP_TIME;
        let is_over = |step: &Step| step.keys >= keys.max(1) || Instant::now() >= deadline;
        let is_last = match catch(|| self.run(&mut Tables::open(&transaction)?, compacted, is_over))
        {
            Err(damage) if !is_final(&damage) => {
                drop(transaction);
                transaction = file.begin_write()?;
                *self = Self::default();
                self.step.damage = Some(damage);
                true
            }
            is_last => is_last?,
        };
        if is_last {
            let mut state = transaction.open_table(STATE).map_err(failed)?;
            state.insert(CLEANED, compacted).map_err(failed)?;
        }
        transaction.commit().map_err(failed)?;
        Ok(is_last)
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
        let rows = tables.log.range(self.next..=(self.compacted, u32::MAX));
        let mut count = 0;
        for row in rows.map_err(failed)?.take(ROWS) {
            let (position, key) = row.map_err(failed)?;
            let ((revision, position), key) = (position.value(), key.value());
            self.batch.insert((name((key, revision)), position));
            self.next = (revision, position + 1);
            bytes += ROW_BYTES + key.len();
            count += 1;
        }
        Ok(match count == ROWS && bytes < BATCH_BYTES {
            true => Stage::Reading(bytes),
            false => Stage::CleaningKeys,
        })
    }

    /// Removes some versions of the batch's first key. Once it is clean, takes some of its rows off the batch.
    fn clean_key(&mut self, tables: &mut Tables<'_>) -> Result<Stage, StoreError> {
        let Some(((key, _), _)) = self.batch.first().cloned() else {
            return Ok(Stage::TrimmingLog);
        };
        let Some(first_kept) =
            remove_versions(tables, &key, self.compacted, &mut self.step.removed)?
        else {
            return Ok(Stage::CleaningKeys);
        };
        self.step.keys += 1;
        let of_key = ..=((key.clone(), Revision::MAX), u32::MAX);
        for ((_, revision), position) in self.batch.extract_if(of_key, |_| true).take(ROWS) {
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
        Ok(match count == ROWS {
            true => Stage::TrimmingLog,
            false => Stage::BetweenBatches,
        })
    }
}

/// Removes up to [`ROWS`] versions of one key that no revision from `compacted` on shows, and adds up their
/// `bytes`. Once none is left, returns the revision from which the key's versions stay.
fn remove_versions(
    tables: &mut Tables<'_>,
    key: &[u8],
    compacted: Revision,
    bytes: &mut u64,
) -> Result<Option<Revision>, StoreError> {
    let (versions, positions) = (&mut tables.versions, &mut tables.positions);
    let newest = catch(|| match newest_in(versions, key, compacted)? {
        Some(newest) => Ok(Some((newest.name().1, newest.record()?.is_empty()))),
        None => Ok(None),
    });
    let newest = match newest {
        Ok(newest) => newest,
        Err(StoreError::Damaged(reason)) => {
            // Whether it is a delete is unknown, so everything stays that may be needed.
            tracing::warn!(%reason, "a compaction keeps the versions of a damaged key");
            return Ok(Some(0));
        }
        Err(error) => return Err(error),
    };
    let Some((last, is_delete)) = newest else {
        return Ok(Some(compacted));
    };
    let first_kept = if is_delete && last < compacted {
        last + 1
    } else {
        last
    };
    let range = (key, 0)..(key, first_kept);
    positions
        .retain_in(range.clone(), |_, _| false)
        .map_err(failed)?;
    let mut removed = versions.extract_if(range, |_, _| true).map_err(failed)?;
    let mut count = 0;
    for row in removed.by_ref().take(ROWS) {
        let (_, value) = row.map_err(failed)?;
        *bytes += record_bytes(key.len(), value.value().len());
        count += 1;
    }
    removed.close().map_err(failed)?;
    Ok((count < ROWS).then_some(first_kept))
}

#[cfg(test)]
mod tests {
    use redb5::backends::InMemoryBackend;
    use redb5::{Database, ReadableTableMetadata};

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
