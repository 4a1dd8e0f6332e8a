//! The copies that queues make of one segment's runs.

use std::sync::Arc;

use super::{Run, Segment};

/// Copies runs out of a segment while it is dispatched, so that queues do not keep the whole segment in memory.
///
/// Watchers of the same keys are dispatched one after the other, and share one copy. Each queue is still charged for
/// all of it.
#[derive(Debug, Default)]
pub(crate) struct Copies {
    /// The bytes that all queues may still copy beyond their capacity.
    budget: usize,
    last: Option<Copied>,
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
            last: None,
        }
    }

    /// Like [`Run::detach`], but reuses the last copy if it has the same records.
    pub(crate) fn detach(&mut self, run: Run) -> Run {
        if let Some(copy) = self.copy_of(&run) {
            return copy.clone();
        }
        let copy = run.detach();
        self.last = Some(Copied {
            original: run,
            copy: copy.clone(),
        });
        copy
    }

    /// See [`Run::detach_if_sparse`].
    pub(crate) fn detach_if_sparse(&mut self, run: Run, max_bytes: usize) -> Run {
        if run.is_sparse(max_bytes) {
            self.detach(run)
        } else {
            run
        }
    }

    /// See [`Run::detach_unless_dense`].
    pub(crate) fn detach_unless_dense(&mut self, run: Run, max_bytes: usize) -> Run {
        run.detach_unless_dense(max_bytes, &mut self.budget)
    }

    fn copy_of(&self, run: &Run) -> Option<&Run> {
        let Copied { original, copy } = self.last.as_ref()?;
        // The key alone does not decide: a filter, a late start or a full queue changes the picks.
        let is_same = Arc::ptr_eq(&original.records, &run.records) && original.picks == run.picks;
        is_same.then_some(copy)
    }
}
