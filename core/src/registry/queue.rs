//! One watcher's queue, between the dispatcher and the watcher.
//!
//! | mode | the dispatcher | the watcher | left |
//! | --- | --- | --- | --- |
//! | live | queues each run and each gap, less the revisions below `next` | takes runs, waits if there are none | to behind, by the dispatcher: a run or a gap does not fit |
//! | behind | queues nothing | takes the queued runs, then reads on from the history at `next` | to live, by the watcher: `next` is above everything that the history holds, or above a drain's last revision. To parked, by the dispatcher |
//! | [parked](super::parking) | does not find the queue | the same as behind | to behind, by the watcher, where it would otherwise go live |
//!
//! The [`Ending`] is independent of the mode, and any thread can set it. A watcher reports its end when its queue is empty
//! and its mode is live, so the mode decides which events it still delivers.
//!
//! | ending | set by | the dispatcher | the watcher | left |
//! | --- | --- | --- | --- | --- |
//! | open | registration | follows the mode | follows the mode | to any other |
//! | draining | a drain, which fixes a last revision | queues up to that revision | follows the mode up to that revision | to early, once that revision is dispatched. To any other end that comes first |
//! | with the engine | the engine's end | has stopped | reads the history to its end if it is behind | to early, by a close |
//! | early | an overflow, a close, or a finished drain | goes on without this watcher | is live, and reads nothing more. After a drain, it still follows the mode | never |
//!
//! An overflow, a drain and the engine's end all deliver the queued events first. Only a close drops them. If the earlier
//! reason has promised every event, as a shutdown does, such a close replaces it with `Closed`.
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

use std::collections::VecDeque;
use std::mem;
use std::task::Waker;

use crate::change::{MAX_REVISION, Revision};
use crate::end::{End, EndReason};
use crate::id::WatcherId;
use crate::lagged::Lagged;
use crate::log::gap::Gap;
use crate::log::runs::Runs;
use crate::log::segment::{Copies, Run};
use crate::options::{Filter, Overflow};
use crate::stats::WatcherStats;
use crate::sync::SpinThenSleepMutex;
use crate::sync::wait::{Waiter, Wakes};

/// Shared by the watcher, its closers and the registry.
///
/// The fields are in the order in which [`enqueue`](Self::enqueue) reads them. With very many watchers, each cache
/// line costs a miss.
#[derive(Debug)]
#[repr(C)]
pub(crate) struct Queue {
    state: SpinThenSleepMutex<QueueState>,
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

/// How far the watcher has ended. The reason takes one byte, so that the hot fields fit into one cache line.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Open,
    /// The revisions up to [`QueueState::last`] are still due.
    Draining,
    /// No event was dispatched without this watcher.
    WithEngine(End),
    /// Events from `next` on are dispatched without this watcher, so its progress must stop there.
    Early(End),
}

impl Ending {
    fn reason(self) -> Option<EndReason> {
        match self {
            Self::Open => None,
            Self::Draining => Some(EndReason::Closed),
            Self::WithEngine(end) | Self::Early(end) => end.reason(),
        }
    }
}

#[derive(Debug)]
#[repr(C)]
struct QueueState {
    mode: Mode,
    ending: Ending,
    /// Whether an overflow leaves the watcher behind instead of cancelling it. This holds from a gap until the watcher
    /// has emptied its queue, because its consumer may be reading the store.
    is_cancel_suspended: bool,
    /// The number of queued events.
    events: u32,
    /// The first revision that was neither queued nor read from the history.
    next: Revision,
    /// The bytes that the queued runs keep in memory, apart from the [kept](QueueExtras::kept) one.
    bytes: usize,
    runs: Runs,
    waiter: Option<Waiter>,
    /// Boxed, because few watchers need it.
    extras: Option<Box<QueueExtras>>,
}

#[derive(Debug, Default)]
struct QueueExtras {
    /// The queued gaps. Their revisions determine their order among the runs.
    gaps: VecDeque<QueuedGap>,
    /// The last revision that a drained watcher delivers.
    last: Option<Revision>,
    /// A second handle of the waiter: see [`Queue::take_backup_waker`].
    backup_waker: Option<Waiter>,
    /// The first revision of the run that the queue keeps [without a charge](capacity).
    kept: Option<Revision>,
}

impl QueueExtras {
    fn is_unused(&self) -> bool {
        self.gaps.is_empty()
            && self.last.is_none()
            && self.backup_waker.is_none()
            && self.kept.is_none()
    }
}

/// A gap as this watcher sees it.
#[derive(Clone, Copy, Debug)]
struct QueuedGap {
    lag: Lagged,
    /// Whether the watcher asks the store's log before it reports the lag.
    may_be_filled: bool,
}

impl QueuedGap {
    /// The last revision, including the difference that heals the lag.
    fn last(self) -> Revision {
        self.lag.last + u64::from(self.lag.heals)
    }

    fn merges_with(self, next: Self) -> bool {
        self.lag.last + 1 == next.lag.first
            && self.may_be_filled == next.may_be_filled
            && !self.lag.heals
            && !next.lag.heals
    }
}

impl QueueState {
    /// Whether the watcher is behind or parked.
    #[inline]
    fn reads_history(&self) -> bool {
        self.mode != Mode::Live
    }

    fn extras(&mut self) -> &mut QueueExtras {
        self.extras.get_or_insert_default()
    }

    /// The last revision that the watcher may deliver.
    fn last(&self) -> Revision {
        let last = self.extras.as_ref().and_then(|extras| extras.last);
        last.unwrap_or(MAX_REVISION)
    }

    /// Whether the watcher was drained, and revisions up to its last one are still due.
    fn is_draining(&self) -> bool {
        matches!(self.ending, Ending::Draining)
    }

    fn has_ended_early(&self) -> bool {
        matches!(self.ending, Ending::Early(_))
    }

    /// Whether the watcher is live, and has no end.
    #[inline]
    fn is_open(&self) -> bool {
        !self.reads_history() && matches!(self.ending, Ending::Open)
    }

    /// Whether the dispatcher queues for this watcher.
    #[inline]
    fn is_live(&self) -> bool {
        self.is_open() || (!self.reads_history() && self.is_draining())
    }

    /// Called once the last revision of a drain is dispatched. A watcher that is behind reads the rest by itself.
    fn end_drain(&mut self) {
        // Races with a close and with an overflow, which end a drain too.
        if !self.is_draining() {
            return;
        }
        if !self.reads_history() {
            self.next = self.next.max(self.last() + 1);
        }
        self.ending = Ending::Early(End::of(EndReason::Closed));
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
        if self.reads_history() || self.has_ended_early() {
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
        let reason = self.ending.reason().filter(|_| !self.is_draining());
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

/// # Queueing and taking runs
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
            state: SpinThenSleepMutex::new(QueueState {
                runs: Runs::default(),
                events: 0,
                bytes: 0,
                next: 0,
                mode: Mode::Live,
                ending: Ending::Open,
                is_cancel_suspended: false,
                waiter: None,
                extras: None,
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
        let (was_empty, was_behind) = (state.runs.is_empty(), state.reads_history());
        let (events, bytes) = (run.len(), state.bytes + run.bytes());
        let is_due = state.is_open() && run.first() >= state.next;
        let fits = state.events as usize + events <= self.capacity as usize;
        // Most runs need no cut and no copy, and are charged for their segment.
        let (queued, overflowed) =
            if is_due && fits && self.may_share(bytes) && !run.is_worth_sharing() {
                state.next = run.last() + 1;
                state.events += events as u32;
                state.bytes = bytes;
                state.runs.push_back(run);
                (events, None)
            } else {
                self.enqueue_part(&mut state, run, copies)
            };
        let has_news = queued > 0 || overflowed.is_some();
        let waiter = if has_news { state.waiter.take() } else { None };
        let is_cancelled = overflowed.is_some() && state.has_ended_early();
        drop(state);
        Enqueued {
            waiter,
            queued,
            was_empty,
            overflowed,
            is_cancelled,
            was_behind,
        }
    }

    /// Queues the part of a run that the watcher still wants, as far as it fits. Returns the number of queued events,
    /// and the revision of an overflow.
    #[inline(never)]
    fn enqueue_part(
        &self,
        state: &mut QueueState,
        run: Run,
        copies: &mut Copies,
    ) -> (usize, Option<Revision>) {
        if !state.is_live() {
            return (0, None);
        }
        let due = if state.is_draining() {
            run.up_to(state.last())
        } else {
            Some(run)
        };
        // The whole run may be below `next`: the watcher starts later, or has read the run from the history.
        let Some(run) = due.filter(|run| run.last() >= state.next) else {
            return (0, None);
        };
        let skip = run.count_before(state.next);
        let fits = self.count_fitting(&run, skip, state);
        let overflowed = (skip + fits < run.len()).then(|| run.revision(skip + fits));
        state.next = overflowed.unwrap_or(run.last() + 1);
        if let Some(run) = run.slice(skip..skip + fits) {
            self.push_run(state, run, copies);
        }
        if overflowed.is_some() && self.overflow == Overflow::Cancel && !state.is_cancel_suspended {
            state.ending = Ending::Early(End::of(EndReason::Overflow));
        } else if overflowed.is_some() {
            state.mode = Mode::Behind;
        }
        (fits, overflowed)
    }

    /// A second way to wake a task with [`Overflow::Cancel`], once a quarter of its queue is full.
    ///
    /// The thread that has taken its waiter may get no CPU time to wake it. The publisher would meanwhile fill the
    /// queue, and cancel a watcher that is not slow. Threads get no second wake, because each would take a system call.
    pub(crate) fn take_backup_waker(&self) -> Option<Waiter> {
        let mut state = self.state.lock();
        if state.events < self.capacity / 4 && state.bytes < self.capacity_bytes / 4 {
            return None;
        }
        state.extras.as_mut()?.backup_waker.take()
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
        state.is_cancel_suspended = false;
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
        self.wait_while(waiter, QueueState::is_idle)
    }

    /// Like [`wait`](Self::wait), for a watcher that is behind and waits for the store's log. A close then wakes it.
    pub(crate) fn wait_while_behind(&self, waiter: Waiter) -> bool {
        self.wait_while(waiter, QueueState::is_behind)
    }

    #[inline(always)]
    fn wait_while(&self, waiter: Waiter, waits: impl Fn(&QueueState) -> bool) -> bool {
        // Cloning and dropping a waker run user code, so both happen outside of the lock.
        let mut backup_waker =
            (self.overflow == Overflow::Cancel && waiter.is_task()).then(|| waiter.clone());
        let mut state = self.state.lock();
        if !waits(&state) {
            drop(state);
            drop(waiter);
            return false;
        }
        if backup_waker.is_some() {
            mem::swap(&mut state.extras().backup_waker, &mut backup_waker);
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
        self.state.lock().ending.reason()
    }

    /// The end reason, unless the engine was shut down and nobody has closed the watcher since.
    pub(crate) fn end_other_than_shutdown(&self) -> Option<EndReason> {
        let ending = self.state.lock().ending;
        let has_engine_ended = matches!(ending, Ending::WithEngine(_));
        (ending.reason()).filter(|reason| !has_engine_ended || *reason != EndReason::ShutDown)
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

impl QueueState {
    #[inline]
    fn first_gap(&self) -> Option<QueuedGap> {
        self.extras.as_ref()?.gaps.front().copied()
    }

    /// Takes the runs before the first gap, or else that gap.
    #[cold]
    fn take_up_to(&mut self, gap: QueuedGap, ready: &mut Runs) -> Taken {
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
        self.extras().gaps.pop_front();
        self.extras.take_if(|extras| extras.is_unused());
    }

    /// The number of queued events that need no read of the store's log first.
    fn available_events(&self) -> usize {
        let mut gaps = self.extras.iter().flat_map(|extras| &extras.gaps);
        let Some(gap) = gaps.find(|gap| gap.may_be_filled) else {
            return self.events as usize;
        };
        let runs = self.runs.iter();
        let before = runs.take_while(|run| run.first() < gap.lag.first);
        before.map(Run::len).sum()
    }
}

/// # Gaps
///
/// A gap concerns every watcher. If all watchers fell behind, thousands would search the history, and could be slower
/// than the store. They stay live instead: the gap is queued among their runs, and later events follow it. Only a
/// watcher whose queue is full falls behind, and then finds the gap in the history.
impl Queue {
    /// Queues a gap, with this watcher's part of the difference that heals it. Called by the dispatcher. Returns
    /// whether the watcher has fallen behind instead.
    pub(crate) fn enqueue_gap(
        &self,
        gap: &Gap,
        may_be_filled: bool,
        difference: Option<Run>,
        copies: &mut Copies,
        wakes: &mut Wakes,
    ) -> bool {
        let mut state = self.state.lock();
        let mut lag = gap.lag_for(self.filter, state.next);
        lag.last = lag.last.min(state.last());
        // The lag is empty if the watcher has passed the gap, or was drained before it.
        if !state.is_live() || lag.first > lag.last {
            return false;
        }
        let gap = QueuedGap { lag, may_be_filled };
        let difference = difference.filter(|_| gap.lag.heals);
        state.is_cancel_suspended = true;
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
    fn push_gap(&self, state: &mut QueueState, gap: QueuedGap) -> bool {
        let gaps = &mut state.extras().gaps;
        if let Some(before) = gaps.back_mut().filter(|before| before.merges_with(gap)) {
            before.lag.last = gap.lag.last;
            return true;
        }
        let bytes = gaps.len() * size_of::<QueuedGap>();
        if gaps.len() >= self.capacity as usize || bytes >= self.capacity_bytes {
            return false;
        }
        gaps.push_back(gap);
        true
    }

    /// Records that the watcher has read the first gap from the store's log, up to this revision.
    pub(crate) fn fill_gap(&self, upto: Revision) {
        let mut state = self.state.lock();
        match state.extras().gaps.front_mut() {
            Some(gap) if upto < gap.lag.last => gap.lag.first = upto + 1,
            Some(_) => state.pop_gap(),
            // The watcher was closed during the read. Its progress must still cover the read: see `advance`.
            None => state.next = state.next.max(upto + 1),
        }
    }
}

/// # The ends that come from outside: the engine's end, a drain and a close
impl Queue {
    /// Ends this watcher after its remaining events, unless it has already ended. Called when the engine ends at
    /// revision `dispatched`.
    pub(crate) fn end(&self, reason: EndReason, dispatched: Revision) -> Option<Waiter> {
        let mut state = self.state.lock();
        if state.is_draining() && state.last() <= dispatched {
            state.end_drain();
        } else if matches!(state.ending, Ending::Open | Ending::Draining) {
            state.ending = Ending::WithEngine(End::of(reason));
        }
        state.waiter.take()
    }

    /// Ends this watcher after the revision that `last` reads, and returns that revision and the waiter. Returns
    /// `None` if the watcher has already ended. See [`close`](Self::close) for the reason to read under the lock.
    pub(crate) fn drain(&self, last: impl Fn() -> Revision) -> Option<(Revision, Option<Waiter>)> {
        let mut state = self.state.lock();
        if !matches!(state.ending, Ending::Open) {
            return None;
        }
        state.ending = Ending::Draining;
        let last = *state.extras().last.insert(last());
        Some((last, state.waiter.take()))
    }

    /// The last revision of an unfinished drain.
    pub(crate) fn draining_up_to(&self) -> Option<Revision> {
        let state = self.state.lock();
        state.is_draining().then(|| state.last())
    }

    /// Called once the last revision of a drain is dispatched.
    pub(crate) fn end_drain(&self) -> Option<Waiter> {
        let mut state = self.state.lock();
        state.end_drain();
        state.waiter.take()
    }

    /// Ends this watcher at once. `dispatched` reads the last dispatched revision. It runs under the lock, so that
    /// its result is at least the revision that an earlier [`progress`](Self::progress) saw. `dropped` is the first
    /// revision that the watcher has taken but will not deliver. Returns the waiter and the queued runs, which the
    /// caller must wake and drop outside all locks.
    pub(crate) fn close(
        &self,
        dispatched: impl Fn() -> Revision,
        dropped: Option<Revision>,
    ) -> (Option<Waiter>, Runs) {
        let mut state = self.state.lock();
        let first_dropped = dropped.or(state.first_queued());
        let drops_events = state.reads_history() || first_dropped.is_some();
        // A reason such as a shutdown promises that every event was delivered.
        let still_holds = |reason: &EndReason| !(drops_events && reason.follows_everything());
        let reason = state.ending.reason().filter(still_holds);
        if let Some(first) = first_dropped {
            state.next = first;
        } else if !state.reads_history() && !state.has_ended_early() {
            state.next = state.next.max(dispatched().min(state.last()) + 1);
        }
        state.ending = Ending::Early(End::of(reason.unwrap_or(EndReason::Closed)));
        // A live watcher does not read the history, and the ending keeps the dispatcher away.
        state.mode = Mode::Live;
        state.events = 0;
        state.bytes = 0;
        let taken = (state.waiter.take(), mem::take(&mut state.runs));
        // Dropping the backup waker runs user code.
        let extras = state.extras.take();
        drop(state);
        drop(extras);
        taken
    }
}

#[cfg(test)]
mod tests;
