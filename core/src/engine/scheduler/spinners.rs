//! The limit on the threads that wait without sleeping.

use std::num::NonZeroUsize;
use std::sync::LazyLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::thread;

/// How many threads may still spin.
#[derive(Debug)]
pub(crate) struct Spinners(AtomicUsize);

/// One thread's right to spin.
pub(crate) struct SpinPermit<'a>(&'a Spinners);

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

    pub(crate) fn begin(&self) -> Option<SpinPermit<'_>> {
        let begun = self
            .0
            .fetch_update(Relaxed, Relaxed, |free| free.checked_sub(1));
        begun.ok().map(|_| SpinPermit(self))
    }
}

impl Drop for SpinPermit<'_> {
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
}
