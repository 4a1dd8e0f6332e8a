//! Which threads wait without sleeping, and for how long.

use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;
use std::time::Duration;

use crate::engine::tuning::{FLOOD, MAX_SPIN, WAKE_COST};

/// How long a receiver may spin. Spinning never costs much more than sleeping for each event would.
///
/// A few events that end a sleep earn nothing. Only later ones show that events come faster than a thread
/// wakes up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SpinCredit {
    micros: u8,
}

impl SpinCredit {
    /// The credit from the start of a sleep until the receiver runs out of events again.
    pub(crate) const ASLEEP: Self = Self { micros: u8::MAX };

    /// Ends the state [`ASLEEP`](Self::ASLEEP). Returns whether the receiver was in it.
    pub(crate) fn wake_up(&mut self) -> bool {
        let was_asleep = *self == Self::ASLEEP;
        if was_asleep {
            self.micros = 0;
        }
        was_asleep
    }

    /// Counts a run of events. A long one suggests a flood, whose last batch may still be open.
    pub(crate) fn earn(&mut self, events: usize) {
        let most = MAX_SPIN.as_micros() as usize;
        if events >= FLOOD {
            self.micros = most as u8;
        } else if *self != Self::ASLEEP {
            let earned = events * WAKE_COST.as_micros() as usize;
            self.micros = most.min(usize::from(self.micros) + earned) as u8;
        }
    }

    pub(crate) fn left(self) -> Option<Duration> {
        (self != Self::ASLEEP && self.micros > 0).then(|| Duration::from_micros(self.micros.into()))
    }

    /// Rounds up, so that spins which bring no event use up the credit.
    pub(crate) fn spend(&mut self, spun: Duration) {
        let micros = u8::try_from(spun.as_micros() + 1).unwrap_or(u8::MAX);
        self.micros = self.micros.saturating_sub(micros);
    }
}

/// How many threads may still spin.
#[derive(Debug)]
pub(crate) struct Spinners(AtomicUsize);

/// The turn of one thread.
pub(crate) struct Turn<'a>(&'a Spinners);

impl Spinners {
    pub(crate) fn new() -> Self {
        static CORES: LazyLock<usize> =
            LazyLock::new(|| thread::available_parallelism().map_or(1, NonZeroUsize::get));
        // Tests spin on any machine.
        Self::for_cores(if cfg!(test) { 2 } else { *CORES })
    }

    /// None spins on a single core, where the publisher could not run meanwhile.
    fn for_cores(cores: usize) -> Self {
        Self(AtomicUsize::new(cores / 2))
    }

    pub(crate) fn begin(&self) -> Option<Turn<'_>> {
        let begun = self
            .0
            .fetch_update(Relaxed, Relaxed, |free| free.checked_sub(1));
        begun.ok().map(|_| Turn(self))
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_add(1, Relaxed);
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_most_half_of_the_cores_spin() {
        let turns = |cores| {
            let spinners = Spinners::for_cores(cores);
            let turns: Vec<_> = std::iter::from_fn(|| spinners.begin()).collect();
            turns.len()
        };
        assert_eq!([1, 2, 3, 8].map(turns), [0, 1, 1, 4]);
    }

    #[test]
    fn only_events_after_a_wake_earn_a_spin() {
        let mut credit = SpinCredit::ASLEEP;
        credit.earn(FLOOD - 1);
        assert!(credit.wake_up() && !credit.wake_up());
        assert_eq!(credit.left(), None);
        credit.earn(2);
        assert_eq!(credit.left(), Some(Duration::from_micros(8)));
        credit.earn(FLOOD - 1);
        assert_eq!(credit.left(), Some(MAX_SPIN));
    }

    #[test]
    fn large_run_earns_a_spin_at_once() {
        let mut credit = SpinCredit::ASLEEP;
        credit.earn(usize::MAX);
        assert_eq!(credit.left(), Some(MAX_SPIN));
    }

    #[test]
    fn spins_without_events_use_up_the_credit() {
        let mut credit = SpinCredit::ASLEEP;
        credit.wake_up();
        credit.earn(1);
        (0..4).for_each(|_| credit.spend(Duration::ZERO));
        assert_eq!(credit.left(), None);
        credit.earn(1);
        credit.spend(Duration::from_secs(1));
        assert_eq!(credit.left(), None);
    }
}
