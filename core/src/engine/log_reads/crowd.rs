//! The choice between a read for one selector and a read for all keys.
//!
//! A read for all keys serves every watcher, but covers fewer revisions: a store can skip the keys that a single
//! watcher does not want, or find them in an index. The crowd takes whichever needs fewer reads.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use super::step::{Keys, SHARED_EVENTS, Step};
use crate::change::Revision;

/// A selector counts for this long after its last read, because clients return over several seconds.
const MEMORY: Duration = Duration::from_secs(10);
const MAX_SELECTORS: usize = 4_096;
/// After this many reads for single selectors, a read for all keys is measured again.
const OWN_READS: u32 = 8;

#[derive(Debug)]
pub(super) struct Crowd {
    /// The hashes of the selectors, each with the time of its last read.
    selectors: HashMap<u64, Instant>,
    /// The number of revisions that the last read of each kind covered.
    own_reach: u64,
    shared_reach: u64,
    own_reads_in_a_row: u32,
}

impl Default for Crowd {
    fn default() -> Self {
        Self {
            selectors: HashMap::new(),
            own_reach: 0,
            shared_reach: SHARED_EVENTS as u64,
            own_reads_in_a_row: 0,
        }
    }
}

impl Crowd {
    /// Notes that a watcher of this selector needs the log.
    pub(super) fn note(&mut self, selector: u64, now: Instant) {
        if self.selectors.len() < MAX_SELECTORS {
            self.selectors.insert(selector, now);
        }
    }

    /// Whether the next read is for all keys.
    pub(super) fn shares(&mut self, now: Instant) -> bool {
        self.selectors
            .retain(|_, noted| now.duration_since(*noted) < MEMORY);
        let selectors = self.selectors.len() as u64;
        let saves_reads = selectors.saturating_mul(self.shared_reach) >= self.own_reach;
        selectors > 1 && (saves_reads || self.own_reads_in_a_row >= OWN_READS)
    }

    /// Learns from a step that was requested up to `to`. Returns the number of selectors.
    pub(super) fn measure(&mut self, step: &Step, to: Revision) -> usize {
        let (reach, own_reads) = match step.extent.keys {
            Keys::Own(_) => (
                &mut self.own_reach,
                self.own_reads_in_a_row.saturating_add(1),
            ),
            Keys::All => (&mut self.shared_reach, 0),
        };
        let covered = step.extent.upto - step.extent.from + 1;
        // A step that ends with its request could have covered more.
        *reach = if step.extent.upto == to {
            covered.max(*reach)
        } else {
            covered
        };
        // The next watcher must not make another copy of a large transaction.
        let is_large_copy = own_reads > 0 && step.is_large();
        self.own_reads_in_a_row = if is_large_copy { OWN_READS } else { own_reads };
        self.selectors.len()
    }
}
