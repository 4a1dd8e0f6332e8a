//! The metrics of a consumer.

use kvwatch::source::Freshness;
use tokio::sync::watch;

/// Reads the metrics of a [`Consumer`](crate::Consumer) on any thread, also while that receives nothing.
#[derive(Clone, Debug)]
pub struct SlotMonitor(pub(super) watch::Receiver<Metrics>);

#[derive(Debug)]
pub(super) struct Metrics {
    /// When the stream last had data, or last had to wait for the caller. Each check asks the server for a reply.
    pub(super) heard: Freshness,
    /// Since when the sender has waited for a standby, without any progress.
    pub(super) standby_wait: Option<Freshness>,
    pub(super) retained_bytes: u64,
    pub(super) load: Option<LoadProgress>,
    pub(super) needed_loads: Vec<String>,
}

/// How far a load has read one table.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LoadProgress {
    /// The name in keys.
    pub table: String,
    /// The rows so far, including those that earlier consumers have got.
    pub rows: u64,
    /// The planner's estimate of all rows. `None` before the table's first `ANALYZE`.
    pub estimated_rows: Option<u64>,
}

impl SlotMonitor {
    /// Whether the connection is still open. Afterwards, the metrics keep their last values.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.0.has_changed().is_ok()
    }

    /// Whether the consumer has had to wait for its stream for longer than [`stale_after`](crate::Watched::stale_after).
    ///
    /// The link or the server may be stalled, the server may wait for a standby in `synchronized_standby_slots`, or a load may wait
    /// for a locked table. A caller that receives nothing does not count.
    #[must_use]
    pub fn is_stale(&self) -> bool {
        let metrics = self.0.borrow();
        metrics.heard.is_stale() || metrics.standby_wait.is_some_and(|wait| wait.is_stale())
    }

    /// Describes each table whose copy may be wrong, because of a migration, with the command that loads it again.
    ///
    /// A copy may be wrong until the owner orders those loads. Changes keep arriving meanwhile. This is checked each second.
    #[must_use]
    pub fn needed_loads(&self) -> Vec<String> {
        self.0.borrow().needed_loads.clone()
    }

    /// The size of the log that the server keeps for the slot. It is read each second.
    #[must_use]
    pub fn retained_bytes(&self) -> u64 {
        self.0.borrow().retained_bytes
    }

    /// Returns the progress as of the last page that was read, unless that page has ended its load.
    #[must_use]
    pub fn load(&self) -> Option<LoadProgress> {
        self.0.borrow().load.clone()
    }
}
