//! The watchers that lose events if their queue overflows.

use std::collections::BTreeMap;

use crate::log::history::STEP_BYTES;
use crate::options::Overflow;
use crate::registry::queue::Queue;

#[derive(Debug)]
pub(crate) struct Fragile {
    /// Whether the history is long enough to catch up from after a burst.
    can_catch_up: bool,
    /// The watchers that an overflow ends.
    cancelling: Tolerances,
    /// The watchers to which it may bring a lag.
    lagging: Tolerances,
}

/// Numbers of watchers, by their [`tolerance`].
type Tolerances = BTreeMap<u32, usize>;

impl Fragile {
    pub(crate) fn new(can_catch_up: bool) -> Self {
        Self {
            can_catch_up,
            cancelling: Tolerances::new(),
            lagging: Tolerances::new(),
        }
    }

    fn kind_of(&mut self, queue: &Queue) -> Option<&mut Tolerances> {
        match queue.overflow {
            Overflow::Cancel => Some(&mut self.cancelling),
            Overflow::CatchUp => (!self.can_catch_up).then_some(&mut self.lagging),
        }
    }

    pub(crate) fn add(&mut self, queue: &Queue) {
        if let Some(watchers) = self.kind_of(queue) {
            *watchers.entry(tolerance(queue)).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, queue: &Queue) {
        if let Some(watchers) = self.kind_of(queue)
            && let Some(count) = watchers.remove(&tolerance(queue))
            && count > 1
        {
            watchers.insert(tolerance(queue), count - 1);
        }
    }

    /// The most events that may be left to a watcher and dispatched at once. A slow watcher could otherwise
    /// make a fast one overflow.
    pub(crate) fn max_burst(&self) -> usize {
        lowest(&self.lagging).min(self.max_backlog())
    }

    /// The most events that may be left to any thread. A dispatcher without CPU time could otherwise cancel a fast
    /// watcher.
    pub(crate) fn max_backlog(&self) -> usize {
        lowest(&self.cancelling)
    }
}

fn lowest(watchers: &Tolerances) -> usize {
    let lowest = watchers.keys().next();
    lowest.map_or(usize::MAX, |&events| events as usize)
}

/// The number of events of one batch that fill at most a quarter of this queue.
fn tolerance(queue: &Queue) -> u32 {
    if queue.capacity_bytes / 4 < STEP_BYTES {
        return 0;
    }
    queue.capacity / 4
}
