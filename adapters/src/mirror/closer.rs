//! Ending a mirror from another thread or task.

use std::fmt;
use std::sync::Arc;

use super::signal::DriverSignal;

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
