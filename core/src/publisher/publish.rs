//! Publishing changes and transactions, and the path of every message into the ingress.
//!
//! A publish checks its revisions, waits for [capacity](super::permit), reports the revisions that it skips as a
//! [gap](super::gaps), claims its own, checks the interest, sends the message, and tells the scheduler.

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use super::Publisher;
use super::permit::WaitPolicy;
use crate::change::{Change, MAX_REVISION, Revision};
use crate::engine::chunk::Chunk;
use crate::engine::scheduler::publishing::Published;
use crate::engine::sequencer::Numbering;
use crate::error::{Entries, PublishError, PublishErrorKind};
use crate::hub::Hub;

/// # Publishing
impl Publisher {
    /// Publishes one change as its own transaction. If the publisher's queue is full, waits until half of it is free.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// let revision = publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.recv()?.revision(), revision);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// [`Closed`](crate::PublishErrorKind::Closed) if the dispatcher is gone,
    /// [`OnDispatcher`](crate::PublishErrorKind::OnDispatcher) if waiting would block the dispatcher's
    /// thread, [`MissingRevision`](crate::PublishErrorKind::MissingRevision) if the store numbers its commits, and
    /// [`Revision`](crate::PublishErrorKind::Revision) after
    /// [`MAX_REVISION`](crate::MAX_REVISION).
    #[doc(alias = "send")]
    pub fn publish(&mut self, change: Change) -> Result<Revision, PublishError<Change>> {
        self.publish_one(change, WaitPolicy::Block)
    }

    /// Publishes *one* transaction that the engine numbers, unlike [`publish_transactions`](Self::publish_transactions),
    /// which takes your store's own revisions.
    ///
    /// The changes keep their order, and share one revision. An empty transaction also uses a revision. Waits for
    /// capacity like [`publish`](Self::publish).
    ///
    /// To limit the wait, [reserve](Self::try_reserve) capacity first.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Selector};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch(Selector::all())?;
    /// // A value moves to another key. No watcher sees a state in between.
    /// publisher.publish_transaction([Change::delete("old"), Change::put("new", "1")])?;
    /// assert_eq!(watcher.recv_batch()?.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The errors of [`publish`](Self::publish), and
    /// [`DuplicateKey`](crate::PublishErrorKind::DuplicateKey) if a transaction changes a key twice and
    /// the replay source keeps only one of the changes.
    pub fn publish_transaction(
        &mut self,
        changes: impl IntoIterator<Item = Change>,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        self.publish_changes(changes, WaitPolicy::Block)
    }

    /// Publishes *any number* of transactions under your store's own revisions, unlike
    /// [`publish_transaction`](Self::publish_transaction), which lets the engine number one.
    ///
    /// Returns the last revision. Revisions must increase, and a transaction may be empty. The call takes one place in the
    /// publisher's queue, but watchers see separate transactions. Waits for capacity like [`publish`](Self::publish).
    ///
    /// If the last published revision is 40 and the call starts at 43, watchers get a lag for 41 and 42, unless
    /// revisions are [sparse](crate::Builder::sparse_revisions). Numbers that are skipped within one call cause no
    /// lag.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// let (mut publisher, _hub) = Builder::new().last_commit(40).spawn()?;
    /// publisher.publish_transactions([
    ///     (41, vec![Change::put("a", "1"), Change::put("b", "1")]),
    ///     (44, vec![Change::delete("a")]),
    /// ])?;
    /// assert_eq!(publisher.revision(), 44);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// The errors of [`publish_transaction`](Self::publish_transaction) except `MissingRevision`, and
    /// [`Revision`](crate::PublishErrorKind::Revision) if the revisions do not increase. Nothing is published on
    /// error.
    ///
    /// The engine remembers the revisions of a failed call, because the store has committed them. Suppose that a call
    /// with revision 7 has failed, and you do not retry it. A later call that starts at 8 reports 7 as
    /// [lost](Self::lost). A later call that holds both 6 and 8 fails with
    /// [`PassedOver`](crate::PublishErrorKind::PassedOver).
    ///
    /// # Panics
    /// If `entries` panics. Nothing is published then. The engine treats the revisions that `entries` has yielded
    /// like those of a failed call, and the write is [in doubt](super::Permit#a-dropped-permit).
    pub fn publish_transactions<C: IntoIterator<Item = Change>>(
        &mut self,
        entries: impl IntoIterator<Item = (Revision, C)>,
    ) -> Result<Revision, PublishError<Entries>> {
        self.publish_entries(entries, WaitPolicy::Block)
    }

    /// The last published revision. Before the first publish, it is the revision at which the engine has started.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// let (mut publisher, _hub) = Builder::new().start_revision(40).spawn()?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(publisher.revision(), 41);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.sequencer.last()
    }

    /// Returns a handle for registering watchers.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = publisher.hub().watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.recv()?.revision(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn hub(&self) -> Hub {
        Hub::new(Arc::clone(&self.engine))
    }
}

// The instruction count limits the speed of publishing, so common steps are inlined and rare steps are not.
impl Publisher {
    /// Like [`send_chunk`](Self::send_chunk) for one change, which needs no copy in the chunk.
    pub(super) fn publish_one(
        &mut self,
        change: Change,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Change>> {
        if let Err(kind) = self.before_assigning() {
            return Err(PublishError::new(kind, change));
        }
        let revision = self.sequencer.next_assigned();
        if revision > MAX_REVISION {
            let (given, last) = (revision, self.sequencer.last());
            return Err(PublishError::new(
                PublishErrorKind::Revision { given, last },
                change,
            ));
        }
        if let Err(kind) = self.ensure_room(wait) {
            return Err(PublishError::new(kind, change));
        }
        self.sequencer.note_numbering(Numbering::EngineForChanges);
        self.report_skipped_before(revision);
        if !self.writers.is_empty() {
            self.attribute([revision]);
        }
        let pipeline = self.engine.pipeline();
        let wanted = self.claim(revision) || pipeline.interest.wants(&pipeline.hasher, &change.key);
        let closed = pipeline
            .ingress
            .send(1, wanted, |batch| batch.push(revision, &change));
        self.take_room(closed);
        self.mark_published(revision, 1, 1);
        if wanted {
            let scheduler = &self.engine.scheduler;
            scheduler.note_crowd(&mut self.scheduling, revision, |crowds, hasher| {
                crowds.wants(hasher, &change.key)
            });
        }
        self.schedule(wanted, 1, closed > 0, wait);
        // The change is dropped last, because its bytes may run user code that panics. It is dropped
        // in place: `drop(change)` would move it first, and wait for the move.
        Ok(revision)
    }

    pub(super) fn publish_changes(
        &mut self,
        changes: impl IntoIterator<Item = Change>,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Vec<Change>>> {
        let revision = self.sequencer.next_assigned();
        self.fill_chunk([(revision, changes)], |publisher| {
            publisher.sequencer.mark_unknown();
        });
        self.send_assigned(wait)
            .map_err(|kind| self.refuse(kind, Chunk::into_changes))
    }

    pub(super) fn publish_entries<C: IntoIterator<Item = Change>>(
        &mut self,
        entries: impl IntoIterator<Item = (Revision, C)>,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Entries>> {
        self.sequencer.declare_store();
        self.collect(entries);
        self.send_entries(wait)
            .map_err(|kind| self.refuse(kind, Chunk::into_entries))
    }

    /// Fills the chunk with entries that have the store's revisions. If the iterator panics, the revisions collected so
    /// far count as unpublished and the write is in doubt, because the store may catch the panic and continue.
    pub(crate) fn collect<C: IntoIterator<Item = Change>>(
        &mut self,
        entries: impl IntoIterator<Item = (Revision, C)>,
    ) {
        self.fill_chunk(entries, |publisher| {
            publisher.mark_chunk_unpublished(Revision::MAX);
            publisher.sequencer.mark_unknown();
        });
    }

    /// Fills the chunk. The iterators are the store's code: if they panic, `on_panic` records how the write has ended.
    #[inline]
    pub(super) fn fill_chunk<C: IntoIterator<Item = Change>>(
        &mut self,
        entries: impl IntoIterator<Item = (Revision, C)>,
        on_panic: impl FnOnce(&mut Self),
    ) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| self.chunk.refill(entries))) {
            on_panic(self);
            self.chunk.clear();
            resume_unwind(panic);
        }
    }

    /// Moves a refused chunk into the error, in the form in which the store has passed it.
    #[cold]
    pub(super) fn refuse<T>(
        &mut self,
        kind: PublishErrorKind,
        into_input: fn(Chunk) -> T,
    ) -> PublishError<T> {
        PublishError::new(kind, into_input(mem::take(&mut self.chunk)))
    }

    /// Sends the chunk's only transaction, whose revision the engine has assigned.
    #[inline]
    pub(super) fn send_assigned(&mut self, wait: WaitPolicy) -> Result<Revision, PublishErrorKind> {
        if self.chunk.len() > 0 {
            self.before_assigning()?;
            self.sequencer.note_numbering(Numbering::EngineForChanges);
        }
        if self.chunk.records.len() > 1 {
            self.sequencer
                .note_numbering(Numbering::EngineForTransactions);
        }
        self.send_chunk(wait)
    }

    /// Sends the chunk under the store's own revisions. If it is refused, those revisions count as unpublished.
    #[inline(always)]
    pub(super) fn send_entries(&mut self, wait: WaitPolicy) -> Result<Revision, PublishErrorKind> {
        self.sequencer.note_numbering(Numbering::Store);
        self.check_passed_over()
            .and_then(|()| self.send_chunk(wait))
            .inspect_err(|_| self.mark_chunk_unpublished(Revision::MAX))
    }

    /// Sends the chunk as one message, and empties it. A refused chunk stays as it is.
    fn send_chunk(&mut self, wait: WaitPolicy) -> Result<Revision, PublishErrorKind> {
        let Some(first) = self.chunk.revisions().next() else {
            return match self.stopped() {
                Some(reason) => Err(PublishErrorKind::Closed(reason)),
                None => Ok(self.sequencer.last()),
            };
        };
        let last = self.admit_chunk(wait)?;
        self.report_skipped_before(first);
        if !self.writers.is_empty() {
            self.attribute(self.chunk.revisions());
        }
        let (events, transactions) = (self.chunk.records.len(), self.chunk.len());
        let pipeline = self.engine.pipeline();
        let is_wanted = |key| pipeline.interest.wants(&pipeline.hasher, key);
        let wanted = self.claim(last) || self.chunk.keys().any(is_wanted);
        if wanted {
            let scheduler = &self.engine.scheduler;
            scheduler.note_crowd(&mut self.scheduling, last, |crowds, hasher| {
                self.chunk.keys().any(|key| crowds.wants(hasher, key))
            });
        }
        let records = &mut self.chunk.records;
        let closed = pipeline
            .ingress
            .send(events, wanted, |batch| batch.append(records, last));
        self.take_room(closed);
        self.mark_published(last, events, transactions);
        self.schedule(wanted, events, closed > 0, wait);
        self.chunk.clear();
        Ok(last)
    }

    /// Checks the chunk, and ensures capacity for it. Returns its last revision.
    #[inline(always)]
    pub(super) fn admit_chunk(&mut self, wait: WaitPolicy) -> Result<Revision, PublishErrorKind> {
        let last = self
            .chunk
            .check(self.sequencer.last(), self.keeps_every_change)?;
        self.ensure_room(wait)?;
        Ok(last)
    }

    /// Fails if the chunk skips an unpublished revision between two of its own revisions.
    #[inline]
    fn check_passed_over(&self) -> Result<(), PublishErrorKind> {
        if !self.sequencer.has_unpublished() {
            return Ok(());
        }
        let last = self
            .chunk
            .check(self.sequencer.last(), self.keeps_every_change)?;
        let first = self.chunk.revisions().next().unwrap_or(last);
        let mut within = self.sequencer.unpublished_in(first..last);
        match within.find(|revision| !self.chunk.contains(*revision)) {
            Some(revision) => Err(PublishErrorKind::PassedOver { revision }),
            None => Ok(()),
        }
    }

    /// Attributes these revisions to the current writers. This must precede the send, because a watcher may receive an
    /// event before its publish returns.
    #[cold]
    pub(super) fn attribute(&self, revisions: impl IntoIterator<Item = Revision>) {
        for revision in revisions {
            for writer in &self.writers {
                writer.add(self.engine.pipeline().config.epochs.current(), revision);
            }
        }
    }

    /// Claims everything up to `revision`. Returns `true` if the caller can treat the message as wanted, without a
    /// check of the interest.
    ///
    /// That check must follow the claim. It races with `Hub::watch_with`, which raises the interest and then reads the
    /// claim: either the event counts as wanted, or the watch starts after it.
    #[inline(always)]
    fn claim(&self, revision: Revision) -> bool {
        let skips_interest = self.scheduling.skips_interest();
        if skips_interest {
            self.engine.pipeline().revisions.claim_unordered(revision);
        } else {
            self.engine.pipeline().revisions.claim(revision);
        }
        skips_interest
    }

    /// Marks everything up to `last` as published, once its message or its gap is in the ingress.
    #[inline(always)]
    pub(super) fn mark_published(&mut self, last: Revision, events: usize, transactions: usize) {
        self.sequencer.mark_published(last);
        let counters = &self.engine.pipeline().counters;
        counters.published_events.add_unshared(events);
        counters.published_transactions.add_unshared(transactions);
        self.engine.pipeline().revisions.mark_published(last);
    }

    #[inline(always)]
    pub(super) fn schedule(
        &mut self,
        is_wanted: bool,
        events: usize,
        closes_batch: bool,
        wait: WaitPolicy,
    ) {
        let message = Published {
            revision: self.sequencer.last(),
            events,
            is_wanted,
            closes_batch,
            fills_ingress: self.room.is_empty(),
            is_async: wait.is_async(),
        };
        self.engine
            .scheduler
            .after_publish(&mut self.scheduling, message);
    }
}
