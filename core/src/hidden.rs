//! The items that only the other crates of kvwatch use. They are hidden from the docs, and may change in any release.

use std::task::{Context, Poll, Waker};

use crate::batch::Batch;
use crate::bookmark::{Bookmark, Lineage};
use crate::builder::Builder;
use crate::change::{Change, Revision};
use crate::end::EndReason;
pub use crate::engine::log_reads::ReplayJob;
pub use crate::engine::sequencer::Numbering;
use crate::error::{PublishErrorKind, RecvError, TryRecvError};
use crate::hub::Hub;
use crate::publisher::Publisher;
use crate::selector::Selector;
use crate::sync::wait::{Waiter, Wakes};
pub use crate::sync::wait::{WakerList, WakerListener, wake_tasks};
use crate::watcher::{Closer, Watcher};

#[doc(hidden)]
impl Builder {
    /// Starts at `revision` of another hub, whose revisions this engine reuses. If those start over at each restart,
    /// this engine's revisions do too.
    pub fn derived_from(mut self, original: &Hub, revision: Revision) -> Self {
        self.config.start_revision = revision;
        self.config.has_start_revision = original.has_start_revision();
        self
    }

    /// Whether [`replay`](Self::replay) was called.
    #[must_use]
    pub fn has_replay(&self) -> bool {
        self.config.replay.is_open()
    }
}

#[doc(hidden)]
impl Publisher {
    /// Declares that the store numbers its commits, as [`Builder::last_commit`] does.
    pub fn declare_store_revisions(&mut self) {
        self.sequencer.declare_store();
    }

    /// Turns on [`sparse_revisions`](crate::Builder::sparse_revisions), for a source or a log that reports its own
    /// gaps. Returns whether they were on already. Such a store chooses its revisions, so mirrors trust its reads.
    pub fn declare_sparse_store_revisions(&mut self) -> bool {
        self.sequencer.declare_sparse()
    }

    /// Records a write that the store may have committed, as a [dropped permit](crate::Permit#a-dropped-permit) does.
    /// A skipped revision then causes a lag, and a shutdown ends with [`EndReason::Unpublished`].
    pub fn leave_in_doubt(&mut self) {
        self.sequencer.mark_unknown();
    }

    /// Publishes a transaction whose changes to `lost_keys` are unknown. Watchers of any such key get a lag in its
    /// place, and all others get their events. Waits for capacity like [`publish`](Self::publish).
    pub fn publish_incomplete(
        &mut self,
        revision: Revision,
        changes: impl IntoIterator<Item = Change>,
        lost_keys: Selector,
    ) -> Result<Revision, PublishErrorKind> {
        self.collect([(revision, changes)]);
        self.send_incomplete(lost_keys)
    }

    /// Lets the shutdown end with [`EndReason::ShutDown`] even after a cancelled or refused publish. Sources need this.
    pub fn forget_commits(&mut self) {
        self.sequencer.forget_writes();
    }

    /// Like [`reset`](Self::reset), but returns without waiting. [`Hub::ended`](crate::Hub::ended) awaits the end.
    pub fn start_reset(mut self) {
        self.engine.pipeline().config.replay.close();
        self.stop(EndReason::SourceReset);
    }

    /// Takes over the lineage of a remote store that has restarted, and switches to its last epoch. Watchers
    /// continue. Returns `false`, and changes nothing, if that store lacks a revision that was published here, or
    /// that an accepted bookmark covers: [reset](Self::reset) then.
    #[must_use]
    pub fn adopt_lineage(&mut self, lineage: Lineage) -> bool {
        let epochs = &self.engine.pipeline().config.epochs;
        epochs.adopt(lineage, self.sequencer.last())
    }

    /// Notes that the remote store may restart without the publisher noticing, until the next
    /// [`adopt_lineage`](Self::adopt_lineage).
    pub fn await_lineage(&mut self) {
        self.engine.pipeline().config.epochs.await_lineage();
    }
}

#[doc(hidden)]
impl Hub {
    /// Who has chosen the revisions so far.
    #[must_use]
    pub fn numbering(&self) -> Numbering {
        self.engine.pipeline().numbering.get()
    }

    /// Whether the builder got a [`start_revision`](crate::Builder::start_revision). Otherwise the revisions start
    /// over at each restart.
    #[must_use]
    pub fn has_start_revision(&self) -> bool {
        self.engine.pipeline().config.has_start_revision
    }

    /// The builder's [`start_revision`](crate::Builder::start_revision), unless the revisions are sparse.
    #[must_use]
    pub fn dense_start_revision(&self) -> Option<Revision> {
        let config = &self.engine.pipeline().config;
        (!config.sparse_revisions).then_some(config.start_revision)
    }

    /// Like [`revision`](Self::revision), but counts a running [`Publisher::commit`](crate::Publisher::commit). Unless
    /// the engine ends first, that revision will be published or reported as lost.
    #[must_use]
    pub fn begun_revision(&self) -> Revision {
        self.engine.pipeline().revisions.begun()
    }

    /// The keys that can be watched.
    #[must_use]
    pub fn followed_keys(&self) -> &Selector {
        &self.engine.pipeline().config.keys
    }

    /// The revision that covers everything that the store still has up to a bookmark. `None` while the hub cannot
    /// tell, because its remote store is unreachable and the bookmark may be from a later epoch.
    #[must_use]
    pub fn catch_up_target(&self, bookmark: Bookmark) -> Option<Revision> {
        self.engine.pipeline().config.epochs.target(bookmark)
    }

    /// Wakes tasks. Where the caller's own task could hold them back, the dispatcher's thread calls the
    /// wakers. A panic in a waker is caught.
    pub fn wake(&self, tasks: impl IntoIterator<Item = Waker>) {
        let mut wakes = Wakes::default();
        for task in tasks {
            wakes.push(Some(Waiter::Task(task)));
        }
        self.engine.scheduler.wake(&mut wakes);
    }
}

#[doc(hidden)]
impl Watcher {
    /// Like [`try_recv_batch`](Self::try_recv_batch), for use within a poll: it waits for no dispatch.
    pub fn recv_dispatched(&mut self) -> Result<Batch<'_>, TryRecvError> {
        if !self.fill_dispatched()? {
            return Err(TryRecvError::Empty);
        }
        Ok(self.pop_all())
    }

    /// Lets the next poll find every event that [`try_recv`](Self::try_recv) would find.
    pub fn dispatch_published(&mut self) {
        let engine = &self.closer.engine;
        let published = engine.pipeline().revisions.published();
        while engine.scheduler.step_for_try(published) {}
        self.cursor.retry_log_inline();
    }

    /// Keeps the [`bookmark`](Self::bookmark) at or below a revision, while a wrapper buffers later events.
    pub fn limit_bookmark(&mut self, limit: Option<Revision>) {
        self.bookmark_limit = limit.unwrap_or(Revision::MAX);
    }

    /// Called between a pending poll and parking the thread. Returns whether to poll again instead.
    #[must_use]
    pub fn advance_drain(&self) -> bool {
        let Closer { engine, queue, .. } = &self.closer;
        engine.scheduler.advance_drain(queue)
    }

    /// Like [`poll_ready`](Self::poll_ready), but never reads the store's log. `spawn` must run its job on a
    /// thread that may block.
    pub fn poll_ready_with(
        &mut self,
        cx: &mut Context<'_>,
        spawn: fn(ReplayJob),
    ) -> Poll<Result<(), RecvError>> {
        self.poll_fill(cx, Some(spawn))
    }
}
