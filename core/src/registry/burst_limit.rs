//! The limit on bursts, which protects the watchers that lose events if their queue overflows.

use std::collections::BTreeMap;

use crate::log::history::STEP_BYTES;
use crate::options::Overflow;
use crate::registry::queue::Queue;

#[derive(Debug)]
pub(crate) struct BurstLimit {
    /// Whether the history is long enough to catch up from after a burst.
    can_catch_up: bool,
    /// The number of these watchers, by their [`tolerance`].
    by_tolerance: BTreeMap<u32, usize>,
}

impl BurstLimit {
    pub(crate) fn new(can_catch_up: bool) -> Self {
        Self {
            can_catch_up,
            by_tolerance: BTreeMap::new(),
        }
    }

    fn includes(&self, queue: &Queue) -> bool {
        !self.can_catch_up || queue.overflow == Overflow::Cancel
    }

    pub(crate) fn add(&mut self, queue: &Queue) {
        if self.includes(queue) {
            *self.by_tolerance.entry(tolerance(queue)).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, queue: &Queue) {
        if self.includes(queue)
            && let Some(count) = self.by_tolerance.remove(&tolerance(queue))
            && count > 1
        {
            self.by_tolerance.insert(tolerance(queue), count - 1);
        }
    }

    /// The most events that may be held back and dispatched at once. A slow watcher or dispatcher could otherwise
    /// make a fast watcher overflow.
    pub(crate) fn max_burst(&self) -> usize {
        match self.by_tolerance.first_key_value() {
            Some((&events, _)) => events as usize,
            None => usize::MAX,
        }
    }
}

/// The number of events of one batch that fill at most a quarter of this queue.
fn tolerance(queue: &Queue) -> u32 {
    if queue.capacity_bytes / 4 < STEP_BYTES {
        return 0;
    }
    queue.capacity / 4
}
