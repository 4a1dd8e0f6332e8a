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
    /// When the last pause ended.
    resumed: Option<Instant>,
    /// How long it took, until the turn is over.
    paused_for: Duration,
}

impl Turn {
    /// Counts a call, given the number of events published so far. Returns whether the task must yield
    /// first.
    pub(super) fn is_over(&mut self, events: u64) -> bool {
        let is_over = self.calls.max(events - self.events_before) >= EVENTS_PER_TURN;
        if is_over {
            (self.events_before, self.calls, self.paused_for) = (events, 0, Duration::ZERO);
        } else {
            self.calls += 1;
        }
        is_over
    }

    /// Whether the task must pause, because it may have blocked its thread since the last time. Other tasks may
    /// take long, so it first runs for as long as it last paused.
    pub(super) fn pauses(&mut self, now: Instant) -> bool {
        let turn = STALL.max(self.paused_for);
        let is_due = self.resumed.is_none_or(|resumed| now >= resumed + turn);
        if is_due {
            // The pause may be cancelled.
            self.resume(now, now);
        }
        is_due
    }

    pub(super) fn resume(&mut self, paused: Instant, now: Instant) {
        (self.resumed, self.paused_for) = (Some(now), now - paused);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_pause_earns_one_long_turn() {
        let (mut turn, start) = (Turn::default(), Instant::now());
        let at = |millis| start + STALL * millis;
        assert_eq!(
            [0, 0, 1, 1].map(|it| turn.pauses(at(it))),
            [true, false, true, false]
        );
        turn.resume(at(1), at(101));
        assert_eq!([200, 201].map(|it| turn.pauses(at(it))), [false, true]);
        turn.resume(at(201), at(301));
        assert!(turn.is_over(EVENTS_PER_TURN) && turn.pauses(at(302)));
    }
}
