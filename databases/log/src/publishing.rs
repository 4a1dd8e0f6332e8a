//! The publisher of a log, and how far it is.

use std::ops::ControlFlow::{Break, Continue};
use std::time::Duration;

use bytes::Bytes;
use kvwatch::{Bookmark, EndReason, PublishErrorKind, Publisher, Revision, WaitError};

use crate::database::{LogDatabase, Rows};
use crate::error::{CommitError, ReadError};
use crate::record::{self, PART_BYTES, RecordError};
use crate::rows::{self, Last};
use crate::source::Slot;

/// The revision of a transaction, and its encoded changes in parts.
type Encoded = (Revision, Vec<Bytes>);

pub(crate) struct Publishing {
    /// `None` once another process has restored the database, or the log stays unreadable.
    publisher: Option<Publisher>,
    needs_values: bool,
    /// The newest record that this process has written or read.
    pub(crate) seen: Last,
    /// Whether the log still ends with `seen`: no other process writes, and the last commit has succeeded.
    pub(crate) knows_last: bool,
    /// The first revision that is committed, but perhaps not on disk.
    pub(crate) deferred: Option<Revision>,
    /// The last valid bookmark of this epoch and of each earlier one.
    epochs: Vec<Bookmark>,
    /// The one of `epochs` that the log ends in, once another process has restored the database.
    pub(crate) restored_to: Option<Bookmark>,
}

impl Publishing {
    pub(crate) fn new(
        publisher: Publisher,
        epochs: Vec<Bookmark>,
        seen: Last,
        needs_values: bool,
    ) -> Self {
        Self {
            publisher: Some(publisher),
            needs_values,
            seen,
            knows_last: false,
            deferred: None,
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

    pub(crate) fn close(&mut self, timeout: Duration) -> Result<(), WaitError> {
        let publisher = self.publisher.as_mut();
        publisher.map_or(Ok(()), |publisher| publisher.close(timeout))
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

    /// Notes the end of the log, and ends the engine if another process has restored the database.
    fn observe<D: LogDatabase>(
        &mut self,
        slot: &Slot<D>,
        log: &dyn Rows<Error = D::Error>,
    ) -> Result<(), ReadError<D::Error>> {
        let last = rows::last(log)?;
        if slot.shared_epoch.get().is_some() {
            let is_undone = last != self.seen && !has_record(log, self.seen)?;
            if is_undone || slot.has_other_epoch(log)? {
                let before = self.seen.0.saturating_sub(1);
                let kept = if is_undone {
                    last.0.min(before)
                } else {
                    last.0
                };
                self.note_restore(rows::epoch(log)?, kept);
            }
        }
        self.seen = last;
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

    /// Publishes the transactions up to this revision from the log.
    pub(crate) fn publish_up_to<D: LogDatabase>(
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
            for (revision, parts) in step {
                // Another process may have removed the transactions before it.
                self.lose((revision - 1).min(last))?;
                if revision <= last {
                    self.publish(revision, parts)?;
                }
            }
        }
        Ok(())
    }

    /// Publishes the next transaction, and frees each part once the engine has copied it.
    pub(crate) fn publish<E>(
        &mut self,
        revision: Revision,
        parts: Vec<Bytes>,
    ) -> Result<(), CommitError<E>> {
        for change in parts.iter().flat_map(|it| record::changes(revision, it)) {
            let change = change.map_err(CommitError::Record)?;
            if !change.is_deliverable(self.needs_values) {
                // Each watcher then asks the replay source, which answers for its keys alone.
                return self.lose(revision);
            }
        }
        let changes = parts.into_iter().flat_map(|part| {
            let changes = record::changes(revision, &part).flatten();
            Vec::from_iter(changes.map(|change| change.to_change(&part)))
        });
        let published = self
            .publisher(revision)?
            .publish_transactions([(revision, changes)]);
        published.map_err(|refused| unpublished(revision, refused.kind()))?;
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

fn unpublished<E>(revision: Revision, reason: PublishErrorKind) -> CommitError<E> {
    CommitError::Unpublished { revision, reason }
}

/// Whether the log has this record, or has removed it in favour of later ones.
fn has_record<E>(log: &dyn Rows<Error = E>, record: Last) -> Result<bool, ReadError<E>> {
    let first = rows::first_from(log, record.0)?;
    Ok(first.is_some_and(|first| first == record || first.0 > record.0))
}

/// Reads at least one transaction from a revision on.
fn read_step<E>(
    log: &dyn Rows<Error = E>,
    from: Revision,
    to: Revision,
) -> Result<Vec<Encoded>, ReadError<E>> {
    let (mut step, mut bytes) = (Vec::new(), 0);
    rows::scan(log, from, |record| {
        let parts = rows::parts(log, record);
        step.push((record.revision, parts.collect::<Result<_, _>>()?));
        bytes = record.size().saturating_add(bytes);
        Ok(if bytes >= PART_BYTES || record.revision >= to {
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
