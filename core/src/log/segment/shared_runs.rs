//! The runs that watchers share when they read the same large segment, each at its own time.
//!
//! Without this, each watcher that catches up would hold its own copy of its records, or its own list of them.

use std::ptr;
use std::sync::{Arc, Weak};

use foldhash::HashMap;

use super::{Picks, Run};
use crate::log::records::Records;
use crate::sync::Mutex;

/// The large segments that watchers are reading. It keeps neither a segment nor its selections in memory.
#[derive(Debug, Default)]
pub(crate) struct SharedRuns(Mutex<Vec<(Weak<Records>, Weak<Selections>)>>);

impl SharedRuns {
    /// The selections from this run's segment. They last as long as any caller holds them.
    pub(crate) fn selections(&self, run: &Run) -> Arc<Selections> {
        let mut segments = self.0.lock();
        // A weak reference keeps its allocation, so no later segment has the same address.
        let known = segments
            .iter()
            .find(|(records, _)| ptr::eq(records.as_ptr(), Arc::as_ptr(&run.records)));
        if let Some(selections) = known.and_then(|(_, selections)| selections.upgrade()) {
            return selections;
        }
        segments.retain(|(_, selections)| selections.strong_count() > 0);
        let selections = Arc::default();
        segments.push((Arc::downgrade(&run.records), Arc::downgrade(&selections)));
        selections
    }
}

/// The records that watchers have picked from one segment, each with their copy while a watcher holds one.
#[derive(Debug, Default)]
pub(crate) struct Selections(Mutex<HashMap<Picks, Weak<Records>>>);

impl Selections {
    /// Like [`Run::detach_if_sparse`], but reuses another watcher's copy of the same records, or its list of them.
    pub(crate) fn share(&self, mut run: Run, max_bytes: usize) -> Run {
        let mut known = self.0.lock();
        if let Some((picks, copy)) = known.get_key_value(&run.picks) {
            if let Some(copy) = copy.upgrade() {
                return Run::whole(copy);
            }
            run.picks = picks.clone();
        } else {
            // One stalled watcher keeps this table, while any number of others come and go.
            if known.len() == known.capacity() {
                known.retain(|picks, copy| copy.strong_count() > 0 || picks.is_shared());
                // The next pass then follows as many inserts as it has to visit entries.
                let kept = known.len();
                known.reserve(kept);
            }
            known.insert(run.picks.clone(), Weak::new());
        }
        drop(known);
        if !run.is_sparse(max_bytes) {
            return run;
        }
        // Races with other readers of the same records. Each thread may make a copy, and later readers get the last one.
        let copy = run.detach();
        let records = Arc::downgrade(&copy.records);
        self.0.lock().insert(run.picks.clone(), records);
        copy
    }
}
