//! The watchers whose tasks were woken and may not have run yet.
//!
//! A publishing task whose commits block may keep them from running, so it yields until they have taken their
//! events. One yield is not always enough: tokio may poll 127 local tasks before one that another thread has
//! woken.

use std::collections::VecDeque;

use crate::registry::slab::Slot;

/// A task that has not run after this many yields waits for something else, or has abandoned its watcher.
const MAX_YIELDS: u8 = 128;

#[derive(Debug, Default)]
pub(crate) struct WokenTasks {
    /// Oldest first, which is roughly the order in which executors run them.
    slots: VecDeque<Slot>,
    /// How often the oldest one was found starved.
    yields: u8,
}

impl WokenTasks {
    pub(crate) fn add(&mut self, watcher: Slot) {
        self.slots.push_back(watcher);
    }

    /// Keeps the latest `count`. A publisher that never yields removes none.
    pub(crate) fn limit(&mut self, count: usize) {
        let excess = self.slots.len().saturating_sub(count);
        self.slots.drain(..excess);
        self.slots.shrink_to(4 * count);
    }

    /// Whether one of them is starved, so that a yield may help. Forgets the others.
    pub(crate) fn any_starved(&mut self, is_starved: impl Fn(Slot) -> bool) -> bool {
        while self.slots.pop_front_if(|slot| !is_starved(*slot)).is_some() {
            self.yields = 0;
        }
        if self.yields == MAX_YIELDS {
            self.slots.clear();
            self.yields = 0;
        }
        self.yields += u8::from(!self.slots.is_empty());
        !self.slots.is_empty()
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_while_tasks_run_and_then_gives_up() {
        let mut woken = WokenTasks::default();
        (0..1_000).for_each(|slot| woken.add(slot));
        woken.limit(10);
        assert_eq!(woken.slots.front(), Some(&990));
        for has_run in 990..999 {
            assert!((0..127).all(|_| woken.any_starved(|slot| slot > has_run)));
        }
        assert!(woken.any_starved(|_| true));
        assert!(!woken.any_starved(|_| true));
        woken.add(7);
        assert!(woken.any_starved(|_| true) && !woken.any_starved(|_| false));
    }
}
