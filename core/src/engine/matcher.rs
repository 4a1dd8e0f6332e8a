//! The match of a segment against the registry: which watchers get which records.
//!
//! A list of records per watcher would take time and memory in proportion to the records times the watchers. The matcher
//! therefore collects one list per distinct *part* of a selector, such as a key or a prefix, and then hands the lists out:
//!
//! ```text
//!   records      0 a │ 1 b │ 2 a │ 3 c
//!   parts        a: 0 2      b: 1      c: 3
//!   watchers     all watchers of a share its list; those of any(a, c) share the merged list 0 2 3
//! ```
//!
//! Watchers with a union or a filter form [groups](Group), so that each distinct list is merged and filtered only once.

use std::mem;
use std::ops::Range;

use crate::change::EventKind;
use crate::log::records::Records;
use crate::log::segment::{LARGE_EVENTS, Matches, MatchesBuilder, SEGMENT_EVENTS};
use crate::options::Filter;
use crate::registry::key_hash::KeyHasher;
use crate::registry::slab::Slot;
use crate::registry::{LookupBuffers, Registry};

/// Buffers are kept for four times the number of slots in use, or this number if that is larger.
const MIN_SLOTS: usize = 64;

/// The number of queues that are prefetched together.
const PREFETCHED: usize = 64;

/// Reusable buffers, which carry nothing from one segment to the next.
#[derive(Debug, Default)]
pub(crate) struct Matcher {
    lookup: LookupBuffers,
    /// Spans of records with one key and kind, looked up together.
    spans: Vec<Range<u32>>,
    parts: MatchingParts,
}

#[derive(Debug, Default)]
struct MatchingParts {
    /// By the first slot of a part: 1 + its index in `lists`, or 0. The hand-out reuses these marks for watchers.
    marks: Vec<u32>,
    /// The first slot of each part, its records, and their kind of change while they have only one.
    lists: Vec<(Slot, MatchesBuilder, Option<EventKind>)>,
    /// The watchers that get a list as it is, each with its index in `lists`.
    plain: Vec<(Slot, u32)>,
    /// The watchers with a union or a filter, once for each of their parts that matches.
    mixed: Vec<(Slot, u32, Filter)>,
    groups: Vec<Group>,
    /// The records of one group.
    merged: Vec<u32>,
    /// The result: each watcher once, with its records.
    matched: Vec<(Slot, Matches)>,
}

/// The watchers with the same filter and the same lists: those of the group `parent`, and `list`.
///
/// The groups form one tree per filter. A watcher starts at the root, and moves to a child for each of its lists.
#[derive(Clone, Copy, Debug, Default)]
struct Group {
    parent: u32,
    /// `None` for a root.
    list: Option<u32>,
    /// The newest child. A list's watchers with one filter follow each other in `mixed`, so none needs an older child.
    child: u32,
    /// 1 + the slot of the first watcher, or 0. That watcher's mark leads to the next watcher in the same way.
    watchers: u32,
}

impl Matcher {
    /// Finds the watchers that want any of these records, each with its records.
    ///
    /// Watchers that share a list follow each other, so that their queues can [share a copy](crate::log::segment::Copies) too.
    #[inline(always)]
    pub(crate) fn find(
        &mut self,
        registry: &Registry,
        hasher: &KeyHasher,
        records: &Records,
    ) -> impl Iterator<Item = (Slot, Matches)> {
        if self.parts.marks.len() != registry.slots() {
            self.resize(registry.slots());
        }
        if let [only] = &records[..] {
            // The parts of one selector never overlap, so this finds each watcher once.
            registry.matching_one(records.key_and_kind(only), hasher, |watcher| {
                self.parts.matched.push((watcher, Matches::from(0..1)));
            });
        } else {
            self.find_parts(registry, hasher, records);
            self.parts.hand_out(registry, records);
        }
        let mut matched = self.parts.matched.drain(..);
        (0_usize..).map_while(move |nth| {
            if nth.is_multiple_of(PREFETCHED) {
                let next = matched.as_slice().iter().take(PREFETCHED);
                registry.prefetch_queues(next.map(|(watcher, _)| *watcher));
            }
            matched.next()
        })
    }

    fn find_parts(&mut self, registry: &Registry, hasher: &KeyHasher, records: &Records) {
        let mut left = records.spans(0);
        loop {
            // In rounds, because a transaction may be larger than the CPU's caches.
            self.spans.clear();
            self.spans.extend(left.by_ref().take(SEGMENT_EVENTS));
            let spans = &self.spans;
            let keys = spans
                .iter()
                .map(|span| records.key_and_kind(&records[span.start as usize]));
            registry.matching(keys, hasher, &mut self.lookup, |nth, kind, slots| {
                self.parts.add(registry, slots, kind, spans[nth].clone());
            });
            if spans.len() < SEGMENT_EVENTS {
                return;
            }
        }
    }

    /// Sizes the buffers for this many slots, and gives back the memory of a crowd that has left.
    fn resize(&mut self, slots: usize) {
        self.parts.marks.resize(slots, 0);
        let most = 4 * slots.max(MIN_SLOTS);
        self.parts.marks.shrink_to(most);
        self.parts.shrink_to(most);
    }
}

impl MatchingParts {
    /// Records that the equal parts in these slots match a span of this kind of change.
    #[inline(always)]
    fn add(&mut self, registry: &Registry, slots: &[Slot], kind: EventKind, span: Range<u32>) {
        // A part with one watcher gets no records that its filter refuses, so its list needs no second pass.
        let is_private = slots.len() == 1;
        let (_, first_filter) = registry.watcher_of(slots[0]);
        if is_private && !first_filter.passes(kind) {
            return;
        }
        let mark = &mut self.marks[slots[0] as usize];
        let is_new = *mark == 0;
        if is_new {
            let records = MatchesBuilder::new(span);
            self.lists.push((slots[0], records, Some(kind)));
            *mark = self.lists.len() as u32;
        } else {
            let (_, records, only_kind) = &mut self.lists[*mark as usize - 1];
            records.add(span);
            if only_kind.take_if(|only| *only != kind).is_none() {
                return;
            }
        }
        // A watcher joins the list at the first record that passes its filter.
        let list = *mark - 1;
        for &slot in slots {
            let (watcher, filter) = registry.watcher_of(slot);
            if !filter.passes(kind) || (filter == Filter::All && !is_new) {
                continue;
            }
            if !registry.is_in_union(slot) && (is_private || filter == Filter::All) {
                self.plain.push((watcher, list));
            } else {
                self.mixed.push((watcher, list, filter));
            }
        }
    }

    /// Adds each watcher with its records to `matched`, and forgets the parts.
    fn hand_out(&mut self, registry: &Registry, records: &Records) {
        for (slot, ..) in &self.lists {
            self.marks[*slot as usize] = 0;
        }
        for (watcher, list) in self.plain.drain(..) {
            let matches = self.lists[list as usize].1.share();
            self.matched.push((watcher, matches));
        }
        if !self.mixed.is_empty() {
            self.form_groups();
            self.hand_out_groups(registry, records);
        }
        self.lists.clear();
        if records.len() > LARGE_EVENTS {
            self.shrink_to(SEGMENT_EVENTS);
        }
    }

    /// Moves the watchers from `mixed` into `groups`.
    fn form_groups(&mut self) {
        let (marks, groups) = (&mut self.marks[..], &mut self.groups);
        // The root of a filter is at 1 + its number, so that a mark of 0 is no group.
        groups.resize(4, Group::default());
        // In reverse, so that the way back to the root begins with the earliest list, and leaves little to sort.
        self.mixed.reverse();
        self.mixed.retain(|&(watcher, list, filter)| {
            let mark = &mut marks[watcher as usize];
            let is_first = *mark == 0;
            let parent = if is_first { 1 + filter as u32 } else { *mark };
            *mark = groups[parent as usize].child;
            if groups[*mark as usize].list != Some(list) {
                *mark = groups.len() as u32;
                groups[parent as usize].child = *mark;
                groups.push(Group {
                    parent,
                    list: Some(list),
                    ..Group::default()
                });
            }
            is_first
        });
        // Each watcher is left once, and its mark is its final group.
        for (watcher, ..) in self.mixed.drain(..) {
            let mark = &mut marks[watcher as usize];
            *mark = mem::replace(&mut groups[*mark as usize].watchers, 1 + watcher);
        }
    }

    /// Merges and filters the lists of each group, and clears the marks of its watchers.
    fn hand_out_groups(&mut self, registry: &Registry, records: &Records) {
        for group in self.groups.iter().filter(|group| group.watchers > 0) {
            let (_, filter) = registry.watcher_of(group.watchers - 1);
            self.merged.clear();
            let mut ancestor = group;
            while let Some(list) = ancestor.list {
                self.lists[list as usize].1.append_to(&mut self.merged);
                ancestor = &self.groups[ancestor.parent as usize];
            }
            let passes = |index: &u32| filter.passes(records[*index as usize].kind());
            self.merged.retain(passes);
            self.merged.sort();
            let matches = Matches::from_sorted(&self.merged).expect("one record has passed");
            let mut next = group.watchers;
            while let Some(watcher) = next.checked_sub(1) {
                self.matched.push((watcher, matches.clone()));
                next = mem::take(&mut self.marks[watcher as usize]);
            }
        }
        self.groups.clear();
    }

    fn shrink_to(&mut self, capacity: usize) {
        self.lists.shrink_to(capacity);
        self.plain.shrink_to(capacity);
        self.mixed.shrink_to(capacity);
        self.groups.shrink_to(capacity);
        self.merged.shrink_to(capacity);
        self.matched.shrink_to(capacity);
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use super::*;
    use crate::change::Change;
    use crate::id::WatcherId;
    use crate::options::Overflow;
    use crate::registry::interest::Interest;
    use crate::registry::queue::Queue;
    use crate::selector::Selector;
    use crate::tests::next_random;

    /// The matches of each watcher, in the order of the watchers.
    fn find(
        matcher: &mut Matcher,
        watchers: &[(Selector, Filter)],
        records: &Records,
    ) -> Vec<Option<Matches>> {
        let mut registry = Registry::new(usize::MAX, true);
        let interest = Interest::new();
        let hasher = KeyHasher::default();
        let register = |(selector, filter): &(Selector, Filter)| {
            let queue = Queue::new(WatcherId(1), *filter, false, Overflow::CatchUp, 1, 1);
            registry.insert(&Arc::new(queue), selector, &interest, &hasher)
        };
        let slots = Vec::from_iter(watchers.iter().map(register));
        let mut found = BTreeMap::new();
        for (slot, matches) in matcher.find(&registry, &hasher, records) {
            assert!(found.insert(slot, matches).is_none(), "{slot} came twice");
        }
        slots.iter().map(|slot| found.remove(slot)).collect()
    }

    #[test]
    fn equal_watchers_share_a_list_at_any_size() {
        let kinds = [
            (Selector::exact("0"), Filter::All),
            (Selector::prefix("1"), Filter::All),
            (Selector::exact("0"), Filter::Puts),
            (Selector::any(["0", "2"].map(Selector::exact)), Filter::All),
        ];
        let watchers = Vec::from_iter(kinds.iter().cycle().take(40).cloned());
        for events in [8, 256, 2_000] {
            let changes = (0..events).map(|nth| (nth + 1, Change::put((nth % 4).to_string(), "")));
            let found = find(&mut Matcher::default(), &watchers, &changes.collect());
            let list = |nth: usize| match &found[nth] {
                Some(Matches::List(list)) => list,
                other => panic!("{other:?}"),
            };
            for nth in 0..watchers.len() {
                assert!(Arc::ptr_eq(list(nth), list(nth % kinds.len())), "{events}");
            }
        }
    }

    #[test]
    fn finds_the_same_records_as_a_scan() {
        let mut matcher = Matcher::default();
        let mut seed = 1;
        let mut below = |bound: u64| next_random(&mut seed) % bound;
        for round in 0..200 {
            let mut watchers = Vec::new();
            for _ in 0..1 + below(30) {
                let parts = (0..1 + below(3)).map(|_| match below(4) {
                    0 => Selector::prefix(below(3).to_string()),
                    1 => Selector::range(below(2).to_string().."25".to_owned()),
                    _ => Selector::exact(below(30).to_string()),
                });
                let selector = Selector::any(Vec::from_iter(parts));
                let filters = [Filter::All, Filter::All, Filter::Puts, Filter::Deletes];
                watchers.push((selector, filters[below(4) as usize]));
            }
            let events = [1, 2, 20, 256, 600][round % 5];
            let change = |revision| match (below(30).to_string(), below(3)) {
                (key, 0) => (revision, Change::delete(key)),
                (key, _) => (revision, Change::put(key, "")),
            };
            let records: Records = (1..=events).map(change).collect();
            let scan = |(selector, filter): &(Selector, Filter)| {
                let wanted = (0..events as u32).filter(|&nth| {
                    let (key, kind) = records.key_and_kind(&records[nth as usize]);
                    filter.passes(kind) && selector.matches(key)
                });
                Matches::from_sorted(&Vec::from_iter(wanted))
            };
            let scanned = Vec::from_iter(watchers.iter().map(scan));
            assert_eq!(find(&mut matcher, &watchers, &records), scanned, "{round}");
        }
    }
}
