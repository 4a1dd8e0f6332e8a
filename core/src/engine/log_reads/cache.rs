//! The steps that replaying watchers share, and the tasks that wait for the next ones.
//!
//! The memory is freed once the last of these watchers has caught up.

use std::collections::{HashMap, VecDeque};
use std::mem;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

use super::step::{Answer, Extent, Gathering, Keys, ReplayStep, SHARED_EVENTS, Wanted};
use crate::change::Revision;
use crate::log::history::STEP_BYTES;
use crate::log::records::Records;
use crate::log::segment::Segment;
use crate::sync::Mutex;
use crate::sync::wait::{WaitCell, Waiter, Wakes};

#[derive(Debug, Default)]
pub(crate) struct StepCache {
    pub(super) recent: Mutex<RecentSteps>,
    pub(super) planner: Mutex<ReadPlanner>,
    pub(super) tickets: Tickets,
    /// Whether the last read found the log unavailable. An outage is logged once.
    pub(super) is_unavailable: AtomicBool,
    /// Whether a job has returned this state to its caller.
    pub(super) is_kept_by_a_job: AtomicBool,
}

impl StepCache {
    pub(super) fn find(&self, wanted: &Wanted) -> Option<ReplayStep> {
        self.recent.lock().find(wanted)
    }

    /// Like [`find`](Self::find), but joins the steps in which the watcher has few events.
    pub(super) fn gather(&self, wanted: Wanted) -> Option<ReplayStep> {
        let mut gathering = Gathering::new(wanted);
        while let Some(step) = self.find(&gathering.wanted) {
            if let Some(complete) = gathering.add(&step) {
                return Some(complete);
            }
        }
        gathering.finish()
    }

    /// Keeps a step that was requested up to `to`. Returns it, or the same step from another thread.
    pub(super) fn keep(&self, wanted: &Wanted, step: ReplayStep, to: Revision) -> ReplayStep {
        let selectors = self.planner.lock().measure(&step, to);
        let mut recent = self.recent.lock();
        // Races with another watcher's read of the same step. The first one is kept.
        let found = recent.find(wanted);
        let evicted = found.is_none().then(|| recent.insert(&step, selectors));
        // The store's bytes may run user code when they are dropped.
        drop(recent);
        drop(evicted);
        found.unwrap_or(step)
    }
}

const STEPS: usize = 512;
/// The bytes of events that are kept for each selector, up to [`SELECTORS`] of them.
const BYTES: usize = 32 * STEP_BYTES;
const SELECTORS: usize = 8;

/// The steps that were read last, for watchers that need them a moment later.
#[derive(Debug, Default)]
pub(super) struct RecentSteps {
    /// Oldest first.
    steps: VecDeque<ReplayStep>,
    bytes: usize,
    /// The last step for all keys that exceeded the capacity by itself. Reading it again would cost the most.
    oversized: Option<ReplayStep>,
    /// Large steps that are not kept. Each is shared while a watcher holds it.
    held: Vec<(Extent, Weak<Records>)>,
}

impl RecentSteps {
    pub(super) fn find(&self, wanted: &Wanted) -> Option<ReplayStep> {
        let held = || {
            let mut held = self.held.iter().filter(|(it, _)| it.answers(wanted));
            held.find_map(|(extent, records)| {
                let records = records.upgrade()?;
                Some(ReplayStep {
                    extent: extent.clone(),
                    segment: Some(Segment::of_shared(records)),
                    order: None,
                })
            })
        };
        let mut kept = self.steps.iter().rev().chain(&self.oversized);
        kept.find(|step| step.extent.answers(wanted))
            .cloned()
            .or_else(held)
    }

    /// The last wanted revision before the next step that is here already.
    pub(super) fn end_of_gap(&self, wanted: &Wanted) -> Revision {
        let held = self.held.iter().filter(|(_, step)| step.strong_count() > 0);
        let kept = self.steps.iter().map(|step| &step.extent);
        kept.chain(held.map(|(extent, _)| extent))
            .filter(|extent| extent.from > wanted.missing.first && extent.suits(wanted))
            .map(|extent| extent.from - 1)
            .fold(wanted.missing.last, Revision::min)
    }

    /// Keeps a step for a crowd with this many selectors. Returns the evicted steps.
    pub(super) fn insert(&mut self, step: &ReplayStep, selectors: usize) -> Vec<ReplayStep> {
        let capacity = BYTES * selectors.clamp(1, SELECTORS);
        let is_for_one = matches!(step.extent.keys, Keys::Own(_));
        if step.bytes() > capacity || step.is_large() && is_for_one {
            self.share_while_held(step);
            let replaced = (!is_for_one).then(|| self.oversized.replace(step.clone()));
            return Vec::from_iter(replaced.flatten());
        }
        self.bytes += step.bytes();
        self.steps.push_back(step.clone());
        let mut evicted = Vec::new();
        while (self.steps.len() > STEPS || self.bytes > capacity)
            && let Some(oldest) = self.steps.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.share_while_held(&oldest);
            evicted.push(oldest);
        }
        evicted
    }

    fn share_while_held(&mut self, step: &ReplayStep) {
        if let Some(segment) = step.segment.as_ref().filter(|_| step.is_large()) {
            self.held.retain(|(_, records)| records.strong_count() > 0);
            let records = Arc::downgrade(&segment.records);
            self.held.push((step.extent.clone(), records));
        }
    }
}

/// A selector counts for this long after its last read, because clients return over several seconds.
const MEMORY: Duration = Duration::from_secs(10);
const MAX_SELECTORS: usize = 4_096;
/// After this many reads for single selectors, a read for all keys is measured again.
const OWN_READS: u32 = 8;

/// The choice between a read for one selector and a read for all keys.
///
/// A read for all keys serves every watcher, but covers fewer revisions: a store can skip the keys that a single
/// watcher does not want, or find them in an index. The planner takes whichever needs fewer reads.
#[derive(Debug)]
pub(super) struct ReadPlanner {
    /// The hashes of the selectors, each with the time of its last read.
    selectors: HashMap<u64, Instant>,
    /// The number of revisions that the last read of each kind covered.
    own_reach: u64,
    shared_reach: u64,
    own_reads_in_a_row: u32,
}

impl Default for ReadPlanner {
    fn default() -> Self {
        Self {
            selectors: HashMap::new(),
            own_reach: 0,
            shared_reach: SHARED_EVENTS as u64,
            own_reads_in_a_row: 0,
        }
    }
}

impl ReadPlanner {
    /// Notes that a watcher of this selector needs the log.
    pub(super) fn note(&mut self, selector: u64, now: Instant) {
        if self.selectors.len() < MAX_SELECTORS {
            self.selectors.insert(selector, now);
        }
    }

    /// Whether the next read is for all keys.
    pub(super) fn shares(&mut self, now: Instant) -> bool {
        self.selectors
            .retain(|_, noted| now.duration_since(*noted) < MEMORY);
        let selectors = self.selectors.len() as u64;
        let saves_reads = selectors.saturating_mul(self.shared_reach) >= self.own_reach;
        selectors > 1 && (saves_reads || self.own_reads_in_a_row >= OWN_READS)
    }

    /// Learns from a step that was requested up to `to`. Returns the number of selectors.
    pub(super) fn measure(&mut self, step: &ReplayStep, to: Revision) -> usize {
        let (reach, own_reads) = match step.extent.keys {
            Keys::Own(_) => (
                &mut self.own_reach,
                self.own_reads_in_a_row.saturating_add(1),
            ),
            Keys::All => (&mut self.shared_reach, 0),
        };
        let covered = step.extent.upto - step.extent.from + 1;
        // A step that ends with its request could have covered more.
        *reach = if step.extent.upto == to {
            covered.max(*reach)
        } else {
            covered
        };
        // The next watcher must not make another copy of a large transaction.
        let is_large_copy = own_reads > 0 && step.is_large();
        self.own_reads_in_a_row = if is_large_copy { OWN_READS } else { own_reads };
        self.selectors.len()
    }
}

/// A task's request for a step. Dropping it cancels the request.
#[derive(Debug)]
pub(super) struct Ticket {
    /// The first revision that the task needs.
    pub(super) from: Revision,
    /// Only the job locks this.
    gathering: Mutex<Gathering>,
    answer: Mutex<Option<Answer>>,
    task: WaitCell,
}

impl Ticket {
    /// The step after those that the ticket has gathered.
    pub(super) fn wanted(&self) -> Wanted {
        self.gathering.lock().wanted.clone()
    }

    pub(super) fn poll(&self, waker: &Waker) -> Poll<Answer> {
        // Races with `answer`, which stores and then takes the waker.
        self.task.register(Waiter::Task(waker.clone()));
        self.answer.lock().take().map_or(Poll::Pending, Poll::Ready)
    }

    /// Wakes the task without an answer.
    pub(super) fn wake(&self) {
        Wakes::default().push(self.task.take());
    }

    /// Uses a step if it is the wanted one. Returns the next wanted revision, unless the ticket is answered.
    fn offer(&self, step: &ReplayStep, wakes: &mut Wakes) -> Option<Revision> {
        let mut gathering = self.gathering.lock();
        if step.extent.answers(&gathering.wanted)
            && let Some(complete) = gathering.add(step)
        {
            drop(gathering);
            self.answer(Answer::Step(complete), wakes);
            return None;
        }
        Some(gathering.wanted.missing.first)
    }

    /// Answers that the wanted step cannot be read. Gathered steps go first, and the task then asks again.
    pub(super) fn fail(&self, failure: Answer, wakes: &mut Wakes) {
        let gathered = self.gathering.lock().finish();
        self.answer(gathered.map_or(failure, Answer::Step), wakes);
    }

    fn answer(&self, answer: Answer, wakes: &mut Wakes) {
        *self.answer.lock() = Some(answer);
        wakes.push(self.task.take());
    }
}

/// The queue of tasks that wait for a step.
#[derive(Debug, Default)]
pub(super) struct Tickets(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// Oldest first, each with the start of the step that it wants.
    queue: VecDeque<(Revision, Weak<Ticket>)>,
    /// Whether a job exists that will serve the queue.
    has_job: bool,
}

impl Tickets {
    pub(super) fn queue(&self, wanted: Wanted) -> Arc<Ticket> {
        let ticket = Arc::new(Ticket {
            from: wanted.missing.first,
            gathering: Mutex::new(Gathering::new(wanted)),
            answer: Mutex::default(),
            task: WaitCell::default(),
        });
        let queued = (ticket.from, Arc::downgrade(&ticket));
        self.0.lock().queue.push_back(queued);
        ticket
    }

    /// Returns whether the caller must start the job.
    pub(super) fn claim_job(&self) -> bool {
        !mem::replace(&mut self.0.lock().has_job, true)
    }

    /// Whether tickets wait, and all of them start after this revision.
    pub(super) fn all_start_after(&self, revision: Revision) -> bool {
        let queue = &self.0.lock().queue;
        !queue.is_empty() && queue.iter().all(|(first, _)| *first > revision)
    }

    /// Takes the oldest ticket, or else the rearmost. Without one, the job must end.
    pub(super) fn next(&self, oldest: bool) -> Option<Weak<Ticket>> {
        let mut state = self.0.lock();
        let rearmost = || (0..state.queue.len()).min_by_key(|&index| state.queue[index].0);
        let index = if oldest { Some(0) } else { rearmost() };
        let next = index
            .and_then(|index| state.queue.remove(index))
            .map(|(_, ticket)| ticket);
        state.has_job = next.is_some();
        next
    }

    /// Offers a step to the queued tickets, and to the one that it was read for.
    pub(super) fn hand_out(&self, step: &ReplayStep, served: Weak<Ticket>, wakes: &mut Wakes) {
        // This may drop a ticket and its waker, which must not happen under the lock.
        let mut queue = mem::take(&mut self.0.lock().queue);
        queue.push_back((step.upto(), served));
        queue.retain_mut(|(first, ticket)| {
            let next = if (step.extent.from..=step.upto()).contains(first) {
                ticket
                    .upgrade()
                    .and_then(|ticket| ticket.offer(step, wakes))
            } else {
                (ticket.strong_count() > 0).then_some(*first)
            };
            next.map(|next| *first = next).is_some()
        });
        let mut state = self.0.lock();
        queue.append(&mut state.queue);
        state.queue = queue;
    }

    /// Notes that the job will never run, and wakes the tasks to start another.
    pub(super) fn abandon_job(&self) {
        let mut state = self.0.lock();
        state.has_job = false;
        let tickets = Vec::from_iter(
            state
                .queue
                .iter()
                .filter_map(|(_, ticket)| ticket.upgrade()),
        );
        drop(state);
        let mut wakes = Wakes::default();
        for ticket in &tickets {
            wakes.push(ticket.task.take());
        }
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, LagReason, Lagged, Selector};

    fn own(key: &str) -> Keys {
        Keys::Own(Arc::new(Selector::exact(key)))
    }

    fn step(keys: Keys, from: Revision, upto: Revision, bytes: usize) -> ReplayStep {
        let records = [(upto, Change::put("k", vec![0; bytes]))];
        ReplayStep {
            extent: Extent {
                from,
                upto,
                keys,
                prev_values: false,
            },
            segment: Some(Segment::new(0, records.into_iter().collect())),
            order: None,
        }
    }

    fn wanted(key: &str, first: Revision, last: Revision) -> Wanted {
        Wanted {
            selector: Arc::new(Selector::exact(key)),
            prev_values: false,
            missing: Lagged {
                first,
                last,
                reason: LagReason::Removed,
                heals: false,
            },
        }
    }

    #[test]
    fn a_step_answers_only_requests_that_it_covers() {
        let mut recent = RecentSteps::default();
        recent.insert(&step(own("k"), 10, 20, 1), 1);
        recent.insert(&step(Keys::All, 30, 40, 1), 1);
        let finds = |key, first, last| recent.find(&wanted(key, first, last)).is_some();
        assert!(finds("k", 10, 99) && finds("k", 20, 99) && finds("other", 35, 99));
        assert!(!finds("k", 9, 99) && !finds("k", 21, 99) && !finds("other", 10, 99));
        assert!(!finds("k", 10, 19), "the step reaches into the history");
        let with_prev = Wanted {
            prev_values: true,
            ..wanted("k", 10, 99)
        };
        assert!(recent.find(&with_prev).is_none());
    }

    #[test]
    fn a_gap_ends_before_the_next_usable_step() {
        let mut recent = RecentSteps::default();
        recent.insert(&step(own("k"), 10, 20, 1), 1);
        recent.insert(&step(Keys::All, 30, 40, 1), 1);
        let end = |key, first| recent.end_of_gap(&wanted(key, first, 99));
        assert_eq!([end("k", 1), end("other", 1), end("k", 41)], [9, 29, 99]);
    }

    #[test]
    fn shares_a_large_step_while_it_is_held() {
        for (keys, bytes) in [(own("k"), 2 * STEP_BYTES), (Keys::All, BYTES)] {
            let mut recent = RecentSteps::default();
            let large = step(keys, 1, 1, bytes);
            recent.insert(&large, 1);
            for from in 2..2 * STEPS as u64 {
                recent.insert(&step(Keys::All, from, from, 1), 1);
            }
            assert!(recent.find(&wanted("k", 1, 1)).is_some());
            drop(large);
            recent.insert(&step(Keys::All, 5_000, 5_000, BYTES), 1);
            assert!(recent.find(&wanted("k", 5_000, 5_000)).is_some());
            assert!(recent.find(&wanted("k", 1, 1)).is_none());
        }
    }

    #[test]
    fn bounded_steps_are_few_and_small() {
        for (selectors, bytes, kept) in [(1, 1, STEPS), (1, STEP_BYTES, 31), (99, STEP_BYTES, 255)]
        {
            let mut recent = RecentSteps::default();
            for from in 1..=600 {
                recent.insert(&step(Keys::All, from, from, bytes), selectors);
            }
            assert_eq!(recent.steps.len(), kept);
        }
    }
}
