//! Parked watchers: behind, and in an index that dispatching never searches.
//!
//! A parked watcher is still registered: it counts in the metrics, and gets its end. It leaves the interest, so that the
//! publisher requests no dispatch for it.
//!
//! A parked watcher cannot go live, because its queue would get no events. It returns like a new watch from the past:
//! it unparks itself under the registry's write lock, and then checks whether the history holds more. Dispatching appends
//! a segment before it takes the read lock. Either the match finds the watcher, or the watcher sees the segment and stays
//! behind.

use std::slice;

use super::Registry;
use crate::registry::interest::Interest;
use crate::registry::key_hash::KeyHasher;
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;

impl Registry {
    /// Parks the watcher in this slot, if there is one and it is behind.
    pub(crate) fn park(&mut self, watcher: Slot, interest: &Interest, hasher: &KeyHasher) {
        if let Some(registration) = self.registrations.get(watcher)
            && registration.watcher == watcher
            && registration.queue.park()
        {
            self.set_parked(watcher, true, interest, hasher);
        }
    }

    /// Lets dispatching find a parked watcher again. It is still behind.
    pub(crate) fn unpark(
        &mut self,
        watcher: Slot,
        queue: &Queue,
        interest: &Interest,
        hasher: &KeyHasher,
    ) {
        // Races with the watcher's end, which removes it. The id tells if the slot was reused.
        let registration = self.registrations.get(watcher);
        if queue.unpark() && registration.is_some_and(|found| found.queue.id == queue.id) {
            self.set_parked(watcher, false, interest, hasher);
        }
    }

    /// The number of parts in a watcher's selector.
    pub(crate) fn parts_of(&self, watcher: Slot) -> usize {
        self.unions.get(&watcher).map_or(1, |slots| slots.len())
    }

    fn set_parked(
        &mut self,
        watcher: Slot,
        is_parked: bool,
        interest: &Interest,
        hasher: &KeyHasher,
    ) {
        let union = self.unions.get(&watcher).cloned();
        for &slot in union.as_deref().unwrap_or(slice::from_ref(&watcher)) {
            let registration = &mut self.registrations[slot];
            debug_assert_ne!(registration.is_parked, is_parked);
            registration.is_parked = is_parked;
            let position = registration.position;
            self.link(slot, is_parked, interest, hasher);
            self.unlink(slot, position, !is_parked, interest, hasher);
        }
    }
}
