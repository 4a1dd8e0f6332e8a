//! Segments, the unit of the log, and runs, the unit of delivery.
//!
//! ```text
//!   Segment   Arc<Records>   r7 a │ r8 b │ r8 c │ r9 a      immutable while it is shared
//!   Run       Arc + matches      ·      r8 b   r8 c             the records that one watcher matched
//! ```
//!
//! A segment holds whole transactions, so a run holds all of its watcher's matches for each of its revisions. A
//! revision never spans two runs.
//!
//! The records are in vectors rather than in the shared allocation itself, so that the vectors of an unused
//! segment can be reused instead of freed.

mod copies;
mod matches;
mod shared_runs;

use std::ops::Range;
use std::sync::Arc;

use crate::change::Revision;
use crate::log::key_hashes::{KeyHashes, MAX_KEYS, MIN_SEARCHED};
use crate::log::records::{Record, Records};
use crate::options::Filter;
use crate::selector::{Part, Selector};
pub(crate) use copies::Copies;
pub(crate) use matches::{Matches, MatchesBuilder};
pub(crate) use shared_runs::{Selections, SharedRuns};

/// The number of events gathered into one segment, unless one transaction is larger.
pub(crate) const SEGMENT_EVENTS: usize = 256;

/// A segment with more events holds a large transaction, or a shared step of the store's log.
pub(crate) const LARGE_EVENTS: usize = 2 * SEGMENT_EVENTS;

/// An immutable sequence of records with growing revisions.
#[derive(Clone, Debug)]
pub(crate) struct Segment {
    pub(crate) records: Arc<Records>,
    key_hashes: Option<KeyHashes>,
}

impl Segment {
    /// Shares the records of an engine with this epoch.
    ///
    /// # Panics
    /// If `records` is empty: an empty segment has no revision.
    pub(crate) fn new(epoch: u64, mut records: Records) -> Self {
        assert!(!records.is_empty());
        records.set_epoch(epoch);
        Self::of_shared(Arc::new(records))
    }

    /// Creates a segment from records that are already shared.
    pub(crate) fn of_shared(records: Arc<Records>) -> Self {
        Self {
            records,
            key_hashes: None,
        }
    }

    /// A clone for the history, whose readers share the work of searching it for exact keys.
    #[inline]
    pub(crate) fn searchable(&self) -> Self {
        Self {
            records: Arc::clone(&self.records),
            key_hashes: (self.records.len() >= MIN_SEARCHED).then(KeyHashes::default),
        }
    }

    /// [`new`](Self::new), if there are records.
    pub(crate) fn non_empty(epoch: u64, records: Records) -> Option<Self> {
        (!records.is_empty()).then(|| Self::new(epoch, records))
    }

    /// The bytes that the records hold in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.records.total_bytes()
    }

    pub(crate) fn first(&self) -> Revision {
        self.records[0].revision
    }

    pub(crate) fn last(&self) -> Revision {
        self.records[self.records.len() - 1].revision
    }

    /// The records that a watcher wants, from index `skip` on.
    pub(crate) fn select(&self, filter: Filter, selector: &Selector, skip: usize) -> Option<Run> {
        let records = &*self.records;
        self.pick(records.spans(skip).filter(|span| {
            let (key, kind) = records.key_and_kind(&records[span.start as usize]);
            filter.passes(kind) && selector.matches(key)
        }))
    }

    /// Like [`select`](Self::select), but faster for a few exact keys. Also returns the cost, in scanned records.
    pub(crate) fn search(
        &self,
        filter: Filter,
        selector: &Selector,
        skip: usize,
    ) -> (Option<Run>, usize) {
        let records = &*self.records;
        let parts = selector.as_parts();
        // A key that comes first probably fills the segment, and then has few spans to scan.
        if let Some(hashes) = &self.key_hashes
            && parts.len() <= MAX_KEYS
            && parts.iter().all(|part| matches!(part, Part::Exact(_)))
            && !selector.matches(records.key(&records[0]))
        {
            let mut cost = hashes.cost(records);
            let mut found = Vec::new();
            for key in parts.iter().map(Part::start) {
                hashes.for_each_candidate(records, key, |nth| {
                    cost += 1;
                    let (own, kind) = records.key_and_kind(&records[nth]);
                    if nth >= skip && filter.passes(kind) && own == key {
                        found.push(nth as u32);
                    }
                });
            }
            found.sort_unstable();
            let run = Matches::from_sorted(&found).map(|matches| Run::new(self, matches));
            return (run, cost);
        }
        (self.select(filter, selector, skip), records.len())
    }

    /// The records of these spans, which ascend.
    fn pick(&self, mut spans: impl Iterator<Item = Range<u32>>) -> Option<Run> {
        let mut builder = MatchesBuilder::new(spans.next()?);
        spans.for_each(|span| builder.add(span));
        Some(Run::new(self, builder.share()))
    }
}

/// The records of one segment that one watcher matched. Never empty.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    records: Arc<Records>,
    matches: Matches,
}

/// A run is sparse if its segment is at least this many times larger.
const SPARSE_FACTOR: usize = 8;
/// A run of a smaller segment is never sparse, because a default queue can hold one such segment per event.
const MIN_DETACH_BYTES: usize = 2 * 1024;
/// For fewer records, a copy is so cheap that sharing gains nothing.
pub(crate) const MIN_SHARED: usize = 8;

impl Run {
    #[inline(always)]
    pub(crate) fn new(segment: &Segment, matches: Matches) -> Self {
        Self::from_records(&segment.records, matches)
    }

    #[inline(always)]
    pub(crate) fn from_records(records: &Arc<Records>, matches: Matches) -> Self {
        Self {
            records: Arc::clone(records),
            matches,
        }
    }

    /// All of these records.
    fn whole(records: Arc<Records>) -> Self {
        let end = records.len() as u32;
        Self {
            records,
            matches: Matches::Span { start: 0, end },
        }
    }

    /// Whether a crowd would waste much memory if each watcher had its own copy of this run.
    pub(crate) fn is_worth_sharing(&self) -> bool {
        self.records.len() > LARGE_EVENTS && self.len() >= MIN_SHARED
    }

    /// Whether the run is a small part of a large segment, and its copy takes at most `max_bytes`.
    pub(crate) fn is_sparse(&self, max_bytes: usize) -> bool {
        if self.bytes() < MIN_DETACH_BYTES || self.len() * SPARSE_FACTOR > self.records.len() {
            return false;
        }
        let own: usize = (0..self.len()).map(|nth| self.bytes_of(nth)).sum();
        own * SPARSE_FACTOR <= self.bytes() && own <= max_bytes
    }

    /// Copies the run into a segment of its own, so that it does not keep the whole segment in memory.
    pub(crate) fn detach(&self) -> Self {
        let count = self.len();
        let mut own = Records::sized_for((0..count).map(|nth| self.record(nth)));
        self.copy_into(&mut own);
        own.set_epoch(self.records.epoch());
        Self::whole(Arc::new(own))
    }

    pub(crate) fn copy_into(&self, records: &mut Records) {
        for nth in 0..self.len() {
            records.push_from(&self.records, self.record(nth));
        }
    }

    /// The bytes that the nth record holds in memory by itself.
    pub(crate) fn bytes_of(&self, nth: usize) -> usize {
        self.records.bytes_of(self.record(nth))
    }

    /// The index in the segment of the nth record.
    #[inline]
    pub(crate) fn position(&self, nth: usize) -> usize {
        match &self.matches {
            Matches::Span { start, .. } => *start as usize + nth,
            Matches::List(list) => list[nth] as usize,
        }
    }

    fn record(&self, nth: usize) -> &Record {
        &self.records[self.position(nth)]
    }

    /// The segment's records.
    pub(crate) fn records(&self) -> &Arc<Records> {
        &self.records
    }

    /// The segment's records, without changing their reference count.
    pub(crate) fn into_records(self) -> Arc<Records> {
        self.records
    }

    /// The number of records.
    pub(crate) fn len(&self) -> usize {
        match &self.matches {
            Matches::Span { start, end } => (end - start) as usize,
            Matches::List(list) => list.len(),
        }
    }

    /// The bytes that this run keeps in memory: its own records if it is detached, otherwise the
    /// whole segment.
    pub(crate) fn bytes(&self) -> usize {
        self.records.total_bytes()
    }

    /// The revision of the nth record.
    pub(crate) fn revision(&self, nth: usize) -> Revision {
        self.record(nth).revision
    }

    pub(crate) fn first(&self) -> Revision {
        self.revision(0)
    }

    pub(crate) fn last(&self) -> Revision {
        self.revision(self.len() - 1)
    }

    /// The records from the nth on, by reference.
    pub(crate) fn iter(&self, nth: usize) -> RunIter<'_> {
        let matches = match &self.matches {
            Matches::Span { start, end } => {
                PicksIter::Span(self.records[*start as usize + nth..*end as usize].iter())
            }
            Matches::List(list) => PicksIter::List(list[nth..].iter()),
        };
        RunIter {
            records: &self.records,
            matches,
        }
    }

    /// The number of records below `revision`: mostly 0.
    #[inline]
    pub(crate) fn count_before(&self, revision: Revision) -> usize {
        if self.first() >= revision {
            return 0;
        }
        match &self.matches {
            Matches::Span { start, end } => self.records[*start as usize..*end as usize]
                .partition_point(|record| record.revision < revision),
            Matches::List(list) => {
                list.partition_point(|&index| self.records[index as usize].revision < revision)
            }
        }
    }

    /// The index after the last record that has the same revision as the nth record.
    pub(crate) fn revision_end(&self, nth: usize) -> usize {
        let revision = self.revision(nth);
        let is_same = |nth: usize| nth < self.len() && self.revision(nth) == revision;
        // Mostly a revision has few records, so the steps start small.
        let (mut low, mut step) = (nth, 1);
        while is_same(low + step) {
            low += step;
            step *= 2;
        }
        let mut high = (low + step).min(self.len());
        while low + 1 < high {
            let middle = low.midpoint(high);
            if is_same(middle) {
                low = middle;
            } else {
                high = middle;
            }
        }
        high
    }

    /// Only the records up to `revision`, if there are any.
    #[cold]
    pub(crate) fn up_to(self, revision: Revision) -> Option<Self> {
        let count = self.count_before(revision + 1);
        self.slice(0..count)
    }

    /// Only the records in `range`; `None` if it is empty.
    #[inline(always)]
    pub(crate) fn slice(mut self, range: Range<usize>) -> Option<Self> {
        if range.is_empty() {
            return None;
        }
        if range.len() < self.len() {
            self.matches = match self.matches {
                Matches::Span { start, .. } => Matches::Span {
                    start: start + range.start as u32,
                    end: start + range.end as u32,
                },
                Matches::List(list) => Matches::List(list[range].into()),
            };
        }
        Some(self)
    }
}

/// The records of a run, each with the segment's records that hold its bytes.
#[derive(Clone, Debug)]
pub(crate) struct RunIter<'a> {
    records: &'a Arc<Records>,
    matches: PicksIter<'a>,
}

#[derive(Clone, Debug)]
enum PicksIter<'a> {
    Span(std::slice::Iter<'a, Record>),
    List(std::slice::Iter<'a, u32>),
}

impl<'a> Iterator for RunIter<'a> {
    type Item = (&'a Arc<Records>, &'a Record);

    fn next(&mut self) -> Option<Self::Item> {
        let record = match &mut self.matches {
            PicksIter::Span(records) => records.next()?,
            PicksIter::List(list) => &self.records[*list.next()? as usize],
        };
        Some((self.records, record))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;

    fn segment(revisions: &[Revision], value: usize) -> Segment {
        let change = || Change::put("k", vec![0; value]);
        let changes = revisions.iter().map(|&revision| (revision, change()));
        Segment::new(0, changes.collect())
    }

    fn revisions(run: &Run) -> Vec<Revision> {
        (0..run.len()).map(|nth| run.revision(nth)).collect()
    }

    #[test]
    fn picks_stay_a_span_while_adjacent() {
        let mut builder = MatchesBuilder::new(1..2);
        builder.add(2..3);
        assert_eq!(builder.share(), Matches::from(1..3));
        builder.add(4..5);
        builder.add(5..6);
        let run = Run::new(&segment(&[1, 2, 3, 4, 5, 6, 7], 0), builder.share());
        assert_eq!(revisions(&run), [2, 3, 5, 6]);
    }

    #[test]
    fn slice_keeps_the_order_and_count_before_counts_lower_revisions() {
        let segment = segment(&[1, 2, 2, 3, 5], 0);
        let run = Run::new(&segment, Matches::from(0..5));
        assert_eq!(
            [0, 1, 2, 3, 9].map(|revision| run.count_before(revision)),
            [0, 0, 1, 3, 5]
        );
        assert_eq!(revisions(&run.clone().slice(1..4).unwrap()), [2, 2, 3]);
        assert!(run.slice(2..2).is_none());
    }

    #[test]
    fn sparse_run_of_a_large_segment_is_detached() {
        let segment = segment(&[1, 2, 3, 4, 5, 6, 7, 8, 9, 10], 8 * 1024);
        let few = Run::new(&segment, Matches::from(3..4));
        assert!(few.is_sparse(usize::MAX));
        let few = few.detach();
        assert!(!Arc::ptr_eq(&few.records, &segment.records));
        assert_eq!(revisions(&few), [4]);
        assert!(few.bytes() < segment.bytes() / 8);
        let many = Run::new(&segment, Matches::from(3..6));
        assert!(!many.is_sparse(usize::MAX));
    }

    #[test]
    fn revision_ends_at_the_first_record_above_it() {
        for counts in [&[1, 1, 3, 9, 1][..], &[40], &[2, 17, 2]] {
            let revisions: Vec<Revision> = (1..)
                .zip(counts)
                .flat_map(|(revision, &count)| vec![revision; count])
                .collect();
            let run = Run::new(
                &segment(&revisions, 0),
                Matches::from(0..revisions.len() as u32),
            );
            for nth in 0..revisions.len() {
                let end = (nth..revisions.len()).find(|&next| revisions[next] > revisions[nth]);
                assert_eq!(run.revision_end(nth), end.unwrap_or(revisions.len()));
            }
        }
    }

    #[test]
    fn run_of_half_its_segment_or_more_is_shared_and_a_smaller_one_detached() {
        let segment = segment(&[1, 1, 1, 1, 1, 1, 1, 1], 1024);
        let mut copies = Copies::default();
        for (count, shared) in [(8, true), (4, true), (4, true), (3, false), (4, true)] {
            let run = Run::new(&segment, Matches::from(0..count));
            let run = copies.detach_unless_dense(run, usize::MAX);
            assert_eq!(
                Arc::ptr_eq(&run.records, &segment.records),
                shared,
                "{count}"
            );
            assert_eq!(run.len(), count as usize);
        }
    }

    #[test]
    fn large_copies_stop_at_the_size_of_their_segment() {
        let segment = segment(&[1; 100], 8 * 1024);
        let is_copied = |run: Run| !Arc::ptr_eq(&run.records, &segment.records);
        let run = |count| Run::new(&segment, Matches::from(0..count));
        let capacity = 64 * 1024;
        let mut copies = Copies::new(&segment);
        let mut queue = |span| {
            let run = Run::new(&segment, Matches::from(span));
            is_copied(copies.detach_unless_dense(run, capacity))
        };
        assert_eq!((0..50).filter(|&nth| queue(nth..nth + 10)).count(), 10);
        assert!(queue(0..7), "this fits into the queue");
        assert!(run(7).is_sparse(capacity));
        assert!(!run(10).is_sparse(capacity));
    }
}
