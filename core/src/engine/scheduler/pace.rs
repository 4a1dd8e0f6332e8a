//! The limit on the time that the publisher spends on dispatching.
//!
//! Each dispatch is followed by a rest of its own length plus [`gather_after`], unless the publisher has [`CREDIT`] left.
//! The store thus keeps more than half of the publisher's time. An event during a rest starts a
//! [stream](super::baton).

use std::time::Instant;

use crate::engine::scheduler::tuning::{CREDIT, gather_after};
use crate::sync;

/// The most messages between two readings of the clock in a stream. A reading takes a third of a publish.
const MAX_SAMPLE: u32 = 64;

#[derive(Debug)]
pub(crate) struct Pace {
    /// When the publisher will have rested for all of its dispatches.
    rested: Instant,
    /// The number of messages since `since`, and the number at which the clock is read again.
    messages: u32,
    sample: u32,
    since: Instant,
}

impl Pace {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            rested: now,
            messages: 0,
            sample: 1,
            since: now,
        }
    }

    /// Counts a message of a stream. Returns whether the latest ones came further apart than any thread spins, so that
    /// the holder would only delay them.
    #[inline(always)]
    pub(crate) fn count_and_check_sparse(&mut self) -> bool {
        self.messages += 1;
        if self.messages < self.sample {
            return false;
        }
        let now = sync::now();
        let is_sparse = now > self.since + CREDIT * self.messages;
        self.sample = if is_sparse {
            1
        } else {
            MAX_SAMPLE.min(2 * self.sample)
        };
        self.messages = 0;
        self.since = now;
        is_sparse
    }

    pub(crate) fn must_rest(&self, now: Instant) -> bool {
        self.rested > now + CREDIT
    }

    /// Called after the publisher has dispatched a message of this many events.
    pub(crate) fn dispatched(&mut self, events: usize, start: Instant, end: Instant) {
        let took = end.saturating_duration_since(start);
        self.rested = self.rested.max(start) + (2 * took + gather_after(events));
        self.messages = 0;
        self.sample = 1;
        self.since = end;
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const MICRO: Duration = Duration::from_micros(1);

    /// A publisher in virtual time.
    struct Publisher {
        pace: Pace,
        now: Instant,
    }

    impl Publisher {
        fn new() -> Self {
            let now = Instant::now();
            Self {
                pace: Pace::new(now),
                now,
            }
        }

        /// Publishes each event after `gap`. Returns the number of dispatches, of which each `takes` so long.
        fn dispatches(&mut self, events: u32, gap: Duration, takes: Duration) -> u32 {
            let mut dispatches = 0;
            for _ in 0..events {
                self.now += gap;
                if !self.pace.must_rest(self.now) {
                    self.pace.dispatched(1, self.now, self.now + takes);
                    self.now += takes;
                    dispatches += 1;
                }
            }
            dispatches
        }
    }

    #[test]
    fn dispatches_each_event_while_time_is_spare() {
        // 100,000 events per second that each wake a thread, and 10,000 that wake 100 tasks.
        for (takes, gap) in [(3, 7), (20, 80)] {
            assert_eq!(
                Publisher::new().dispatches(999, gap * MICRO, takes * MICRO),
                999
            );
        }
    }

    #[test]
    fn dispatches_short_bursts_at_once() {
        let mut publisher = Publisher::new();
        for _ in 0..100 {
            publisher.now += 2 * CREDIT;
            assert_eq!(publisher.dispatches(8, Duration::ZERO, MICRO), 8);
        }
    }

    #[test]
    fn one_slow_dispatch_delays_no_later_event() {
        let mut publisher = Publisher::new();
        publisher.dispatches(1, 7 * MICRO, 30 * MICRO);
        assert_eq!(publisher.dispatches(100, 7 * MICRO, 3 * MICRO), 100);
    }

    #[test]
    fn isolated_publisher_keeps_half_of_its_time() {
        for takes in [1, 10, 100, 1_000].map(|micros| micros * MICRO) {
            for gap in [MICRO / 2, 5 * MICRO, 50 * MICRO] {
                let dispatches = Publisher::new().dispatches(100_000, gap, takes);
                assert!(
                    takes * dispatches <= gap * 100_000 + takes + CREDIT,
                    "{takes:?}"
                );
                assert!(dispatches > 0);
            }
        }
    }
}
