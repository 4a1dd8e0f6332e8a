//! A read of the store whose place among the engine's revisions is unknown.
//!
//! While the engine assigns the revisions, the store counts differently, or not at all. The number of a read then says
//! little. Let `before` and `after` be the hub's revisions around the read. A store commits before it publishes, and
//! publishes before it commits again. The read therefore has every commit up to `before`, and none beyond `after + 1`.
//!
//! The mirror applies every event that the read may lack. An event that the read already has may undo a later
//! change, so the result stays hidden until it has passed the last commit that the read can have.
//!
//! `after` counts a running `Publisher::commit`, so no read goes beyond it in a store that calls that method. In any
//! other store, revision `after + 1` may never come, so the mirror does not wait for it. If that commit was only
//! waiting for its publish, the earlier events may have undone a part of it. If the read's number shows that
//! possibility, a second read settles the matter.

use kvwatch_core::Numbering;

use super::decode::Decode;
use super::view::View;
use crate::{Batch, Revision};

pub(super) struct CatchUp<T> {
    /// The state as it was read, at revision `before` or a lower one.
    read: View<T>,
    /// That state with the events applied so far.
    view: View<T>,
    before: Revision,
    after: Revision,
}

impl<T> CatchUp<T> {
    pub(super) fn new(read: View<T>, before: Revision, after: Revision) -> Self {
        let view = read.clone();
        Self {
            read,
            view,
            before,
            after,
        }
    }

    /// The revision up to which the events are applied.
    pub(super) fn revision(&self) -> Revision {
        self.view.revision
    }

    /// The highest revision whose commit the read can have.
    fn newest_in_read(&self) -> Revision {
        self.read.may_contain_up_to.min(self.after + 1)
    }

    /// The revision that the view must reach, while `begun` is the last revision that is sure to come.
    pub(super) fn target(&self, begun: Revision) -> Revision {
        self.newest_in_read().min(begun)
    }

    pub(super) fn apply(&mut self, batch: &Batch<'_>, decode: &mut dyn Decode<T>) {
        let applied = self.view.revision;
        for event in batch.iter().filter(|event| event.revision() > applied) {
            if !decode.insert(event, &mut self.view.map) {
                self.view.map.remove(event.key());
            }
        }
        self.advance(batch.last_revision());
    }

    /// Continues after a lag that ends at `last`. Returns `false` if the read may lack the missed events.
    pub(super) fn skip_lag(&mut self, last: Revision) -> bool {
        if self.view.revision < last && last <= self.before {
            // The applied events may have undone the missed ones, so start over.
            self.view = self.read.clone();
            self.advance(last);
        }
        last <= self.view.revision
    }

    /// Moves the view to a revision, up to which it has all events.
    pub(super) fn advance(&mut self, revision: Revision) {
        self.view.revision = self.view.revision.max(revision);
        self.view.changed = self.view.revision;
    }

    /// Whether the view, which has reached its target, is certainly a state that the store had.
    pub(super) fn is_whole(&self, numbering: Numbering) -> bool {
        self.view.revision >= self.newest_in_read()
            // A single change is either undone or not.
            || numbering < Numbering::EngineForTransactions
            || self.view.diff(&self.read).next().is_none()
    }

    pub(super) fn into_view(self) -> View<T> {
        self.view
    }

    /// Gives up. The read itself is a state that the store had, although it may be newer than its revision says.
    pub(super) fn into_read(mut self) -> View<T> {
        self.read.awaits_reload = true;
        self.read
    }
}
