//! The work that one poll may do without delivering an item.

use crate::Watcher;

/// The most events that one poll takes without delivering one. Then it lets other tasks run.
pub(crate) const EVENTS_PER_POLL: usize = 1_024;

/// Whether the next poll of this watcher reads a step of the history or of the store's own log. A step
/// may take long and bring a single event, so one is enough for one poll.
pub(crate) fn reads_a_step(watcher: &Watcher) -> bool {
    watcher.is_empty() && watcher.is_behind()
}
