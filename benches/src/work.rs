//! A store's own work, as a count of steps. Spinning on the clock instead would count the time during
//! which a peer's threads displace the store as work.

use std::hint::black_box;
use std::time::Instant;

/// Keeps the CPU busy. It is never inlined, so that the calibration and all peers run the same code.
#[inline(never)]
pub(crate) fn run(steps: u64) {
    let mut state = 1_u64;
    for _ in 0..steps {
        state = black_box(state.wrapping_mul(state) ^ 5);
    }
}

/// Measures how many steps an undisturbed core takes per millisecond.
pub(crate) fn calibrate() -> u64 {
    const STEPS: u64 = 500_000;
    let attempts = (0..40).map(|_| {
        let start = Instant::now();
        run(black_box(STEPS));
        start.elapsed().as_secs_f64() * 1e3
    });
    let fastest_ms = attempts.fold(f64::INFINITY, f64::min);
    (STEPS as f64 / fastest_ms) as u64
}
