//! The threads and tasks that wait until a revision is dispatched.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::SeqCst;

use crate::change::Revision;
use crate::end::{End, EndReason};
use crate::sync::wait::{Waiter, Wakes};
use crate::sync::{AtomicU8, AtomicU64, Mutex};

/// No revision is as high as this.
const NEVER: Revision = Revision::MAX;

/// The revisions that are waited for, with their waiters.
///
/// The publisher reads `lowest` after it has published a revision, and the dispatching thread after
/// it has dispatched one. A thread that starts to wait stores `lowest`, has the dispatcher look for
/// work, and then reads the dispatched revision. So one of the two sees the other: the dispatching
/// thread by SeqCst, and the publisher by the open batch's lock, which both the send and the step take.
#[derive(Debug)]
pub(crate) struct RevisionWaiters {
    /// The lowest revision that is waited for.
    lowest: AtomicU64,
    /// An [`End`]: set once every watcher has ended.
    ended: AtomicU8,
    waiting: Mutex<Waiting>,
}

#[derive(Debug, Default)]
struct Waiting {
    /// By revision and ticket. An entry without a waiter only requests the dispatch (ticket 0).
    by_revision: BTreeMap<(Revision, u64), Option<Waiter>>,
    tickets: u64,
    /// The publisher, which is woken once a revision above this one is waited for.
    listener: Option<(Revision, Waiter)>,
}

impl Waiting {
    fn lowest(&self) -> Revision {
        self.by_revision.keys().next().map_or(NEVER, |key| key.0)
    }
}

impl RevisionWaiters {
    pub(crate) fn new() -> Self {
        Self {
            lowest: AtomicU64::new(NEVER),
            ended: AtomicU8::new(End::NONE.0),
            waiting: Mutex::default(),
        }
    }

    /// Whether this revision or a lower one is waited for.
    pub(crate) fn any_up_to(&self, revision: Revision) -> bool {
        self.lowest.load(SeqCst) <= revision
    }

    /// Requests that a revision is dispatched soon, without a waiter.
    pub(crate) fn request(&self, revision: Revision) {
        let mut waiting = self.waiting.lock();
        waiting.by_revision.entry((revision, 0)).or_insert(None);
        self.lowest.store(waiting.lowest(), SeqCst);
    }

    /// A ticket with which to [`wait`](Self::wait).
    pub(crate) fn ticket(&self) -> u64 {
        let mut waiting = self.waiting.lock();
        waiting.tickets += 1;
        waiting.tickets
    }

    /// Registers a waiter in place of the one that the same ticket registered before. Returns the publisher,
    /// to be woken, if it listens for this revision.
    pub(crate) fn wait(&self, revision: Revision, ticket: u64, waiter: Waiter) -> Option<Waiter> {
        let mut waiting = self.waiting.lock();
        let old = waiting.by_revision.insert((revision, ticket), Some(waiter));
        self.lowest.store(waiting.lowest(), SeqCst);
        let listens =
            |listener: &mut (Revision, Waiter)| (listener.0 + 1..NEVER).contains(&revision);
        let listener = waiting.listener.take_if(listens);
        drop(waiting);
        drop(old);
        listener.map(|(_, publisher)| publisher)
    }

    /// The lowest revision above `above` that is waited for. If there is none, registers the
    /// publisher, to be woken once there is one. A wait for the engine's end does not count.
    pub(crate) fn lowest_above(&self, above: Revision, publisher: Waiter) -> Option<Revision> {
        let mut waiting = self.waiting.lock();
        let above = above.min(NEVER - 1);
        let mut later = waiting.by_revision.range((above + 1, 0)..(NEVER, 0));
        let wanted = later.find(|entry| entry.1.is_some()).map(|entry| entry.0.0);
        let unused = match wanted {
            Some(_) => Some((above, publisher)),
            None => waiting.listener.replace((above, publisher)),
        };
        drop(waiting);
        drop(unused);
        wanted
    }

    /// The reason for which the engine has ended, once every watcher has ended too.
    pub(crate) fn ended(&self) -> Option<EndReason> {
        End(self.ended.load(SeqCst)).reason()
    }

    /// Records the end, and moves every waiter into `wakes`.
    pub(crate) fn end(&self, reason: EndReason, wakes: &mut Wakes) {
        self.ended.store(End::of(reason).0, SeqCst);
        self.reached(Revision::MAX, wakes);
        let listener = self.waiting.lock().listener.take();
        wakes.push(listener.map(|(_, publisher)| publisher));
    }

    pub(crate) fn forget(&self, revision: Revision, ticket: u64) {
        let mut waiting = self.waiting.lock();
        let old = waiting.by_revision.remove(&(revision, ticket));
        self.lowest.store(waiting.lowest(), SeqCst);
        drop(waiting);
        drop(old);
    }

    /// Moves the waiters for this revision and for lower ones into `wakes`.
    pub(crate) fn reached(&self, revision: Revision, wakes: &mut Wakes) {
        if !self.any_up_to(revision) {
            return;
        }
        let mut waiting = self.waiting.lock();
        while let Some(first) = waiting.by_revision.first_entry()
            && first.key().0 <= revision
        {
            wakes.push(first.remove());
        }
        self.lowest.store(waiting.lowest(), SeqCst);
    }
}
