//! The watchers that dispatching passes over, because they were found behind and take nothing.
//!
//! Without this list, each stalled watcher would cost every segment a lock and two cache misses.
//!
//! A watcher counts its return before it checks for the last time whether the history holds more. Dispatching reads
//! that count after it has appended. So it either forgets the list, or the watcher sees the segment and stays behind.

use crate::registry::slab::Slot;

/// The mark of a slot that is passed over.
pub(crate) const BEHIND: u32 = u32::MAX;

#[derive(Debug, Default)]
pub(crate) struct Stragglers {
    slots: Vec<Slot>,
    /// The number of returns and removals, as it was read before any of the slots was added.
    changes: u64,
}

impl Stragglers {
    pub(crate) fn add(&mut self, marks: &mut [u32], watcher: Slot) {
        marks[watcher as usize] = BEHIND;
        self.slots.push(watcher);
    }

    /// Forgets all of them if a watcher may have caught up, or its slot may be another's.
    pub(crate) fn check(&mut self, marks: &mut [u32], changes: impl FnOnce() -> u64) {
        if self.slots.is_empty() {
            return;
        }
        let changes = changes();
        if self.changes != changes {
            self.changes = changes;
            for watcher in std::mem::take(&mut self.slots) {
                marks[watcher as usize] = 0;
            }
        }
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use crate::{Builder, Change, WatchOptions};

    #[test]
    fn passes_over_a_watcher_only_while_it_is_behind() {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let mut publish = || {
            let revision = publisher.publish(Change::put("k", "v")).unwrap();
            hub.engine.scheduler.dispatch_all();
            revision
        };
        let passed_over = || hub.engine.pipeline().dispatch.lock().stragglers.slots.len();
        let watch = || {
            hub.watch_with("k", WatchOptions::new().capacity(1))
                .unwrap()
        };
        let mut watcher = watch();
        for is_replaced in [false, true, false] {
            let revisions = [(); 4].map(|()| publish());
            assert_eq!(passed_over(), 1);
            if is_replaced {
                drop(watcher);
                watcher = watch();
            } else {
                assert_eq!(
                    revisions.map(|_| watcher.recv().unwrap().revision()),
                    revisions
                );
            }
            let next = publish();
            assert_eq!(
                (passed_over(), watcher.try_recv().unwrap().revision()),
                (0, next)
            );
        }
    }
}
