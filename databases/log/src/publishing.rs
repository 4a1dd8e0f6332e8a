//! The publisher of a log, and how far it is.

use std::collections::VecDeque;
use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use bytes::Bytes;
use kvwatch::{
    Bookmark, Change, EndReason, PublishErrorKind, Publisher, Revision, Selector, WaitError,
};

use crate::database::{LogDatabase, Rows};
use crate::error::{CommitError, ReadError};
use crate::record::{self, Form, PART_BYTES, RecordError, Span};
use crate::rows::{self, Last};
use crate::source::Slot;
use crate::unsynced::Unsynced;

/// Deferred commits wait in memory up to this size. The others are read back from the log.
const WAITING_BYTES: usize = 4 << 20;

/// The engine compares each watcher with each unknown key or range of a transaction. Above this number, watchers
/// ask the log instead. A watcher that asks after a trim has removed the record gets a lag, whichever keys it watches.
const MAX_LOST_KEYS: usize = 1_000;

/// A record, with its body in parts.
pub(crate) struct Encoded {
    pub(crate) span: Span,
    pub(crate) parts: Vec<Bytes>,
}

impl Encoded {
    fn size(&self) -> usize {
        size_of::<Self>() + self.parts.iter().map(Bytes::len).sum::<usize>()
    }
}

pub(crate) struct Publishing {
    /// `None` once another process has restored the database, or the log stays unreadable.
    publisher: Option<Publisher>,
    needs_values: bool,
    /// Whether the log's builder has declared sparse revisions.
    pub(crate) is_sparse: bool,
    /// The newest record that this process has written or read.
    pub(crate) seen: Last,
    /// Whether the log still ends with `seen`: no other process writes, and the last commit has succeeded.
    pub(crate) knows_last: bool,
    /// Whether the last commit or a sync has failed, so that the database may have a commit that is not published.
    pub(crate) is_in_doubt: bool,
    /// The end of the log when it last had records that no successful commit of this process has written. A
    /// state machine may apply the entries up to here again.
    pub(crate) found: Revision,
    /// Revisions from this one on may be committed, and not on disk.
    pub(crate) deferred: Option<Revision>,
    pub(crate) unsynced: Unsynced,
    /// Copies of unpublished records, in order. Any of them may be missing.
    waiting: VecDeque<Encoded>,
    waiting_bytes: usize,
    /// The last valid bookmark of this epoch and of each earlier one.
    epochs: Vec<Bookmark>,
    /// The one of `epochs` that the log ends in, once another process has restored the database.
    pub(crate) restored_to: Option<Bookmark>,
}

impl Publishing {
    pub(crate) fn new(
        mut publisher: Publisher,
        epochs: Vec<Bookmark>,
        seen: Last,
        unsynced: Unsynced,
        needs_values: bool,
    ) -> Self {
        // The records name their own gaps, and the numbers that a stored record skips were empty.
        let is_sparse = publisher.declare_sparse_store_revisions();
        Self {
            publisher: Some(publisher),
            needs_values,
            is_sparse,
            seen,
            knows_last: false,
            is_in_doubt: false,
            found: seen.revision,
            deferred: None,
            unsynced,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            epochs,
            restored_to: None,
        }
    }

    /// The last published revision, or 0 after a reset.
    pub(crate) fn revision(&self) -> Revision {
        self.publisher.as_ref().map_or(0, Publisher::revision)
    }

    /// Ends the engine with [`EndReason::SourceReset`].
    pub(crate) fn reset(&mut self) {
        if let Some(publisher) = self.publisher.take() {
            publisher.start_reset();
        }
    }

    pub(crate) fn is_reset(&self) -> bool {
        self.publisher.is_none()
    }

    /// Ends the engine. The reason is [`EndReason::Unpublished`] if the database may have a commit that watchers lack.
    pub(crate) fn close(&mut self, timeout: Duration) -> Result<(), WaitError> {
        let Some(publisher) = &mut self.publisher else {
            return Ok(());
        };
        if self.is_in_doubt || self.deferred.is_some() {
            // The engine notes the revision of a cancelled publish as missing.
            let next = (publisher.revision() + 1, None::<Change>);
            drop(publisher.publish_transactions_async([next]));
        }
        publisher.close(timeout)
    }

    /// Reads the end of the log.
    pub(crate) fn last<D: LogDatabase>(
        &mut self,
        slot: &Slot<D>,
    ) -> Result<Last, ReadError<D::Error>> {
        if !self.knows_last {
            slot.read(|log| self.observe(slot, log)).transpose()?;
        }
        Ok(self.seen)
    }

    /// Whether every commit is known to be on disk.
    pub(crate) fn is_synced<D: LogDatabase>(&mut self, slot: &Slot<D>) -> bool {
        // The read counts the commits of other processes.
        self.last(slot).is_ok() && self.unsynced.is_empty()
    }

    /// Notes the end of the log, and ends the engine if another process has restored the database.
    fn observe<D: LogDatabase>(
        &mut self,
        slot: &Slot<D>,
        log: &dyn Rows<Error = D::Error>,
    ) -> Result<(), ReadError<D::Error>> {
        let last = rows::last(log)?;
        if slot.shared_epoch.get().is_some() {
            let is_undone =
                last != self.seen && self.seen.revision > 0 && !has_record(log, self.seen)?;
            if is_undone || slot.has_other_epoch(log)? {
                let before = self.seen.revision.saturating_sub(1);
                let kept = if is_undone {
                    last.revision.min(before)
                } else {
                    last.revision
                };
                self.note_restore(rows::epoch(log)?, kept);
            }
        }
        if last != self.seen {
            (self.seen, self.found) = (last, last.revision);
            self.unsynced.note_found();
        }
        Ok(())
    }

    /// Ends the engine. A restore also brings back the lineage of its time, so `newest` may be an earlier epoch.
    fn note_restore(&mut self, newest: Option<u64>, kept: Revision) {
        if !self.is_reset() {
            tracing::warn!("another process has restored the database: open it again");
            self.reset();
        }
        for epoch in &mut self.epochs {
            epoch.revision = epoch.revision.min(kept);
        }
        let mut epochs = self.epochs.iter().copied();
        self.restored_to = epochs.find(|it| Some(it.epoch) == newest);
    }

    /// Keeps a record that was just committed, so that publishing need not read it. `is_due` ignores the limit.
    pub(crate) fn keep(&mut self, record: Encoded, is_due: bool) {
        if is_due || self.waiting_bytes + record.size() <= WAITING_BYTES {
            self.waiting_bytes += record.size();
            self.waiting.push_back(record);
        }
    }

    /// Publishes the transactions up to this revision.
    pub(crate) fn publish_up_to<D: LogDatabase>(
        &mut self,
        slot: &Slot<D>,
        last: Revision,
    ) -> Result<(), CommitError<D::Error>> {
        let mut published = Ok(());
        while let Some(next) = self.waiting.front()
            && next.span.revision <= last
            && let Some(record) = self.waiting.pop_front()
        {
            self.waiting_bytes -= record.size();
            published = published
                .and_then(|()| self.publish_from_log(slot, record.span.previous))
                .and_then(|()| {
                    let is_next = record.span.previous == self.revision();
                    if is_next {
                        self.publish(record)
                    } else {
                        Ok(())
                    }
                });
        }
        published.and_then(|()| self.publish_from_log(slot, last))
    }

    fn publish_from_log<D: LogDatabase>(
        &mut self,
        slot: &Slot<D>,
        last: Revision,
    ) -> Result<(), CommitError<D::Error>> {
        while self.publisher(last)?.revision() < last {
            let from = self.revision() + 1;
            let step = slot.read(|log| {
                self.observe(slot, log)?;
                if self.is_reset() {
                    return Ok(Vec::new());
                }
                read_step(log, from, last)
            });
            let Some(step) = step.transpose()? else {
                return Ok(());
            };
            for record in step {
                // Another process may have removed the transactions before it.
                self.lose(record.span.previous.min(last))?;
                if record.span.previous < last {
                    self.publish(record)?;
                }
            }
        }
        Ok(())
    }

    /// Publishes the next record, and frees each part once the engine has copied it.
    fn publish<E>(&mut self, record: Encoded) -> Result<(), CommitError<E>> {
        let Encoded { span, parts } = record;
        let revision = span.revision;
        match (span.form, &parts[..]) {
            (Form::Snapshot, _) => return self.lose(revision),
            (Form::Chunk, [chunk]) => return self.publish_chunk(span, chunk),
            _ => {}
        }
        let mut lost = Vec::new();
        for change in parts.iter().flat_map(|it| record::changes(revision, it)) {
            let change = change.map_err(CommitError::Record)?;
            if !change.is_deliverable(self.needs_values) {
                lost.push(change.keys());
            }
            if lost.len() > MAX_LOST_KEYS {
                return self.lose(revision);
            }
        }
        let needs_values = self.needs_values;
        let changes = parts
            .into_iter()
            .flat_map(|part| Vec::from_iter(deliverable(&part, &part, needs_values)));
        let publisher = self.publisher(revision)?;
        let published = if lost.is_empty() {
            let published = publisher.publish_transactions([(revision, changes)]);
            published.map_err(|refused| refused.kind())
        } else {
            publisher.publish_incomplete(revision, changes, Selector::any(lost))
        };
        published.map_err(|reason| unpublished(revision, reason))?;
        Ok(())
    }

    /// Publishes the transactions of a chunk: in one call, unless one of them has unknown changes.
    fn publish_chunk<E>(&mut self, span: Span, chunk: &Bytes) -> Result<(), CommitError<E>> {
        let needs_values = self.needs_values;
        let transactions: Result<Vec<_>, _> = span.split(chunk).collect();
        let transactions = transactions.map_err(CommitError::Record)?;
        let is_whole = transactions.iter().all(|(span, changes)| {
            record::changes(span.revision, changes)
                .all(|it| it.is_ok_and(|it| it.is_deliverable(needs_values)))
        });
        let mut transactions = transactions.into_iter();
        if !is_whole {
            return transactions.try_for_each(|(span, changes)| {
                let parts = vec![chunk.slice_ref(changes)];
                self.publish(Encoded { span, parts })
            });
        }
        let entries = transactions
            .map(|(span, changes)| (span.revision, deliverable(chunk, changes, needs_values)));
        let published = self.publisher(span.revision)?.publish_transactions(entries);
        published.map_err(|refused| unpublished(span.revision, refused.kind()))?;
        Ok(())
    }

    fn lose<E>(&mut self, upto: Revision) -> Result<(), CommitError<E>> {
        if upto <= self.revision() {
            return Ok(());
        }
        let lost = self.publisher(upto)?.lost(upto);
        lost.map_err(|refused| unpublished(upto, refused.kind()))
    }

    fn publisher<E>(&mut self, revision: Revision) -> Result<&mut Publisher, CommitError<E>> {
        let reset = || unpublished(revision, PublishErrorKind::Closed(EndReason::SourceReset));
        self.publisher.as_mut().ok_or_else(reset)
    }
}

/// The changes that become events, from checked bytes within a part.
fn deliverable<'a>(
    part: &'a Bytes,
    changes: &'a [u8],
    needs_values: bool,
) -> impl Iterator<Item = Change> + 'a {
    let changes = record::changes(0, changes).flatten();
    let changes = changes.filter(move |it| it.is_deliverable(needs_values));
    changes.map(|it| it.to_change(part))
}

fn unpublished<E>(revision: Revision, reason: PublishErrorKind) -> CommitError<E> {
    CommitError::Unpublished { revision, reason }
}

/// Whether the log has this record, or has removed it in favour of later ones.
fn has_record<E>(log: &dyn Rows<Error = E>, record: Last) -> Result<bool, ReadError<E>> {
    let first = rows::first_from(log, record.revision)?;
    Ok(first.is_some_and(|(span, totals)| {
        Last::at(span, totals) == record || span.previous >= record.revision
    }))
}

/// Reads at least one transaction from a revision on.
fn read_step<E>(
    log: &dyn Rows<Error = E>,
    from: Revision,
    to: Revision,
) -> Result<Vec<Encoded>, ReadError<E>> {
    let (mut step, mut bytes) = (Vec::new(), 0);
    rows::scan_transactions(log, from, |record| {
        let (span, parts) = (record.span, rows::parts(log, record));
        let parts = parts.collect::<Result<_, _>>()?;
        step.push(Encoded { span, parts });
        bytes = record.size().saturating_add(bytes + size_of::<Encoded>());
        Ok(if bytes >= PART_BYTES || span.revision >= to {
            Break(())
        } else {
            Continue(())
        })
    })?;
    if step.is_empty() {
        return Err(RecordError::Missing { revision: from }.into());
    }
    Ok(step)
}
