//! The log's lines about requests and connections that a limit has refused.
//!
//! Clients compare the texts of many errors, so those cannot name the remedy.

use std::collections::BTreeMap;

use kvwatch::LogPause;
use parking_lot::Mutex;

/// The pause after the last line with each text.
static PAUSES: Mutex<BTreeMap<&str, LogPause>> = Mutex::new(BTreeMap::new());

pub(crate) fn log_refusal(error: &str, remedy: &'static str) {
    if is_due(remedy) {
        tracing::warn!("a request was refused with {error:?}: {remedy}");
    }
}

/// Whether the pause after the last line with this text is over. If so, it begins again.
pub(crate) fn is_due(text: &'static str) -> bool {
    PAUSES.lock().entry(text).or_default().is_over()
}
