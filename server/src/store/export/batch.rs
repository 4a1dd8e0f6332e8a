//! Records that are read in the order of their keys, and visited in the order of their revisions.
//!
//! Many small records share a page. To look each one up would search the tree, and read the page, once per record.

use std::array;
use std::cmp::Ordering;
use std::ops::{Bound, Range};

use kvwatch::Revision;
use kvwatch_etcd::StoreError;

use super::version::{Version, Visit};
use crate::bolt::Extent;
use crate::store::tables::versions::{Rows, Version as Stored, Versions};

/// The mean size from which records gain less from a batch than its copy costs.
const LARGE_BYTES: u64 = 1024;
/// The memory for a version besides its key and record.
const VERSION_BYTES: usize = size_of::<Wanted>() + size_of::<Ranked>();
/// A search of the tree takes as long as so many steps from row to row.
const STEPS: u64 = 24;
/// The words of 8 bytes by which keys are sorted before they are compared whole.
const WORDS: usize = 8;

/// The next versions to visit.
pub(super) struct Batch<'b, 'v> {
    versions: &'b Versions,
    visit: &'b mut Visit<'v>,
    /// The number of all versions.
    total: u64,
    /// The most versions in a batch. 0 if each is looked up at once.
    most_versions: usize,
    /// The most bytes of `keys`, and of `records`.
    most_bytes: usize,
    wanted: Vec<Wanted>,
    keys: Vec<u8>,
    records: Vec<u8>,
}

struct Wanted {
    revision: Revision,
    position: u32,
    key: Range<u32>,
    /// `None` if it did not fit into the batch.
    record: Option<Range<u32>>,
}

impl<'b, 'v> Batch<'b, 'v> {
    /// A batch of about `bytes` in memory. `extent` is the size of all versions.
    pub(super) fn new(
        versions: &'b Versions,
        extent: Extent,
        bytes: usize,
        visit: &'b mut Visit<'v>,
    ) -> Self {
        let mean = extent.bytes / extent.elements.max(1);
        let most_versions = match mean {
            LARGE_BYTES.. => 0,
            _ => bytes / (mean as usize + VERSION_BYTES),
        };
        Self {
            versions,
            visit,
            total: extent.elements,
            most_versions,
            most_bytes: bytes,
            wanted: Vec::new(),
            keys: Vec::new(),
            records: Vec::new(),
        }
    }

    /// Visits a version, at the latest in [`flush`](Self::flush).
    pub(super) fn push(
        &mut self,
        revision: Revision,
        position: u32,
        key: &[u8],
    ) -> Result<(), StoreError> {
        self.wanted.push(Wanted {
            revision,
            position,
            key: append(&mut self.keys, key),
            record: None,
        });
        if self.wanted.len() >= self.most_versions || self.keys.len() >= self.most_bytes {
            self.flush()?;
        }
        Ok(())
    }

    /// Visits the versions in the order in which they were pushed.
    pub(super) fn flush(&mut self) -> Result<(), StoreError> {
        if self.wanted.len() > 1 {
            self.read_records()?;
        }
        for wanted in self.wanted.drain(..) {
            let (key, revision) = (part(&self.keys, &wanted.key), wanted.revision);
            let value;
            let record = match &wanted.record {
                Some(record) => part(&self.records, record),
                None => {
                    value = look_up(self.versions, key, revision)?;
                    value.record()?
                }
            };
            (self.visit)(Version {
                revision,
                position: wanted.position,
                key,
                record,
            })?;
        }
        self.keys.clear();
        self.records.clear();
        Ok(())
    }

    /// Reads as many records as fit. Leaves a missing one to [`look_up`], which reports it.
    fn read_records(&mut self) -> Result<(), StoreError> {
        let version = |wanted: &Wanted| (part(&self.keys, &wanted.key), wanted.revision);
        let mut sorted: Vec<Ranked> = (0..self.wanted.len()).map(|nth| (0, nth)).collect();
        sort(&mut sorted, 0, &|nth| version(&self.wanted[nth]));
        // In a sparse batch, only keys that were written in order are neighbours.
        let is_dense = self.total <= sorted.len() as u64 * STEPS / 2;
        let steps = if is_dense { STEPS } else { 1 };
        let mut rows = self.versions.all()?;
        for (_, nth) in sorted {
            let (key, revision) = version(&self.wanted[nth]);
            let mut found = step_to(&mut rows, (key, revision), steps)?;
            if found.is_none() {
                rows = self.versions.range((key, revision), Bound::Unbounded)?;
                found = step_to(&mut rows, (key, revision), 1)?;
            }
            if let Some(value) = found
                && self.records.len() + value.value().len() <= self.most_bytes
            {
                let record = value.record()?;
                self.wanted[nth].record = Some(append(&mut self.records, record));
            }
        }
        Ok(())
    }
}

/// A word of a version's key, and the version's place in the batch.
type Ranked = (u64, usize);

/// Sorts versions whose keys are equal before the word `depth`.
///
/// Comparing whole keys would miss the CPU's cache at each step. This reads a key once per word.
fn sort<'k>(ranked: &mut [Ranked], depth: usize, version: &impl Fn(usize) -> (&'k [u8], Revision)) {
    if ranked.len() < 4 || depth == WORDS {
        return ranked.sort_unstable_by_key(|(_, nth)| version(*nth));
    }
    for (word, nth) in ranked.iter_mut() {
        let rest = version(*nth).0.get(8 * depth..).unwrap_or_default();
        let padded = || array::from_fn(|at| rest.get(at).copied().unwrap_or(0));
        *word = u64::from_be_bytes(rest.first_chunk().copied().unwrap_or_else(padded));
    }
    ranked.sort_unstable_by_key(|(word, _)| *word);
    for equal in ranked.chunk_by_mut(|one, next| one.0 == next.0) {
        sort(equal, depth + 1, version);
    }
}

/// A version, if it is among the next `steps` rows.
fn step_to<'t>(
    rows: &mut Rows<'t>,
    wanted: (&[u8], Revision),
    steps: u64,
) -> Result<Option<Stored<'t>>, StoreError> {
    for row in rows.take(steps as usize) {
        let version = row?;
        match version.name().cmp(&wanted) {
            Ordering::Less => {}
            Ordering::Equal => return Ok(Some(version)),
            Ordering::Greater => break,
        }
    }
    Ok(None)
}

fn look_up<'t>(
    versions: &'t Versions,
    key: &[u8],
    revision: Revision,
) -> Result<Stored<'t>, StoreError> {
    let found = versions.get(key, revision)?;
    found.ok_or_else(|| {
        let key = key.escape_ascii();
        StoreError::damaged(format!("key {key} has no record of revision {revision}"))
    })
}

fn append(buffer: &mut Vec<u8>, bytes: &[u8]) -> Range<u32> {
    let start = buffer.len() as u32;
    buffer.extend_from_slice(bytes);
    start..buffer.len() as u32
}

fn part<'b>(buffer: &'b [u8], range: &Range<u32>) -> &'b [u8] {
    &buffer[range.start as usize..range.end as usize]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sorts_like_whole_keys_and_revisions() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut version = |revision| {
            let mut key = vec![0; random.choice([0, 5, 8, 16, 60, 70]).unwrap()];
            key.extend((0..random.usize(..6)).map(|_| random.choice([0, 1, 255]).unwrap()));
            (key, revision)
        };
        let versions: Vec<(Vec<u8>, Revision)> = (0..5000).map(&mut version).collect();
        let mut ranked: Vec<Ranked> = (0..versions.len()).map(|nth| (0, nth)).collect();
        sort(&mut ranked, 0, &|nth| {
            (&versions[nth].0[..], versions[nth].1)
        });
        assert!(ranked.is_sorted_by_key(|(_, nth)| &versions[*nth]));
    }
}
