//! The proof that a source was current at some time, and the queue of proofs that wait for a position.

use std::collections::VecDeque;
use std::time::{Duration, Instant, SystemTime};

const DEFAULT_STALE_AFTER: Duration = Duration::from_secs(10);
/// A larger difference between the two clocks is a suspend, or a step of the wall clock.
const CLOCK_JUMP: Duration = Duration::from_secs(1);
/// Proofs that are closer than this fraction of their bound need not be told apart.
const SLICES_PER_BOUND: u32 = 32;
const MAX_PROBES: usize = 64;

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
    fn distance(&self, other: &Self) -> Duration {
        let at = self.noted.max(other.noted);
        let age = |proof: &Self| (at - proof.noted).saturating_add(proof.initial_age);
        age(self).abs_diff(age(other))
    }

    /// Whether both proofs turn stale at nearly the same time.
    pub(super) fn is_close_to(&self, other: &Self) -> bool {
        let slice = self.stale_after.min(DEFAULT_STALE_AFTER) / SLICES_PER_BOUND;
        let wall = self.noted_wall.max(other.noted_wall);
        let wall = wall.duration_since(self.noted_wall.min(other.noted_wall));
        self.distance(other).max(wall.unwrap_or_default()) <= slice
            && self.stale_after.abs_diff(other.stale_after) <= slice
    }
}

/// A queue of probes, each of which becomes a proof of freshness once the follower reaches its position.
///
/// In a *probe*, a follower notes the time, and asks the store for its newest position. Once the follower has
/// published up to that position, it passes the noted time to [`Sink::fresh`](super::Sink::fresh).
///
/// The queue lets a follower start a probe while earlier ones still wait. With only one probe at a time, a follower
/// that is always 3 s late would report an age of up to 6 s. The queue is bounded: when it is full, it drops some of
/// the older probes. The reported age can then be too high, but never too low.
///
/// ```
/// use kvwatch::source::{Freshness, Probes};
///
/// let mut probes = Probes::default();
/// let noted = Freshness::now();
/// // The store responds that its newest position is 7.
/// probes.push(7, noted);
/// assert_eq!(probes.take(6), None);
/// assert_eq!(probes.take(8), Some(noted));
/// ```
#[derive(Clone, Debug)]
pub struct Probes<P> {
    /// Positions rise strictly.
    queue: VecDeque<(P, Freshness)>,
}

impl<P> Default for Probes<P> {
    fn default() -> Self {
        let queue = VecDeque::new();
        Self { queue }
    }
}

impl<P: Ord + Copy> Probes<P> {
    /// Adds the newest probe: the store's position, and the time that was noted before the request.
    pub fn push(&mut self, position: P, noted: Freshness) {
        let lower = self.queue.partition_point(|probe| probe.0 < position);
        self.queue.truncate(lower);
        let before_last = self.queue.iter().nth_back(1);
        if before_last.is_some_and(|probe| probe.1.is_close_to(&noted)) {
            self.queue.pop_back();
        } else if self.queue.len() == MAX_PROBES {
            self.thin_out(&noted);
        }
        self.queue.push_back((position, noted));
    }

    /// Removes the probe that leaves the smallest gap in relation to its age.
    fn thin_out(&mut self, newest: &Freshness) {
        let relative_gap = |index: &usize| {
            let before = self.queue[index - 1].1;
            let gap = before.distance(&self.queue[index + 1].1);
            gap.as_nanos() * 1_000 / before.distance(newest).as_nanos().max(1)
        };
        if let Some(index) = (1..self.queue.len() - 1).min_by_key(relative_gap) {
            self.queue.remove(index);
        }
    }

    /// Removes the probes up to the position `reached`, and returns the newest of them.
    pub fn take(&mut self, reached: P) -> Option<Freshness> {
        let met = self.queue.partition_point(|probe| probe.0 <= reached);
        self.queue.drain(..met).next_back().map(|probe| probe.1)
    }

    /// The lowest position that a probe waits for.
    #[must_use]
    pub fn oldest(&self) -> Option<P> {
        self.queue.front().map(|probe| probe.0)
    }

    /// Like [`take`](Self::take), but keeps the probes for other consumers.
    pub(super) fn get(&self, reached: P) -> Option<Freshness> {
        let met = self.queue.iter().rfind(|probe| probe.0 <= reached);
        met.map(|probe| probe.1)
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

    #[test]
    fn steady_delay_shows_as_about_itself() {
        const TICK: Duration = Duration::from_millis(50);
        let end = Freshness::now();
        let at = |tick: u32| end.earlier(TICK * (10_000 - tick));
        // 0.6 times the bound, and a delay that fills the queue.
        for delay in [120, 3_000] {
            let mut probes = Probes::default();
            let mut credited = at(0);
            for tick in 1..10_000_u32 {
                probes.push(tick, at(tick));
                assert!(probes.queue.len() <= MAX_PROBES);
                credited = probes.take(tick.saturating_sub(delay)).unwrap_or(credited);
                let age = credited.distance(&at(tick));
                assert!((TICK * delay.min(tick)..TICK * delay * 5 / 4).contains(&age));
            }
        }
    }
}
