//! One watcher's queue, between the dispatcher and the watcher.
//!
//! | mode | the dispatcher | the watcher | left |
//! | --- | --- | --- | --- |
//! | live | queues each run, less the records below `next` | takes runs, waits if there are none | to behind, by the dispatcher: a run or a [gap](gaps) does not fit |
//! | behind | queues nothing | takes the queued runs, then reads on from the history at `next` | to live, by the watcher: `next` is above everything that the history holds, or above a drain's last revision. To parked, by the dispatcher |
//! | [parked](super::parking) | does not find the queue | the same as behind | to behind, by the watcher, where it would otherwise go live |
//!
//! The end is independent of the mode, and any thread can set it. It is set once, unless a close drops events that a
//! shutdown would have delivered. A watcher reports the end when its queue is empty and its mode is live, so the mode
//! decides which events it still delivers. An overflow or a close leaves the watcher live, and it reads nothing more.
//! After a shutdown, a watcher that is behind stays behind, and reads the history to its end. A drain is an end with a
//! last revision: both modes continue until `next` is above that revision.
//!
//! No event is lost between the modes. The dispatcher appends to the history and then takes this
//! lock; the watcher takes this lock and then checks whether the history holds more
//! ([`Queue::advance`]). So a segment is either seen by the watcher, which stays behind and reads
//! it, or queued after the watcher went live. No event is delivered twice, because the dispatcher
//! drops the records below `next`.
//!
//! A close can race with a watcher that is reading a replay step, whose events are still delivered. To keep
//! the progress from going backwards, `advance` moves `next` even after a close, and `close` reads the dispatched
//! revision under the lock. `models/loom.rs` covers both.

mod capacity;
mod ends;
pub(crate) mod gaps;

use std::collections::VecDeque;
use std::mem;
use std::task::Waker;

use crate::change::{MAX_REVISION, Revision};
use crate::end::{End, EndReason};
use crate::id::WatcherId;
use crate::lagged::Lagged;
use crate::log::runs::Runs;
use crate::log::segment::{Copies, Run};
use crate::options::{Filter, Overflow};
use crate::stats::WatcherStats;
use crate::sync::SpinThenSleepMutex;
use crate::sync::wait::Waiter;
use gaps::Gap;

/// Shared by the watcher, its closers and the registry.
///
/// The fields are in the order in which [`enqueue`](Self::enqueue) reads them. With very many watchers, each cache
/// line costs a miss.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Queue {
    state: SpinThenSleepMutex<State>,
    /// The bytes that the queued runs may keep in memory, apart from one [large transaction](capacity).
    pub(crate) capacity_bytes: usize,
    /// The number of events that may be queued.
    pub(crate) capacity: u32,
    pub(crate) overflow: Overflow,
    pub(crate) filter: Filter,
    pub(crate) with_prev: bool,
    pub(crate) id: WatcherId,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Live,
    Behind,
    Parked,
}

#[derive(Debug)]
#[repr(C)]
struct State {
    mode: Mode,
    end: End,
    /// Events at or above `next` were dispatched without this watcher, because it ended first.
    cut_off: bool,
    /// Whether an overflow leaves the watcher behind instead of cancelling it. This holds from a gap until the watcher
    /// has emptied its queue, because its consumer may be reading the store.
    has_grace: bool,
    /// The number of queued events.
    events: u32,
    /// The first revision that was neither queued nor read from the history.
    next: Revision,
    /// The bytes that the queued runs keep in memory, apart from the [kept](Rare::kept) one.
    bytes: usize,
    runs: Runs,
    waiter: Option<Waiter>,
    /// Boxed, because few watchers need it.
    rare: Option<Box<Rare>>,
}

#[derive(Debug, Default)]
struct Rare {
    /// The queued gaps. Their revisions determine their order among the runs.
    gaps: VecDeque<Gap>,
    /// The last revision that a drained watcher delivers.
    last: Option<Revision>,
    /// A second handle of the waiter: see [`Queue::take_reminder`].
    reminder: Option<Waiter>,
    /// The first revision of the run that the queue keeps [without a charge](capacity).
    kept: Option<Revision>,
}

impl Rare {
    fn is_unused(&self) -> bool {
        self.gaps.is_empty()
            && self.last.is_none()
            && self.reminder.is_none()
            && self.kept.is_none()
    }
}

impl State {
    /// Whether the watcher is behind or parked.
    #[inline]
    fn reads_history(&self) -> bool {
        self.mode != Mode::Live
    }

    fn rare(&mut self) -> &mut Rare {
        self.rare.get_or_insert_default()
    }

    /// The last revision that the watcher may deliver.
    fn last(&self) -> Revision {
        let last = self.rare.as_ref().and_then(|rare| rare.last);
        last.unwrap_or(MAX_REVISION)
    }

    /// Whether the watcher was drained, and revisions up to its last one are still due.
    fn is_draining(&self) -> bool {
        self.end == End::of(EndReason::Closed) && !self.cut_off
    }

    /// Whether the watcher is live, and has no end.
    #[inline]
    fn is_open(&self) -> bool {
        !self.reads_history() && self.end == End::NONE
    }

    /// Whether the dispatcher queues for this watcher.
    #[inline]
    fn is_live(&self) -> bool {
        self.is_open() || (!self.reads_history() && self.is_draining())
    }

    /// Called once the last revision of a drain is dispatched. A watcher that is behind reads the rest by itself.
    fn end_drain(&mut self) {
        if self.is_draining() && !self.reads_history() {
            self.next = self.next.max(self.last() + 1);
        }
        self.cut_off = true;
    }

    fn first_queued(&self) -> Option<Revision> {
        let of_runs = self.runs.front().map(Run::first);
        let of_gap = self.first_gap().map(|gap| gap.lag.first);
        of_runs.into_iter().chain(of_gap).min()
    }

    /// See [`Queue::progress`].
    fn progress(&self, head: Revision) -> Revision {
        if let Some(first) = self.first_queued() {
            return first - 1;
        }
        let own = self.next.saturating_sub(1);
        if self.reads_history() || self.cut_off {
            own
        } else {
            own.max(head.min(self.last()))
        }
    }

    /// Whether the watcher must read the history, or has a queued gap.
    fn is_behind(&self) -> bool {
        self.reads_history() || self.first_gap().is_some()
    }

    /// What a watcher with an empty queue does instead of waiting. `None` while a drain waits for its last revision.
    fn unread_or_ended(&mut self, dispatched: impl Fn() -> Revision) -> Option<Taken> {
        if self.reads_history() {
            return Some(Taken::Unread(Unread::History(self.next)));
        }
        // A step marks its revision as dispatched a moment before it ends the drain.
        if self.is_draining() && self.last() <= dispatched() {
            self.end_drain();
        }
        let reason = self.end.reason().filter(|_| !self.is_draining());
        reason.map(Taken::Ended)
    }

    /// Whether there is nothing to take, nothing to read and no end to report.
    #[inline]
    fn is_idle(&self) -> bool {
        self.runs.is_empty() && self.first_gap().is_none() && self.is_live()
    }
}

/// The result of [`Queue::take`].
#[derive(Debug)]
pub(crate) enum Taken {
    /// All queued runs, or the runs before the first gap.
    Runs,
    /// A lag, and the run that heals it, if any.
    Gap(Lagged),
    Unread(Unread),
    /// Nothing is queued, and nothing will be.
    Ended(EndReason),
    /// Nothing is queued yet. `registered` tells whether the caller's waker is already registered.
    Empty {
        registered: bool,
    },
}

/// Revisions that a watcher must read by itself.
#[derive(Debug)]
pub(crate) enum Unread {
    /// Nothing is queued, and the watcher is behind. It reads the history from this revision.
    History(Revision),
    /// The watcher reads these revisions from the store's log, until it has [filled the gap](Queue::fill_gap).
    Gap(Lagged),
}

/// The result of a step in the history.
#[derive(Debug)]
pub(crate) struct Advanced {
    pub(crate) went_live: bool,
    /// Whether the watcher would have gone live if it were not parked.
    pub(crate) must_unpark: bool,
    /// The watcher must drop the events that it has read after this revision, because it was drained.
    pub(crate) last: Revision,
}

/// The result of queueing a run.
#[derive(Debug)]
pub(crate) struct Enqueued {
    /// The caller must wake this waiter after releasing all locks.
    pub(crate) waiter: Option<Waiter>,
    /// The number of events queued.
    pub(crate) queued: usize,
    /// Whether the watcher had taken all earlier events.
    pub(crate) was_empty: bool,
    /// The revision at which the queue overflowed, if it did just now.
    pub(crate) overflowed: Option<Revision>,
    /// Whether that overflow has ended the watcher.
    pub(crate) is_cancelled: bool,
    /// Whether the watcher was already behind. Its queue then accepts no runs until it has caught up.
    pub(crate) was_behind: bool,
}

impl Enqueued {
    const NOTHING: Self = Self {
        waiter: None,
        queued: 0,
        was_empty: false,
        overflowed: None,
        is_cancelled: false,
        was_behind: false,
    };
}

impl Queue {
    /// Creates a live queue at revision 0. [`start_at`](Self::start_at) sets the real start.
    pub(crate) fn new(
        id: WatcherId,
        filter: Filter,
        with_prev: bool,
        overflow: Overflow,
        capacity: usize,
        capacity_bytes: usize,
    ) -> Self {
        Self {
            id,
            filter,
            with_prev,
            overflow,
            // A queue never holds more than `u32::MAX` events.
            capacity: u32::try_from(capacity).unwrap_or(u32::MAX),
            capacity_bytes,
            state: SpinThenSleepMutex::new(State {
                runs: Runs::default(),
                events: 0,
                bytes: 0,
                next: 0,
                mode: Mode::Live,
                end: End::NONE,
                cut_off: false,
                has_grace: false,
                waiter: None,
                rare: None,
            }),
        }
    }

    /// Sets the start of the watcher. Called while it is being registered.
    pub(crate) fn start_at(&self, next: Revision, behind: bool) {
        let mut state = self.state.lock();
        state.next = next;
        state.mode = if behind { Mode::Behind } else { Mode::Live };
    }

    /// Reads from the memory that [`enqueue`](Self::enqueue) will read.
    pub(crate) fn prefetch(&self) -> usize {
        usize::from(self.state.is_locked()) ^ self.capacity_bytes
    }

    /// Queues this watcher's run of a segment. Called by the dispatcher.
    #[inline(always)]
    pub(crate) fn enqueue(&self, run: Run, copies: &mut Copies) -> Enqueued {
        let mut state = self.state.lock();
        let is_due = state.is_open() && run.first() >= state.next;
        if !is_due || !self.has_room_for(&run, &state) {
            return self.enqueue_part(&mut state, run, copies);
        }
        let enqueued = Enqueued {
            waiter: state.waiter.take(),
            queued: run.len(),
            was_empty: state.runs.is_empty(),
            ..Enqueued::NOTHING
        };
        state.next = run.last() + 1;
        self.push_run(&mut state, run, copies);
        enqueued
    }

    /// Queues the part of a run that the watcher still wants, as far as it fits.
    #[inline(never)]
    fn enqueue_part(&self, state: &mut State, mut run: Run, copies: &mut Copies) -> Enqueued {
        if !state.is_live() {
            return Enqueued {
                was_behind: state.reads_history(),
                ..Enqueued::NOTHING
            };
        }
        if state.is_draining() {
            match run.up_to(state.last()) {
                Some(due) => run = due,
                None => return Enqueued::NOTHING,
            }
        }
        let skip = run.count_before(state.next);
        if skip == run.len() {
            // The whole run is below `next`: the watcher starts later, or has read the run from the history.
            return Enqueued::NOTHING;
        }
        let was_empty = state.runs.is_empty();
        let fits = self.count_fitting(&run, skip, state);
        let overflowed = (skip + fits < run.len()).then(|| run.revision(skip + fits));
        state.next = overflowed.unwrap_or(run.last() + 1);
        if let Some(run) = run.slice(skip..skip + fits) {
            self.push_run(state, run, copies);
        }
        let is_cancelled =
            overflowed.is_some() && self.overflow == Overflow::Cancel && !state.has_grace;
        if is_cancelled {
            state.end = End::of(EndReason::Overflow);
            state.cut_off = true;
        } else if overflowed.is_some() {
            state.mode = Mode::Behind;
        }
        Enqueued {
            waiter: state.waiter.take(),
            queued: fits,
            was_empty,
            overflowed,
            is_cancelled,
            was_behind: false,
        }
    }

    /// A second way to wake a task with [`Overflow::Cancel`], once a quarter of its queue is full.
    ///
    /// The thread that has taken its waiter may get no CPU time to wake it. The publisher would meanwhile fill the
    /// queue, and cancel a watcher that is not slow. Threads get no reminder, because each would take a system call.
    pub(crate) fn take_reminder(&self) -> Option<Waiter> {
        let mut state = self.state.lock();
        if state.events < self.capacity / 4 && state.bytes < self.capacity_bytes / 4 {
            return None;
        }
        state.rare.as_mut()?.reminder.take()
    }

    /// Moves the queued runs into `ready`, which must be empty. Called by the watcher. `dispatched` reads the revision
    /// dispatched so far.
    #[inline(always)]
    pub(crate) fn take(
        &self,
        ready: &mut Runs,
        waker: Option<&Waker>,
        dispatched: impl Fn() -> Revision,
    ) -> Taken {
        let mut state = self.state.lock();
        if let Some(gap) = state.first_gap() {
            return state.take_up_to(gap, ready);
        }
        state.has_grace = false;
        if !state.runs.is_empty() {
            mem::swap(&mut state.runs, ready);
            state.events = 0;
            state.bytes = 0;
            state.forget_kept();
            return Taken::Runs;
        }
        if !state.is_open()
            && let Some(taken) = state.unread_or_ended(dispatched)
        {
            return taken;
        }
        let registered = match (&state.waiter, waker) {
            (Some(waiter), Some(waker)) => waiter.will_wake(waker),
            _ => false,
        };
        Taken::Empty { registered }
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.state.lock().is_behind()
    }

    /// Whether the watcher has to wait.
    pub(crate) fn is_idle(&self) -> bool {
        self.state.lock().is_idle()
    }

    pub(crate) fn has_waiting_task(&self) -> bool {
        matches!(self.state.lock().waiter, Some(Waiter::Task(_)))
    }

    /// Registers a waiter if the queue is idle. Returns whether it was registered.
    #[inline(always)]
    pub(crate) fn wait(&self, waiter: Waiter) -> bool {
        self.wait_while(waiter, State::is_idle)
    }

    /// Like [`wait`](Self::wait), for a watcher that is behind and waits for the store's log.
    pub(crate) fn wait_for_close(&self, waiter: Waiter) -> bool {
        self.wait_while(waiter, State::is_behind)
    }

    #[inline(always)]
    fn wait_while(&self, waiter: Waiter, waits: impl Fn(&State) -> bool) -> bool {
        // Cloning and dropping a waker run user code, so both happen outside of the lock.
        let mut reminder =
            (self.overflow == Overflow::Cancel && waiter.is_task()).then(|| waiter.clone());
        let mut state = self.state.lock();
        if !waits(&state) {
            drop(state);
            drop(waiter);
            return false;
        }
        if reminder.is_some() {
            mem::swap(&mut state.rare().reminder, &mut reminder);
        }
        let old = state.waiter.replace(waiter);
        drop(state);
        drop(old);
        true
    }

    /// Removes the waiter that [`wait`](Self::wait) registered.
    pub(crate) fn stop_waiting(&self) {
        let old = self.state.lock().waiter.take();
        drop(old);
    }

    /// Records that the watcher has read the history below `next`. The watcher goes live if `next`
    /// is above `appended()`, which is called under the lock.
    pub(crate) fn advance(&self, next: Revision, appended: impl Fn() -> Revision) -> Advanced {
        let mut state = self.state.lock();
        let last = state.last();
        // Move `next` even if the watcher was closed during the read. It still delivers the events that it has read,
        // so its progress must cover them.
        state.next = state.next.max(next.min(last + 1));
        let has_caught_up = state.reads_history() && (next > last || appended() < next);
        let went_live = has_caught_up && state.mode == Mode::Behind;
        if went_live {
            state.mode = Mode::Live;
        }
        Advanced {
            went_live,
            must_unpark: has_caught_up && !went_live,
            last,
        }
    }

    /// Parks the watcher if it is behind, and returns whether it was. Called under the registry's write lock.
    pub(super) fn park(&self) -> bool {
        self.switch(Mode::Behind, Mode::Parked)
    }

    /// Undoes [`park`](Self::park), and returns whether the watcher was parked. Called under the same lock.
    pub(super) fn unpark(&self) -> bool {
        self.switch(Mode::Parked, Mode::Behind)
    }

    fn switch(&self, from: Mode, to: Mode) -> bool {
        let mut state = self.state.lock();
        let switches = state.mode == from;
        if switches {
            state.mode = to;
        }
        switches
    }

    /// The number of queued events that need no read of the store's log first.
    pub(crate) fn len(&self) -> usize {
        self.state.lock().available_events()
    }

    pub(crate) fn end_reason(&self) -> Option<EndReason> {
        self.state.lock().end.reason()
    }

    pub(crate) fn stats(&self, head: Revision) -> WatcherStats {
        let state = self.state.lock();
        WatcherStats {
            id: self.id,
            taken: state.progress(head),
            queued_events: state.events as usize,
            is_behind: state.is_behind(),
        }
    }

    /// The revision up to which every matching event was taken. `head` is the revision dispatched
    /// before the call.
    pub(crate) fn progress(&self, head: Revision) -> Revision {
        self.state.lock().progress(head)
    }
}

#[cfg(test)]
mod tests;
