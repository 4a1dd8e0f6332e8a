//! A clock for tests of decisions that depend on time. It moves only when its thread spins, or advances it.

use std::cell::Cell;
use std::time::{Duration, Instant};

thread_local! {
    static NOW: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Stops the clock of this thread, and returns its time.
pub(crate) fn freeze() -> Instant {
    let frozen = now().unwrap_or_else(Instant::now);
    NOW.set(Some(frozen));
    frozen
}

/// `None` if this thread uses the real clock.
pub(crate) fn now() -> Option<Instant> {
    NOW.get()
}

pub(crate) fn advance(duration: Duration) {
    NOW.set(now().map(|now| now + duration));
}
