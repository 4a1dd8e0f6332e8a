//! The proof that a source was current at some time.

use std::time::{Duration, Instant, SystemTime};

const DEFAULT_STALE_AFTER: Duration = Duration::from_secs(10);
/// A larger difference between the two clocks is a suspend, or a step of the wall clock.
const CLOCK_JUMP: Duration = Duration::from_secs(1);
/// Proofs that are closer than this fraction of their bound need not be told apart.
const STEPS_PER_BOUND: u32 = 32;

/// A proof that a source has every commit that its store made before a certain time.
///
/// The time since then is the source's [age](Self::age). The proof also holds a *bound*,
/// [`stale_after`](Self::stale_after): the age above which the source is stale.
///
/// A follower notes the time with [`now`](Self::now), asks the store for its newest position, publishes up to that
/// position, and then passes the noted time to [`Sink::fresh`](super::Sink::fresh).
///
/// ```
/// use kvwatch::source::Freshness;
/// use std::time::Duration;
///
/// let noted = Freshness::now().with_cycle(Duration::from_secs(50));
/// assert_eq!(noted.stale_after(), Duration::from_secs(60));
/// assert!(noted.earlier(Duration::from_secs(61)).is_stale());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Freshness {
    noted: Instant,
    /// `Instant` stands still during a suspend, and the wall clock does not.
    noted_wall: SystemTime,
    /// The age at the noted time. Some platforms have no `Instant` before their boot.
    initial_age: Duration,
    stale_after: Duration,
}

impl Freshness {
    /// Notes the time, with a bound of 10 seconds.
    #[must_use]
    pub fn now() -> Self {
        Self {
            noted: Instant::now(),
            noted_wall: SystemTime::now(),
            initial_age: Duration::ZERO,
            stale_after: DEFAULT_STALE_AFTER,
        }
    }

    /// Adds the follower's usual time between two proofs to the bound.
    #[must_use]
    pub fn with_cycle(self, cycle: Duration) -> Self {
        self.with_stale_after(self.stale_after.saturating_add(cycle))
    }

    /// Replaces the bound. `None` keeps it, which suits an optional setting.
    ///
    /// ```
    /// # use {kvwatch::source::Freshness, std::time::Duration};
    /// let bound = Duration::from_secs(3);
    /// assert_eq!(Freshness::now().with_stale_after(bound).with_stale_after(None).stale_after(), bound);
    /// ```
    #[must_use]
    pub fn with_stale_after(mut self, bound: impl Into<Option<Duration>>) -> Self {
        self.stale_after = bound.into().unwrap_or(self.stale_after);
        self
    }

    /// Moves the time back, for example by the age that an upstream server reports.
    ///
    /// ```
    /// # use {kvwatch::source::Freshness, std::time::Duration};
    /// let upstream_age = Duration::from_secs(3);
    /// assert!(Freshness::now().earlier(upstream_age).age() >= upstream_age);
    /// ```
    #[must_use]
    pub fn earlier(mut self, by: Duration) -> Self {
        self.initial_age = self.initial_age.saturating_add(by);
        self
    }

    /// The time since the source was last known to be current. It includes a suspend of the machine.
    #[must_use]
    pub fn age(&self) -> Duration {
        let wall = self.noted_wall.elapsed().unwrap_or_default();
        let elapsed = self.noted.elapsed().max(wall);
        elapsed.saturating_add(self.initial_age)
    }

    /// The age above which the source is stale.
    #[must_use]
    pub fn stale_after(&self) -> Duration {
        self.stale_after
    }

    /// Whether the age exceeds the bound.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.age() > self.stale_after
    }

    /// Whether the machine was suspended since the time was noted, or its wall clock was set forward.
    ///
    /// ```
    /// # use {kvwatch::source::Freshness, std::time::Duration};
    /// fn is_probe_due(last: Freshness) -> bool {
    ///     last.has_clock_jumped() || last.age() > Duration::from_secs(60)
    /// }
    /// ```
    #[must_use]
    pub fn has_clock_jumped(&self) -> bool {
        // The wall clock is noted last and read first, so a pause of this thread is no jump.
        let wall = self.noted_wall.elapsed().unwrap_or_default();
        wall > self.noted.elapsed() + CLOCK_JUMP
    }

    /// When a stale proof has turned stale, as far as `Instant` can tell.
    pub(super) fn stale_since(&self) -> Instant {
        let lifetime = self.stale_after.saturating_sub(self.initial_age);
        self.noted + lifetime.min(self.noted.elapsed())
    }

    /// The time between two proofs, in either order.
    pub(super) fn distance(&self, other: &Self) -> Duration {
        let at = self.noted.max(other.noted);
        let age = |proof: &Self| (at - proof.noted).saturating_add(proof.initial_age);
        age(self).abs_diff(age(other))
    }

    /// Whether both proofs turn stale at nearly the same time.
    pub(super) fn is_close_to(&self, other: &Self) -> bool {
        let step = self.stale_after.min(DEFAULT_STALE_AFTER) / STEPS_PER_BOUND;
        let wall = self.noted_wall.max(other.noted_wall);
        let wall = wall.duration_since(self.noted_wall.min(other.noted_wall));
        self.distance(other).max(wall.unwrap_or_default()) <= step
            && self.stale_after.abs_diff(other.stale_after) <= step
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspend_counts_as_age() {
        let mut proof = Freshness::now();
        assert!(!proof.has_clock_jumped());
        proof.noted_wall -= Duration::from_secs(3_600);
        assert!(proof.is_stale() && proof.has_clock_jumped());
        assert!(!proof.is_close_to(&Freshness::now()));
    }
}
