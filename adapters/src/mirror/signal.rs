//! The signal with which other threads and tasks wake the driver of a mirror, or ask it to end.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::task::Waker;

use kvwatch_core::{WakerList, WakerListener};

use crate::Hub;

/// A handle that ends a mirror from another thread or task. Returned by
/// [`MirrorDriver::closer`](super::MirrorDriver::closer).
///
/// If the driver is not running, the mirror ends the next time it runs. Closing has no effect after the
/// driver is dropped. Dropping a closer does not close the mirror.
///
/// ```
/// use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
/// use kvwatch::{Builder, EndReason, Selector};
/// use std::thread;
///
/// let (_publisher, hub) = Builder::new().spawn()?;
/// let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// let (_mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// let closer = driver.closer();
/// let driving = thread::spawn(move || driver.run());
/// closer.close();
/// assert_eq!(driving.join().unwrap()?, EndReason::Closed);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct MirrorCloser {
    driver: Arc<DriverSignal>,
}

impl MirrorCloser {
    pub(super) fn new(driver: Arc<DriverSignal>) -> Self {
        Self { driver }
    }

    /// Ends the mirror. The driver finishes its current step, applies nothing more, and returns
    /// [`EndReason::Closed`](crate::EndReason::Closed). It waits for a blocking read of the store, and
    /// drops an async one. Further calls have no effect.
    pub fn close(&self) {
        self.driver.close();
    }
}

impl fmt::Debug for MirrorCloser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MirrorCloser").finish_non_exhaustive()
    }
}

/// Wakes the driver of a mirror, and asks it to end.
pub(super) struct DriverSignal {
    /// Weak, so that a closer does not keep the engine and its store.
    hub: Weak<Hub>,
    is_closing: AtomicBool,
    waiting: WakerList,
    /// The only wait in `waiting`.
    driver: WakerListener,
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
