//! Gaps in a live watcher's queue.
//!
//! A gap concerns every watcher. If all watchers fell behind, thousands would search the history, and could be slower
//! than the store. They stay live instead: the gap is queued among their runs, and later events follow it. Only a
//! watcher whose queue is full falls behind, and then finds the gap in the history.

use super::{Mode, Queue, State, Taken, Unread};
use crate::change::Revision;
use crate::lagged::Lagged;
use crate::log::runs::Runs;
use crate::log::segment::{Copies, Run};
use crate::sync::wait::Wakes;

/// Revisions whose events never reached the engine.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gap {
    pub(crate) lag: Lagged,
    /// Whether the store's log may have them.
    pub(crate) may_be_filled: bool,
}

impl Gap {
    /// The last revision, including the difference that heals the gap.
    pub(crate) fn last(self) -> Revision {
        self.lag.last + u64::from(self.lag.heals)
    }

    /// The part of the gap that concerns a watcher at `next`. A partial gap never heals, because the difference
    /// applies only to the state before the whole gap.
    fn starting_at(mut self, next: Revision) -> Self {
        if next > self.lag.first {
            self.lag.first = next;
            return self.unhealed();
        }
        self
    }

    /// The gap of a watcher that cannot use the difference, and therefore misses it too.
    fn unhealed(mut self) -> Self {
        self.lag.last = self.last();
        self.lag.heals = false;
        self
    }

    fn merges_with(self, next: Self) -> bool {
        self.lag.last + 1 == next.lag.first
            && self.may_be_filled == next.may_be_filled
            && !self.lag.heals
            && !next.lag.heals
    }
}

impl State {
    #[inline]
    pub(super) fn first_gap(&self) -> Option<Gap> {
        self.rare.as_ref()?.gaps.front().copied()
    }

    /// Takes the runs before the first gap, or else that gap.
    #[cold]
    pub(super) fn take_up_to(&mut self, gap: Gap, ready: &mut Runs) -> Taken {
        self.take_runs_below(gap.lag.first, ready);
        if !ready.is_empty() {
            return Taken::Runs;
        }
        if gap.may_be_filled {
            return Taken::Unread(Unread::Gap(gap.lag));
        }
        self.pop_gap();
        // The difference leaves the queue with its lag, so that no close comes between them.
        self.take_runs_below(gap.last() + 1, ready);
        Taken::Gap(gap.lag)
    }

    fn take_runs_below(&mut self, revision: Revision, ready: &mut Runs) {
        while self.runs.front().is_some_and(|run| run.first() < revision)
            && let Some(run) = self.runs.pop_front()
        {
            self.release(&run);
            ready.push_back(run);
        }
    }

    fn pop_gap(&mut self) {
        self.rare().gaps.pop_front();
        self.rare.take_if(|rare| rare.is_unused());
    }

    /// The number of queued events that need no read of the store's log first.
    pub(super) fn available_events(&self) -> usize {
        let mut gaps = self.rare.iter().flat_map(|rare| &rare.gaps);
        let Some(gap) = gaps.find(|gap| gap.may_be_filled) else {
            return self.events as usize;
        };
        let runs = self.runs.iter();
        let before = runs.take_while(|run| run.first() < gap.lag.first);
        before.map(Run::len).sum()
    }
}

impl Queue {
    /// Queues a gap, with this watcher's part of the difference that heals it. Called by the dispatcher. Returns
    /// whether the watcher has fallen behind instead.
    pub(crate) fn enqueue_gap(
        &self,
        gap: Gap,
        difference: Option<Run>,
        copies: &mut Copies,
        wakes: &mut Wakes,
    ) -> bool {
        let mut state = self.state.lock();
        let mut gap = gap.starting_at(state.next);
        if !self.filter.can_heal() {
            gap = gap.unhealed();
        }
        gap.lag.last = gap.lag.last.min(state.last());
        if !state.is_live() || gap.lag.first > gap.lag.last {
            return false;
        }
        let difference = difference.filter(|_| gap.lag.heals);
        state.has_grace = true;
        wakes.push(state.waiter.take());
        let fits = |run: &Run| self.count_fitting(run, 0, &state) == run.len();
        if !difference.as_ref().is_none_or(fits) || !self.push_gap(&mut state, gap) {
            state.mode = Mode::Behind;
            state.next = gap.lag.first;
            return true;
        }
        if let Some(run) = difference {
            self.push_run(&mut state, run, copies);
        }
        state.next = gap.last() + 1;
        false
    }

    /// Returns `false` if the queue has no capacity for another gap.
    fn push_gap(&self, state: &mut State, gap: Gap) -> bool {
        let gaps = &mut state.rare().gaps;
        if let Some(before) = gaps.back_mut().filter(|before| before.merges_with(gap)) {
            before.lag.last = gap.lag.last;
            return true;
        }
        let bytes = gaps.len() * size_of::<Gap>();
        if gaps.len() >= self.capacity as usize || bytes >= self.capacity_bytes {
            return false;
        }
        gaps.push_back(gap);
        true
    }

    /// Records that the watcher has read the first gap from the store's log, up to this revision.
    pub(crate) fn fill_gap(&self, upto: Revision) {
        let mut state = self.state.lock();
        match state.rare().gaps.front_mut() {
            Some(gap) if upto < gap.lag.last => gap.lag.first = upto + 1,
            Some(_) => state.pop_gap(),
            // The watcher was closed during the read. Its progress must still cover the read: see `advance`.
            None => state.next = state.next.max(upto + 1),
        }
    }
}
