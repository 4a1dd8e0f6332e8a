//! The log's lines about requests that a limit has refused.
//!
//! Clients compare the texts of many errors, so those cannot name the remedy.

use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// The shortest time between two lines about the same limit.
const PAUSE: Duration = Duration::from_secs(10);

/// The time of the last line with each text.
static LOGGED: Mutex<Vec<(&str, Instant)>> = Mutex::new(Vec::new());

pub(crate) fn log_refusal(error: &str, remedy: &'static str) {
    let now = Instant::now();
    let mut logged = LOGGED.lock();
    logged.retain(|(_, time)| now - *time < PAUSE);
    if logged.iter().any(|(known, _)| *known == remedy) {
        return;
    }
    logged.push((remedy, now));
    drop(logged);
    tracing::warn!("a request was refused with {error:?}: {remedy}");
}
