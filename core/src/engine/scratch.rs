//! Dispatch state and reusable buffers.

use crate::engine::matcher::Matcher;
use crate::engine::message_batch::MessageBatch;
use crate::engine::stragglers::Stragglers;
use crate::id::WatcherId;
use crate::log::records::Records;
use crate::registry::slab::Slot;

/// Guarded by the dispatch lock. All but the first five is scratch, which carries nothing from one
/// step to the next.
#[derive(Debug, Default)]
pub(crate) struct DispatchState {
    /// The number of events in a segment, unless one transaction is larger.
    pub(crate) segment_events: usize,
    /// What was received but not dispatched yet: the rest of a batch that is larger than a segment, or
    /// that follows a gap.
    pub(crate) rest: Option<MessageBatch>,
    /// Whether more may wait behind what was received last.
    pub(crate) more_waits: bool,
    /// Whether a step has begun but not ended. A thread that finds this has the lock after a panic.
    pub(crate) is_poisoned: bool,
    pub(crate) stragglers: Stragglers,
    /// Empty memory, which takes turns with that of the open batch.
    pub(crate) buffer: Records,
    pub(crate) matcher: Matcher,
    /// The watchers that an overflow has ended in this step. They are still registered.
    pub(crate) cancelled: Vec<(Slot, WatcherId)>,
}

impl DispatchState {
    pub(crate) fn new(segment_events: usize) -> Self {
        Self {
            segment_events,
            ..Self::default()
        }
    }
}
