//! The share of a thread that a publishing task takes before it yields.

use std::time::{Duration, Instant};

use crate::engine::tuning::STALL;

/// Half of what a watcher receives in one turn, so that a watcher on the same thread keeps up.
const EVENTS_PER_TURN: u64 = 128;

/// The work of a publishing task since it last yielded.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The number of events that were published before this turn.
    events_before: u64,
    /// Counted too, because a call may publish no event.
    calls: u64,
    /// When the last pause ended. After a cancelled one, the next call sets it.
    resumed: Option<Instant>,
    /// How long the last two pauses of this turn took.
    pauses: [Duration; 2],
}

impl Turn {
    /// Counts a call, given the number of events published so far. Returns whether the task must yield
    /// first.
    pub(super) fn is_over(&mut self, events: u64) -> bool {
        let is_over = self.calls.max(events - self.events_before) >= EVENTS_PER_TURN;
        if is_over {
            (self.events_before, self.calls, self.pauses) = (events, 0, Default::default());
        } else {
            self.calls += 1;
        }
        is_over
    }

    /// Whether the task must pause, because it may have blocked its thread since the last time. If other tasks
    /// keep taking long, it first runs for as long as they do.
    pub(super) fn must_pause(&mut self, now: Instant) -> bool {
        let earned = self.pauses[0].min(self.pauses[1]);
        let due = *self.resumed.get_or_insert(now) + STALL.max(earned);
        self.resumed.take_if(|_| now >= due).is_some()
    }

    pub(super) fn resume(&mut self, paused: Instant, now: Instant) {
        (self.resumed, self.pauses) = (Some(now), [self.pauses[1], now - paused]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_long_pauses_earn_a_long_turn() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        let at = |millis| start + STALL * millis;
        assert_eq!([0, 1].map(|it| turn.must_pause(at(it))), [false, true]);
        turn.resume(at(1), at(101));
        assert!(turn.must_pause(at(102)));
        turn.resume(at(102), at(202));
        assert_eq!([301, 302].map(|it| turn.must_pause(at(it))), [false, true]);
        turn.resume(at(302), at(402));
        assert!(turn.is_over(EVENTS_PER_TURN) && turn.must_pause(at(403)));
    }

    #[test]
    fn cancelled_pause_is_not_repeated() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        let pauses = [0, 2, 4, 6].map(|it| turn.must_pause(start + STALL * it));
        assert_eq!(pauses, [false, true, false, true]);
    }
}
