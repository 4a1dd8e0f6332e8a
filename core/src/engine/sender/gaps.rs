//! Gaps in the published revisions: dropped, lost or refused transactions, and jumps of the store's state.

use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;

use super::skips::Skips;
use super::{Sender, WaitPolicy};
use crate::change::{Change, MAX_REVISION, Revision};
use crate::end::EndReason;
use crate::engine::chunk::Chunk;
use crate::engine::numbering::Numbering;
use crate::error::{PublishError, PublishErrorKind};
use crate::lagged::{LagReason, Lagged};
use crate::log::gap::{Gap, Repair};
use crate::selector::Selector;

impl Sender {
    /// Records a gap for a message that the full ingress refused, and returns the gap's last revision. Returns any
    /// other error unchanged.
    pub(crate) fn record_gap<T>(
        &mut self,
        refused: PublishError<T>,
        revisions: Lagged,
        events: usize,
        transactions: usize,
    ) -> Result<Revision, PublishError<T>> {
        if !matches!(refused.kind(), PublishErrorKind::Full { .. }) {
            return Err(refused);
        }
        let counters = &self.engine.pipeline().counters;
        counters.published_events.add_unshared(events);
        counters.published_transactions.add_unshared(transactions);
        counters.dropped_events.add_unshared(events);
        // Attribute only consecutive revisions, because a skipped revision may belong to another writer.
        if !self.writers.is_empty() && revisions.last - revisions.first < transactions as u64 {
            self.attribute(revisions.first..=revisions.last);
        }
        self.pass_over(
            revisions.first..=revisions.last,
            revisions.reason,
            events > 0,
        );
        Ok(revisions.last)
    }

    /// Reports the revisions after the last published revision, through `upto`, as lost. The store has no later
    /// commit, except those that it has tried to publish, so no write stays in doubt.
    pub(crate) fn lose(&mut self, upto: Revision) -> Result<(), PublishErrorKind> {
        let last = self.last;
        if upto <= last {
            self.skips.end_doubt();
            return Ok(());
        }
        if upto > MAX_REVISION {
            return Err(PublishErrorKind::Revision { given: upto, last });
        }
        if let Some(reason) = self.stopped() {
            return Err(PublishErrorKind::Closed(reason));
        }
        self.lose_up_to(upto);
        self.skips.end_doubt();
        Ok(())
    }

    /// Ensures that only the end of the engine can refuse this chunk, and announces its commit to mirrors.
    pub(crate) fn begin_commit(&mut self, chunk: &Chunk) -> Result<(), PublishErrorKind> {
        if self.skips.is_in_doubt {
            self.close_if_resumable();
        }
        let revision = self.reserve_for(chunk, WaitPolicy::Block)?;
        self.note_numbering(Numbering::EngineForChanges);
        self.engine.pipeline().revisions.mark_committing(revision);
        Ok(())
    }

    /// The reason with which a shutdown ends the watchers.
    pub(crate) fn shutdown_reason(&self) -> EndReason {
        // `publish_one` saves the time to forget the unpublished revision that it takes.
        let mut unpublished = self.skips.unpublished_in(self.last + 1..Revision::MAX);
        if self.skips.is_in_doubt || unpublished.next().is_some() {
            EndReason::Unpublished
        } else {
            EndReason::ShutDown
        }
    }

    /// Reports a commit that the engine has not numbered yet as lost.
    #[cold]
    pub(crate) fn lose_unnumbered(&mut self) {
        self.close_if_resumable();
        self.note_numbering(Numbering::EngineForChanges);
        // A stopped engine has nobody to tell.
        let _ = self.lose(self.next_assigned());
    }

    /// Reports a failed commit as lost, to the watchers of its keys. The commit uses up the revision that
    /// [`begin_commit`](Self::begin_commit) has announced, because a mirror may be waiting for that revision.
    #[cold]
    pub(crate) fn lose_keys_of(&mut self, failed: &Chunk) {
        if self.skips.is_in_doubt {
            // An earlier write may have changed any key.
            return self.lose_unnumbered();
        }
        self.close_if_resumable();
        let empty = self.empty_chunk().collect([(self.next_assigned(), [])]);
        // Capacity is reserved, so this fails only if the engine has stopped, and has nobody to tell.
        _ = self.publish_incomplete(empty, Selector::any(failed.keys().map(Selector::exact)));
    }

    /// Publishes the only entry of a chunk as the difference between the store's states before and after a jump.
    pub(crate) fn resync(
        &mut self,
        chunk: Chunk,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Chunk>> {
        if chunk.revisions().next() == Some(self.last + 1) {
            // No revision is skipped, so this is an ordinary transaction. It may hold any writer's changes, so it is
            // attributed to no writer.
            let writers = mem::take(&mut self.writers);
            let published = self.publish_entries(chunk, wait);
            self.writers = writers;
            return published;
        }
        let revision = match self.reserve_for(&chunk, wait) {
            Ok(revision) => revision,
            Err(kind) => {
                self.note_committed(chunk.revisions());
                return Err(PublishError::new(kind, chunk));
            }
        };
        let skipped = self.last + 1..revision;
        if self.skips.is_in_doubt || self.skips.unpublished_in(skipped).next().is_some() {
            // The difference may lack the unpublished changes, and a watcher may get those from the store's log. No
            // state is known to which the difference applies, so the lag covers it too.
            self.note_numbering(Numbering::Store);
            self.lose_up_to(revision);
            return Ok(revision);
        }
        Ok(self.send_resync(revision, Repair::Difference, chunk))
    }

    /// Publishes the only entry of a chunk, which lacks the changes to `lost_keys`.
    pub(crate) fn publish_incomplete(
        &mut self,
        chunk: Chunk,
        lost_keys: Selector,
    ) -> Result<Revision, PublishErrorKind> {
        let reserved = self.reserve_for(&chunk, WaitPolicy::Block);
        let revision = reserved.inspect_err(|_| self.note_committed(chunk.revisions()))?;
        self.report_skipped_by(&chunk, revision);
        Ok(self.send_resync(revision, Repair::AllBut(Arc::new(lost_keys)), chunk))
    }

    fn send_resync(&mut self, revision: Revision, repair: Repair, mut chunk: Chunk) -> Revision {
        let events = chunk.records.len();
        let first = if matches!(repair, Repair::Difference) {
            self.last + 1
        } else {
            revision
        };
        let gap = Gap::new(first..=revision, LagReason::Lost, repair);
        self.note_numbering(Numbering::Store);
        self.engine.pipeline().revisions.claim(revision);
        let ingress = &self.engine.pipeline().ingress;
        let closed = ingress.send_repaired(gap, &mut chunk.records);
        self.take_room(closed);
        self.submitted(revision, events, 1);
        self.skips.forget_upto(revision);
        // The gap concerns every watcher.
        self.note_crowd(revision, |crowds, _| !crowds.is_empty());
        self.schedule(true, events, true, WaitPolicy::Block);
        chunk.clear();
        self.spare = chunk;
        revision
    }

    /// Publishes transactions under the store's own revisions, and notes the revisions as unpublished on error.
    pub(crate) fn publish_entries(
        &mut self,
        mut chunk: Chunk,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishError<Chunk>> {
        let sent = self.send_entries(&mut chunk, wait);
        self.keep_or_return(chunk, sent)
    }

    /// Like [`publish_entries`](Self::publish_entries), but [in place](Self::send_chunk).
    pub(crate) fn send_entries(
        &mut self,
        chunk: &mut Chunk,
        wait: WaitPolicy,
    ) -> Result<Revision, PublishErrorKind> {
        self.note_numbering(Numbering::Store);
        let checked = self.check_passed_over(chunk);
        let sent = checked.and_then(|()| self.send_chunk(chunk, wait));
        if sent.is_err() {
            self.note_committed(chunk.revisions());
        }
        sent
    }

    /// Collects entries that have the store's revisions. If the iterator panics, the revisions collected so far count
    /// as unpublished and the write is in doubt, because the store may catch the panic and continue.
    pub(crate) fn collect<C: IntoIterator<Item = Change>>(
        &mut self,
        entries: impl IntoIterator<Item = (Revision, C)>,
    ) -> Chunk {
        let mut chunk = self.empty_chunk();
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| chunk.extend(entries))) {
            self.note_committed(chunk.revisions());
            self.skips.is_in_doubt = true;
            resume_unwind(panic);
        }
        chunk
    }

    /// Notes committed revisions whose publish was refused or cancelled.
    pub(crate) fn note_committed(&mut self, revisions: impl IntoIterator<Item = Revision>) {
        for revision in revisions {
            self.note_unpublished(revision, true);
        }
    }

    /// Notes an unpublished revision that the store has committed, or may have, unless it cannot be published anyway.
    pub(crate) fn note_unpublished(&mut self, revision: Revision, is_committed: bool) {
        if self.stopped().is_none() && (self.last + 1..=MAX_REVISION).contains(&revision) {
            self.skips.note(revision, is_committed);
        }
    }

    /// Lets a shutdown end normally, although the store has unpublished commits.
    pub(crate) fn forget_commits(&mut self) {
        self.skips = Skips::new(self.skips.is_sparse);
    }

    /// Fails if the chunk skips an unpublished revision between two of its own revisions.
    fn check_passed_over(&self, chunk: &Chunk) -> Result<(), PublishErrorKind> {
        if !self.skips.has_unpublished() {
            return Ok(());
        }
        let last = chunk.check(self.last, self.keeps_every_change)?;
        let first = chunk.revisions().next().unwrap_or(last);
        let mut within = self.skips.unpublished_in(first..last);
        match within.find(|revision| !chunk.contains(*revision)) {
            Some(revision) => Err(PublishErrorKind::PassedOver { revision }),
            None => Ok(()),
        }
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;
    use crate::engine::Engine;
    use crate::engine::config::Config;

    /// A store may retry for ever, or keep publishing after the engine has ended.
    #[test]
    fn bounded_refused_revisions_are_noted_once() {
        let engine = Arc::new(Engine::new(Config {
            ingress_capacity: 1,
            inline_dispatch: false,
            ..Config::default()
        }));
        let mut sender = Sender::new(Arc::clone(&engine));
        let chunk = |revisions: Range<Revision>| {
            let entries = revisions.map(|revision| (revision, [Change::delete("k")]));
            Chunk::default().collect(entries)
        };
        sender
            .publish_entries(chunk(1..2), WaitPolicy::Try)
            .unwrap();
        for _ in 0..100 {
            let full = sender.publish_entries(chunk(2..4), WaitPolicy::Try);
            assert!(full.is_err());
            assert_eq!(sender.skips.unpublished_in(0..Revision::MAX).count(), 2);
        }
        sender.lose(2).unwrap();
        assert_eq!(sender.skips.unpublished_in(0..Revision::MAX).count(), 1);
        engine.scheduler.fail();
        let closed = sender.publish_entries(chunk(4..9), WaitPolicy::Try);
        assert!(closed.is_err());
        assert_eq!(sender.skips.unpublished_in(0..Revision::MAX).count(), 1);
    }
}
