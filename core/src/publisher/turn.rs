//! The share of a thread that a publishing task takes before it yields.

use std::mem;
use std::time::Instant;

use crate::engine::tuning::STALL;
use crate::engine::waking::Yield;

/// Half of what a watcher receives in one turn, so that a watcher on the same thread keeps up.
const EVENTS_PER_TURN: u64 = 128;

/// The work of a publishing task since it last yielded.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The number of events that were published before this turn.
    events_before: u64,
    /// Counted too, because a call may publish no event.
    calls: u64,
    /// When the task next checks for starved watchers.
    next_check: Option<Instant>,
    /// Whether a turn has ended since the last check, so that the task may never have slept.
    is_busy: bool,
    /// When the task began to yield to starved watchers, and how often it has.
    pause: Option<(Instant, u32)>,
}

impl Turn {
    /// Counts a call, given the number of events published so far. Returns how the task must yield first.
    ///
    /// `has_starved` tells whether a woken task has not run yet, or returns `None` if it cannot tell now.
    pub(super) fn next(
        &mut self,
        now: Instant,
        events: u64,
        has_starved: impl FnOnce() -> Option<bool>,
    ) -> Option<Yield> {
        if now >= *self.next_check.get_or_insert(now + STALL)
            && let Some(how) = self.pause(now, has_starved)
        {
            return Some(how);
        }
        if self.calls.max(events - self.events_before) < EVENTS_PER_TURN {
            self.calls += 1;
            return None;
        }
        (self.events_before, self.calls, self.is_busy) = (events, 0, true);
        Some(Yield::Requeue)
    }

    /// Begins, continues or ends a pause. A busy task always pauses, because a watcher that catches up has
    /// no event in its queue to show that it starves.
    ///
    /// A watcher may only look starved, and one yield may take long, so the task keeps half of its time.
    fn pause(&mut self, now: Instant, has_starved: impl FnOnce() -> Option<bool>) -> Option<Yield> {
        let (since, yields) = self.pause.take().unwrap_or((now, 0));
        // Asked after the last yield too, so that the tasks that have run are crossed off.
        let is_needed = mem::take(&mut self.is_busy) || has_starved()?;
        if !is_needed || now >= since + STALL {
            self.next_check = Some(now + STALL.max(now - since));
            return None;
        }
        let yields = yields + 1;
        self.pause = Some((since, yields));
        // A sleep can end before the executor has noticed it, so there is more than one.
        Some(if yields.is_power_of_two() {
            Yield::Sleep
        } else {
            Yield::Requeue
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_for_half_of_its_time() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        let times = (0..100).map(|nth| start + STALL / 10 * nth);
        let yields = times.filter_map(|now| turn.next(now, 0, || Some(true)));
        assert_eq!(yields.count(), 50);
    }

    #[test]
    fn long_yield_earns_a_long_turn() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        let yields =
            [0, 1, 101, 200, 201].map(|at| turn.next(start + STALL * at, 0, || Some(true)));
        assert_eq!(
            yields,
            [None, Some(Yield::Sleep), None, None, Some(Yield::Sleep)]
        );
    }

    #[test]
    fn checks_again_only_if_it_could_not_tell() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        assert_eq!(turn.next(start, 0, || Some(true)), None);
        let answers = [None, Some(true), Some(false), Some(true)];
        let yields = answers.map(|starved| turn.next(start + STALL, 0, || starved));
        assert_eq!(yields, [None, Some(Yield::Sleep), None, None]);
    }

    #[test]
    fn busy_task_sleeps_once_per_check() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        let yields = [0, 0, 1, 1, 2].map(|at| turn.next(start + STALL * at, 500, || Some(false)));
        assert_eq!(
            yields,
            [Some(Yield::Requeue), None, Some(Yield::Sleep), None, None]
        );
    }
}
