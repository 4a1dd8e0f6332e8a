//! The options of a mirror's watch.

use crate::WatchOptions;

/// Options for [`Mirror::watch_with`](super::Mirror::watch_with). The watch always receives puts and
/// deletes, and always catches up from the history when its queue overflows.
///
/// ```
/// use kvwatch::mirror::{Mirror, MirrorOptions, Snapshot, SnapshotRequest};
/// use kvwatch::{Builder, Selector};
///
/// let (_publisher, hub) = Builder::new().spawn()?;
/// let options = MirrorOptions::new().capacity(4_096).capacity_bytes(16 << 20);
/// let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
/// let (mirror, _driver) = Mirror::watch_with(&hub, Selector::all(), options, read)?;
/// assert!(mirror.view().is_none());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct MirrorOptions {
    capacity: Option<usize>,
    capacity_bytes: Option<usize>,
    pub(super) past_views: usize,
    /// No end withdraws the view. A source's mirror sets this, because its status marks the state as stale.
    pub(super) keeps_view: bool,
}

impl MirrorOptions {
    /// Returns options with the [`Builder`](crate::Builder)'s capacities.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the maximum number of events queued for the driver: see [`WatchOptions::capacity`]. The
    /// driver reads further events from the history, as long as it holds them. Size the queue for the
    /// events published during one read of the store.
    ///
    /// ```
    /// # use kvwatch::mirror::MirrorOptions;
    /// // For a store that publishes 10,000 events while it is read.
    /// let options = MirrorOptions::new().capacity(10_000);
    /// ```
    pub fn capacity(mut self, events: usize) -> Self {
        self.capacity = Some(events);
        self
    }

    /// Sets the maximum number of bytes that queued events may keep alive: see
    /// [`WatchOptions::capacity_bytes`].
    pub fn capacity_bytes(mut self, bytes: usize) -> Self {
        self.capacity_bytes = Some(bytes);
        self
    }

    /// Sets how many earlier states the mirror keeps for [`Mirror::at`](super::Mirror::at). Default: 0.
    ///
    /// Each transaction that changes the mirror creates a state. States share their common data, so
    /// each costs its overwritten values plus a few hundred bytes per changed key.
    ///
    /// ```
    /// # use kvwatch::{Builder, Change, Selector};
    /// # use kvwatch::mirror::{Mirror, MirrorOptions, Snapshot, SnapshotRequest};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// let options = MirrorOptions::new().past_views(1);
    /// let (mirror, mut driver) = Mirror::watch_with(&hub, Selector::all(), options, read)?;
    /// driver.step()?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// driver.step()?;
    /// assert!(mirror.at(0).unwrap().is_empty());
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn past_views(mut self, states: usize) -> Self {
        self.past_views = states;
        self
    }

    pub(crate) fn keep_view(mut self) -> Self {
        self.keeps_view = true;
        self
    }

    pub(super) fn watch_options(&self) -> WatchOptions {
        let mut options = WatchOptions::new();
        if let Some(events) = self.capacity {
            options = options.capacity(events);
        }
        if let Some(bytes) = self.capacity_bytes {
            options = options.capacity_bytes(bytes);
        }
        options
    }
}
