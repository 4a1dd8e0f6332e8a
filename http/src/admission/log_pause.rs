//! Limits how often an error is logged that clients can repeat.

use std::time::{Duration, Instant};

/// The shortest time between two lines.
const INTERVAL: Duration = Duration::from_secs(10);

/// The time since the last line in the log.
#[derive(Debug, Default)]
pub struct LogPause {
    logged: Option<Instant>,
}

impl LogPause {
    /// Returns whether another line may be logged, and starts the next pause if so.
    pub fn is_over(&mut self) -> bool {
        let is_over = self
            .logged
            .is_none_or(|logged| logged.elapsed() >= INTERVAL);
        if is_over {
            self.logged = Some(Instant::now());
        }
        is_over
    }
}
