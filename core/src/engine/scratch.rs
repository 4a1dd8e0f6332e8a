//! Dispatch state and reusable buffers.

use std::ops::Range;

use crate::engine::large_match::LargeMatch;
use crate::engine::message_batch::MessageBatch;
use crate::engine::stragglers::Stragglers;
use crate::id::WatcherId;
use crate::log::records::Records;
use crate::log::segment::{LARGE_EVENTS, Picking, SEGMENT_EVENTS};
use crate::registry::key_hash::KeyHasher;
use crate::registry::slab::Slot;
use crate::registry::{LookupBuffers, Registry};

/// Guarded by the dispatch lock. All but the first five is scratch, which carries nothing from one
/// step to the next.
#[derive(Debug)]
pub(crate) struct DispatchState {
    /// The number of events in a segment, unless one transaction is larger.
    pub(crate) segment_events: usize,
    /// What was received but not dispatched yet: the rest of a batch that is larger than a segment, or
    /// that follows a gap.
    pub(crate) rest: Option<MessageBatch>,
    /// Whether more may wait behind what was received last.
    pub(crate) more_waits: bool,
    /// Whether a step has begun but not ended. A thread that finds this has the lock after a panic.
    pub(crate) is_poisoned: bool,
    pub(crate) stragglers: Stragglers,
    /// By slot: 1 + the index in `matched` of the watcher, or 0.
    pub(crate) slot_marks: Vec<u32>,
    /// Empty memory, which takes turns with that of the open batch.
    pub(crate) buffer: Records,
    lookup: LookupBuffers,
    /// Spans of records with one key and kind, looked up together.
    spans: Vec<Range<u32>>,
    /// The watchers that the segment concerns, with the records that they match.
    pub(crate) matched: Vec<(Slot, Picking)>,
    /// The watchers that an overflow has ended in this step. They are still registered.
    pub(crate) cancelled: Vec<(Slot, WatcherId)>,
}

/// Scratch is kept for four times the number of slots in use, or this number if that is larger.
const MIN_SLOTS: usize = 64;

impl DispatchState {
    pub(crate) fn new(segment_events: usize) -> Self {
        Self {
            segment_events,
            rest: None,
            more_waits: false,
            is_poisoned: false,
            stragglers: Stragglers::default(),
            slot_marks: Vec::new(),
            buffer: Records::default(),
            lookup: LookupBuffers::default(),
            spans: Vec::new(),
            matched: Vec::new(),
            cancelled: Vec::new(),
        }
    }

    /// Fills [`matched`](Self::matched) for these records.
    #[inline]
    pub(crate) fn find_matches(
        &mut self,
        registry: &Registry,
        hasher: &KeyHasher,
        records: &Records,
    ) {
        if self.slot_marks.len() != registry.slots() {
            self.resize(registry.slots());
        }
        if let [only] = &records[..] {
            registry.matching_one(records.head(only), hasher, |watcher| {
                Self::mark(&mut self.slot_marks, &mut self.matched, &(0..1), watcher);
            });
            return;
        }
        if records.len() > LARGE_EVENTS {
            return self.find_in_large(registry, hasher, records);
        }
        self.spans.clear();
        self.spans.extend(records.spans(0));
        let spans = &self.spans;
        let keys = spans
            .iter()
            .map(|span| records.head(&records[span.start as usize]));
        registry.matching(keys, hasher, &mut self.lookup, |nth, watcher| {
            Self::mark(
                &mut self.slot_marks,
                &mut self.matched,
                &spans[nth],
                watcher,
            );
        });
    }

    #[cold]
    fn find_in_large(&mut self, registry: &Registry, hasher: &KeyHasher, records: &Records) {
        let mut found = LargeMatch::default();
        let mut left = records.spans(0);
        loop {
            // In parts, because a transaction may be larger than the caches and the scratch.
            self.spans.clear();
            self.spans.extend(left.by_ref().take(SEGMENT_EVENTS));
            let spans = &self.spans;
            if spans.is_empty() {
                break;
            }
            let keys = spans
                .iter()
                .map(|span| records.head(&records[span.start as usize]));
            registry.matching_parts(keys, hasher, &mut self.lookup, |nth, _, slots| {
                found.add(registry, &mut self.slot_marks, slots, spans[nth].clone());
            });
        }
        found.finish(registry, records, &mut self.slot_marks, &mut self.matched);
    }

    /// Sizes the scratch for this many slots, and gives back the memory of a crowd that has left.
    fn resize(&mut self, slots: usize) {
        self.slot_marks.resize(slots, 0);
        let most = 4 * slots.max(MIN_SLOTS);
        self.slot_marks.shrink_to(most);
        self.matched.shrink_to(most);
    }

    /// Records that a watcher matches the records of this span.
    #[inline(always)]
    fn mark(
        slot_marks: &mut [u32],
        matched: &mut Vec<(Slot, Picking)>,
        span: &Range<u32>,
        watcher: Slot,
    ) {
        let mark = &mut slot_marks[watcher as usize];
        if *mark == 0 {
            matched.push((watcher, Picking::new(span.clone())));
            *mark = matched.len() as u32;
        } else {
            matched[*mark as usize - 1].1.add(span.clone());
        }
    }
}
