//! A waker for tests that poll by hand.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::HANG;

/// A waker that counts its calls and unparks a thread.
#[derive(Debug)]
pub struct CountingWaker {
    calls: AtomicUsize,
    thread: Thread,
}

impl CountingWaker {
    /// A waker that unparks the current thread, and its counter.
    #[must_use]
    pub fn pair() -> (Arc<Self>, Waker) {
        let counting = Arc::new(Self {
            calls: AtomicUsize::new(0),
            thread: thread::current(),
        });
        (Arc::clone(&counting), Waker::from(counting))
    }

    /// How often the waker was called.
    #[must_use]
    pub fn calls(&self) -> usize {
        self.calls.load(Ordering::SeqCst)
    }

    /// Parks until the waker has been called more than `seen` times.
    ///
    /// # Panics
    /// If that does not happen: a wake-up was lost.
    pub fn park_beyond(&self, seen: usize) {
        let deadline = Instant::now() + HANG;
        while self.calls() <= seen {
            assert!(Instant::now() < deadline, "a wake-up was lost");
            thread::park_timeout(Duration::from_millis(100));
        }
    }
}

impl Wake for CountingWaker {
    fn wake(self: Arc<Self>) {
        self.calls.fetch_add(1, Ordering::SeqCst);
        self.thread.unpark();
    }
}
