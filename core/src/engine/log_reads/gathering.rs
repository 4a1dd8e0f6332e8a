//! The few events of one watcher in consecutive shared steps, copied into one step of its own.
//!
//! Most watchers of a crowd want little of each step. They then need one wakeup and one response for many steps.

use std::mem;
use std::sync::Arc;

use super::step::{Extent, Keys, Step, Wanted};
use crate::change::Revision;
use crate::log::records::Records;
use crate::log::segment::{Run, Segment};
use crate::options::Filter;

/// A watcher gets its events after this many steps, even if they are few.
const MAX_STEPS: u32 = 32;
/// The most events of one step, and the most bytes in all, that are copied for one watcher.
const MAX_EVENTS: usize = 64;
const MAX_BYTES: usize = 16 * 1024;

#[derive(Debug)]
pub(super) struct Gathering {
    /// Starts after the gathered steps.
    pub(super) wanted: Wanted,
    from: Revision,
    steps: u32,
    records: Records,
    bytes: usize,
    epoch: u64,
}

impl Gathering {
    pub(super) fn new(wanted: Wanted) -> Self {
        Self {
            from: wanted.missing.first,
            wanted,
            steps: 0,
            records: Records::default(),
            bytes: 0,
            epoch: 0,
        }
    }

    /// Adds the wanted step. Returns the watcher's next step, unless more can be gathered.
    pub(super) fn add(&mut self, step: &Step) -> Option<Step> {
        let Wanted {
            selector, missing, ..
        } = &self.wanted;
        let select = || step.select(Filter::All, selector, missing.first);
        let few = step.has_at_most(MAX_EVENTS, selector).then(select);
        if !few.is_some_and(|run| run.is_none_or(|run| self.copy(&run))) {
            return self.finish().or_else(|| Some(step.clone()));
        }
        self.steps += 1;
        self.wanted.missing.first = step.upto() + 1;
        let is_complete = self.steps == MAX_STEPS || step.upto() == self.wanted.missing.last;
        is_complete.then(|| self.finish()).flatten()
    }

    /// Returns whether the events fit.
    fn copy(&mut self, run: &Run) -> bool {
        self.bytes += (0..run.len()).map(|nth| run.bytes_of(nth)).sum::<usize>();
        let fits = self.bytes <= MAX_BYTES;
        if fits {
            run.copy_into(&mut self.records);
            self.epoch = run.records().epoch();
        }
        fits
    }

    /// Takes the gathered steps as one, if there are any.
    pub(super) fn finish(&mut self) -> Option<Step> {
        (mem::take(&mut self.steps) > 0).then(|| Step {
            extent: Extent {
                from: self.from,
                upto: self.wanted.missing.first - 1,
                keys: Keys::Own(Arc::clone(&self.wanted.selector)),
                prev_values: self.wanted.prev_values,
            },
            segment: Segment::non_empty(self.epoch, mem::take(&mut self.records)),
            order: None,
        })
    }
}
