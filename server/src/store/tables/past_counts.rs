//! The number of keys that a range had at an earlier revision.
//!
//! A client that lists in pages reads each one at the revision of the first, and each response counts the rest. The
//! first count comes from the log of later changes, or from a scan. Each further one follows from a neighbour.

use std::collections::VecDeque;

use bytes::Bytes;
use kvwatch::Revision;
use kvwatch_etcd::{End, KeyRange, StoreError};
use parking_lot::Mutex;
use redb::ReadableTable;

use super::failed;
use super::versions::Versions;

/// A change of the range takes two lookups, which cost as much as scanning so many keys.
const CHANGE_COST: u64 = 4;

/// Together, these bound the memory of [`PastCounts`] to 2 MiB.
const KEPT_COUNTS: usize = 512;
const KEPT_KEY_BYTES: usize = 4096;

/// Recent counts in one data file. They stay true, because neither a write nor a compaction changes a readable revision.
#[derive(Default)]
pub(crate) struct PastCounts(Mutex<VecDeque<Known>>);

#[derive(Clone)]
struct Known {
    keys: KeyRange,
    revision: Revision,
    count: u64,
}

impl PastCounts {
    /// Returns the count of a range at `revision`.
    ///
    /// `count` gets the part that is still unknown. That is the range itself or the gap to a neighbour, whichever has
    /// the least `size`.
    pub(crate) fn get(
        &self,
        keys: &KeyRange,
        revision: Revision,
        size: impl Fn(&KeyRange) -> Result<u64, StoreError>,
        count: impl FnOnce(&KeyRange) -> Result<u64, StoreError>,
    ) -> Result<u64, StoreError> {
        let (start, end) = keys.to_wire();
        // An empty range does not end where the others do.
        if *keys.end() == End::Key || keys.is_empty() || start.len() + end.len() > KEPT_KEY_BYTES {
            return count(keys);
        }
        let mut nearest = None;
        let mut least = size(keys)?;
        for known in self.neighbours(keys, revision).into_iter().flatten() {
            let other = known.keys.start();
            if *other == start {
                return Ok(known.count);
            }
            let gap = KeyRange::from_wire(other.min(&start).clone(), other.max(&start).clone());
            let gap_size = size(&gap)?;
            // Deleted keys have no size, so a tie goes to the gap.
            if gap_size <= least {
                least = gap_size;
                nearest = Some((known, gap));
            }
        }
        let count = match nearest {
            None => count(keys)?,
            Some((known, gap)) if *known.keys.start() < start => known.count - count(&gap)?,
            Some((known, gap)) => known.count + count(&gap)?,
        };
        // A copy does not keep the request's buffer in memory.
        let keys =
            KeyRange::from_wire(Bytes::copy_from_slice(&start), Bytes::copy_from_slice(&end));
        let mut recent = self.0.lock();
        recent.truncate(KEPT_COUNTS - 1);
        recent.push_front(Known {
            keys,
            revision,
            count,
        });
        Ok(count)
    }

    /// The known ranges with the same end that start next after this one, and next before it.
    fn neighbours(&self, keys: &KeyRange, revision: Revision) -> [Option<Known>; 2] {
        let recent = self.0.lock();
        let alike = recent
            .iter()
            .filter(|known| known.revision == revision && known.keys.end() == keys.end());
        let after = alike
            .clone()
            .filter(|known| known.keys.start() >= keys.start());
        let before = alike.filter(|known| known.keys.start() < keys.start());
        [
            after.min_by_key(|known| known.keys.start()).cloned(),
            before.max_by_key(|known| known.keys.start()).cloned(),
        ]
    }
}

/// Returns the count at `revision`, given the count `now`. `None` if scanning the range is cheaper.
///
/// The log names each key once for a revision, and is complete after the compacted one.
pub(crate) fn count_by_log(
    log: &impl ReadableTable<(Revision, u32), &'static [u8]>,
    versions: &Versions,
    keys: &KeyRange,
    revision: Revision,
    now: u64,
) -> Result<Option<u64>, StoreError> {
    let later = || log.range((revision + 1, 0)..).map_err(failed);
    let mut cost = 0;
    let mut changes = 0;
    for row in later()? {
        let is_within = keys.contains(row.map_err(failed)?.1.value());
        changes += u64::from(is_within);
        cost += if is_within { CHANGE_COST } else { 1 };
        if cost > now {
            return Ok(None);
        }
    }
    if changes == 0 {
        return Ok(Some(now));
    }
    let exists = |key: &[u8], revision| {
        let version = versions.newest(key, revision)?;
        Ok::<_, StoreError>(i64::from(version.is_some_and(|version| version.is_put())))
    };
    let mut created = 0;
    for row in later()? {
        let (position, key) = row.map_err(failed)?;
        let (changed, _) = position.value();
        if keys.contains(key.value()) {
            created += exists(key.value(), changed)? - exists(key.value(), changed - 1)?;
        }
    }
    Ok(now.checked_add_signed(-created))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each number below 200 is a key. Returns the count from `start` on, and how many keys were read for it.
    fn page(counts: &PastCounts, start: u8, revision: Revision) -> (u64, u64) {
        let count = |keys: &KeyRange| (0..200).filter(|key| keys.contains(&[*key])).count() as u64;
        let keys = KeyRange::from_wire(vec![start], vec![200]);
        let mut read = 0;
        let size = |part: &KeyRange| Ok(count(part));
        let found = counts.get(&keys, revision, size, |part| {
            read = count(part);
            Ok(read)
        });
        (found.unwrap(), read)
    }

    #[test]
    fn each_page_reads_only_its_own_keys() {
        let counts = PastCounts::default();
        assert_eq!(page(&counts, 50, 1), (150, 150));
        for start in [60, 70, 40, 80, 30, 20, 10, 0, 190] {
            assert_eq!(page(&counts, start, 1), (200 - u64::from(start), 10));
        }
        assert_eq!(page(&counts, 0, 1), (200, 0));
        assert_eq!(page(&counts, 210, 1), (0, 0));
        assert_eq!(page(&counts, 60, 2), (140, 140));
    }
}
