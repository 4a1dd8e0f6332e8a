//! Several transactions, published as one message.

use foldhash::HashSet;

use crate::change::{Change, MAX_REVISION, PrevValue, Revision};
use crate::error::{Entries, PublishErrorKind};
use crate::log::history::STEP_BYTES;
use crate::log::records::Records;
use crate::log::segment::SEGMENT_EVENTS;

/// The records of several entries, and the boundaries needed to return the entries in an error.
///
/// Entries are written here first and then copied, all at once, to the memory from which watchers read them. Another
/// core has used that memory, so writing the changes there one by one would cause a cache miss each time.
#[derive(Debug, Default)]
pub(crate) struct Chunk {
    pub(crate) records: Records,
    /// The revision and the number of changes of each entry.
    entries: Vec<(Revision, usize)>,
}

impl Chunk {
    /// Replaces the contents with these entries. Drops the store's changes, whose bytes may run user code that panics.
    /// After a panic, the chunk has the revision of each entry that was begun.
    pub(crate) fn refill<C>(&mut self, entries: impl IntoIterator<Item = (Revision, C)>)
    where
        C: IntoIterator<Item = Change>,
    {
        self.discard_leftovers();
        // Not a `for` loop, which moves each change twice more.
        entries.into_iter().for_each(|(revision, changes)| {
            let (before, nth) = (self.records.len(), self.entries.len());
            self.begin(revision);
            let push = |change| self.records.push(revision, &change);
            changes.into_iter().for_each(push);
            self.entries[nth].1 = self.records.len() - before;
        });
    }

    /// Discards the entries of a leaked draft.
    #[inline]
    pub(crate) fn discard_leftovers(&mut self) {
        if !self.entries.is_empty() {
            self.clear();
        }
    }

    /// Begins an entry without changes.
    #[inline]
    pub(crate) fn begin(&mut self, revision: Revision) {
        self.entries.push((revision, 0));
    }

    /// Adds a copy of a change to the last entry.
    #[inline]
    pub(crate) fn push_borrowed(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        prev: PrevValue<&[u8]>,
    ) {
        let (revision, changes) = self.entries.last_mut().expect("an entry has begun");
        self.records.push_borrowed(*revision, key, value, prev);
        *changes += 1;
    }

    /// Removes the entry with this revision, and returns whether there was one. The entries must be [in order](Self::check).
    pub(crate) fn remove(&mut self, revision: Revision) -> bool {
        let Some(nth) = self.position(revision) else {
            return false;
        };
        self.entries.remove(nth);
        if self.entries.is_empty() {
            self.clear();
        } else {
            self.records.remove(revision);
        }
        true
    }

    /// Gives the first entry the revision 0, which every publish refuses.
    pub(crate) fn unnumber_first(&mut self) {
        self.entries[0].0 = 0;
    }

    /// The revision of the last entry.
    #[inline]
    pub(crate) fn last_revision(&self) -> Option<Revision> {
        self.entries.last().map(|entry| entry.0)
    }

    /// Empties the chunk and keeps its memory for reuse, unless the allocation is large.
    #[inline(always)]
    pub(crate) fn clear(&mut self) {
        let entries = self.entries.capacity().max(self.records.capacity());
        if entries > SEGMENT_EVENTS || self.records.total_bytes() > STEP_BYTES {
            *self = Self::default();
        }
        self.records.clear();
        self.entries.clear();
    }

    /// The number of transactions.
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// The revisions, in the order that the store gave them.
    pub(crate) fn revisions(&self) -> impl DoubleEndedIterator<Item = Revision> {
        self.entries.iter().map(|entry| entry.0)
    }

    /// Whether an entry has this revision. The entries must be [in order](Self::check).
    pub(crate) fn contains(&self, revision: Revision) -> bool {
        self.position(revision).is_some()
    }

    fn position(&self, revision: Revision) -> Option<usize> {
        let found = self
            .entries
            .binary_search_by_key(&revision, |entry| entry.0);
        found.ok()
    }

    /// The keys of all changes.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.records.iter().map(|record| self.records.key(record))
    }

    /// Checks that every revision is above the one before, and, unless `keeps_every_change`, that no
    /// transaction changes a key twice. `last` is the revision published last. Returns the chunk's
    /// last revision.
    #[inline]
    pub(crate) fn check(
        &self,
        mut last: Revision,
        keeps_every_change: bool,
    ) -> Result<Revision, PublishErrorKind> {
        for &(given, _) in &self.entries {
            if given <= last || given > MAX_REVISION {
                return Err(PublishErrorKind::Revision { given, last });
            }
            last = given;
        }
        if !keeps_every_change {
            self.check_keys()?;
        }
        Ok(last)
    }

    /// Checks that no transaction changes a key twice.
    #[inline(never)]
    fn check_keys(&self) -> Result<(), PublishErrorKind> {
        let mut records = self.records.iter();
        let mut seen = HashSet::default();
        for &(revision, count) in &self.entries {
            if count < 2 {
                records.by_ref().take(count).for_each(drop);
                continue;
            }
            seen.clear();
            for record in records.by_ref().take(count) {
                if !seen.insert(self.records.key(record)) {
                    return Err(PublishErrorKind::DuplicateKey { revision });
                }
            }
        }
        Ok(())
    }

    /// Rebuilds the entries that the store passed in.
    pub(crate) fn into_entries(self) -> Entries {
        let mut changes = self.records.changes();
        self.entries
            .iter()
            .map(|&(revision, count)| (revision, changes.by_ref().take(count).collect()))
            .collect()
    }

    /// The changes of the only entry.
    pub(crate) fn into_changes(self) -> Vec<Change> {
        self.records.changes().collect()
    }
}
