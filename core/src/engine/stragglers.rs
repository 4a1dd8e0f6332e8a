//! The watchers that dispatching has visited in vain, because they are behind and take nothing.
//!
//! Each such visit costs a lock and two cache misses, so stragglers are [parked](crate::registry::Registry::park).
//! That takes the registry's write lock twice, and moves each part of their selectors twice. Most watchers catch up
//! within a few steps, so they are parked only once the visits have cost about as much.

use std::mem;

use crate::registry::Registry;
use crate::registry::interest::Interest;
use crate::registry::key_hash::KeyHasher;
use crate::registry::slab::Slot;
use crate::sync::RwLock;

/// Moving one part out of the index and back costs about as much as this many visits.
const VISITS_PER_PART: usize = 16;

/// One step parks watchers until it has moved this many parts. Other steps and registrations wait meanwhile.
const PARTS_PER_STEP: usize = 4096;

/// The two write locks count like this many parts.
const LOCK_PARTS: usize = 4;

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
