//! The revisions that tell how far publishing and dispatching are.
//!
//! Each of the four main ones is written by one side only:
//!
//! | revision | written by | meaning: everything up to it |
//! | --- | --- | --- |
//! | `claimed` | the publisher, before it checks the interest | may have been published |
//! | `published` | the publisher, after it has sent | has entered the ingress, as a message or as a gap |
//! | `appended` | the thread that dispatches | is in the history |
//! | `dispatched` | the thread that dispatches | is in the queues of the watchers it concerns |
//!
//! `claimed ≥ published` and `claimed ≥ appended ≥ dispatched` always hold. `appended` can be above `published`
//! for a moment, because another thread may dispatch a message before the publisher has marked it.

use std::sync::atomic::Ordering::{Acquire, Release, SeqCst};

use crate::change::Revision;
use crate::sync::{AtomicU64, CachePadded};

#[derive(Debug)]
pub(crate) struct Revisions {
    publisher: CachePadded<PublisherSide>,
    appended: AtomicU64,
    dispatched: AtomicU64,
    /// Up to here a watcher may want an event that had no interest when it was published.
    unfiltered_up_to: AtomicU64,
    /// The revision of the last commit that `Publisher::commit` has begun.
    committing: AtomicU64,
}

/// Written for each event, while spinning receivers read `dispatched`.
#[derive(Debug)]
struct PublisherSide {
    claimed: AtomicU64,
    published: AtomicU64,
}

impl Revisions {
    /// Everything up to `start` was committed before the engine existed.
    pub(crate) fn new(start: Revision) -> Self {
        Self {
            publisher: CachePadded(PublisherSide {
                claimed: AtomicU64::new(start),
                published: AtomicU64::new(start),
            }),
            appended: AtomicU64::new(start),
            dispatched: AtomicU64::new(start),
            unfiltered_up_to: AtomicU64::new(0),
            committing: AtomicU64::new(0),
        }
    }

    pub(crate) fn claimed(&self) -> Revision {
        self.publisher.claimed.load(SeqCst)
    }

    /// Claims everything up to `revision`. The publisher calls it before it checks the interest.
    pub(crate) fn claim(&self, revision: Revision) {
        self.publisher.claimed.store(revision, SeqCst);
    }

    /// Claims without a fence. The publisher calls it if it does not check the interest: the message
    /// is then matched when it is dispatched, and the registry's lock orders registrations.
    pub(crate) fn claim_unordered(&self, revision: Revision) {
        self.publisher.claimed.store(revision, Release);
    }

    pub(crate) fn published(&self) -> Revision {
        self.publisher.published.load(Acquire)
    }

    /// The publisher calls it once everything up to `revision` has entered the ingress.
    pub(crate) fn mark_published(&self, revision: Revision) {
        debug_assert!(self.published() < revision && revision <= self.claimed());
        self.publisher.published.store(revision, Release);
    }

    /// The publisher calls it before the store commits, so whoever has read that commit also sees its revision.
    pub(crate) fn mark_committing(&self, revision: Revision) {
        self.committing.store(revision, SeqCst);
    }

    /// The last revision that is published, or whose commit is running.
    pub(crate) fn begun(&self) -> Revision {
        self.published().max(self.committing.load(SeqCst))
    }

    pub(crate) fn appended(&self) -> Revision {
        self.appended.load(SeqCst)
    }

    pub(crate) fn mark_appended(&self, revision: Revision) {
        debug_assert!(revision <= self.claimed());
        self.appended.store(revision, SeqCst);
    }

    pub(crate) fn dispatched(&self) -> Revision {
        self.dispatched.load(SeqCst)
    }

    pub(crate) fn mark_dispatched(&self, revision: Revision) {
        debug_assert!(self.dispatched() <= revision && revision <= self.appended());
        self.dispatched.store(revision, SeqCst);
    }

    /// Records that a watcher with a start in the past registers now, or that a parked watcher returns. It may go live
    /// before everything claimed so far is dispatched, and the publisher has checked the interest of those revisions
    /// without it.
    pub(crate) fn note_late_watch(&self, claimed: Revision) {
        self.unfiltered_up_to.fetch_max(claimed, SeqCst);
    }

    /// Whether a segment that starts at `first` must be matched even if the publisher found no
    /// interest in it. To be asked after the segment was appended: a watcher that registers later
    /// finds it in the history.
    pub(crate) fn must_match(&self, first: Revision) -> bool {
        first <= self.unfiltered_up_to.load(SeqCst)
    }
}
