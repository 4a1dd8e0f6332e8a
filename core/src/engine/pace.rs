//! When the publisher dispatches by itself, and when it leaves events to other threads.
//!
//! The publisher dispatches each event at once, with two exceptions:
//!
//! - **Rest.** Each dispatch is followed by a rest of its own length plus [`GATHER`], unless the
//!   publisher has [`CREDIT`] left. The store thus keeps more than half of the publisher's time.
//! - **Flood.** While [`FLOOD`] events come within [`FAST`], or within [`DENSE`] if few watchers wait
//!   for them, the publisher dispatches nothing.

use std::mem;
use std::time::{Duration, Instant};

use crate::engine::tuning::{CREDIT, FAST, FLOOD, GATHER, WAKE_COST};

/// At [`FLOOD`] events in this time, large segments pay off, unless watchers wait for the events.
const DENSE: Duration = WAKE_COST.saturating_mul(FLOOD as u32);

/// The publisher's account of events and time.
#[derive(Debug)]
pub(crate) struct Pace {
    /// The number of wanted events since `since`.
    events: usize,
    since: Instant,
    /// The number of slow measurements that end the flood, or 0 without one. A single one does not end
    /// it: the publisher may have been interrupted.
    flood: u8,
    /// Whether wanted events were published since the publisher last dispatched.
    has_wanted: bool,
    /// When the publisher will have rested for all of its dispatches.
    rested: Instant,
}

impl Pace {
    pub(crate) fn new(now: Instant) -> Self {
        Self {
            events: 0,
            since: now,
            flood: 0,
            has_wanted: false,
            rested: now,
        }
    }

    /// Whether the publisher leaves all events to other threads.
    pub(crate) fn is_flood(&self) -> bool {
        self.flood > 0
    }

    /// Counts published events that a watcher wants. Returns whether the publisher must ask
    /// [`may_dispatch`](Self::may_dispatch).
    ///
    /// In a flood it asks once in [`FLOOD`] events: reading the clock takes a third of a publish.
    #[inline(always)]
    pub(crate) fn count(&mut self, wanted: usize) -> bool {
        self.events = self.events.saturating_add(wanted);
        self.has_wanted |= wanted > 0;
        !self.is_flood() || self.events >= FLOOD
    }

    /// Whether the publisher dispatches now. `are_awaited` tells whether watchers wait for the events.
    ///
    /// Events that no watcher wants need no rest: they wake nobody, and cost least while they are in the
    /// publisher's cache.
    pub(crate) fn may_dispatch(
        &mut self,
        now: Instant,
        are_awaited: impl FnOnce() -> bool,
    ) -> bool {
        let elapsed = now.saturating_duration_since(self.since);
        if self.events >= FLOOD || elapsed >= DENSE {
            if elapsed < FAST || elapsed < DENSE && !are_awaited() {
                self.flood = 2;
            } else if self.events >= FLOOD {
                self.flood = self.flood.saturating_sub(1);
            } else {
                self.flood = 0;
            }
            (self.events, self.since) = (0, now);
        }
        !self.is_flood() && (!self.has_wanted || self.rested <= now + CREDIT)
    }

    /// Called after the publisher has dispatched.
    pub(crate) fn dispatched(&mut self, start: Instant, end: Instant) {
        if mem::take(&mut self.has_wanted) {
            let took = end.saturating_duration_since(start);
            // A dispatch that the publisher could not leave to others adds no debt beyond its own rest.
            self.rested = self.rested.clamp(start, start + CREDIT) + 2 * took + GATHER;
        }
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use super::*;

    const MICRO: Duration = Duration::from_micros(1);

    /// A publisher in virtual time.
    struct Publisher {
        pace: Pace,
        now: Instant,
        /// How long a dispatch takes.
        takes: Duration,
        are_awaited: bool,
        /// When the oldest event that it has not dispatched was published.
        oldest: Option<Instant>,
    }

    impl Publisher {
        fn new(takes: Duration) -> Self {
            let now = Instant::now();
            Self {
                pace: Pace::new(now),
                now,
                takes,
                are_awaited: true,
                oldest: None,
            }
        }

        /// Publishes one message after `gap`. Returns how long the oldest event has waited, if the
        /// publisher dispatches.
        fn message(&mut self, wanted: usize, gap: Duration) -> Option<Duration> {
            self.now += gap;
            let start = self.now;
            let oldest = *self.oldest.get_or_insert(start);
            // The dispatcher parks in a pause.
            let must_ask = self.pace.count(wanted) || gap >= DENSE;
            (must_ask && self.pace.may_dispatch(start, || self.are_awaited)).then(|| {
                self.now += self.takes;
                self.pace.dispatched(start, self.now);
                self.oldest = None;
                start - oldest
            })
        }

        /// Publishes single events. Returns the number of dispatches, and the longest wait.
        fn events(&mut self, count: usize, gap: Duration) -> (usize, Duration) {
            let waits: Vec<_> = (0..count).filter_map(|_| self.message(1, gap)).collect();
            (waits.len(), waits.into_iter().max().unwrap_or_default())
        }
    }

    #[test]
    fn dispatches_each_event_while_time_is_spare() {
        // 100,000 events per second that each wake a thread, and 10,000 that wake 100 tasks.
        for (takes, gap) in [(3, 7), (20, 80)] {
            let mut publisher = Publisher::new(takes * MICRO);
            assert_eq!(publisher.events(999, gap * MICRO), (999, Duration::ZERO));
        }
    }

    #[test]
    fn dispatches_short_bursts_at_once() {
        let mut publisher = Publisher::new(MICRO);
        for _ in 0..100 {
            assert!(publisher.message(1, 2 * CREDIT).is_some());
            assert_eq!(publisher.events(7, Duration::ZERO), (7, Duration::ZERO));
        }
    }

    #[test]
    fn one_slow_dispatch_delays_no_later_event() {
        let mut publisher = Publisher::new(30 * MICRO);
        publisher.events(1, 7 * MICRO);
        publisher.takes = 3 * MICRO;
        assert_eq!(publisher.events(100, 7 * MICRO), (100, Duration::ZERO));
    }

    #[test]
    fn forced_dispatches_pile_up_no_rest() {
        let mut publisher = Publisher::new(MICRO);
        // The ingress is full, a thread waits for each revision, or no dispatcher runs yet.
        for _ in 0..100_000 {
            let start = publisher.now;
            publisher.now += MICRO;
            publisher.pace.count(1);
            publisher.pace.dispatched(start, publisher.now);
        }
        assert_eq!(publisher.events(10, DENSE).0, 10);
    }

    #[test]
    fn count_of_events_never_overflows() {
        let mut pace = Pace::new(Instant::now());
        assert!(pace.count(usize::MAX) && pace.count(1));
    }

    #[test]
    fn gathers_a_stream_for_microseconds() {
        let mut publisher = Publisher::new(MICRO / 2);
        let (dispatches, longest) = publisher.events(100_000, MICRO);
        assert!((45_000..=50_100).contains(&dispatches), "{dispatches}");
        assert!(longest <= GATHER + MICRO, "{longest:?}");
    }

    #[test]
    fn leaves_a_flood_to_others_until_it_ends() {
        let mut publisher = Publisher::new(MICRO / 2);
        let (dispatches, _) = publisher.events(100_000, MICRO / 10);
        assert!(dispatches < 30, "{dispatches}");
        // It is interrupted once.
        publisher.events(1, 2 * FAST);
        assert_eq!(publisher.events(1_000, MICRO / 10).0, 0);
        publisher.events(3 * FLOOD, MICRO);
        let (_, longest) = publisher.events(1_000, MICRO);
        assert!(longest <= GATHER + MICRO, "{longest:?}");
    }

    #[test]
    fn dispatches_the_first_event_after_a_flood() {
        let mut publisher = Publisher::new(MICRO);
        publisher.events(100 * FLOOD, MICRO / 10);
        assert!(publisher.pace.is_flood());
        assert_eq!(publisher.events(10, DENSE).0, 10);
    }

    #[test]
    fn leaves_a_stream_that_nobody_awaits() {
        let mut publisher = Publisher::new(MICRO);
        publisher.are_awaited = false;
        assert_eq!(publisher.events(1_000, 7 * MICRO).0, 1_000);
        publisher.events(3 * FLOOD, MICRO);
        assert_eq!(publisher.events(1_000, MICRO).0, 0);
        publisher.are_awaited = true;
        publisher.events(3 * FLOOD, MICRO);
        assert!(!publisher.pace.is_flood());
    }

    #[test]
    fn unwanted_events_delay_no_wanted_one() {
        let mut publisher = Publisher::new(4 * MICRO);
        assert!((0..1_000).all(|_| publisher.message(0, MICRO).is_some()));
        publisher.takes = MICRO;
        assert_eq!(publisher.events(8, Duration::ZERO).0, 8);
        // Nor do they cut a rest short.
        while publisher.message(1, Duration::ZERO).is_some() {}
        assert_eq!(publisher.message(0, Duration::ZERO), None);
    }

    #[test]
    fn large_messages_are_no_flood() {
        let mut publisher = Publisher::new(MICRO);
        assert!((0..100).all(|_| publisher.message(10 * FLOOD, FAST).is_some()));
    }

    #[test]
    fn isolated_publisher_keeps_half_of_its_time() {
        for takes in [1, 10, 100, 1_000].map(|micros| micros * MICRO) {
            for gap in [MICRO / 2, 5 * MICRO, 50 * MICRO] {
                let mut publisher = Publisher::new(takes);
                let (dispatches, _) = publisher.events(100_000, gap);
                let dispatching = takes * dispatches as u32;
                assert!(dispatching <= gap * 100_000 + takes + CREDIT, "{takes:?}");
                assert!(dispatches > 0);
            }
        }
    }
}
