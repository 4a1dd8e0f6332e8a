//! The check that a resumed watch continues the published history.
//!
//! The *anchor* is the last published transaction. A resumed watch starts at the anchor's revision and must repeat
//! it. The anchor is *missing* if the watch skips it or sends other events for it. It is *late* if it has not
//! arrived within the driver's timeout.
//!
//! For example, the anchor is a put at revision 7, and the watch begins with revision 8. The history has then
//! diverged. If the anchor is a delete, there is a harmless explanation: etcd accepts a watch at the revision of
//! its last compaction, but may have removed the deletes of that revision. The machine therefore counts the keys at
//! revision 6. If etcd refuses that read as compacted, the machine compares a full list instead.

use kvwatch::Revision;

use super::{Machine, State};
use crate::source::error::Divergence;
use crate::source::prints::Print;

impl Machine {
    /// The anchor that the open watch has yet to send.
    pub(super) fn anchor(&self) -> Option<(Revision, Print)> {
        match self.state {
            State::Live { anchor, .. } => anchor,
            _ => None,
        }
    }

    /// Handles a watch that has skipped the anchor, or has sent other events for its revision.
    pub(super) fn anchor_is_missing(&mut self, revision: Revision, print: Print) {
        if print.has_delete {
            // A compaction at exactly this revision may have removed the delete.
            self.state = State::CheckingDelete {
                anchor: revision,
                is_missing: true,
            };
        } else {
            // A compaction at this revision keeps its puts, and a later one cancels the watch.
            self.diverge(Divergence::Rewritten { revision });
        }
    }

    /// Whether the watch is open and has yet to send the anchor.
    pub(in crate::source) fn awaits_anchor(&self) -> bool {
        self.anchor().is_some()
    }

    /// Stops waiting for the anchor, and checks the history by reads instead.
    ///
    /// Silence proves nothing. The member may be behind, or the range is quiet and the anchor was compacted or
    /// never existed in this history.
    pub(in crate::source) fn anchor_is_late(&mut self) {
        if let Some((anchor, print)) = self.anchor() {
            self.state = if print.has_delete {
                // If a key was put and then deleted, a backup from before the put has the same keys at the cursor.
                // Only the count before the delete tells the histories apart.
                let is_missing = false;
                State::CheckingDelete { anchor, is_missing }
            } else {
                State::Verifying
            };
        }
    }

    /// Handles the number of keys just before the anchor at `revision`, which contains a delete.
    pub(super) fn counted_before(&mut self, revision: Revision, is_missing: bool, count: u64) {
        if is_missing || count != self.count_before {
            // The read has succeeded, so no compaction explains a missing anchor. A different count also proves
            // another history.
            self.diverge(Divergence::Rewritten { revision });
        } else {
            self.state = State::Verifying;
        }
    }

    /// Handles a watch that etcd has cancelled because the revisions before `compacted` are gone.
    pub(super) fn watch_compacted(&mut self, compacted: Revision) {
        if compacted <= self.cursor {
            // Only published revisions are gone, so no event is lost. The keys at the cursor must prove the history
            // in place of the anchor.
            self.compacted = compacted;
            self.state = State::Verifying;
        } else if compacted == self.probed + 1 {
            // A kvwatch hub without earlier events names its next revision, which cannot be read until somebody writes.
            self.list_at(self.probed, None);
        } else {
            // Unseen events may be gone. List at the oldest revision that etcd still has, so that the watch can
            // deliver all later events one by one.
            self.list_at(compacted, None);
        }
    }
}
