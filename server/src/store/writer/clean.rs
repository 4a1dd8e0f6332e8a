//! Removes what compactions made unreadable: versions that no readable revision shows, and the
//! log of revisions at which no watch can start.
//!
//! The log names the keys that changed up to the compaction. Of each key, every version older than
//! the newest one by then is removed, and that one too if it is a delete. The compacted revision's
//! own changes stay, because a watch may start there.
//!
//! A step ends at a deadline, wherever it is: writes wait for it.

use std::time::Instant;

use bytes::Bytes;
use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb5::{ReadableTable, Table};

use crate::error::catch;
use crate::store::tables::versions::newest_in;
use crate::store::tables::{VersionKey, failed};
use crate::store::used::{log_bytes, record_bytes};

/// How many rows are removed between two looks at the clock.
const ROWS: usize = 64;

/// The versions, the log, and the positions that the log has lost.
type Tables<'r, 't> = (
    &'r mut Table<'t, VersionKey, &'static [u8]>,
    &'r mut Table<'t, (Revision, u32), &'static [u8]>,
    &'r mut Table<'t, VersionKey, u32>,
);

/// How far the cleaning of a compaction is.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cleaning {
    /// The compaction.
    compacted: Revision,
    /// The next row of the log.
    next: (Revision, u32),
    /// The bytes of the rows that were removed, for all compactions.
    pub(crate) removed: u64,
}

impl Cleaning {
    /// Begins again with the last compaction.
    pub(crate) fn restart(&mut self) {
        self.compacted = 0;
    }

    /// Goes on until `deadline`. Returns whether nothing is left to remove.
    pub(crate) fn step(
        &mut self,
        (versions, log, positions): Tables<'_, '_>,
        compacted: Revision,
        deadline: Instant,
    ) -> Result<bool, StoreError> {
        if self.compacted != compacted {
            self.next = (0, 0);
            self.compacted = compacted;
        }
        loop {
            let mut rows = Vec::with_capacity(ROWS);
            let range = self.next..=(compacted, u32::MAX);
            for row in log.range(range).map_err(failed)?.take(ROWS) {
                let (position, key) = row.map_err(failed)?;
                rows.push((position.value(), Bytes::copy_from_slice(key.value())));
            }
            if rows.is_empty() {
                return Ok(true);
            }
            for (position, key) in rows {
                let removed = &mut self.removed;
                while !remove_versions(versions, positions, &key, compacted, removed)? {
                    if Instant::now() >= deadline {
                        return Ok(false);
                    }
                }
                if position.0 < compacted {
                    log.remove(position).map_err(failed)?;
                    self.removed += log_bytes(key.len());
                    let version = (&key[..], position.0);
                    if position.1 > 0 && versions.get(version).map_err(failed)?.is_some() {
                        positions.insert(version, position.1).map_err(failed)?;
                    }
                }
                self.next = (position.0, position.1 + 1);
            }
            if Instant::now() >= deadline {
                return Ok(false);
            }
        }
    }
}

/// Removes up to [`ROWS`] versions of one key that no revision from `compacted` on shows, and adds up their
/// `bytes`. Returns whether none is left.
fn remove_versions(
    versions: &mut Table<'_, VersionKey, &'static [u8]>,
    positions: &mut Table<'_, VersionKey, u32>,
    key: &Bytes,
    compacted: Revision,
    bytes: &mut u64,
) -> Result<bool, StoreError> {
    let newest = catch(|| match newest_in(versions, key, compacted)? {
        Some(newest) => Ok(Some((newest.name().1, newest.record()?.is_empty()))),
        None => Ok(None),
    });
    let newest = match newest {
        Ok(newest) => newest,
        Err(StoreError::Damaged(reason)) => {
            // Whether it is a delete is unknown, so everything stays that may be needed.
            tracing::warn!(%reason, "a compaction keeps the versions of a damaged key");
            return Ok(true);
        }
        Err(error) => return Err(error),
    };
    let Some((last, is_delete)) = newest else {
        return Ok(true);
    };
    let first_kept = if is_delete && last < compacted {
        last + 1
    } else {
        last
    };
    let range = (&key[..], 0)..(&key[..], first_kept);
    positions
        .retain_in(range.clone(), |_, _| false)
        .map_err(failed)?;
    let removed = versions.extract_if(range, |_, _| true).map_err(failed)?;
    let mut count = 0;
    for row in removed.take(ROWS) {
        let (_, value) = row.map_err(failed)?;
        *bytes += record_bytes(key.len(), value.value().len());
        count += 1;
    }
    Ok(count < ROWS)
}

#[cfg(test)]
mod tests {
    use redb5::backends::InMemoryBackend;
    use redb5::{Database, ReadableTableMetadata};

    use super::*;
    use crate::store::tables::{LOG, POSITIONS, VERSIONS, insert_version};

    /// Runs steps that end at once, and returns how many it takes.
    fn clean(versions: &[(&str, Revision, &str)], compacted: Revision) -> (usize, Vec<Revision>) {
        let database = Database::builder().create_with_backend(InMemoryBackend::new());
        let transaction = database.unwrap().begin_write().unwrap();
        let mut records = transaction.open_table(VERSIONS).unwrap();
        let mut log = transaction.open_table(LOG).unwrap();
        let mut positions = transaction.open_table(POSITIONS).unwrap();
        for (key, revision, record) in versions {
            let key = key.as_bytes();
            insert_version(&mut records, key, *revision, record.as_bytes()).unwrap();
            log.insert((*revision, 0), key).unwrap();
        }
        let mut cleaning = Cleaning::default();
        let mut steps = 1;
        let mut step = || {
            let tables = (&mut records, &mut log, &mut positions);
            cleaning.step(tables, compacted, Instant::now())
        };
        while !step().unwrap() {
            steps += 1;
        }
        let later = versions.iter().filter(|version| version.1 >= compacted);
        assert_eq!(log.len().unwrap(), later.count() as u64);
        let rows = records.iter().unwrap();
        (steps, rows.map(|row| row.unwrap().0.value().1).collect())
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
