//! Warnings about settings, which each connection would repeat.

use std::collections::BTreeSet;

use parking_lot::Mutex;

/// Bounds the memory of a process that connects to ever new servers.
const MAX_REMEMBERED: usize = 10_000;

/// Logs a warning, unless this process has logged it before.
pub(crate) fn warn_once(text: &str) {
    warn_once_per(0, text);
}

/// Like [`warn_once`], but again for each new occasion.
pub(crate) fn warn_once_per(occasion: u64, text: &str) {
    static LOGGED: Mutex<BTreeSet<(u64, String)>> = Mutex::new(BTreeSet::new());
    let mut logged = LOGGED.lock();
    if logged.len() == MAX_REMEMBERED {
        logged.clear();
    }
    let is_new = logged.insert((occasion, text.to_owned()));
    drop(logged);
    if is_new {
        tracing::warn!("{text}");
    }
}
