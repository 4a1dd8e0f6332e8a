//! The log's lines about requests and connections that a limit has refused.
//!
//! Clients compare the texts of many errors, so those cannot name the remedy.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The shortest time between two lines about the same limit.
const PAUSE: Duration = Duration::from_secs(10);

/// The time of the last line with each text.
static LOGGED: Mutex<Vec<(&str, Instant)>> = Mutex::new(Vec::new());

pub(crate) fn log_refusal(error: &str, remedy: &'static str) {
    if is_due(remedy) {
        tracing::warn!("a request was refused with {error:?}: {remedy}");
    }
}

/// Whether the pause after the last line with this text is over. If so, it begins again.
pub(crate) fn is_due(text: &'static str) -> bool {
    let now = Instant::now();
    let mut logged = LOGGED.lock();
    logged.retain(|(_, time)| now - *time < PAUSE);
    if logged.iter().any(|(known, _)| *known == text) {
        return false;
    }
    logged.push((text, now));
    true
}
