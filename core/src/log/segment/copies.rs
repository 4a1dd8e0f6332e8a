//! The copies that queues make of one segment's runs.

use std::sync::Arc;

use foldhash::HashMap;

use super::{Matches, Run, Segment};

/// Copies runs out of a segment while it is dispatched, so that queues do not keep the whole segment in memory.
///
/// Watchers of the same records share one copy. Each queue is still charged for all of it.
/// All runs must belong to one segment.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// The bytes that all queues may still copy although they could share the segment.
    budget: usize,
    /// Watchers of the same keys are mostly dispatched one after the other, so this finds most copies.
    last: Option<Copied>,
    /// The copies that are [worth sharing](Run::is_worth_sharing), whatever the order of their watchers.
    large: Option<HashMap<Matches, Run>>,
    /// The last run that was too dense to copy. Otherwise each watcher of a crowd would add up the same bytes.
    dense: Option<Matches>,
}

#[derive(Debug)]
struct Copied {
    original: Run,
    copy: Run,
}

impl Copies {
    pub(crate) fn new(segment: &Segment) -> Self {
        Self {
            // Beyond the size of the segment, sharing it takes less memory than further copies.
            budget: segment.bytes(),
            ..Self::default()
        }
    }

    /// Like [`Run::detach`], but reuses a copy of the same records.
    pub(crate) fn detach(&mut self, run: Run) -> Run {
        if let Some(copy) = self.copy_of(&run) {
            return copy.clone();
        }
        let copy = run.detach();
        if run.is_worth_sharing() {
            let large = self.large.get_or_insert_default();
            large.insert(run.matches.clone(), copy.clone());
        }
        self.last = Some(Copied {
            original: run,
            copy: copy.clone(),
        });
        copy
    }

    /// Copies the run, unless its records are half of the segment or more. This lets many watchers share one large
    /// transaction.
    ///
    /// A new copy above `max_bytes` is charged to the budget, and is made only if the budget covers it.
    pub(crate) fn detach_unless_dense(&mut self, run: Run, max_bytes: usize) -> Run {
        if run.len() == run.records.len() || self.dense.as_ref() == Some(&run.matches) {
            return run;
        }
        if let Some(copy) = self.copy_of(&run) {
            return copy.clone();
        }
        let own: usize = (0..run.len()).map(|nth| run.bytes_of(nth)).sum();
        if own >= run.bytes() / 2 {
            self.dense = Some(run.matches.clone());
            return run;
        }
        let charge = if own > max_bytes { own } else { 0 };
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
        // The key alone does not decide: a filter, a late start or a full queue changes the matches.
        if original.matches == run.matches {
            return Some(copy);
        }
        self.large.as_ref()?.get(&run.matches)
    }
}
