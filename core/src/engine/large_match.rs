//! The match of a large segment, in which watchers of the same keys share one list of records.
//!
//! The ordinary match collects a list per watcher. For a large transaction, that takes time and memory in proportion to
//! its records times its watchers. This match collects a list per distinct part of a selector, and then hands the lists out.

use std::ops::Range;

use foldhash::HashMap;

use crate::log::records::Records;
use crate::log::segment::Picking;
use crate::options::Filter;
use crate::registry::Registry;
use crate::registry::slab::Slot;

#[derive(Debug, Default)]
pub(super) struct LargeMatch {
    /// The distinct parts that match: the first slot with that part, and its records.
    parts: Vec<(Slot, Picking)>,
    /// The watchers of one part and without a filter, each with its index in `parts`.
    plain: Vec<(Slot, usize)>,
    /// All other watchers, once for each of their parts that matches.
    mixed: Vec<(Slot, usize)>,
}

impl LargeMatch {
    /// Records that the equal parts in these slots match a span. `marks` holds 1 + the index in `parts`, by first slot.
    pub(super) fn add(
        &mut self,
        registry: &Registry,
        marks: &mut [u32],
        slots: &[Slot],
        span: Range<u32>,
    ) {
        let mark = &mut marks[slots[0] as usize];
        if *mark > 0 {
            self.parts[*mark as usize - 1].1.add(span);
            return;
        }
        for &slot in slots {
            let (watcher, filter) = registry.watcher_of(slot);
            if filter == Filter::All && registry.parts_of(watcher) == 1 {
                self.plain.push((watcher, self.parts.len()));
            } else {
                self.mixed.push((watcher, self.parts.len()));
            }
        }
        self.parts.push((slots[0], Picking::new(span)));
        *mark = self.parts.len() as u32;
    }

    /// Adds each watcher with its records to `matched`, and clears the marks.
    pub(super) fn finish(
        mut self,
        registry: &Registry,
        records: &Records,
        marks: &mut [u32],
        matched: &mut Vec<(Slot, Picking)>,
    ) {
        for (slot, picking) in &mut self.parts {
            marks[*slot as usize] = 0;
            picking.share();
        }
        for &(watcher, part) in &self.plain {
            matched.push((watcher, self.parts[part].1.clone()));
        }
        let mut merged: HashMap<(Filter, Vec<usize>), Option<Picking>> = HashMap::default();
        self.mixed.sort_unstable();
        for own in self.mixed.chunk_by(|one, next| one.0 == next.0) {
            let (watcher, filter) = registry.watcher_of(own[0].0);
            let parts = own.iter().map(|(_, part)| *part).collect();
            let picking = merged
                .entry((filter, parts))
                .or_insert_with_key(|(_, parts)| self.merge(records, filter, parts));
            matched.extend(picking.clone().map(|picking| (watcher, picking)));
        }
    }

    /// The records of these parts that pass the filter. The parts of one selector never overlap.
    fn merge(&self, records: &Records, filter: Filter, parts: &[usize]) -> Option<Picking> {
        let mut indexes = Vec::new();
        for &part in parts {
            self.parts[part].1.append_to(&mut indexes);
        }
        indexes.retain(|&index| filter.passes(records[index as usize].kind()));
        indexes.sort();
        Picking::from_sorted(&indexes)
    }
}
