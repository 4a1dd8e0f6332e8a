//! The records of a commit that is under way, and their revisions.

use std::mem;
use std::panic::AssertUnwindSafe;

use kvwatch::{Bookmark, MAX_REVISION, Revision};

use crate::database::{RowsMut, force_commit};
use crate::error::CommitError;
use crate::lineage;
use crate::publishing::Encoded;
use crate::record::{Form, Span};
use crate::rows::{self, Last};
use crate::transaction::{Keeps, Transaction};

/// A chunk ends at this size, and a larger transaction gets a record of its own. Readers and the retention treat a
/// chunk as a whole.
const CHUNK_BYTES: usize = 16 << 10;

/// The log before a commit.
#[derive(Debug)]
pub(crate) struct Start {
    pub(crate) last: Last,
    /// Entries up to this revision may be applied again.
    pub(crate) found: Revision,
    /// Whether earlier commits wait for the sync of this one.
    pub(crate) must_sync: bool,
    pub(crate) is_replicated: bool,
    /// Whether the caller skips revisions on purpose.
    pub(crate) is_sparse: bool,
    /// Where the epoch ends, if a restore has undone revisions that this commit may use again.
    pub(crate) restored_to: Option<Bookmark>,
    /// The old records that this commit removes, each with the number of its parts.
    pub(crate) trimmed: Vec<(Revision, u32)>,
}

#[derive(Debug)]
pub(crate) struct Draft {
    start: Start,
    keeps: Keeps,
    /// The changes for the next assigned revision.
    assigned: Transaction,
    /// The caller's newest revision, unless it is in `records` already, and its changes.
    open: Option<Revision>,
    changes: Transaction,
    /// The changes of the caller's revision 0, which become no events.
    zero: Option<Transaction>,
    records: Vec<(Span, Transaction)>,
    /// Whether the caller has called [`Entry::at`] in this commit.
    has_begun: bool,
}

impl Draft {
    pub(crate) fn new(start: Start, assigned: Transaction, keeps: Keeps) -> Self {
        Self {
            start,
            keeps,
            assigned,
            open: None,
            changes: Transaction::with(keeps),
            zero: None,
            records: Vec::new(),
            has_begun: false,
        }
    }

    pub(crate) fn into_records(self) -> impl Iterator<Item = Encoded> {
        self.records.into_iter().map(|(span, changes)| Encoded {
            span,
            parts: changes.into_parts(),
        })
    }

    /// The revision of the newest record.
    fn end(&self) -> Revision {
        let newest = self.records.last();
        newest.map_or(self.start.last.revision, |(span, _)| span.revision)
    }

    /// Whether the log or this commit has one of the caller's revisions.
    fn has_given(&self) -> bool {
        self.start.last.is_given
            || self.zero.is_some()
            || self.open.is_some()
            || !self.records.is_empty()
    }

    /// Checks the caller's next revision, and returns whether it needs a record.
    fn is_new<E>(&self, given: Revision) -> Result<bool, CommitError<E>> {
        if self.start.last.revision > 0 && !self.start.last.is_given {
            return Err(CommitError::MixedRevisions);
        }
        if given <= self.start.found {
            return Ok(false);
        }
        let last = self.open.unwrap_or_else(|| self.end());
        if given <= last || given > MAX_REVISION {
            return Err(CommitError::Revision { given, last });
        }
        Ok(true)
    }

    /// Records the revisions between the log's end and `next` as a snapshot.
    fn record_skip(&mut self, next: Revision) {
        tracing::warn!(
            last = self.end(),
            next,
            "a commit has skipped revisions, so watchers get a lag. Call `Entry::at` for every entry and `Entry::snapshot` for a snapshot, or set `Builder::sparse_revisions`"
        );
        self.push(next - 1, Form::Snapshot, Transaction::with(self.keeps));
    }

    /// Moves the open transaction into a record.
    fn close(&mut self) {
        let Some(revision) = self.open.take() else {
            return;
        };
        if self.changes.size() >= CHUNK_BYTES {
            let changes = self.changes.take();
            return self.push(revision, Form::Given, changes);
        }
        let has_capacity =
            |it: &(Span, Transaction)| it.0.form == Form::Chunk && it.1.size() < CHUNK_BYTES;
        if !self.records.last().is_some_and(has_capacity) {
            self.push(revision, Form::Chunk, Transaction::with(self.keeps));
        }
        let (span, chunk) = self.records.last_mut().expect("there is a chunk");
        span.revision = revision;
        self.changes.move_to_chunk(chunk, revision);
    }

    fn push(&mut self, revision: Revision, form: Form, changes: Transaction) {
        let span = Span {
            previous: self.end(),
            revision,
            form,
        };
        self.records.push((span, changes));
    }

    /// Completes the records.
    fn seal<E>(&mut self) -> Result<(), CommitError<E>> {
        self.close();
        if self.zero.as_ref().is_some_and(|zero| !zero.is_empty()) {
            tracing::warn!(
                "watchers get no events for revision 0: a new cluster can offset its indexes, see Entry::at"
            );
        }
        if self.assigned.is_empty() {
            return Ok(());
        }
        if self.start.is_replicated || self.has_given() {
            return Err(CommitError::MixedRevisions);
        }
        let changes = self.assigned.take();
        self.push(self.end() + 1, Form::Assigned, changes);
        Ok(())
    }

    fn write<E>(&self, log: &mut dyn RowsMut<Error = E>) -> Result<Last, E> {
        if let Some(last) = self.start.restored_to {
            lineage::close(log, last)?;
        }
        if !self.start.trimmed.is_empty() {
            rows::remove(log, &self.start.trimmed)?;
        }
        if self.records.is_empty() && self.start.must_sync {
            force_commit(log)?;
        }
        if self.records.is_empty() && self.zero.is_some() {
            return rows::append_zero(log);
        }
        let mut records = self.records.iter();
        records.try_fold(self.start.last, |last, (span, changes)| {
            rows::append(log, last.totals, *span, changes)
        })
    }
}

/// The record of a transaction that is about to commit: see
/// [`ChangeLog::commit`](crate::ChangeLog::commit).
#[derive(Debug)]
pub struct Entry<'a>(
    // A panic drops the draft unread.
    AssertUnwindSafe<&'a mut Draft>,
);

/// The proof that an [`Entry`] was appended.
#[derive(Debug)]
pub struct Appended(pub(crate) Last);

impl<'a> Entry<'a> {
    pub(crate) fn new(draft: &'a mut Draft) -> Self {
        Self(AssertUnwindSafe(draft))
    }

    /// The transaction that is being committed, for adding changes. No other commit runs meanwhile, so this is the
    /// place to record what depends on the current state, such as previous values and the results of merges.
    ///
    /// ```
    /// # use kvwatch::PrevValue;
    /// # fn commit(mut entry: kvwatch_log::Entry<'_>, old: Option<&[u8]>) -> Result<(), kvwatch_log::TooLarge> {
    /// let prev = old.map_or(PrevValue::Absent, PrevValue::Value);
    /// entry.record().push(b"app/port", Some(b"80"), prev)?;
    /// # Ok(()) }
    /// ```
    pub fn record(&mut self) -> &mut Transaction {
        &mut self.0.assigned
    }

    /// Begins a transaction under the caller's revision, such as the index of a Raft entry. One commit can hold
    /// many. Revisions must increase. A transaction without changes still advances the revision.
    ///
    /// If a commit's first call skips numbers, the store may have installed a snapshot, so the log records a
    /// [`snapshot`](Self::snapshot) up to there. A store that skips numbers on purpose passes a builder with
    /// [`sparse_revisions`](kvwatch::Builder::sparse_revisions) to [`Options::engine`](crate::Options::engine).
    ///
    /// Returns `None` for an entry that is applied again because the log already had it when it
    /// was opened, or got it from a commit that reported an error. Such an entry gets no second record.
    ///
    /// Revision 0, openraft's first entry, is applied once too. It is the state before all events, so watchers do not
    /// get its changes. If they need them, a new cluster can use `index + 1` as the revision: on every node, and
    /// also for [`snapshot`](Self::snapshot) and `Hub::wait_for`. The last applied index is then
    /// `hub.revision().checked_sub(1)`. Never add or remove this offset later: an entry would be repeated or skipped.
    ///
    /// ```
    /// # use kvwatch::PrevValue;
    /// # use kvwatch_log::{CommitError, Entry};
    /// # fn commit(mut entry: Entry<'_>) -> Result<(), CommitError<std::io::Error>> {
    /// for (index, key, value) in [(7, "host", "a"), (8, "port", "80")] {
    ///     if let Some(changes) = entry.at(index)? {
    ///         changes.push(key.as_bytes(), Some(value.as_bytes()), PrevValue::Unavailable)?;
    ///     }
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Revision`](CommitError::Revision) if it is out of order, and
    /// [`MixedRevisions`](CommitError::MixedRevisions) if the log has assigned revisions before.
    pub fn at<E>(
        &mut self,
        revision: Revision,
    ) -> Result<Option<&mut Transaction>, CommitError<E>> {
        let draft = &mut *self.0.0;
        let is_new = draft.is_new(revision)?;
        let is_first = !mem::replace(&mut draft.has_begun, true);
        if revision == 0 && !draft.has_given() {
            return Ok(Some(draft.zero.insert(Transaction::with(draft.keeps))));
        }
        if !is_new {
            return Ok(None);
        }
        if is_first && revision > draft.end() + 1 && !draft.start.is_sparse {
            draft.record_skip(revision);
        }
        // Only the last empty transaction needs to be stored.
        if !draft.changes.is_empty() {
            draft.close();
        }
        draft.open = Some(revision);
        Ok(Some(&mut draft.changes))
    }

    /// Records that the store jumps to the caller's `revision`, as when it installs a Raft snapshot. All watchers
    /// get a lag up to there, and mirrors read the store again. Returns `false` for revision 0, and where
    /// [`at`](Self::at) returns `None`. For a snapshot that holds only entry 0, call `at(0)` instead.
    ///
    /// Also call this first if the store has applied entries before it had a log.
    ///
    /// # Errors
    /// As [`at`](Self::at).
    pub fn snapshot<E>(&mut self, revision: Revision) -> Result<bool, CommitError<E>> {
        let draft = &mut *self.0.0;
        let is_new = draft.is_new(revision)?;
        if is_new {
            draft.close();
            draft.push(revision, Form::Snapshot, Transaction::with(draft.keeps));
        }
        Ok(is_new)
    }

    /// Appends the record to the log: under the next revision, or under the [caller's](Self::at). A transaction
    /// without changes gets no revision assigned.
    ///
    /// # Errors
    /// If the log cannot be written, or the commit [mixes](CommitError::MixedRevisions) both kinds of revision. The
    /// transaction must not be committed then.
    pub fn append<E>(self, log: &mut dyn RowsMut<Error = E>) -> Result<Appended, CommitError<E>> {
        let draft = self.0.0;
        draft.seal()?;
        draft
            .write(log)
            .map(Appended)
            .map_err(CommitError::Database)
    }
}
