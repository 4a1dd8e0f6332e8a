//! Wakes the driver of a mirror, and asks it to end.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Waker;

use parking_lot::Mutex;

#[derive(Debug, Default)]
pub(super) struct DriverSignal {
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
    /// Registers the waker of the driver and returns whether the driver was asked to end. The waker
    /// is woken when that happens later, and by whoever [takes](Self::take) it.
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
        if let Some(driver) = self.take() {
            wake(driver);
        }
    }

    /// Takes the driver's waker, if the driver waits.
    pub(super) fn take(&self) -> Option<Waker> {
        self.state.lock().driver.take()
    }
}

/// Wakes a task. A panic in the waker is a bug of that task and must not affect other tasks.
fn wake(waker: Waker) {
    let Err(panic) = catch_unwind(AssertUnwindSafe(|| waker.wake())) else {
        return;
    };
    // The subscriber and the payload's drop are user code too. Their own panic is leaked, or this might never end.
    let report = move || {
        drop(panic);
        tracing::error!("a waker panicked; its task may not be woken");
    };
    let _ = catch_unwind(AssertUnwindSafe(report)).map_err(std::mem::forget);
}
