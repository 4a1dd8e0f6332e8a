//! An index by key, for records that many watchers search.

use std::hint::black_box;
use std::sync::Arc;

use crate::log::records::Records;
use crate::log::segment::{Matches, Run, Segment};
use crate::options::Filter;
use crate::selector::Selector;

/// Searching for one part of a selector costs about as much as matching this many records.
pub(crate) const SEARCH_COST: usize = 16;

/// The positions of records, sorted by key. Within one segment, a position is the record's index.
#[derive(Clone, Debug)]
pub(crate) struct KeyOrder(Arc<[u32]>);

impl KeyOrder {
    pub(crate) fn of(records: &Records) -> Self {
        Self::sort(records.iter().map(|it| records.key(it)).zip(0..).collect())
    }

    /// Sorts positions by their keys.
    pub(crate) fn sort(mut keys: Vec<(&[u8], u32)>) -> Self {
        // This sort is fastest if the keys ascend for long stretches, as in bulk writes.
        keys.sort_by_key(|(key, _)| *key);
        Self(keys.into_iter().map(|(_, index)| index).collect())
    }

    /// The number of positions.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The indexes that each part of a selector matches. `None` if a scan costs less than these searches.
    pub(crate) fn search<'a>(
        &'a self,
        records: &'a Records,
        selector: &'a Selector,
    ) -> Option<impl Iterator<Item = &'a [u32]>> {
        self.search_by(|index| records.key(&records[index as usize]), selector)
    }

    /// Like [`search`](Self::search). `key` reads the key at a position.
    pub(crate) fn search_by<'a>(
        &'a self,
        key: impl Fn(u32) -> &'a [u8],
        selector: &'a Selector,
    ) -> Option<impl Iterator<Item = &'a [u32]>> {
        let parts = selector.as_parts();
        let found = parts.iter().map(move |part| {
            let rest = &self.0[count_below(&self.0, &key, part.start())..];
            let matches = |index: &u32| part.matches(key(*index));
            // The matches are mostly few, so their end is searched from the start.
            let mut beyond = 1;
            while rest.get(beyond - 1).is_some_and(matches) {
                beyond *= 2;
            }
            &rest[..rest[..rest.len().min(beyond - 1)].partition_point(matches)]
        });
        (parts.len() * SEARCH_COST <= self.len()).then_some(found)
    }

    /// Like [`Segment::select`], in time that grows with the matches instead of the records.
    pub(crate) fn select(
        &self,
        segment: &Segment,
        filter: Filter,
        selector: &Selector,
        skip: usize,
    ) -> Option<Run> {
        let records = &*segment.records;
        let Some(found) = self.search(records, selector) else {
            return segment.select(filter, selector, skip);
        };
        let mut matches = Vec::from_iter(found.flatten().copied());
        matches.retain(|&it| it as usize >= skip && filter.passes(records[it as usize].kind()));
        matches.sort_unstable();
        Matches::from_sorted(&matches).map(|matches| Run::new(segment, matches))
    }
}

/// The number of these sorted positions whose key is below `start`.
///
/// Reading a key misses the cache several times. Unlike `partition_point`, this search branches, so the CPU starts to read
/// the next key while it waits.
fn count_below<'a>(positions: &[u32], key: impl Fn(u32) -> &'a [u8], start: &[u8]) -> usize {
    let mut low = 0;
    let mut high = positions.len();
    while low < high {
        let middle = low.midpoint(high);
        if key(positions[middle]) < start {
            // Keeps the compiler from replacing the branch with a conditional move.
            low = black_box(middle + 1);
        } else {
            high = middle;
        }
    }
    low
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;

    #[test]
    fn selects_the_same_records_as_a_scan() {
        let mut random = fastrand::Rng::with_seed(1);
        let key = |random: &mut fastrand::Rng| -> Vec<u8> {
            (0..random.usize(0..4))
                .map(|_| [0, 1, 255][random.usize(..3)])
                .collect()
        };
        let positions = |run: Run| Vec::from_iter((0..run.len()).map(|nth| run.position(nth)));
        for _ in 0..2_000 {
            let changes = (1..=random.u64(1..200)).map(|revision| match random.bool() {
                true => (revision, Change::put(key(&mut random), "v")),
                false => (revision, Change::delete(key(&mut random))),
            });
            let segment = Segment::new(0, changes.collect());
            let selector = Selector::any((0..random.usize(1..4)).map(|_| {
                let start = key(&mut random);
                match random.u8(..4) {
                    0 => Selector::exact(start),
                    1 => Selector::prefix(start),
                    2 => Selector::from_key(start),
                    _ => {
                        Selector::range(start.clone()..[start, key(&mut random), vec![1]].concat())
                    }
                }
            }));
            let filter = [Filter::All, Filter::Puts, Filter::Deletes][random.usize(..3)];
            let skip = random.usize(..=segment.records.len());
            let found = KeyOrder::of(&segment.records).select(&segment, filter, &selector, skip);
            let scanned = segment.select(filter, &selector, skip);
            assert_eq!(found.map(positions), scanned.map(positions), "{selector:?}");
        }
    }
}
