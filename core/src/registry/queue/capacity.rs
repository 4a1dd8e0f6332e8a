//! The capacity of a queue: which events fit, and how many bytes their runs are charged.
//!
//! A run keeps its whole segment in memory, so the queue is charged for the segment, or else copies the run out of it.
//! One large transaction is [the exception](QueueState::would_keep).

use super::{Queue, QueueState};
use crate::change::Revision;
use crate::log::segment::{Copies, Run};

/// All runs share their segments until the queue holds `capacity_bytes / SHARED_FRACTION` bytes. If every event
/// were copied out of its segment, a watcher that keeps up would spend most of its time on the copies.
///
/// A full segment of long values is a little above a quarter of the default bytes, and must fit.
const SHARED_FRACTION: usize = 3;

impl QueueState {
    fn kept(&self) -> Option<Revision> {
        self.extras.as_ref()?.kept
    }

    /// Whether the queue would *keep* this run without a charge, as it does for one large transaction.
    ///
    /// Each watcher of a crowd may want slightly different records of that transaction. Their copies would multiply its
    /// memory, and a charge for the whole transaction would leave no capacity for later events.
    fn would_keep(&self, run: &Run) -> bool {
        run.is_worth_sharing() && self.kept().is_none()
    }

    /// Called once the watcher has taken the kept run, if there was one.
    #[inline]
    pub(super) fn forget_kept(&mut self) {
        if let Some(extras) = &mut self.extras {
            extras.kept = None;
            self.extras.take_if(|extras| extras.is_unused());
        }
    }

    /// Gives back the capacity of a run that the watcher has taken.
    pub(super) fn release(&mut self, run: &Run) {
        self.events -= run.len() as u32;
        if self.kept() == Some(run.first()) {
            self.forget_kept();
        } else {
            self.bytes -= run.bytes();
        }
    }
}

impl Queue {
    /// Whether the watcher may keep segments of this many bytes in memory, even for a few of their records.
    #[inline(always)]
    pub(crate) fn may_share(&self, bytes: usize) -> bool {
        bytes <= self.capacity_bytes / SHARED_FRACTION
    }

    /// Queues a run that fits.
    pub(super) fn push_run(&self, state: &mut QueueState, mut run: Run, copies: &mut Copies) {
        if !self.may_share(state.bytes + run.bytes()) {
            run = self.copy_if_worthwhile(state, run, copies);
        }
        state.events += run.len() as u32;
        if state.would_keep(&run) {
            state.extras().kept = Some(run.first());
        } else {
            state.bytes += run.bytes();
        }
        state.runs.push_back(run);
    }

    /// Copies the run out of its segment, if the segment would take too much of the queue's bytes.
    fn copy_if_worthwhile(&self, state: &QueueState, run: Run, copies: &mut Copies) -> Run {
        let segment_fits = state.bytes + run.bytes() <= self.capacity_bytes;
        if state.would_keep(&run) || (segment_fits && !run.is_sparse(self.capacity_bytes)) {
            // The queue can do without a copy, so every copy counts against the budget that all queues share.
            // Otherwise a crowd whose unions overlap would copy each segment thousands of times.
            copies.detach_unless_dense(run, 0)
        } else if segment_fits || state.runs.is_empty() {
            // If the segment fits, the run is sparse here. Its copy is small, so it does not count against the budget.
            // An empty queue accepts one revision of any size, so the run may far exceed `capacity_bytes`.
            copies.detach_unless_dense(run, self.capacity_bytes)
        } else {
            copies.detach(run)
        }
    }

    /// Counts the events from `skip` on that fit into the queue. Only whole revisions count, and the first revision
    /// always fits into an empty queue.
    pub(super) fn count_fitting(&self, run: &Run, skip: usize, state: &QueueState) -> usize {
        let room = self.capacity.saturating_sub(state.events) as usize;
        let room_bytes = self.capacity_bytes.saturating_sub(state.bytes);
        let due = run.len() - skip;
        if due <= room && run.bytes() <= room_bytes {
            return due;
        }
        let (mut fits, mut bytes) = (0, 0);
        while fits < due {
            let start = skip + fits;
            let end = run.revision_end(start);
            let must_fit = fits == 0 && state.runs.is_empty();
            if end - skip > room {
                return if must_fit { end - skip } else { fits };
            }
            bytes += (start..end).map(|nth| run.bytes_of(nth)).sum::<usize>();
            if bytes > room_bytes && !must_fit {
                return fits;
            }
            fits = end - skip;
        }
        fits
    }
}
