//! Wakes the driver of a mirror, and asks it to end.

use std::sync::Weak;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::Waker;

use kvwatch_core::{Listener, WakerList};

use crate::Hub;

/// Wakes the driver of a mirror, and asks it to end.
pub(super) struct DriverSignal {
    /// Weak, so that a closer does not keep the engine and its store.
    hub: Weak<Hub>,
    is_closing: AtomicBool,
    waiting: WakerList,
    /// The only wait in `waiting`.
    driver: Listener,
}

impl DriverSignal {
    pub(super) fn new(hub: Weak<Hub>) -> Self {
        let waiting = WakerList::default();
        Self {
            hub,
            is_closing: AtomicBool::new(false),
            driver: waiting.listen(0),
            waiting,
        }
    }

    /// Registers the waker of the driver and returns whether the driver was asked to end. The waker
    /// is woken when that happens later, and by [`wake`](Self::wake).
    pub(super) fn register(&self, waker: &Waker) -> bool {
        self.driver.register(waker);
        // Races with `close`, which sets the flag and then takes the waker.
        self.is_closing.load(SeqCst)
    }

    /// Asks the driver to end.
    pub(super) fn close(&self) {
        self.is_closing.store(true, SeqCst);
        self.wake();
    }

    pub(super) fn wake(&self) {
        let driver = self.waiting.take_all();
        // The driver keeps the hub, so nobody waits once the hub is gone.
        if let Some(hub) = self.hub.upgrade() {
            hub.wake(driver);
        }
    }
}
