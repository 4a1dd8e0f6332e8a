//! Skipped revisions, and the rule that decides whether watchers get a lag for them.
//!
//! | a publish starts | watchers get |
//! | --- | --- |
//! | at the next revision | no lag. No commit can be missing, so this also ends all doubt about earlier writes |
//! | above it | a lag for the numbers between |
//! | above it, in a store with sparse revisions | that lag only if a write is in doubt, or one of those numbers is unpublished |
//!
//! The lag for a write in doubt waits for the next publish. Its commit may still be running when its permit is dropped,
//! and a mirror that read the store at that moment would miss the commit for good.

use std::collections::BTreeSet;
use std::mem;
use std::ops::Range;

use crate::change::Revision;
use crate::sync::trace::emit;

/// What the publisher knows about the store's commits after the last published revision.
#[derive(Debug, Default)]
pub(crate) struct Skips {
    /// Whether the store skips revisions on purpose.
    pub(crate) is_sparse: bool,
    /// Whether a write has begun since the last publish and has not said how it ended. The store may have committed it,
    /// under a revision that the engine does not know.
    pub(crate) is_in_doubt: bool,
    /// Store revisions whose publish was refused or cancelled, or whose draft was dropped.
    unpublished: BTreeSet<Revision>,
    /// The highest revision whose publish was refused or cancelled. A store publishes after its commit, so it has
    /// this revision. A draft that was dropped before its publish proves no commit, and does not count.
    committed: Revision,
    /// Whether the log has explained a skipped revision.
    has_warned: bool,
}

impl Skips {
    pub(super) fn new(is_sparse: bool) -> Self {
        Self {
            is_sparse,
            ..Self::default()
        }
    }

    /// Returns whether the store may have a commit among the revisions that a publish skips. If the store could avoid
    /// the lag, the log says how.
    pub(super) fn may_hide_commit(&mut self, skipped: Range<Revision>) -> bool {
        if skipped.is_empty() {
            return false;
        }
        if self.unpublished_in(skipped.clone()).next().is_some() {
            return true;
        }
        if self.is_in_doubt {
            emit!(
                warn,
                "a write has ended without a publish, so watchers get a lag. If a write commits nothing, call `Permit::abort` or `Draft::rollback`"
            );
            return true;
        }
        if !self.is_sparse && !mem::replace(&mut self.has_warned, true) {
            emit!(
                warn,
                last = skipped.start - 1,
                next = skipped.end,
                "a publish has skipped revisions, so watchers get a lag. If the store skips numbers, set `Builder::sparse_revisions`. Report a snapshot with `Publisher::lost`, and start at the last commit with `Builder::start_revision`"
            );
        }
        !self.is_sparse
    }

    pub(super) fn has_unpublished(&self) -> bool {
        !self.unpublished.is_empty()
    }

    pub(super) fn unpublished_in(
        &self,
        revisions: Range<Revision>,
    ) -> impl DoubleEndedIterator<Item = Revision> {
        self.unpublished.range(revisions).copied()
    }

    /// Notes an unpublished revision. `is_committed` says whether the store certainly has it.
    pub(super) fn note(&mut self, revision: Revision, is_committed: bool) {
        self.unpublished.insert(revision);
        if is_committed {
            self.committed = self.committed.max(revision);
        }
    }

    #[inline]
    pub(super) fn forget_upto(&mut self, published: Revision) {
        if self.has_unpublished() {
            self.unpublished = self.unpublished.split_off(&(published + 1));
        }
    }

    /// Keeps only the revisions that the store has certainly committed.
    pub(super) fn end_doubt(&mut self) {
        self.is_in_doubt = false;
        drop(self.unpublished.split_off(&(self.committed + 1)));
    }
}
