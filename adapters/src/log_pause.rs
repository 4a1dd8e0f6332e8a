//! Limits how often an error is logged that clients can repeat.

use std::time::{Duration, Instant};

/// The time since the last line in the log. The default pause is 10 seconds.
#[doc(hidden)]
#[derive(Debug)]
pub struct LogPause {
    interval: Duration,
    logged: Option<Instant>,
}

impl Default for LogPause {
    fn default() -> Self {
        Self::new(Duration::from_secs(10))
    }
}

impl LogPause {
    /// Allows one line per `interval`.
    #[must_use]
    pub fn new(interval: Duration) -> Self {
        Self {
            interval,
            logged: None,
        }
    }

    /// Returns whether another line may be logged, and starts the next pause if so.
    pub fn is_over(&mut self) -> bool {
        let is_over = self
            .logged
            .is_none_or(|logged| logged.elapsed() >= self.interval);
        if is_over {
            self.logged = Some(Instant::now());
        }
        is_over
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allows_one_line_per_interval() {
        for (interval, expected) in [(Duration::MAX, [true, false]), (Duration::ZERO, [true; 2])] {
            let mut pause = LogPause::new(interval);
            assert_eq!([pause.is_over(), pause.is_over()], expected);
        }
    }
}
