//! The sequencer: who chooses the revisions, and which commits of the store may be unpublished.
//!
//! The engine numbers a transaction that comes without a revision, until the store has [declared](Sequencer::declare_store)
//! that it numbers its commits. From then on, the engine refuses such a transaction, because it would take the number of
//! the store's next commit.
//!
//! A store commits first, and publishes afterwards. A write can end in between, and the sequencer remembers how:
//!
//! | a write ends as | because | the sequencer keeps |
//! | --- | --- | --- |
//! | published | its publish has succeeded | its revision. No earlier write stays in doubt |
//! | lost | the store has called `Publisher::lost`, a lossy publish has dropped its changes, a publish that the engine numbers was cancelled, or the closure of `Publisher::commit` has failed. Watchers get a lag at once. In the last two cases, an engine with a lineage or a replay source ends with `Unpublished` instead | its revision. No earlier write stays in doubt |
//! | aborted | a permit was aborted, or a draft was rolled back. A refused publish that the engine numbers counts too, because its caller must retry it | nothing |
//! | unpublished | a publish with the store's revisions was refused or cancelled, or such a draft was dropped | those revisions |
//! | unknown | a permit was dropped, a draft without revisions was dropped before its publish, the iterator of a publish has panicked, or a publish without a revision was cancelled although the store numbers its commits | that a write is *in doubt*: the store may have committed it, under any revision |
//!
//! Watchers learn of the last two only from the publisher's next call. A commit may still be running when its permit is
//! dropped, and a mirror that got a lag and read the store at that moment would miss the commit for good.
//!
//! | next comes | with a write in doubt, watchers get | with unpublished revisions | with neither |
//! | --- | --- | --- | --- |
//! | a publish that the engine numbers | a lag, which takes a revision of its own. With a lineage or a replay source, the end `Unpublished` instead | no lag | no lag |
//! | the store's next revision | no lag, because no commit can be missing | no lag | no lag |
//! | a later revision of the store | a lag for the numbers between | that lag if the store is dense, or one of those numbers is unpublished | that lag if the store is dense |
//! | one call that skips a number between its own revisions | no lag | the error `PassedOver`, if that number is unpublished | no lag |
//! | a resync to a later revision | a lag that does not heal | the same if it skips one of them | a lag that heals |
//! | `Publisher::lost` | a lag if it names a new revision. The doubt ends | the same. Later revisions of dropped drafts are forgotten | the same |
//! | a shutdown | the end `Unpublished` | the end `Unpublished` | the end `ShutDown` |

use std::collections::BTreeSet;
use std::mem;
use std::ops::RangeBounds;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Release};

use crate::change::{MAX_REVISION, Revision};
use crate::sync::AtomicU64;
use crate::sync::trace::emit;

/// Who has chosen the revisions so far. An engine only moves down this list.
///
/// The revision of a read of the store is comparable with those of events only if the store has chosen all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Numbering {
    /// Nothing has been published yet.
    Unknown,
    /// The store passes its own revisions.
    Store,
    /// The engine has assigned revisions, but only to single changes.
    EngineForChanges,
    /// The engine has assigned a revision to a transaction of several changes.
    EngineForTransactions,
}

/// The numbering as hubs read it. The sequencer writes it.
#[derive(Debug)]
pub(crate) struct SharedNumbering(AtomicU64);

impl SharedNumbering {
    pub(crate) fn new() -> Self {
        Self(AtomicU64::new(Numbering::Unknown as u64))
    }

    pub(crate) fn get(&self) -> Numbering {
        match self.0.load(Acquire) {
            0 => Numbering::Unknown,
            1 => Numbering::Store,
            2 => Numbering::EngineForChanges,
            _ => Numbering::EngineForTransactions,
        }
    }
}

/// A write that has [begun](Sequencer::begin_write). If this is dropped, the write ends as unknown.
#[derive(Debug)]
#[must_use]
pub(crate) struct Write {
    follows_doubt: bool,
}

#[derive(Debug)]
pub(crate) struct Sequencer {
    /// The last revision that was published or reported as lost.
    last: Revision,
    numbering: Numbering,
    shared_numbering: Arc<SharedNumbering>,
    /// Whether the store has declared that it numbers its commits. [`Numbering::Store`] is weaker: a replay source, sparse
    /// revisions and a resync suggest that the store has revisions, but it may still let the engine count along.
    store_numbers: bool,
    /// Whether the store skips revisions on purpose. Otherwise it is *dense*.
    is_sparse: bool,
    /// Whether a write since the last publish is running, or has ended as unknown.
    is_in_doubt: bool,
    /// The unpublished revisions. All are above `last`.
    unpublished: BTreeSet<Revision>,
    /// The highest revision whose publish was refused or cancelled. A store publishes after its commit, so it has
    /// this revision. A draft that was dropped before its publish proves no commit, and does not count.
    committed: Revision,
    /// Whether the log has explained a skipped revision.
    has_warned: bool,
}

/// # Numbering
impl Sequencer {
    pub(crate) fn new(last: Revision, shared_numbering: Arc<SharedNumbering>) -> Self {
        Self {
            last,
            numbering: Numbering::Unknown,
            shared_numbering,
            store_numbers: false,
            is_sparse: false,
            is_in_doubt: false,
            unpublished: BTreeSet::new(),
            committed: 0,
            has_warned: false,
        }
    }

    pub(crate) fn last(&self) -> Revision {
        self.last
    }

    /// The revision that the engine gives to the next transaction. It leaves one number out for the writes in doubt,
    /// which the publish then reports as lost.
    #[inline]
    pub(crate) fn next_assigned(&self) -> Revision {
        self.last + 1 + Revision::from(self.is_in_doubt)
    }

    /// Records who chooses the next revision. Call it before the claim, so that whoever sees a revision also sees who
    /// chose it.
    #[inline(always)]
    pub(crate) fn note_numbering(&mut self, numbering: Numbering) {
        if self.numbering < numbering {
            self.numbering = numbering;
            self.shared_numbering.0.store(numbering as u64, Release);
        }
    }

    /// Records that the store numbers every commit from now on.
    #[inline]
    pub(crate) fn declare_store(&mut self) {
        self.note_numbering(Numbering::Store);
        self.store_numbers = true;
    }

    #[inline(always)]
    pub(crate) fn store_numbers(&self) -> bool {
        self.store_numbers
    }

    /// Records that the store skips revisions, and therefore chooses them. Returns whether that was known.
    pub(crate) fn declare_sparse(&mut self) -> bool {
        self.note_numbering(Numbering::Store);
        mem::replace(&mut self.is_sparse, true)
    }
}

/// # How a write ends
impl Sequencer {
    /// The write is in doubt from now on, so no panic or cancellation needs to report it.
    #[inline]
    pub(crate) fn begin_write(&mut self) -> Write {
        Write {
            follows_doubt: mem::replace(&mut self.is_in_doubt, true),
        }
    }

    /// Ends the doubt about a write that is aborted, or whose publish follows at once. An earlier write stays in doubt.
    #[inline]
    pub(crate) fn settle(&mut self, write: &Write) {
        self.is_in_doubt = write.follows_doubt;
    }

    /// Records that everything up to `last` is published or reported as lost.
    #[inline(always)]
    pub(crate) fn mark_published(&mut self, last: Revision) {
        debug_assert!(self.last < last);
        self.last = last;
        self.is_in_doubt = false;
        if self.has_unpublished() {
            self.forget_published();
        }
    }

    #[cold]
    fn forget_published(&mut self) {
        self.unpublished = self.unpublished.split_off(&(self.last + 1));
    }

    /// Records an unpublished revision, unless it cannot be published anyway. `is_committed` says whether the store
    /// certainly has it.
    pub(crate) fn mark_unpublished(&mut self, revision: Revision, is_committed: bool) {
        if !(self.last + 1..=MAX_REVISION).contains(&revision) {
            return;
        }
        self.unpublished.insert(revision);
        if is_committed {
            self.committed = self.committed.max(revision);
        }
    }

    pub(crate) fn mark_unknown(&mut self) {
        self.is_in_doubt = true;
    }

    /// Records that the store has no commit above `last`, except those that it has tried to publish.
    pub(crate) fn end_doubt(&mut self) {
        self.is_in_doubt = false;
        self.unpublished
            .retain(|revision| *revision <= self.committed);
    }

    /// Forgets every write that has ended without a publish.
    pub(crate) fn forget_writes(&mut self) {
        self.committed = 0;
        self.end_doubt();
    }
}

/// # What watchers must be told
impl Sequencer {
    #[inline(always)]
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.is_in_doubt
    }

    /// Whether a write that has ended without a publish may have a revision below this one.
    pub(crate) fn may_lack_write_before(&self, revision: Revision) -> bool {
        self.is_in_doubt || self.unpublished_in(..revision).next().is_some()
    }

    #[inline]
    pub(crate) fn unpublished_in(
        &self,
        revisions: impl RangeBounds<Revision>,
    ) -> impl Iterator<Item = Revision> {
        self.unpublished.range(revisions).copied()
    }

    #[inline(always)]
    pub(crate) fn has_unpublished(&self) -> bool {
        !self.unpublished.is_empty()
    }

    /// Whether the revisions that a publish skips, if it starts at `first`, may hide a commit.
    #[inline(always)]
    pub(crate) fn skips_commit(&mut self, first: Revision) -> bool {
        first > self.last + 1 && self.judge_skip(first)
    }

    /// If the store could avoid the lag, the log says how.
    #[inline(never)]
    fn judge_skip(&mut self, first: Revision) -> bool {
        if self.unpublished_in(..first).next().is_some() {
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
                last = self.last,
                next = first,
                "a publish has skipped revisions, so watchers get a lag. If the store skips numbers, set `Builder::sparse_revisions`. Report a snapshot with `Publisher::lost`, and start at the last commit with `Builder::last_commit`"
            );
        }
        !self.is_sparse
    }
}
