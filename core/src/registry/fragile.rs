//! The watchers that lose events if their queue overflows.

use std::collections::BTreeMap;

use crate::options::Overflow;
use crate::registry::queue::Queue;

#[derive(Debug)]
pub(crate) struct Fragile {
    /// Whether the history is long enough to catch up from after a burst.
    can_catch_up: bool,
    /// The number of these watchers, by the capacity of their queues.
    by_capacity: BTreeMap<u32, usize>,
}

impl Fragile {
    pub(crate) fn new(can_catch_up: bool) -> Self {
        Self {
            can_catch_up,
            by_capacity: BTreeMap::new(),
        }
    }

    fn includes(&self, queue: &Queue) -> bool {
        !self.can_catch_up || queue.overflow == Overflow::Cancel
    }

    pub(crate) fn add(&mut self, queue: &Queue) {
        if self.includes(queue) {
            *self.by_capacity.entry(queue.capacity).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, queue: &Queue) {
        if self.includes(queue)
            && let Some(count) = self.by_capacity.remove(&queue.capacity)
            && count > 1
        {
            self.by_capacity.insert(queue.capacity, count - 1);
        }
    }

    /// The most events that may be held back and dispatched at once: a quarter of the smallest of these queues. A
    /// slow watcher could otherwise make a fast one overflow.
    pub(crate) fn max_burst(&self) -> usize {
        match self.by_capacity.first_key_value() {
            Some((&capacity, _)) => capacity as usize / 4,
            None => usize::MAX,
        }
    }
}
