//! Lags: reports of missed events.

use std::fmt;

use crate::change::Revision;

/// A range of revisions whose events a watcher has permanently missed.
///
/// A lag arrives in place of those events, after all older events and before all newer ones. Some
/// revisions in the range may have had no matching event.
///
/// To recover, read the store, and pass the revision of that read to [`Watcher::skip_to`](crate::Watcher::skip_to). If
/// the lag [`heals`](Self::heals), no read is needed, because the next transaction makes up for it.
///
/// A first lag for [evicted](LagReason::Removed) events covers only those events. If the watcher falls out of the
/// history again before it has caught up, the next lag also skips twice as many revisions as the watcher has fallen
/// behind in between. For example, if 10 writes evict 10 events while the consumer reads the store, the second lag
/// covers 30, which leaves time for another read. If that lag would end among lost revisions, it also covers the rest of
/// those. The extra revisions never include one that was published after the previous lag. An engine with a
/// [`Replay`](crate::Replay) source extends no lag.
///
/// ```
/// # use kvwatch_core::{Builder, Change, LagReason, RecvError};
/// let (mut publisher, hub) = Builder::new().history_events(0).queue_capacity(1).spawn()?;
/// let mut watcher = hub.watch("a")?;
/// for value in ["1", "2", "3"] {
///     publisher.publish(Change::put("a", value))?;
/// }
/// # publisher.flush(std::time::Duration::from_secs(5))?;
/// assert_eq!(watcher.recv()?.revision(), 1);
/// let Err(RecvError::Lagged(missed)) = watcher.recv() else { panic!() };
/// assert_eq!((missed.first, missed.last, missed.reason), (2, 3, LagReason::Removed));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lagged {
    /// The first revision of the range.
    pub first: Revision,
    /// The last revision of the range, inclusive.
    pub last: Revision,
    /// Why the events are unavailable. If adjacent gaps have different reasons, this is the first gap's
    /// reason.
    pub reason: LagReason,
    /// Whether the transaction at `last + 1` makes up for the lag.
    ///
    /// That transaction contains the difference between the store's states at `first - 1` and at `last + 1`. If none
    /// of the watcher's keys differs, the watcher gets no event for it. Applying the difference to the state at
    /// `first - 1` yields the current state, without reading the store.
    ///
    /// The difference lacks a key that was created and deleted during the lag, so it cannot repair a copy that was read
    /// within the lag. After [`skip_to`](crate::Watcher::skip_to) with such a read, the lag does not heal. Nor can
    /// the difference repair a copy that has half a transaction, so save a copy only after whole batches. Only
    /// [`Publisher::resync`](crate::Publisher::resync) produces healing lags, and only for watchers without a
    /// [`Filter`](crate::Filter).
    pub heals: bool,
}

/// The reason for a [`Lagged`].
///
/// ```
/// # use kvwatch_core::{Builder, LagReason, RecvError};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch("a")?;
/// publisher.lost(7)?;
/// let Err(RecvError::Lagged(missed)) = watcher.recv() else { panic!() };
/// assert_eq!(missed.reason, LagReason::Lost);
/// assert_eq!(missed.reason.to_string(), "the store could not publish them");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LagReason {
    /// The events were evicted from the full history or removed by
    /// [`Publisher::compact`](crate::Publisher::compact), and no replay source has them.
    Removed,
    /// A lossy publish dropped the events because the publisher's queue was full.
    Dropped,
    /// The store did not publish the events, because its state jumped, it skipped revisions, or a publish was
    /// cancelled. See [`Publisher::lost`](crate::Publisher::lost) and
    /// [`Publisher::resync`](crate::Publisher::resync).
    Lost,
    /// The replay source failed several times in a row. Its errors are logged with `tracing`.
    ReplayFailed,
    /// The consumer has passed a read to [`Watcher::skip_to`](crate::Watcher::skip_to) that lacks revisions which the
    /// watcher has already passed.
    StaleRead,
}

impl fmt::Display for LagReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Removed => "they were removed from the history",
            Self::Dropped => "a lossy publish dropped them",
            Self::Lost => "the store could not publish them",
            Self::ReplayFailed => "the replay source failed",
            Self::StaleRead => "the read that was passed to `skip_to` is older than the watcher",
        })
    }
}

impl fmt::Display for Lagged {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "events of revisions {} to {} are not available, because {}; ",
            self.first, self.last, self.reason
        )?;
        f.write_str(if self.heals {
            "the next transaction has their result"
        } else {
            "read the store again"
        })
    }
}
