//! The share of a thread that a publishing task takes before it yields.

/// Half of what a watcher receives in one turn, so that a watcher on the same thread keeps up.
const EVENTS_PER_TURN: u64 = 128;

/// The work of a publishing task since it last yielded.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The number of events that were published before this turn.
    events_before: u64,
    /// Counted too, because a call may publish no event.
    calls: u64,
}

impl Turn {
    /// Counts a call, given the number of events published so far. Returns whether the task must yield
    /// first.
    pub(super) fn is_over(&mut self, events: u64) -> bool {
        let is_over = self.calls.max(events - self.events_before) >= EVENTS_PER_TURN;
        if is_over {
            (self.events_before, self.calls) = (events, 0);
        } else {
            self.calls += 1;
        }
        is_over
    }
}
