//! The signs that a client still uses its connection.

use std::future::pending;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};

#[derive(Debug)]
pub(crate) struct Activity {
    /// When the client last sent bytes, or read enough to unblock a write.
    progress: Mutex<Instant>,
    has_request: AtomicBool,
}

impl Activity {
    pub(super) fn new() -> Self {
        Self {
            progress: Mutex::new(Instant::now()),
            has_request: AtomicBool::new(false),
        }
    }

    pub(super) fn note_progress(&self) {
        *self.progress.lock() = Instant::now();
    }

    pub(crate) fn note_request(&self) {
        self.has_request.store(true, Relaxed);
    }

    /// Completes once the client has made no progress for this long.
    pub(crate) async fn stalled_for(&self, timeout: Duration) {
        let deadline = || *self.progress.lock() + timeout;
        while Instant::now() < deadline() {
            sleep_until(deadline()).await;
        }
    }

    /// Completes after this time, unless the client has sent a request by then.
    pub(crate) async fn unused_after(&self, timeout: Duration) {
        sleep(timeout).await;
        if self.has_request.load(Relaxed) {
            pending::<()>().await;
        }
    }
}
