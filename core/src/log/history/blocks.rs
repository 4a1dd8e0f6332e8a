//! Indexes of the history by key, for a crowd of watchers that each want few of its events.
//!
//! A *block* is a stretch of consecutive segments with about a thousand events. It spans segments, because single
//! publishes leave one segment per event. Appending only counts events. Watchers count the work of their scans, and the
//! one that finds that the scans have cost as much as a sort builds the block's index. A lone watcher never does.
//!
//! The history reserves the bytes of the indexes in advance. Otherwise, building one would evict the events that the crowd
//! is about to read.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};

use crate::change::Revision;
use crate::log::key_hashes::KeyHashes;
use crate::log::key_order::KeyOrder;
use crate::log::records::{Record, Records};
use crate::log::segment::{Matches, Run};
use crate::options::Filter;
use crate::selector::Selector;

/// A block ends with the segment that gives it this many events. Events before the first block and after the last one are
/// always scanned, so larger blocks would gain little.
const BLOCK_EVENTS: usize = 1024;

/// A position holds the index of a record in these low bits, and the index of its segment in the others.
const RECORD_BITS: u32 = u32::BITS - BLOCK_EVENTS.ilog2();

/// Building an index costs about as much as this many scans.
const SORT_COST: usize = 16;

/// An index serves a watcher that wants at most one event in this many. Otherwise, a scan costs little beside the delivery.
const SPARSE_FACTOR: usize = 16;

/// The blocks of the history, oldest first.
#[derive(Debug, Default)]
pub(super) struct Blocks {
    closed: VecDeque<Arc<Block>>,
    /// The numbers of the entries that will start the next block.
    open: Range<u64>,
    open_events: usize,
    reserved_bytes: usize,
}

impl Blocks {
    /// The bytes that the indexes of all blocks take once they are built.
    pub(super) fn reserved_bytes(&self) -> usize {
        self.reserved_bytes
    }

    /// Adds the entry with this number, which is a segment. `oldest` is the number of the history's first entry.
    #[inline]
    pub(super) fn push(&mut self, entry: u64, events: usize, oldest: u64) {
        // No block spans a gap.
        if self.open.end != entry {
            self.open.start = entry;
            self.open_events = 0;
        }
        self.open.end = entry + 1;
        self.open_events += events;
        if self.open_events >= BLOCK_EVENTS {
            self.close(oldest);
        }
    }

    #[cold]
    fn close(&mut self, oldest: u64) {
        if self.open.start >= oldest && self.open_events < 1 << RECORD_BITS {
            let block = Block {
                entries: self.open.clone(),
                events: self.open_events,
                scanned: AtomicUsize::new(0),
                index: OnceLock::new(),
            };
            self.reserved_bytes += block.index_bytes();
            self.closed.push_back(Arc::new(block));
        }
        self.open.start = self.open.end;
        self.open_events = 0;
    }

    /// Removes the block that starts with this entry, whose segments its index would otherwise keep in memory.
    ///
    /// The caller must still hold all of these segments, so that no bytes of the store are dropped under its lock.
    #[inline]
    pub(super) fn remove(&mut self, entry: u64) {
        if let Some(block) = self.closed.front()
            && block.entries.start == entry
        {
            self.reserved_bytes -= block.index_bytes();
            self.closed.pop_front();
        }
    }

    /// The block with this entry.
    pub(super) fn find(&self, entry: u64) -> Option<&Arc<Block>> {
        let before = self
            .closed
            .partition_point(|block| block.entries.end <= entry);
        let block = self.closed.get(before)?;
        block.entries.contains(&entry).then_some(block)
    }
}

#[derive(Debug)]
pub(crate) struct Block {
    /// The numbers of its entries in the history.
    pub(crate) entries: Range<u64>,
    events: usize,
    /// The work of the scans that an index would have saved, in records.
    scanned: AtomicUsize,
    index: OnceLock<BlockIndex>,
}

impl Block {
    /// An upper bound for the index, and for the hashes of the segments' keys.
    fn index_bytes(&self) -> usize {
        let segments = (self.entries.end - self.entries.start) as usize;
        let index = self.events * size_of::<u32>() + segments * size_of::<Arc<Records>>();
        index + KeyHashes::max_bytes(segments, self.events)
    }

    pub(crate) fn index(&self) -> Option<&BlockIndex> {
        self.index.get()
    }

    /// Counts the `cost` of a scan that found `matches` among these `records`. Returns whether the caller must build the
    /// index.
    pub(crate) fn count_scan(&self, records: usize, matches: usize, cost: usize) -> bool {
        if matches * SPARSE_FACTOR > records {
            return false;
        }
        // Races with other scans. Only one of them crosses the limit, and the others scan on until the index is there.
        let before = self.scanned.fetch_add(cost, Relaxed);
        let limit = self.events * SORT_COST;
        before < limit && before + cost >= limit
    }

    /// Builds the index over the block's segments. No lock may be held.
    pub(crate) fn build_index(&self, segments: Box<[Arc<Records>]>) {
        let mut keys = Vec::with_capacity(self.events);
        for (nth, records) in (0_u32..).zip(&segments) {
            let positions = nth << RECORD_BITS..;
            keys.extend(
                records
                    .iter()
                    .map(|record| records.key(record))
                    .zip(positions),
            );
        }
        let order = KeyOrder::sort(keys);
        self.index.get_or_init(|| BlockIndex { segments, order });
    }
}

/// The records of a block, sorted by key.
#[derive(Debug)]
pub(crate) struct BlockIndex {
    segments: Box<[Arc<Records>]>,
    order: KeyOrder,
}

impl BlockIndex {
    /// The block's last revision.
    pub(crate) fn last(&self) -> Revision {
        let records = &self.segments[self.segments.len() - 1];
        records[records.len() - 1].revision
    }

    fn record(&self, position: u32) -> (&Records, &Record) {
        let records = &self.segments[(position >> RECORD_BITS) as usize];
        (records, &records[index_in_segment(position) as usize])
    }

    /// The runs that a watcher wants from revision `next` on, in order. `None` if a scan is the better way.
    pub(crate) fn select(
        &self,
        filter: Filter,
        selector: &Selector,
        next: Revision,
    ) -> Option<Vec<Run>> {
        let key = |position| {
            let (records, record) = self.record(position);
            records.key(record)
        };
        let mut positions = Vec::new();
        for found in self.order.search_by(key, selector)? {
            if (positions.len() + found.len()) * SPARSE_FACTOR > self.order.len() {
                return None;
            }
            positions.extend_from_slice(found);
        }
        positions.retain(|&position| {
            let (_, record) = self.record(position);
            record.revision >= next && filter.passes(record.kind())
        });
        positions.sort_unstable();
        let by_segment =
            positions.chunk_by_mut(|one, next| one >> RECORD_BITS == next >> RECORD_BITS);
        let runs = by_segment.filter_map(|own| {
            let records = &self.segments[(own[0] >> RECORD_BITS) as usize];
            for position in own.iter_mut() {
                *position = index_in_segment(*position);
            }
            Matches::from_sorted(own).map(|matches| Run::from_records(records, matches))
        });
        Some(runs.collect())
    }
}

fn index_in_segment(position: u32) -> u32 {
    position % (1 << RECORD_BITS)
}
