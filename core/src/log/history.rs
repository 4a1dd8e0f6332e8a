//! The bounded log of dispatched events, from which a watcher that is behind catches up.
//!
//! ```text
//!   floor                                              head
//!     ▼                                                  ▼
//!   · ·│r5 r6 r7│r8 r9│ gap 10..=14 │r15│r16 r17 r18│  r19 (a commit without changes)
//!     ▲
//!     └ transactions are removed from here, one by one; a segment's memory with its last one
//! ```
//!
//! A gap and the transaction that repairs it share one entry, because that transaction is useless without the gap.

pub(crate) mod blocks;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::change::Revision;
use crate::lagged::{LagReason, Lagged};
use crate::log::gap::Gap;
use crate::log::history::blocks::{Block, Blocks};
use crate::log::records::Records;
use crate::log::segment::{SEGMENT_EVENTS, Segment};
use crate::options::Filter;

/// One step through the history ends at this many bytes, however few events that is.
pub(crate) const STEP_BYTES: usize = 256 * 1024;

/// The result of reading the history at a revision.
#[derive(Debug)]
pub(crate) enum HistoryRead {
    /// All records of these segments, except the given number at the start of the first segment.
    /// Nothing is missing between the segments.
    Segments(Vec<Segment>, usize),
    /// These revisions were removed, or never reached the engine. A replay source may have them.
    Missing(Lagged),
    /// A gap with a repair. Watchers do not ask the replay source for it.
    Repaired(Gap),
    /// There are no more events. The value is the history's newest revision.
    Head(Revision),
}

#[derive(Debug)]
enum Entry {
    Segment(Segment),
    /// Boxed, because gaps are rare, and single publishes leave one entry per event.
    Gap(Box<Gap>),
}

impl Entry {
    fn last(&self) -> Revision {
        match self {
            Self::Segment(segment) => segment.last(),
            Self::Gap(gap) => gap.last(),
        }
    }

    /// Whether a watch from `start`, which this entry reaches, would start within a gap.
    fn has_gap_around(&self, start: Revision) -> bool {
        matches!(self, Self::Gap(gap) if gap.first() < start)
    }
}

/// The log itself.
///
/// Every method is called under its lock, so none drops a segment: removed segments go to the
/// caller's `retired`.
#[derive(Debug)]
pub(crate) struct History {
    /// If this is 0, the history keeps no events and only tracks the head.
    max_events: usize,
    max_bytes: usize,
    entries: VecDeque<Entry>,
    /// The number of entries removed so far. It numbers the first entry, so that a cursor stays
    /// valid while entries are removed.
    removed_entries: u64,
    /// The number of records removed from the first entry.
    removed_records: usize,
    /// The number and bytes of the records that were not removed.
    events: usize,
    bytes: usize,
    /// The history has every revision from here on, except for recorded gaps.
    floor: Revision,
    /// With `max_events` of 0, the newest gap, so that its reason is known.
    unheld_gap: Option<Lagged>,
    /// Everything up to here was appended.
    head: Revision,
    ages: Ages,
    blocks: Blocks,
}

impl History {
    pub(crate) fn new(max_events: usize, max_bytes: usize, revision: Revision) -> Self {
        Self {
            max_events,
            max_bytes,
            entries: VecDeque::new(),
            removed_entries: 0,
            removed_records: 0,
            events: 0,
            bytes: 0,
            floor: revision + 1,
            unheld_gap: None,
            head: revision,
            ages: Ages::default(),
            blocks: Blocks::default(),
        }
    }

    pub(crate) fn floor(&self) -> Revision {
        self.floor
    }

    pub(crate) fn head(&self) -> Revision {
        self.head
    }

    pub(crate) fn events(&self) -> usize {
        self.events
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Appends a segment, if there is one, and moves the head to `upto`.
    pub(crate) fn append(
        &mut self,
        segment: Option<&Segment>,
        upto: Revision,
        retired: &mut Vec<Segment>,
    ) {
        self.head = upto;
        if self.max_events == 0 {
            self.floor = self.floor.max(upto + 1);
            return;
        }
        let Some(segment) = segment else { return };
        if segment.last() < self.floor {
            return;
        }
        self.events += segment.records.len();
        self.bytes += segment.bytes();
        let number = self.removed_entries + self.entries.len() as u64;
        self.blocks
            .push(number, segment.records.len(), self.removed_entries);
        self.entries.push_back(Entry::Segment(segment.searchable()));
        if segment.first() < self.floor {
            self.remove_below(self.floor, retired);
        }
        self.shrink(retired);
    }

    /// Appends a gap. Without a history, the gap must [have no difference](Gap::forget_difference).
    pub(crate) fn append_gap(&mut self, gap: &Gap, retired: &mut Vec<Segment>) {
        self.head = gap.last();
        if self.max_events == 0 {
            self.floor = self.floor.max(gap.last() + 1);
            self.unheld_gap = Some(gap.lag_for(Filter::All, 0));
            return;
        }
        if let Some(Entry::Gap(before)) = self.entries.back_mut()
            && !before.has_repair()
            && !gap.has_repair()
        {
            return before.extend_to(gap.last());
        }
        let (events, bytes) = gap.weight_of_lost_keys();
        self.events += events + gap.events().map_or(0, |repair| repair.records.len());
        self.bytes += bytes + gap.events().map_or(0, Segment::bytes);
        self.entries.push_back(Entry::Gap(Box::new(gap.clone())));
        // It may have been compacted before it was appended.
        self.remove_below(self.floor, retired);
        // A gap without a repair weighs nothing, so it must not evict a large newest transaction.
        if gap.has_repair() {
            self.shrink(retired);
        }
    }

    /// Removes everything below `revision`.
    pub(crate) fn compact(&mut self, revision: Revision, retired: &mut Vec<Segment>) {
        if revision > self.floor {
            self.floor = revision;
            self.remove_below(revision, retired);
        }
    }

    /// Notes that everything up to the head was appended by `now`, and removes what is older than
    /// `max_age`. Called after each append.
    pub(crate) fn expire(&mut self, now: Instant, max_age: Duration, retired: &mut Vec<Segment>) {
        if let Some(expired) = self.ages.expire(now, max_age) {
            self.compact(expired + 1, retired);
        }
        self.ages.note(self.head, now, max_age);
    }

    fn remove_below(&mut self, revision: Revision, retired: &mut Vec<Segment>) {
        while let Some(entry) = self.entries.front() {
            if entry.last() < revision || entry.has_gap_around(revision) {
                // No watch can start within a gap, so the floor is never there.
                self.floor = self.floor.max(entry.last() + 1);
                self.pop_front(retired);
                continue;
            }
            if let Entry::Segment(segment) = entry {
                let end = segment.records.partition_point(|r| r.revision < revision);
                self.remove_records(end);
            }
            break;
        }
    }

    /// Removes transactions until the history is within its bounds, or only the newest is left.
    fn shrink(&mut self, retired: &mut Vec<Segment>) {
        while self.events > self.max_events
            || self.bytes + self.blocks.reserved_bytes() > self.max_bytes
        {
            let only = self.entries.len() == 1;
            let segment = match self.entries.front() {
                Some(Entry::Segment(segment)) => segment,
                Some(gap) if !only => {
                    self.floor = gap.last() + 1;
                    self.pop_front(retired);
                    continue;
                }
                _ => return,
            };
            // Remove all excess events at once, because their records have left the CPU caches, and
            // this reads few of them. Excess bytes go one transaction at a time, because each
            // transaction's size must be read.
            let excess = self.events.saturating_sub(self.max_events).max(1);
            let records = &segment.records;
            if !only && self.removed_records + excess >= records.len() {
                self.floor = segment.last() + 1;
                self.pop_front(retired);
                continue;
            }
            let mut end = records.transaction_end(self.removed_records + excess - 1);
            if only {
                let newest = segment.last();
                end = end.min(records.partition_point(|record| record.revision < newest));
            }
            if end == self.removed_records {
                return;
            }
            self.floor = records[end - 1].revision + 1;
            if end < records.len() {
                self.remove_records(end);
            } else {
                self.pop_front(retired);
            }
        }
    }

    /// Removes the records before `end` from the first entry, which is a segment.
    fn remove_records(&mut self, end: usize) {
        if let Some(Entry::Segment(segment)) = self.entries.front() {
            self.events -= end - self.removed_records;
            self.bytes -= segment.records.bytes_in(self.removed_records..end);
            self.removed_records = end;
        }
    }

    fn pop_front(&mut self, retired: &mut Vec<Segment>) {
        self.blocks.remove(self.removed_entries);
        let events = match self.entries.pop_front() {
            Some(Entry::Segment(segment)) => Some(segment),
            Some(Entry::Gap(gap)) => {
                let (events, bytes) = gap.weight_of_lost_keys();
                self.events -= events;
                self.bytes -= bytes;
                gap.into_events()
            }
            None => None,
        };
        if let Some(segment) = events {
            let end = segment.records.len();
            self.events -= end - self.removed_records;
            self.bytes -= segment.records.bytes_in(self.removed_records..end);
            retired.push(segment);
        }
        self.removed_records = 0;
        self.removed_entries += 1;
    }

    /// The oldest revision from `requested` on that a watch can start from without a replay source,
    /// and whether a replay source may have an older one.
    pub(crate) fn oldest_start(&self, requested: Revision) -> (Revision, bool) {
        if requested < self.floor {
            return (self.floor, true);
        }
        match self.entries.get(self.find(requested, 0)) {
            Some(Entry::Gap(gap)) if gap.first() < requested => (gap.last() + 1, !gap.has_repair()),
            _ => (requested, true),
        }
    }

    /// Reads one step at `next`. `cursor` remembers the position between steps; it may start with
    /// any value.
    pub(crate) fn read(&self, next: Revision, cursor: &mut u64) -> HistoryRead {
        if next < self.floor {
            return HistoryRead::Missing(self.missing(next));
        }
        let index = self.find(next, *cursor);
        match self.entries.get(index) {
            None => HistoryRead::Head(self.head),
            Some(Entry::Gap(gap)) => {
                *cursor = self.removed_entries + index as u64 + 1;
                if gap.has_repair() {
                    HistoryRead::Repaired(Gap::clone(gap))
                } else {
                    HistoryRead::Missing(gap.lag_for(Filter::All, next))
                }
            }
            Some(Entry::Segment(first)) => {
                let skip = first.records.partition_point(|r| r.revision < next);
                let mut segments = vec![first.clone()];
                let (mut events, mut bytes) = (first.records.len(), first.bytes());
                // Single publishes leave many small segments: one step takes several of them.
                for entry in self.entries.range(index + 1..) {
                    let Entry::Segment(segment) = entry else {
                        break;
                    };
                    events += segment.records.len();
                    bytes += segment.bytes();
                    if events > SEGMENT_EVENTS || bytes > STEP_BYTES {
                        break;
                    }
                    segments.push(segment.clone());
                }
                *cursor = self.removed_entries + (index + segments.len()) as u64;
                HistoryRead::Segments(segments, skip)
            }
        }
    }

    /// The block in which [`read`](Self::read) would start.
    pub(crate) fn block_at(&self, next: Revision, cursor: u64) -> Option<Arc<Block>> {
        if next < self.floor {
            return None;
        }
        let entry = self.removed_entries + self.find(next, cursor) as u64;
        self.blocks.find(entry).cloned()
    }

    /// The segments of a block. `None` if its first one was removed.
    pub(crate) fn segments_of(&self, block: &Block) -> Option<Box<[Arc<Records>]>> {
        let start = block.entries.start.checked_sub(self.removed_entries)? as usize;
        let end = (block.entries.end - self.removed_entries) as usize;
        let entries = self.entries.range(start..end);
        let segments = entries.filter_map(|entry| match entry {
            Entry::Segment(segment) => Some(Arc::clone(&segment.records)),
            Entry::Gap(_) => None,
        });
        Some(segments.collect())
    }

    /// Returns the missing revisions from `next` on that share one reason. `next` must be below the
    /// floor.
    fn missing(&self, next: Revision) -> Lagged {
        let removed = Lagged {
            first: next,
            last: self.floor - 1,
            reason: LagReason::Removed,
            heals: false,
        };
        match self.unheld_gap {
            Some(gap) if next < gap.first => Lagged {
                last: gap.first - 1,
                ..removed
            },
            Some(gap) if next <= gap.last => Lagged { first: next, ..gap },
            _ => removed,
        }
    }

    /// The index of the first entry that reaches `next`.
    fn find(&self, next: Revision, cursor: u64) -> usize {
        let guess = cursor
            .checked_sub(self.removed_entries)
            .and_then(|index| usize::try_from(index).ok());
        if let Some(index) = guess
            && self.entries.get(index).is_some_and(|e| e.last() >= next)
            && (index == 0 || self.entries[index - 1].last() < next)
        {
            return index;
        }
        self.entries.partition_point(|entry| entry.last() < next)
    }
}

/// A revision may stay in the history for this fraction of the largest age longer.
const AGE_PRECISION: u32 = 64;

/// Revisions that were appended together, as far as their age is concerned.
#[derive(Debug)]
struct Mark {
    first_noted: Instant,
    last_noted: Instant,
    /// The last of them.
    upto: Revision,
}

/// When revisions were appended, for a history that is bounded by age: marks in order,
/// at most one more than [`AGE_PRECISION`] after each [`expire`](Self::expire).
#[derive(Debug, Default)]
struct Ages(VecDeque<Mark>);

impl Ages {
    /// Notes that everything up to `head` was appended by `now`.
    fn note(&mut self, head: Revision, now: Instant, max_age: Duration) {
        match self.0.back_mut() {
            Some(last) if now - last.first_noted < max_age / AGE_PRECISION => {
                last.last_noted = now;
                last.upto = head;
            }
            _ => self.0.push_back(Mark {
                first_noted: now,
                last_noted: now,
                upto: head,
            }),
        }
    }

    /// The last revision that is older than `max_age`, if it was not returned before.
    fn expire(&mut self, now: Instant, max_age: Duration) -> Option<Revision> {
        let is_expired = |mark: &&Mark| now - mark.last_noted > max_age;
        let expired = self.0.iter().take_while(is_expired).count();
        self.0.drain(..expired).next_back().map(|mark| mark.upto)
    }
}

#[cfg(test)]
mod tests;
