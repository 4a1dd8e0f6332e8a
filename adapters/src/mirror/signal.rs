//! Wakes the driver of a mirror, and asks it to end.

use std::sync::Weak;
use std::task::Waker;

use parking_lot::Mutex;

use crate::Hub;

#[derive(Debug)]
pub(super) struct DriverSignal {
    /// Weak, so that a closer does not keep the engine and its store.
    hub: Weak<Hub>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// A [`MirrorCloser`](super::MirrorCloser) has asked the driver to end.
    closing: bool,
    /// The driver, while it waits.
    driver: Option<Waker>,
}

impl DriverSignal {
    pub(super) fn new(hub: Weak<Hub>) -> Self {
        let state = Mutex::default();
        Self { hub, state }
    }

    /// Registers the waker of the driver and returns whether the driver was asked to end. The waker
    /// is woken when that happens later, and by [`wake`](Self::wake).
    pub(super) fn register(&self, waker: &Waker) -> bool {
        let waker = waker.clone();
        let mut state = self.state.lock();
        let old = state.driver.replace(waker);
        let closing = state.closing;
        drop(state);
        drop(old);
        closing
    }

    /// Asks the driver to end.
    pub(super) fn close(&self) {
        self.state.lock().closing = true;
        self.wake();
    }

    pub(super) fn wake(&self) {
        let driver = self.state.lock().driver.take();
        // The driver keeps the hub.
        if let Some(hub) = self.hub.upgrade() {
            hub.wake(driver);
        }
    }
}
