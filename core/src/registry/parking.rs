//! Parked watchers: behind, and in an index that dispatching never searches.
//!
//! A parked watcher is still registered: it counts in the metrics, and gets its end. It leaves the interest, so that the
//! publisher requests no dispatch for it.
//!
//! A parked watcher cannot go live, because its queue would get no events. It returns like a new watch from the past:
//! it unparks itself under the registry's write lock, and then checks whether the history holds more. Dispatching appends
//! a segment before it takes the read lock. Either the match finds the watcher, or the watcher sees the segment and stays
//! behind.

use std::mem;
use std::slice;

use super::Registry;
use crate::registry::interest::Interest;
use crate::registry::key_hash::KeyHasher;
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;
use crate::sync::RwLock;

impl Registry {
    /// Parks the watcher in this slot, if there is one and it is behind.
    fn park(&mut self, watcher: Slot, interest: &Interest, hasher: &KeyHasher) {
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
    fn parts_of(&self, watcher: Slot) -> usize {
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

/// Moving one part out of the index and back costs about as much as this many visits.
const VISITS_PER_PART: usize = 16;

/// One step parks watchers until it has moved this many parts. Other steps and registrations wait meanwhile.
const PARTS_PER_STEP: usize = 4096;

/// The two write locks count like this many parts.
const LOCK_PARTS: usize = 4;

/// The watchers that dispatching has visited in vain, because they are behind and take nothing.
///
/// Each such visit costs a lock and two cache misses, so stragglers are parked.
/// That takes the registry's write lock twice, and moves each part of their selectors twice. Most watchers catch up
/// within a few steps, so they are parked only once the visits have cost about as much.
#[derive(Debug, Default)]
pub(crate) struct Stragglers {
    /// The first of the watchers that the last match found behind.
    slots: Vec<Slot>,
    /// The number of parts in their selectors.
    parts: usize,
    /// The visits in vain, less the cost of all parking so far.
    visits: usize,
}

impl Stragglers {
    pub(crate) fn add(&mut self, registry: &Registry, watcher: Slot) {
        if self.parts < PARTS_PER_STEP {
            self.slots.push(watcher);
            self.parts += registry.parts_of(watcher);
        }
        self.visits += 1;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    /// Parks the stragglers of the last match if that pays, and forgets them. The registry must not be locked.
    #[cold]
    pub(crate) fn settle(
        &mut self,
        registry: &RwLock<Registry>,
        interest: &Interest,
        hasher: &KeyHasher,
    ) {
        let cost = (mem::take(&mut self.parts) + LOCK_PARTS) * VISITS_PER_PART;
        // The models publish few events, so they park at once.
        if cfg!(kvwatch_shuttle) || self.visits >= cost {
            // The remaining visits may be those of a crowd on another key, so a straggler uses up only its own cost.
            self.visits = self.visits.saturating_sub(cost);
            // Races with watchers that have caught up or left since the match. `park` checks each slot again.
            let mut registry = registry.write();
            for &watcher in &self.slots {
                registry.park(watcher, interest, hasher);
            }
        }
        // A crowd that catches up must leave no memory behind.
        self.slots = Vec::new();
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests;
