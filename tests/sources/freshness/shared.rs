//! A server that concurrent histories share, because starting it costs more than a history.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

static TABLES: AtomicU64 = AtomicU64::new(0);

pub(super) struct Shared<S>(Mutex<Weak<S>>);

/// The server stops with its last lease.
pub(super) struct Lease<S> {
    pub(super) server: Arc<S>,
    /// A name that no other history uses.
    pub(super) table: String,
}

impl<S> Shared<S> {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(Weak::new()))
    }

    pub(super) fn lease(&self, start: impl FnOnce() -> S) -> Lease<S> {
        let mut running = self.0.lock();
        let server = running.upgrade().unwrap_or_else(|| Arc::new(start()));
        *running = Arc::downgrade(&server);
        let table = format!("t{}", TABLES.fetch_add(1, Ordering::Relaxed));
        Lease { server, table }
    }
}
