//! Counters and gauges of an engine.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::change::Revision;
use crate::id::WatcherId;

/// A snapshot of an engine's counters and gauges, returned by [`Hub::stats`](crate::Hub::stats).
///
/// Counters start at 0 and never decrease. Gauges show the current state. The engine keeps running
/// while they are read, so two values may be slightly inconsistent.
///
/// ```
/// # use kvwatch_core::{Builder, Change};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "1")])?;
/// let stats = hub.stats();
/// assert_eq!((stats.published_events, stats.published_transactions), (2, 1));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Events published since the start, including those that a lossy publish dropped.
    pub published_events: u64,
    /// Transactions published since the start, including those without changes.
    pub published_transactions: u64,
    /// Events dropped by lossy publishes since the start.
    pub dropped_events: u64,
    /// Events dispatched since the start.
    pub dispatched_events: u64,
    /// Events queued for watchers since the start, counted once per watcher. Events that a watcher
    /// reads from the history are not counted.
    pub queued_events: u64,
    /// How often a watcher fell behind since the start, because its queue was too full to take further events, or the
    /// report of a lag.
    pub fell_behind: u64,
    /// How often a watcher caught up with live events since the start.
    pub caught_up: u64,
    /// Lags reported to watchers since the start.
    pub lagged: u64,
    /// Reads of the replay source since the start.
    pub replay_reads: u64,
    /// Failed reads of the replay source since the start.
    pub replay_failures: u64,
    /// Watchers ended by an overflow since the start.
    pub cancelled: u64,
    /// The registered watchers.
    pub watchers: WatcherCounts,
    /// The number of distinct exact keys that are watched.
    pub keys_watched: usize,
    /// The contents of the history.
    pub history: HistoryStats,
    /// The number of messages in the ingress. The *ingress* is the publisher's queue, and each publish call is one
    /// *message*.
    pub ingress_depth: usize,
    /// The maximum number of messages in the ingress: see
    /// [`Builder::ingress_capacity`](crate::Builder::ingress_capacity).
    pub ingress_capacity: usize,
}

/// The state of one watcher, returned by [`Hub::watchers`](crate::Hub::watchers).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatcherStats {
    /// The watcher's ID.
    pub id: WatcherId,
    /// The revision up to which the watcher has taken events out of its queue. A receive moves all queued events into
    /// the watcher's own buffer, so the consumer may not have seen all of them yet.
    pub taken: Revision,
    /// The number of queued events.
    pub queued_events: usize,
    /// Whether a lag is queued, or the watcher is catching up from the history because it is slow or started in the past.
    pub is_behind: bool,
}

/// The number of registered watchers, by kind of selector.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WatcherCounts {
    /// Watchers of one key.
    pub exact: usize,
    /// Watchers of a prefix.
    pub prefix: usize,
    /// Watchers of a range.
    pub range: usize,
    /// Watchers of every key from a start key onward.
    pub from_key: usize,
    /// Watchers of every key.
    pub all: usize,
    /// Watchers of a union.
    pub union: usize,
    /// All watchers.
    pub total: usize,
}

/// The contents of the history.
///
/// ```
/// # use kvwatch_core::{Builder, Change};
/// # use std::time::Duration;
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "1")])?;
/// publisher.flush(Duration::from_secs(5))?;
/// let history = hub.stats().history;
/// assert_eq!((history.oldest, history.newest, history.events), (1, 1, 2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HistoryStats {
    /// The oldest revision from which a watch can start without a replay source.
    pub oldest: Revision,
    /// The newest revision dispatched.
    pub newest: Revision,
    /// The number of events.
    pub events: usize,
    /// The size of these events in bytes.
    pub bytes: usize,
}

/// A number that only statistics read, so its order relative to other memory does not matter.
#[derive(Debug, Default)]
pub(crate) struct Counter(AtomicU64);

impl Counter {
    pub(crate) fn add(&self, count: usize) {
        self.0.fetch_add(count as u64, Relaxed);
    }

    /// Adds if only one thread at a time can write: a load and a store instead of a locked instruction.
    pub(crate) fn add_unshared(&self, count: usize) {
        self.0.store(self.0.load(Relaxed) + count as u64, Relaxed);
    }

    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Written only by the publisher.
    pub(crate) published_events: Counter,
    pub(crate) published_transactions: Counter,
    pub(crate) dropped_events: Counter,
    /// Written only under the dispatch lock.
    pub(crate) dispatched_events: Counter,
    pub(crate) queued_events: Counter,
    pub(crate) fell_behind: Counter,
    pub(crate) cancelled: Counter,
    /// Written by watchers.
    pub(crate) caught_up: Counter,
    pub(crate) lagged: Counter,
    pub(crate) replay_reads: Counter,
    pub(crate) replay_failures: Counter,
}
