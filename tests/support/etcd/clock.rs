//! A clock that only the test sets forward.

use std::sync::mpsc;
use std::time::Duration;

/// The clock of this runtime's timers, paused. The server in the same runtime reads it, too, for the
/// progress of watches, tokens and failed logins.
///
/// No limit of a wait passes meanwhile. A test that hangs ends by the limit of the whole test.
#[derive(Debug)]
pub struct PausedClock {
    /// Dropping it ends the blocking task.
    _paused: mpsc::Sender<()>,
}

impl PausedClock {
    /// Pauses the clock.
    ///
    /// # Panics
    /// In a runtime with several threads, or if the clock is paused already.
    #[must_use]
    pub fn new() -> Self {
        tokio::time::pause();
        // While all tasks wait, for a response for example, tokio sets a paused clock forward to the
        // next timer. It does not do so beside a blocking task.
        let (paused, dropped) = mpsc::channel::<()>();
        drop(tokio::task::spawn_blocking(move || dropped.recv()));
        Self { _paused: paused }
    }

    /// Sets the clock forward, by a millisecond more: timers round up to that.
    pub async fn advance(&self, time: Duration) {
        tokio::time::advance(time + Duration::from_millis(1)).await;
    }
}

impl Default for PausedClock {
    fn default() -> Self {
        Self::new()
    }
}
