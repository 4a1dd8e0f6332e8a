//! The work that one poll may do without delivering an item.

use crate::Watcher;

/// The most events that one poll takes without delivering one. Then it lets other tasks run.
pub(crate) const EVENTS_PER_POLL: usize = 1_024;

/// Whether the next poll of this watcher reads from the history or from the store's own log. Such a read
/// may take long and bring a single event, so a receiver yields before it.
pub(crate) fn next_poll_reads_history(watcher: &Watcher) -> bool {
    watcher.is_empty() && watcher.is_behind()
}
