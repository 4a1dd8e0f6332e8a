//! The bounded queue of proofs that wait for a position.

use std::collections::VecDeque;

use super::freshness::Freshness;

const CAPACITY: usize = 64;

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
        } else if self.queue.len() == CAPACITY {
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
    use std::time::Duration;

    use super::*;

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
                assert!(probes.queue.len() <= CAPACITY);
                credited = probes.take(tick.saturating_sub(delay)).unwrap_or(credited);
                let age = credited.distance(&at(tick));
                assert!((TICK * delay.min(tick)..TICK * delay * 5 / 4).contains(&age));
            }
        }
    }
}
