//! The state of a stream that watches groups: the rows of all its ranges, in the order of the client's keys.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use kvwatch::Selector;
use kvwatch::mirror::View;

use super::intersect::{End, bounds};
use crate::rules::group::{Group, served_key};

/// A watched part, in the client's keys.
struct Range {
    /// Precedes its keys in the mirror.
    group: Vec<u8>,
    end: End,
}

/// A position in the state. It keeps one key per range, so that a page costs no search in every group.
pub(super) struct Merge {
    ranges: Vec<Range>,
    /// The starts and ends of the request's parts.
    requested: Vec<(Vec<u8>, End)>,
    heads: BinaryHeap<Reverse<Head>>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Head {
    /// The range has no unread row below this key.
    key: Bytes,
    /// Whether the key is only the start of the range, which was not searched yet.
    is_bound: bool,
    range: usize,
}

impl Merge {
    pub(super) fn new(requested: &Selector, watched: &Selector) -> Self {
        let mut heads = BinaryHeap::new();
        let mut ranges = Vec::new();
        for (start, end) in watched.parts().filter_map(bounds) {
            let group = Group::from_watched(start).map(|group| group.member_key(b""));
            let end = end.without_group();
            let key = Bytes::copy_from_slice(served_key(start));
            heads.push(Reverse(Head {
                key,
                is_bound: true,
                range: ranges.len(),
            }));
            ranges.push(Range {
                group: group.unwrap_or_default(),
                end,
            });
        }
        let requested = requested.parts().filter_map(bounds);
        let requested = requested
            .map(|(start, end)| (start.to_vec(), end))
            .collect();
        Self {
            ranges,
            requested,
            heads,
        }
    }

    /// The first row from a key on. It stays in the heap.
    pub(super) fn seek(&mut self, view: &View, from: &[u8]) -> Option<Bytes> {
        loop {
            let Reverse(head) = self.heads.peek()?;
            if !head.is_bound && head.key >= from {
                return Some(head.key.clone());
            }
            let Reverse(Head { key, range, .. }) = self.heads.pop()?;
            if let Some(key) = self.first(view, range, from.max(&key)) {
                self.heads.push(Reverse(Head {
                    key,
                    is_bound: false,
                    range,
                }));
            }
        }
    }

    /// The first requested row of a range from a key on.
    fn first(&self, view: &View, range: usize, from: &[u8]) -> Option<Bytes> {
        let Range { group, end } = &self.ranges[range];
        let mut from = from;
        loop {
            let (found, _) = view.range([group, from].concat()..).next()?;
            let key = found
                .strip_prefix(&group[..])
                .filter(|key| end.is_after(key))?;
            let part = self
                .requested
                .partition_point(|(_, end)| !end.is_after(key));
            let (start, _) = self.requested.get(part)?;
            if key >= &start[..] {
                return Some(found.slice(group.len()..));
            }
            from = start;
        }
    }
}
