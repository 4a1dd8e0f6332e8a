//! The versions of keys in the order of their revisions, as etcd keeps them.
//!
//! The log has this order from the compacted revision on. Of what is older, only the keys that existed at the
//! compaction are left, and nothing has their order. They are collected in memory and sorted, or a part at a
//! time if they need too much of it.

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb::{ReadOnlyTable, ReadTransaction, ReadableTable};

use super::batch::Batch;
use super::survey::{Older, Positions, Survey};
use super::version::Visit;
use crate::bolt::Extent;
use crate::store::tables::versions::Versions;
use crate::store::tables::{COMPACTED, LOG, POSITIONS, REVISION, STATE, failed, number};

/// The most bytes of older keys in memory. With a batch of records they take twice as much.
const MEMORY_BYTES: usize = 64 * 1024 * 1024;

/// The history of one state of a store.
pub(crate) struct History {
    versions: Versions,
    log: ReadOnlyTable<(Revision, u32), &'static [u8]>,
    positions: Positions,
    revision: Revision,
    compacted: Revision,
    /// The first revision in the log. It is below `compacted` until the compaction has removed its rows.
    first_logged: Revision,
    /// The first scan, once it is made.
    survey: Option<Survey>,
    memory_bytes: usize,
}

impl History {
    pub(crate) fn of(transaction: &ReadTransaction) -> Result<Self, StoreError> {
        let state = transaction.open_table(STATE).map_err(failed)?;
        let log = transaction.open_table(LOG).map_err(failed)?;
        let first = log.first().map_err(failed)?;
        let first_logged = first.map_or(Revision::MAX, |row| row.0.value().0);
        Ok(Self {
            versions: Versions::open(transaction)?,
            log,
            positions: transaction.open_table(POSITIONS).map_err(failed)?,
            revision: number(&state, REVISION)?,
            compacted: number(&state, COMPACTED)?,
            first_logged,
            survey: None,
            memory_bytes: MEMORY_BYTES,
        })
    }

    /// The last revision.
    pub(crate) fn revision(&self) -> Revision {
        self.revision
    }

    /// The revision up to which the store is compacted.
    pub(crate) fn compacted(&self) -> Revision {
        self.compacted
    }

    /// An upper bound of the size of all versions in etcd's files. Reads all of them.
    pub(super) fn extent(&mut self) -> Result<Extent, StoreError> {
        let survey = self.first_survey()?;
        Ok(self.survey.insert(survey).extent)
    }

    fn first_survey(&mut self) -> Result<Survey, StoreError> {
        self.survey.take().map_or_else(|| self.survey_from(0), Ok)
    }

    fn survey_from(&self, start: Revision) -> Result<Survey, StoreError> {
        Survey::of(
            &self.versions,
            &self.positions,
            self.compacted,
            start,
            self.memory_bytes,
        )
    }

    /// Calls `visit` with every version that a readable revision shows, and every change from the compacted
    /// revision on.
    pub(crate) fn visit(&mut self, visit: &mut Visit<'_>) -> Result<(), StoreError> {
        let first = self.first_survey()?;
        // Each batch of small records scans the table, so it takes the memory that the older keys leave.
        let spare = match first.end {
            None => self.memory_bytes.saturating_sub(first.bytes),
            Some(_) => 0,
        };
        let mut batch = Batch::new(
            &self.versions,
            first.extent,
            self.memory_bytes + spare,
            visit,
        );
        let mut next = self.visit_older(first, &mut batch)?;
        while let Some(start) = next {
            next = self.visit_older(self.survey_from(start)?, &mut batch)?;
        }
        for row in self.log.range((self.compacted, 0)..).map_err(failed)? {
            let (position, key) = row.map_err(failed)?;
            let (revision, position) = position.value();
            batch.push(revision, position, key.value())?;
        }
        batch.flush()
    }

    /// Visits the older keys of a survey. Returns the revision at which the next survey starts.
    fn visit_older(
        &self,
        mut survey: Survey,
        batch: &mut Batch<'_, '_>,
    ) -> Result<Option<Revision>, StoreError> {
        for group in survey
            .older
            .chunk_by_mut(|one, next| one.revision == next.revision)
        {
            self.place(group)?;
            for older in group {
                batch.push(older.revision, older.position.unwrap_or(0), &older.key)?;
            }
        }
        Ok(survey.end)
    }

    /// Gives each key of one old transaction its position, and sorts them by it.
    ///
    /// Those whose position is 0 have none any more. Earlier releases kept no positions at all, so keys without
    /// one take those that are free.
    fn place(&self, group: &mut [Older]) -> Result<(), StoreError> {
        let revision = group[0].revision;
        if revision >= self.first_logged {
            let rows = self.log.range((revision, 0)..=(revision, u32::MAX));
            for row in rows.map_err(failed)? {
                let (position, key) = row.map_err(failed)?;
                if let Ok(nth) = group.binary_search_by_key(&key.value(), |older| &*older.key) {
                    group[nth].position = Some(position.value().1);
                }
            }
        }
        group.sort_by_key(|older| older.position);
        let (unplaced, placed) =
            group.split_at_mut(group.partition_point(|older| older.position.is_none()));
        let is_free = |position: &u32| {
            placed
                .binary_search_by_key(&Some(*position), |older| older.position)
                .is_err()
        };
        for (older, position) in unplaced.iter_mut().zip((0..).filter(is_free)) {
            older.position = Some(position);
        }
        group.sort_by_key(|older| older.position);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use kvwatch_etcd::Store as _;

    use super::*;
    use crate::store::Store;
    use crate::store::export::version::Version;
    use crate::store::faults::{compact, put};
    use crate::store::options::StoreOptions;

    fn visited(store: &Store, memory_bytes: usize) -> Vec<(Revision, u32, Vec<u8>)> {
        let transaction = store.database().begin_read().unwrap();
        let mut history = History::of(&transaction).unwrap();
        history.memory_bytes = memory_bytes;
        let mut all = Vec::new();
        for _ in 0..2 {
            all.clear();
            let visit = &mut |version: Version<'_>| {
                let content = [version.key, version.record].concat();
                all.push((version.revision, version.position, content));
                Ok(())
            };
            history.visit(visit).unwrap();
        }
        all
    }

    #[tokio::test]
    async fn little_memory_gives_the_same_order() {
        let folder = tempfile::tempdir().unwrap();
        let store = Arc::new(Store::open(folder.path(), &StoreOptions::default()).unwrap());
        for number in 0..300 {
            let key = format!("key{}", number * 7 % 100);
            assert!(
                store
                    .write(put(&key, &"v".repeat(number % 50 / 49 * 2000)))
                    .await
                    .is_ok()
            );
        }
        compact(&store, 290).await;
        let all = visited(&store, MEMORY_BYTES);
        assert!(all.is_sorted());
        // A key that was changed after the compaction has two versions.
        assert_eq!(all.len(), 100 + 11);
        for bytes in [0, 500, 1000, 5000] {
            assert!(visited(&store, bytes) == all, "{bytes}");
        }
    }
}
