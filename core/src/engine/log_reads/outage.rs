//! The pace and the limit of reads while the store's log is unavailable.

use std::time::{Duration, Instant};

/// The time between two reads of an unavailable log, for all watchers together.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// After this many attempts, a lag serves watchers better than silence. That is a minute if reads fail at once,
/// and much longer if each waits for a lock.
const ATTEMPTS: u32 = 3_000;
/// The same after the engine's end, when a program waits for its watchers to finish.
const LAST_ATTEMPTS: u32 = 50;

#[derive(Debug, Default)]
pub(super) struct Outage {
    attempts: u32,
    retry_at: Option<Instant>,
}

impl Outage {
    pub(super) fn pauses(&self, now: Instant) -> bool {
        self.retry_at.is_some_and(|retry_at| now < retry_at)
    }

    /// Counts a read that found the log unavailable. Returns its number, or `None` if watchers must give up.
    pub(super) fn count(&mut self, now: Instant, has_ended: bool) -> Option<u32> {
        self.attempts = self.attempts.saturating_add(1);
        let waits = self.attempts <= if has_ended { LAST_ATTEMPTS } else { ATTEMPTS };
        self.retry_at = waits.then(|| now + RETRY_PAUSE);
        waits.then_some(self.attempts)
    }
}
