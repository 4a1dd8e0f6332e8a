//! What the builder has set for an engine.

use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};
use std::time::Duration;

use crate::bookmark::Epochs;
use crate::change::Revision;
use crate::log::segment::SEGMENT_EVENTS;
use crate::replay::ReplaySource;
use crate::selector::Selector;

/// The options of [`Builder`](crate::Builder), checked.
pub(crate) struct Config {
    pub(crate) history_events: usize,
    pub(crate) history_bytes: usize,
    pub(crate) history_age: Option<Duration>,
    pub(crate) queue_capacity: usize,
    pub(crate) queue_bytes: usize,
    pub(crate) ingress_capacity: usize,
    pub(crate) ingress_bytes: usize,
    pub(crate) max_watchers: usize,
    pub(crate) start_revision: Revision,
    /// Whether the builder got a start revision, even 0. Otherwise the revisions start over at each restart.
    pub(crate) has_start_revision: bool,
    /// Whether the store has declared that it numbers its commits.
    pub(crate) store_numbers: bool,
    pub(crate) sparse_revisions: bool,
    /// Whether the builder got a lineage, even an empty one. Bookmarks then outlive the engine.
    pub(crate) has_lineage: bool,
    pub(crate) epochs: Epochs,
    /// The keys that the publisher knows about.
    pub(crate) keys: Selector,
    pub(crate) inline_dispatch: bool,
    pub(crate) replay: ReplaySource,
}

/// The standard library's only source of random numbers.
fn random_epoch() -> u64 {
    RandomState::new().build_hasher().finish()
}

impl Default for Config {
    fn default() -> Self {
        Self {
            history_events: 65_536,
            history_bytes: 32 * 1024 * 1024,
            history_age: None,
            queue_capacity: 256,
            queue_bytes: 1024 * 1024,
            ingress_capacity: 4096,
            ingress_bytes: 8 * 1024 * 1024,
            max_watchers: usize::MAX,
            start_revision: 0,
            has_start_revision: false,
            store_numbers: false,
            sparse_revisions: false,
            has_lineage: false,
            epochs: Epochs::new(random_epoch()),
            keys: Selector::all(),
            inline_dispatch: true,
            replay: ReplaySource::new(None),
        }
    }
}

impl Config {
    /// The number of events in a segment, unless one transaction is larger. A small history gets
    /// small segments, so that it does not consist of one.
    pub(crate) fn segment_events(&self) -> usize {
        match self.history_events {
            0 => SEGMENT_EVENTS,
            events => (events / 4).clamp(1, SEGMENT_EVENTS),
        }
    }

    pub(crate) fn keeps_history(&self) -> bool {
        self.history_events > 0
    }

    /// Whether a watcher can catch up from the history after a full ingress was dispatched at once.
    pub(crate) fn history_absorbs_bursts(&self) -> bool {
        self.history_events >= self.ingress_capacity && self.history_bytes >= self.ingress_bytes
    }
}
