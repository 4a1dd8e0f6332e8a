//! The copies that queues make of one segment's runs.

use std::sync::Arc;

use foldhash::HashMap;

use super::{Picks, Run, Segment};

/// Copies runs out of a segment while it is dispatched, so that queues do not keep the whole segment in memory.
///
/// Watchers of the same records share one copy. Each queue is still charged for all of it.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// The bytes that all queues may still spend on copies that are not free.
    budget: usize,
    /// Whether a watcher that overflows can catch up from the history.
    pub(crate) has_history: bool,
    /// Watchers of the same keys are mostly dispatched one after the other, so this finds most copies.
    last: Option<Copied>,
    /// The copies that are [worth sharing](Run::is_worth_sharing), whatever the order of their watchers.
    large: Option<HashMap<Picks, Run>>,
}

#[derive(Debug)]
struct Copied {
    original: Run,
    copy: Run,
}

impl Copies {
    pub(crate) fn new(segment: &Segment, has_history: bool) -> Self {
        Self {
            // Beyond the size of the segment, sharing it takes less memory than further copies.
            budget: segment.bytes(),
            has_history,
            last: None,
            large: None,
        }
    }

    /// Like [`Run::detach`], but remembers the copy for other watchers of the same records.
    fn detach(&mut self, run: Run) -> Run {
        let copy = run.detach();
        if run.is_worth_sharing() {
            let large = self.large.get_or_insert_default();
            large.insert(run.picks.clone(), copy.clone());
        }
        self.last = Some(Copied {
            original: run,
            copy: copy.clone(),
        });
        copy
    }

    /// Like [`Run::detach_if_sparse`], but a new copy above `free_bytes` needs the budget.
    pub(crate) fn detach_if_sparse(&mut self, run: Run, free_bytes: usize) -> Run {
        if run.is_sparse(usize::MAX) {
            self.detach_within_budget(run, free_bytes)
        } else {
            run
        }
    }

    /// Copies the run, unless its records are half of the segment or more. This lets many watchers share one large
    /// transaction. A new copy above `free_bytes` needs the budget.
    pub(crate) fn detach_unless_dense(&mut self, run: Run, free_bytes: usize) -> Run {
        if run.len() == run.records.len() {
            return run;
        }
        if self.copy_of(&run).is_none() && run.own_bytes() >= run.bytes() / 2 {
            return run;
        }
        self.detach_within_budget(run, free_bytes)
    }

    /// Copies the run, unless that takes a new copy above `free_bytes` which the budget does not cover.
    pub(crate) fn detach_within_budget(&mut self, run: Run, free_bytes: usize) -> Run {
        if let Some(copy) = self.copy_of(&run) {
            return copy.clone();
        }
        let own = run.own_bytes();
        let charge = if own > free_bytes { own } else { 0 };
        if charge > self.budget {
            return run;
        }
        self.budget -= charge;
        self.detach(run)
    }

    fn copy_of(&self, run: &Run) -> Option<&Run> {
        let Copied { original, copy } = self.last.as_ref()?;
        if !Arc::ptr_eq(&original.records, &run.records) {
            return None;
        }
        // The key alone does not decide: a filter, a late start or a full queue changes the picks.
        if original.picks == run.picks {
            return Some(copy);
        }
        self.large.as_ref()?.get(&run.picks)
    }
}
