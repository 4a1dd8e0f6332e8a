//! The part of a range that the next page is read from.
//!
//! For each page, etcd counts all keys of the requested range. If every request reached to the end of the range, a
//! list would take quadratic time. Each request therefore covers only a *window*, which ends about one page later.
//! A wrong estimate costs time but never a key, because windows follow each other without a gap.
//!
//! To estimate the end, take the window's start, add `step` to the byte at index `depth`, and drop the later bytes.
//! A *branch* is an index at which neighbouring keys differ. If a window is empty, `depth` moves to an earlier
//! branch, which widens the next window.
//!
//! For example, a page holds `k/1000` to `k/1999`, and many more keys follow:
//!
//! ```text
//! k/1000 and k/1999 first differ at index 3    depth = 3
//! the bytes there are '0' and '9'              step = 9
//! the next window starts after k/1999          end = "k/1B", because '9' + 9 = 'B'
//! that window is empty, so use branch 2        depth = 2, step = 2
//! the next window starts at k/1B               end = "k/3", which covers k/2000 to k/2999
//! ```

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::wire::etcdserverpb::{RangeRequest, RangeResponse};
use crate::wire::mvccpb::KeyValue;

/// Counting fewer keys than this costs etcd about as much as another request.
const FEW_KEYS: i64 = 2_000;

/// The progress of one list.
#[derive(Debug, Default)]
pub(super) struct Window {
    /// The first key that is not covered yet. `None` before the first page.
    start: Option<Bytes>,
    /// The first key after the window. `None` for the end of the range.
    end: Option<Bytes>,
    /// The next window ends where the byte at `depth` has grown by `step`.
    depth: usize,
    step: u8,
    /// The depths at which neighbouring keys have differed, or are likely to.
    branches: BTreeSet<usize>,
    /// The last key received.
    last: Bytes,
    /// The number of keys of the range that are still to come. Zero forces a request without a window, which counts them again.
    remaining: i64,
}

fn common_length(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(a, b)| a == b).count()
}

fn byte_at(key: &[u8], depth: usize) -> u8 {
    key.get(depth).copied().unwrap_or(0)
}

impl Window {
    /// Narrows a request for the whole range to the window.
    pub(super) fn narrow(&mut self, whole: &RangeRequest) -> RangeRequest {
        // etcd writes "no end" as a zero byte. If the range does have an end, the window must not pass it.
        let is_open = whole.range_end == b"\0"[..];
        self.end.take_if(|end| !is_open && *end >= whole.range_end);
        RangeRequest {
            key: self.start.as_ref().unwrap_or(&whole.key).clone(),
            range_end: self.end.as_ref().unwrap_or(&whole.range_end).clone(),
            ..whole.clone()
        }
    }

    /// Moves past the response to a narrowed request. Afterwards, `more` refers to the whole range.
    pub(super) fn advance(&mut self, page: &mut RangeResponse, limit: i64) {
        let received = page.kvs.len() as i64;
        if self.end.is_none() {
            // The request reached to the end of the range, so etcd has counted all remaining keys.
            self.remaining = page.count;
        }
        self.remaining -= received;
        // The last page of the range needs no further estimate.
        if page.more || self.end.is_some() {
            self.note_branches_and_last_key(&page.kvs);
        }
        if let (true, Some(first)) = (page.more, page.kvs.first()) {
            // The window has more keys. Continue at the smallest key after this page.
            let start = Bytes::from([&self.last[..], &[0]].concat());
            if page.count - received > FEW_KEYS {
                // The window is much too wide. Shrink it to the span of keys that this page has covered.
                self.depth = common_length(&first.key, &self.last);
                let [from, to] = [&first.key, &self.last].map(|key| byte_at(key, self.depth));
                self.step = to.saturating_sub(from).max(1);
                self.end = self.end_after(&start);
            }
            self.start = Some(start);
        } else if let Some(start) = self.end.take() {
            // The window is exhausted, but the range continues after it.
            page.more = true;
            if received == 0 && !self.widen() {
                // The window was empty and cannot be widened. Stop estimating, and request the rest of the range,
                // which also counts the remaining keys again.
                self.remaining = 0;
            } else if received > 0 && received <= limit / 2 {
                // The window filled at most half a page, so double the next one.
                self.step = self.step.saturating_mul(2);
            }
            // If few keys remain, `end` stays `None`, and the next request covers all of them.
            if self.remaining > FEW_KEYS {
                self.end = self.end_after(&start);
            }
            self.start = Some(start);
        }
    }

    /// Records the indexes at which neighbouring keys differ.
    fn note_branches_and_last_key(&mut self, kvs: &[KeyValue]) {
        let mut last = &self.last;
        for kv in kvs {
            if !last.is_empty() {
                let depth = common_length(last, &kv.key);
                // Keys often contain counters. The digit before will change too, as from `19` to `20`.
                self.branches.extend([depth, depth.saturating_sub(1)]);
            }
            last = &kv.key;
        }
        self.last = Bytes::copy_from_slice(last);
    }

    /// Moves `depth` to the previous branch. Returns false if there is none.
    fn widen(&mut self) -> bool {
        let above = self.branches.range(..self.depth).next_back();
        above.is_some_and(|&depth| {
            // A step of 2 covers the rest of the current byte value and all of the next.
            (self.depth, self.step) = (depth, 2);
            true
        })
    }

    /// Estimates the end of the window that begins at `start`, and widens it on overflow. `None` stands for the end of the range.
    fn end_after(&mut self, start: &[u8]) -> Option<Bytes> {
        loop {
            if let Some(byte) = byte_at(start, self.depth).checked_add(self.step) {
                let head = (0..self.depth).map(|depth| byte_at(start, depth));
                return Some(head.chain([byte]).collect());
            }
            // The byte would exceed 0xff, so carry into an earlier branch.
            if !self.widen() {
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: usize = 1_000;

    /// Lists the keys before `end`. Returns the number of requests, and of the keys that etcd has counted.
    fn list(keys: &[Bytes], end: &'static [u8], limit: usize) -> (usize, usize) {
        let whole = RangeRequest {
            key: Bytes::from_static(b"\0"),
            range_end: end.into(),
            ..RangeRequest::default()
        };
        let within = |request: &RangeRequest| {
            let is_open = request.range_end == b"\0"[..];
            let end = keys.partition_point(|key| is_open || *key < request.range_end);
            &keys[keys.partition_point(|key| *key < request.key)..end]
        };
        let (mut window, mut listed, mut cost) = (Window::default(), Vec::new(), (0, 0));
        loop {
            let found = within(&window.narrow(&whole));
            let kv = |key: &Bytes| KeyValue {
                key: key.clone(),
                ..KeyValue::default()
            };
            let mut page = RangeResponse {
                kvs: found.iter().take(limit).map(kv).collect(),
                more: found.len() > limit,
                count: found.len() as i64,
                ..RangeResponse::default()
            };
            cost = (cost.0 + 1, cost.1 + found.len());
            window.advance(&mut page, limit as i64);
            listed.extend(page.kvs.into_iter().map(|kv| kv.key));
            if !page.more {
                assert!(listed == within(&whole), "{} keys", listed.len());
                return cost;
            }
        }
    }

    fn sorted(count: usize, key: impl FnMut(usize) -> Vec<u8>) -> Vec<Bytes> {
        let keys: BTreeSet<_> = (0..count).map(key).map(Bytes::from).collect();
        keys.into_iter().collect()
    }

    #[test]
    fn etcd_counts_each_key_a_few_times() {
        const KEYS: usize = 100_000;
        let scatter = |number: usize| (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let shapes: [&dyn Fn(usize) -> Vec<u8>; 6] = [
            &|number| format!("key/{number:09}").into(),
            &|number| format!("key/{number}").into(),
            &|number| format!("key/{:x}", scatter(number)).into(),
            &|number| scatter(number).to_be_bytes().into(),
            &|number| number.to_be_bytes().into(),
            &|number| format!("/{}/registry/pods/default/{number}", number % 30).into(),
        ];
        for (shape, key) in shapes.into_iter().enumerate() {
            let (requests, counted) = list(&sorted(KEYS, key), b"\0", LIMIT);
            println!("shape {shape}: {requests} requests count {counted} keys");
            // Without windows, 50 times.
            assert!(counted < 8 * KEYS, "shape {shape}: {counted}");
            assert!(requests < 4 * KEYS / LIMIT, "shape {shape}: {requests}");
        }
    }

    #[test]
    fn lists_every_key_once() {
        for seed in 0..12 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let limit = [1, 32, LIMIT][seed as usize % 3];
            let keys = sorted(10_000, |_| {
                let length = rng.usize(1..12);
                let byte = |_| [0, 1, b'a', 0xfe, 0xff][rng.usize(..5)];
                (0..length).map(byte).collect()
            });
            for end in [&b"\0"[..], b"\xff\x01"] {
                list(&keys, end, limit);
            }
        }
    }
}
