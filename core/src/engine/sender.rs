//! One call of the publisher: it reserves room, checks the interest, sends the message, and decides
//! which thread dispatches it.

mod gaps;
mod room;

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::change::{Change, MAX_REVISION, Revision};
use crate::end::EndReason;
use crate::engine::Engine;
use crate::engine::chunk::Chunk;
use crate::engine::deferred::Deferred;
use crate::engine::ingress::Room;
use crate::engine::pipeline::Pipeline;
use crate::engine::scheduler::Scheduler;
use crate::engine::scheduler::StepOutcome;
use crate::engine::scheduler::pace::Pace;
use crate::engine::scheduler::parker::Mode;
use crate::engine::scheduler::tuning::FEW_EVENTS;
use crate::error::{PublishError, PublishErrorKind};
use crate::options::Writer;
use crate::replay::Replay;
use crate::sync;
use crate::sync::wait::Wakes;

/// How long a publish waits for room.
#[derive(Clone, Copy, Debug)]
pub(crate) enum WaitPolicy {
    Try,
    /// A task has awaited the room. It yields if it holds its thread for long.
    Awaited,
    Until(Instant),
    Block,
}

impl WaitPolicy {
    pub(crate) fn timeout(timeout: Duration) -> Self {
        match Instant::now().checked_add(timeout) {
            Some(deadline) => Self::Until(deadline),
            None => Self::Block,
        }
    }
}

/// The mechanism of the publisher.
#[derive(Debug)]
pub(crate) struct Sender {
    engine: Arc<Engine>,
    /// The last revision published.
    last: Revision,
    /// Whether the replay source keeps two changes of a key in one transaction.
    keeps_every_change: bool,
    /// Revisions of the store's own, above `last`, whose publish was refused or cancelled. The store may
    /// go on without them.
    unpublished: BTreeSet<Revision>,
    /// There is room for at least this, which only this sender uses up.
    room: Room,
    pace: Pace,
    /// The number of wanted events since this sender last dispatched.
    left: usize,
    /// Whether the next message counts as wanted. In a stream, this saves a large part of what publishing costs.
    skips_interest: bool,
    deferred: Deferred,
    /// An empty chunk with the memory of the last one.
    spare: Chunk,
    /// The writers in whose name transactions are published now.
    pub(crate) writers: Vec<Writer>,
}

impl Sender {
    pub(crate) fn new(engine: Arc<Engine>) -> Self {
        let keeps_every_change = engine.call_replay(Replay::keeps_every_change);
        Self {
            last: engine.pipeline().revisions.claimed(),
            keeps_every_change: keeps_every_change.unwrap_or(true),
            unpublished: BTreeSet::new(),
            engine,
            room: Room::default(),
            pace: Pace::new(sync::now()),
            left: 0,
            skips_interest: false,
            deferred: Deferred {
                reminders: Some(Wakes::default()),
                ..Deferred::default()
            },
            spare: Chunk::default(),
            writers: Vec::new(),
        }
    }

    /// An empty chunk, to be filled and [published](Self::publish_chunk).
    pub(crate) fn empty_chunk(&mut self) -> Chunk {
        mem::take(&mut self.spare)
    }

    /// Takes back the memory of such a chunk.
    #[inline]
    pub(crate) fn recycle(&mut self, chunk: &mut Chunk) {
        chunk.clear();
        self.spare = mem::take(chunk);
    }

    pub(crate) fn engine(&self) -> &Arc<Engine> {
        &self.engine
    }

    pub(crate) fn last(&self) -> Revision {
        self.last
    }

    /// Publishes one change.
    ///
    /// The steps that each event takes are inlined, and rare ones are not: publishing is bound by
    /// the number of its instructions.
    pub(crate) fn publish_one(
        &mut self,
        change: Change,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Change>> {
        let reserved = self
            .next()
            .and_then(|next| self.reserve(wait).map(|()| next));
        let revision = match reserved {
            Ok(revision) => revision,
            Err(kind) => {
                return Err(PublishError::new(kind, change));
            }
        };
        if !self.writers.is_empty() {
            self.attribute([revision]);
        }
        let wanted = self.claim(revision) || self.is_wanted(&change.key);
        let mut closed = 0;
        if self.is_sent(wanted) {
            let ingress = &self.engine.pipeline().ingress;
            closed = ingress.send(1, wanted, |batch| batch.push(revision, &change));
            self.take_room(closed);
        }
        self.submitted(revision, 1, 1);
        self.have_dispatched(wanted, 1, closed > 0, wait);
        // The change is dropped last, because its bytes may run user code that panics. It is dropped
        // in place: `drop(change)` would move it first, and wait for the move.
        Ok(revision)
    }

    /// Publishes whole transactions as one message.
    pub(crate) fn publish_chunk(
        &mut self,
        mut chunk: Chunk,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Chunk>> {
        let sent = self.send_chunk(&mut chunk, wait);
        self.keep_or_return(chunk, sent)
    }

    /// Keeps the memory of a chunk that was sent, and returns one that was refused.
    #[inline]
    fn keep_or_return(
        &mut self,
        chunk: Chunk,
        sent: Result<Revision, PublishErrorKind>,
    ) -> Result<Revision, PublishError<Chunk>> {
        match sent {
            Ok(last) => {
                self.spare = chunk;
                Ok(last)
            }
            Err(kind) => Err(PublishError::new(kind, chunk)),
        }
    }

    /// Like [`publish_chunk`](Self::publish_chunk), but empties the chunk in place. A refused chunk stays as it is.
    pub(crate) fn send_chunk(
        &mut self,
        chunk: &mut Chunk,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishErrorKind> {
        if chunk.len() == 0 {
            return match self.stopped() {
                Some(reason) => Err(PublishErrorKind::Closed(reason)),
                None => Ok(self.last),
            };
        }
        let last = self.reserve_for(chunk, wait)?;
        if !self.unpublished.is_empty() {
            self.report_passed_over(chunk);
        }
        if !self.writers.is_empty() {
            self.attribute(chunk.revisions());
        }
        let (events, transactions) = (chunk.records.len(), chunk.len());
        let wanted = self.claim(last) || chunk.keys().any(|key| self.is_wanted(key));
        let mut closed = 0;
        if self.is_sent(wanted) {
            let records = &mut chunk.records;
            let ingress = &self.engine.pipeline().ingress;
            closed = ingress.send(events, wanted, |batch| batch.append(records, last));
            self.take_room(closed);
        }
        self.submitted(last, events, transactions);
        self.have_dispatched(wanted, events, closed > 0, wait);
        chunk.clear();
        Ok(last)
    }

    /// Records these revisions as those of the current writers. This must precede the send, because a
    /// watcher may receive an event before its publish returns.
    #[cold]
    fn attribute(&self, revisions: impl IntoIterator<Item = Revision>) {
        for revision in revisions {
            for writer in &self.writers {
                writer.add(self.engine.pipeline().config.epochs.current(), revision);
            }
        }
    }

    fn next(&self) -> Result<Revision, PublishErrorKind> {
        let given = self.last + 1;
        if given > MAX_REVISION {
            let last = self.last;
            return Err(PublishErrorKind::Revision { given, last });
        }
        Ok(given)
    }

    fn is_wanted(&self, key: &[u8]) -> bool {
        self.engine
            .pipeline()
            .interest
            .wants(&self.engine.pipeline().hasher, key)
    }

    /// Without a history, an event that no watcher wants is not sent.
    fn is_sent(&self, wanted: bool) -> bool {
        wanted || self.engine.pipeline().config.keeps_history()
    }

    /// Claims everything up to `revision`. The interest may be checked only after that. Returns
    /// whether it need not be checked.
    fn claim(&self, revision: Revision) -> bool {
        let skips_interest = self.skips_interest;
        if skips_interest {
            self.engine.pipeline().revisions.claim_unordered(revision);
        } else {
            self.engine.pipeline().revisions.claim(revision);
        }
        skips_interest
    }

    /// Checks a chunk, and makes sure that there is room for it. Returns its last revision.
    fn reserve_for(
        &mut self,
        chunk: &Chunk,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishErrorKind> {
        let last = chunk.check(self.last, self.keeps_every_change)?;
        self.reserve(wait)?;
        Ok(last)
    }

    /// The reason for which nothing can be published any more, if so.
    fn stopped(&self) -> Option<EndReason> {
        self.engine
            .pipeline()
            .ended()
            .or_else(|| self.engine.pipeline().closing())
    }

    /// Ends the engine after everything published. From now on every publish fails.
    pub(crate) fn close(&mut self, reason: EndReason) {
        self.room = Room::default();
        if self.stopped().is_none() {
            self.engine.scheduler.close(reason);
        }
    }

    /// Counts a message that was sent, and the bytes of the batches that it closed.
    #[inline(always)]
    fn take_room(&mut self, closed: usize) {
        self.room.messages -= 1;
        if closed > 0 {
            self.room.bytes = self.room.bytes.saturating_sub(closed);
        }
    }

    /// Marks a message as published, sent or not.
    #[inline(always)]
    fn submitted(&mut self, last: Revision, events: usize, transactions: usize) {
        debug_assert!(self.last < last);
        self.last = last;
        let counters = &self.engine.pipeline().counters;
        counters.published_events.add_unshared(events);
        counters.published_transactions.add_unshared(transactions);
        self.engine.pipeline().revisions.mark_published(last);
    }

    /// Ensures that a published message gets dispatched, by this thread or by another one.
    ///
    /// Events that no watcher wants wait until they fill a batch, or take up the last room.
    #[inline(always)]
    fn have_dispatched(
        &mut self,
        wanted: bool,
        events: usize,
        closes_batch: bool,
        wait: WaitPolicy,
    ) {
        self.skips_interest = false;
        if wanted {
            self.left = self.left.saturating_add(events);
        }
        if self.engine.pipeline().waiters.any_up_to(self.last) {
            self.dispatch_now();
        } else if wanted
            && self.has_holder(events, closes_batch)
            && !self.pace.count_and_check_sparse()
        {
            // The interest is checked once per poll of the dispatcher, so unwanted events keep no stream going.
            self.skips_interest = self.engine.scheduler.parker.is_asked()
                && self.engine.pipeline().config.keeps_history();
            self.leave();
        } else if wanted || closes_batch || self.room.is_empty() {
            self.dispatch_or_rest(events, closes_batch, wait);
        }
    }

    /// Whether the holder of the baton may be left to dispatch the latest message.
    #[inline(always)]
    fn has_holder(&self, events: usize, closes_batch: bool) -> bool {
        let Scheduler { baton, parker, .. } = &self.engine.scheduler;
        let Pipeline {
            ingress, config, ..
        } = self.engine.pipeline();
        if !baton.is_stream() || !baton.is_out() || parker.is_parked() {
            return false;
        }
        // Large messages must not outgrow the history from which watchers catch up.
        let is_small = || ingress.len().saturating_mul(events) < config.history_events / 2;
        !self.may_overflow(closes_batch) && (!closes_batch || is_small())
    }

    /// Whether a longer backlog could cost a fast watcher its events, once it is dispatched.
    #[inline(always)]
    fn may_overflow(&self, closes_batch: bool) -> bool {
        let allowance = self.engine.scheduler.baton.allowance();
        // Large values close a batch early, and could fill the bytes of a queue.
        allowance.is_some_and(|allowance| self.left >= allowance || closes_batch)
    }

    #[inline(never)]
    fn dispatch_or_rest(&mut self, events: usize, closes_batch: bool, wait: WaitPolicy) {
        if self.engine.scheduler.leaves_all_to_task() {
            // A publish only wakes the task, which needs no rest.
            return match wait {
                WaitPolicy::Awaited => self.engine.scheduler.parker.run_task_next(),
                _ => self.engine.scheduler.parker.notify(),
            };
        }
        if self.engine.scheduler.parker.is_parked() {
            self.engine.scheduler.baton.end_stream();
        }
        // Unwanted events need no rest: they wake nobody, and cost least while they are in this thread's cache.
        if self.left == 0 || self.engine.scheduler.parker.mode() == Mode::Absent {
            return self.dispatch_now();
        }
        if self.engine.scheduler.may_dispatch() && self.may_overflow(closes_batch) {
            return self.dispatch_now();
        }
        let start = sync::now();
        if self.pace.must_rest(start) {
            return self.rest();
        }
        self.dispatch_now();
        self.pace.dispatched(events, start, sync::now());
    }

    /// Starts a stream. If events pile up and no watcher is awake, the dispatcher's thread takes the baton.
    fn rest(&self) {
        let engine = &*self.engine;
        if self.left > FEW_EVENTS && engine.scheduler.parker.mode() == Mode::Thread {
            engine.scheduler.baton.pass_to_dispatcher();
        }
        self.leave();
    }

    /// Leaves the events to a receiver or the dispatcher, whichever comes first.
    #[inline(always)]
    fn leave(&self) {
        self.engine.scheduler.baton.mark_left();
        self.engine.scheduler.parker.ask();
    }

    /// Dispatches everything that waits, or makes the dispatcher do so at once.
    #[inline(never)]
    fn dispatch_now(&mut self) {
        self.left = 0;
        if self.engine.scheduler.baton.is_stream() {
            // A publishing task may have changed threads.
            self.engine.scheduler.baton.mark_left();
        }
        if self.engine.scheduler.may_dispatch() {
            self.dispatch_all();
        } else {
            self.engine.scheduler.parker.notify();
        }
    }

    fn dispatch_all(&mut self) {
        let engine = &*self.engine;
        loop {
            let outcome = if engine.scheduler.baton.allowance().is_some() {
                // Events would pile up behind a thread that has the lock and no core.
                Some(engine.scheduler.locked_step(&mut self.deferred))
            } else {
                engine.scheduler.try_step(&mut self.deferred)
            };
            if let Some(reminders) = &mut self.deferred.reminders {
                engine.scheduler.wake(reminders);
            }
            engine.scheduler.wake_a_few(&mut self.deferred.wakes);
            self.deferred.run(&engine.pipeline().ingress);
            match outcome {
                Some(StepOutcome::More) => {}
                Some(_) => return,
                // Another thread dispatches, and may have checked the ingress before the message came.
                None if engine.scheduler.is_callers_job()
                    || engine.pipeline().waiters.any_up_to(self.last) =>
                {
                    return engine.scheduler.wake_dispatcher();
                }
                None => return self.leave(),
            }
        }
    }
}
