//! How long one watcher waits for an unavailable log.

use std::mem;
use std::time::{Duration, Instant};

/// The time between two reads of an unavailable log.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// After this long, a lag serves a watcher better than silence.
const MAX_OUTAGE: Duration = Duration::from_secs(60);
/// The same after the engine's end, when a program waits for its watchers to finish.
const MAX_OUTAGE_AFTER_END: Duration = Duration::from_secs(1);

/// The number of failed reads in a row that can become a lag.
pub(super) const ATTEMPTS: u32 = 3;

#[derive(Debug)]
pub(super) struct Outage {
    since: Instant,
    last_failure: Instant,
    attempts: u32,
}

impl Outage {
    pub(super) fn new(since: Instant) -> Self {
        Self {
            since,
            last_failure: since,
            attempts: 0,
        }
    }

    /// Counts a read that found the log unavailable. Returns whether the watcher must give up.
    pub(super) fn count(&mut self, now: Instant, has_ended: bool) -> bool {
        self.attempts = self.attempts.saturating_add(1);
        let limit = if has_ended {
            MAX_OUTAGE_AFTER_END
        } else {
            MAX_OUTAGE
        };
        // A result from the background may have waited long for its watcher. Its read began after the last failure.
        let began = mem::replace(&mut self.last_failure, now);
        self.attempts >= ATTEMPTS && began.duration_since(self.since) >= limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reliable_old_failure_ends_no_wait() {
        let start = Instant::now();
        let mut outage = Outage::new(start);
        for _ in 0..ATTEMPTS {
            assert!(!outage.count(start, false));
        }
        assert!(!outage.count(start + MAX_OUTAGE, false));
        assert!(outage.count(start + MAX_OUTAGE, false));
    }
}
