//! The server's times in a stream, on the client's clock.
//!
//! The server counts from the arrival of the request, and the client from before it sent the request. A proof thus
//! looks older than it is, but never younger, however long it was under way.

use std::time::Duration;

use kvwatch::source::Freshness;

use crate::protocol::Proof;

/// The two clocks may drift apart by one part in this many. That error adds to the age as a stream gets older, so the
/// client resumes with a new request once it is too large. The JavaScript module does the same.
const DRIFT: u32 = 5_000;
/// The error of an age may reach this fraction of its bound, or [`SMALL_ERROR`].
const TOLERANCE: u32 = 10;
const SMALL_ERROR: Duration = Duration::from_millis(100);
/// A link that is always slow must not cause one request after the other.
const ROUND_TRIPS_PER_RENEWAL: u32 = 20;

#[derive(Clone, Copy)]
pub(super) struct Clock {
    sent: Freshness,
    /// The round trip of the request, which bounds the error at the start.
    round_trip: Duration,
    /// Whether the request was made only to set the clock again.
    pub(super) is_renewal: bool,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self {
            sent: Freshness::now(),
            round_trip: Duration::ZERO,
            is_renewal: false,
        }
    }

    pub(super) fn greeted(&mut self, proof: Option<Proof>) {
        self.round_trip = proof.map_or(Duration::ZERO, |proof| self.delay(proof));
    }

    fn delay(&self, proof: Proof) -> Duration {
        self.sent
            .age()
            .saturating_sub(proof.time - proof.time / DRIFT)
    }

    /// `None` if the client has not reached any proof of the server.
    pub(super) fn freshness(&self, proof: Proof) -> Option<Freshness> {
        let now = Freshness::now().with_stale_after(proof.stale_after);
        Some(now.earlier(self.delay(proof)).earlier(proof.age?))
    }

    /// Whether this proof is stale by any clock. A backlog may then follow, which the server might not send again.
    pub(super) fn is_behind(&self, proof: Proof) -> bool {
        let error = self.round_trip + proof.time / DRIFT * 2;
        let transit = if self.sent.has_clock_jumped() {
            Duration::ZERO
        } else {
            self.delay(proof).saturating_sub(error)
        };
        proof
            .age
            .is_none_or(|age| age.saturating_add(transit) > proof.stale_after)
    }

    /// Whether the error has grown so large that a new request should set the clock again.
    pub(super) fn is_imprecise(&self, bound: Duration) -> bool {
        if self.is_renewal && self.sent.age() / ROUND_TRIPS_PER_RENEWAL < self.round_trip {
            return false;
        }
        let error = self.round_trip.max(self.sent.age() / DRIFT);
        error > (bound / TOLERANCE).max(SMALL_ERROR) || self.sent.has_clock_jumped()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn slow_renewal_is_repeated_after_a_pause() {
        let mut clock = Clock::start();
        clock.round_trip = HOUR;
        clock.is_renewal = true;
        assert!(!clock.is_imprecise(HOUR));
        clock.sent = clock.sent.earlier(HOUR * ROUND_TRIPS_PER_RENEWAL);
        assert!(clock.is_imprecise(HOUR));
    }

    #[test]
    fn age_includes_the_transfer_and_the_drift() {
        let mut clock = Clock::start();
        assert!(!clock.is_imprecise(HOUR));
        clock.sent = clock.sent.earlier(HOUR * (DRIFT + 2));
        let proof = Proof {
            time: HOUR * DRIFT,
            age: Some(HOUR * 4),
            stale_after: HOUR,
        };
        let age = clock.freshness(proof).unwrap().age();
        assert!((HOUR * 7..HOUR * 8).contains(&age));
        assert!(clock.is_imprecise(HOUR));
    }

    #[test]
    fn drift_is_no_backlog() {
        let mut clock = Clock::start();
        clock.sent = clock.sent.earlier(HOUR * (DRIFT + 1));
        let proof = |hours, age| Proof {
            time: HOUR * hours,
            age,
            stale_after: HOUR,
        };
        assert!(!clock.is_behind(proof(DRIFT, Some(HOUR / 2))));
        assert!(clock.is_behind(proof(DRIFT - 1, Some(HOUR / 2))));
        assert!(clock.is_behind(proof(DRIFT, Some(HOUR * 2))));
        assert!(clock.is_behind(proof(DRIFT, None)));
    }
}
