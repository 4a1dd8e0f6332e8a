//! The runs that watchers share when they read the same large segment, each at its own time.
//!
//! Without this, each watcher that catches up would hold its own copy of its records, or its own list of them.

use std::ptr;
use std::sync::{Arc, Weak};

use foldhash::HashMap;

use super::{Matches, Run};
use crate::log::records::Records;
use crate::sync::Mutex;

/// The large segments that watchers are reading. It keeps neither a segment nor its selections in memory.
#[derive(Debug, Default)]
pub(crate) struct SharedRuns(Mutex<Vec<(Weak<Records>, WeakTable)>>);

type WeakTable = Weak<Mutex<Table>>;

impl SharedRuns {
    /// The selections from this run's segment. They last as long as any caller holds them.
    pub(crate) fn selections(&self, run: &Run) -> Selections {
        let mut segments = self.0.lock();
        // A weak reference keeps its allocation, so no later segment has the same address.
        let known = segments
            .iter()
            .find(|(records, _)| ptr::eq(records.as_ptr(), Arc::as_ptr(&run.records)));
        if let Some(selections) = known.and_then(|(_, selections)| selections.upgrade()) {
            return Selections(selections);
        }
        segments.retain(|(_, selections)| selections.strong_count() > 0);
        let selections = Arc::default();
        segments.push((Arc::downgrade(&run.records), Arc::downgrade(&selections)));
        Selections(selections)
    }
}

/// One watcher's access to the selections from one segment.
#[derive(Debug)]
pub(crate) struct Selections(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// The records that watchers have picked, each with their copy while a watcher holds one.
    known: HashMap<Matches, Weak<Records>>,
    /// The records of all copies. Beyond the segment's own, sharing it takes less memory.
    charged: usize,
    /// The watchers that have left since unused entries were last removed.
    departures: usize,
}

impl Selections {
    /// Copies a [sparse](Run::is_sparse) run, or reuses another watcher's copy of the same records, or its list of them.
    /// All copies share one budget.
    pub(crate) fn share(&self, mut run: Run, max_bytes: usize) -> Run {
        let mut table = self.0.lock();
        if let Some((matches, copy)) = table.known.get_key_value(&run.matches) {
            if let Some(copy) = copy.upgrade() {
                return Run::whole(copy);
            }
            run.matches = matches.clone();
        } else {
            table.known.insert(run.matches.clone(), Weak::new());
        }
        drop(table);
        if !run.is_sparse(max_bytes) || !self.charge(&run) {
            return run;
        }
        // Races with other readers of the same records. Each thread may make a copy, and later readers get the last one.
        let copy = run.detach();
        let records = Arc::downgrade(&copy.records);
        self.0.lock().known.insert(run.matches.clone(), records);
        copy
    }

    /// Charges a copy of this run to the budget. Returns whether the budget covers it.
    fn charge(&self, run: &Run) -> bool {
        let mut table = self.0.lock();
        table.charged = table.charged.saturating_add(run.len());
        table.charged <= run.records.len()
    }
}

impl Drop for Selections {
    /// Removes unused entries, because one stalled watcher keeps the table while any number of others come and go.
    fn drop(&mut self) {
        let mut table = self.0.lock();
        table.departures += 1;
        // Each pass visits at most two entries per departure.
        if 2 * table.departures >= table.known.len() {
            table.departures = 0;
            let known = &mut table.known;
            known.retain(|matches, copy| copy.strong_count() > 0 || matches.is_shared());
            known.shrink_to_fit();
        }
    }
}
