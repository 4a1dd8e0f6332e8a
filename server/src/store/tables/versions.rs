//! The versions of all keys: those in their table and those in memtables, read as one.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::{Bound, ControlFlow, RangeBounds};
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb5::{AccessGuard, Range, ReadOnlyTable, ReadableTable};

use super::memtable::{Memtable, Name, name};
use super::{CHECKSUM, VersionKey, failed, verified};

/// The most versions that a scan takes from a memtable at a time. The writer may wait meanwhile.
const BATCH: usize = 64;

/// The table of versions, in a read or a write transaction.
pub(crate) trait VersionTable: ReadableTable<VersionKey, &'static [u8]> {}

impl<T: ReadableTable<VersionKey, &'static [u8]>> VersionTable for T {}

/// The versions of one state of the store.
pub(crate) struct Versions<T = ReadOnlyTable<VersionKey, &'static [u8]>> {
    pub(crate) table: T,
    /// Each with the last revision in it that belongs to this state.
    memtables: Vec<(Arc<Memtable>, Revision)>,
}

impl<T: VersionTable> Versions<T> {
    /// The versions in `table` alone.
    pub(crate) fn of(table: T) -> Self {
        let memtables = Vec::new();
        Self { table, memtables }
    }

    /// Adds the versions of a memtable, up to revision `last`.
    pub(crate) fn add(&mut self, memtable: Arc<Memtable>, last: Revision) {
        self.memtables.push((memtable, last));
    }

    /// The newest version of a key up to `revision`, deletes included.
    pub(crate) fn newest(
        &self,
        key: &[u8],
        revision: Revision,
    ) -> Result<Option<Version<'_>>, StoreError> {
        let mut newest = newest_in(&self.table, key, revision)?;
        for (memtable, last) in &self.memtables {
            if let Some((name, value)) = memtable.newest(&name((key, revision.min(*last))))
                && newest.as_ref().is_none_or(|other| other.name().1 <= name.1)
            {
                newest = Some(Version::Recent(name, value));
            }
        }
        Ok(newest)
    }

    /// The version of a key that `revision` wrote.
    pub(crate) fn get(
        &self,
        key: &[u8],
        revision: Revision,
    ) -> Result<Option<Version<'_>>, StoreError> {
        for (memtable, last) in &self.memtables {
            if revision <= *last
                && let Some((name, value)) = memtable.newest(&name((key, revision)))
                && name.1 == revision
            {
                return Ok(Some(Version::Recent(name, value)));
            }
        }
        let value = self.table.get((key, revision)).map_err(failed)?;
        Ok(value.map(|value| Version::Found(name((key, revision)), value)))
    }

    /// All versions, ascending by key and revision.
    pub(crate) fn all(&self) -> Result<Rows<'_>, StoreError> {
        self.range((&[], 0), Bound::Unbounded)
    }

    /// The versions from `start` to `end`, ascending by key and revision.
    pub(crate) fn range<'v>(
        &'v self,
        start: (&[u8], Revision),
        end: Bound<(&'v [u8], Revision)>,
    ) -> Result<Rows<'v>, StoreError> {
        let recent = self.memtables.iter().map(|(memtable, last)| RecentRows {
            memtable,
            last: *last,
            end,
            start: Some(Bound::Included(name(start))),
            batch: VecDeque::new(),
            batch_length: 1,
        });
        let table = self.table.range((Bound::Included(start), end));
        Ok(Rows {
            table: table.map_err(failed)?,
            held: None,
            recent: recent.collect(),
        })
    }

    /// An upper bound of the number of versions. During a merge, some count twice.
    pub(crate) fn max_len(&self) -> Result<u64, StoreError> {
        let recent = self.memtables.iter().map(|(memtable, _)| memtable.len());
        Ok(self.table.len().map_err(failed)? + recent.sum::<usize>() as u64)
    }

    /// Calls `visit` with each version that the table lacks.
    pub(crate) fn visit_unmerged(
        &self,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), StoreError> {
        for mut rows in self.all()?.recent {
            while rows.start.is_some() {
                rows.fetch();
                for ((key, revision), value) in rows.batch.drain(..) {
                    let merged = self.table.get((&key[..], revision)).map_err(failed)?;
                    if merged.is_none() {
                        visit(&key, &value);
                    }
                }
            }
        }
        Ok(())
    }
}

/// The newest version of a key in the table, up to `revision`.
pub(crate) fn newest_in<'t>(
    table: &'t impl VersionTable,
    key: &[u8],
    revision: Revision,
) -> Result<Option<Version<'t>>, StoreError> {
    let cursor = table.upper_bound(Bound::Included((key, revision)));
    let row = cursor.map_err(failed)?.peek_prev().map_err(failed)?;
    let row = row.filter(|(name, _)| name.value().0 == key);
    Ok(row.map(|(name, value)| Version::Merged(name, value)))
}

/// A version of a key.
pub(crate) enum Version<'t> {
    Merged(AccessGuard<'t, VersionKey>, AccessGuard<'t, &'static [u8]>),
    /// A merged version that was looked up by its name.
    Found(Name, AccessGuard<'t, &'static [u8]>),
    Recent(Name, Bytes),
}

impl Version<'_> {
    /// Its key and its revision.
    pub(crate) fn name(&self) -> (&[u8], Revision) {
        match self {
            Self::Merged(name, _) => name.value(),
            Self::Found((key, revision), _) | Self::Recent((key, revision), _) => (key, *revision),
        }
    }

    /// Its record behind the checksum, which is not verified.
    pub(crate) fn value(&self) -> &[u8] {
        match self {
            Self::Merged(_, value) | Self::Found(_, value) => value.value(),
            Self::Recent(_, value) => value,
        }
    }

    /// Its verified record, which is empty for a delete.
    pub(crate) fn record(&self) -> Result<&[u8], StoreError> {
        let (key, revision) = self.name();
        verified(key, revision, self.value())
    }

    /// Whether the key exists in this version. Does not verify the record.
    pub(crate) fn is_put(&self) -> bool {
        self.value().len() > CHECKSUM
    }
}

/// An iterator over versions, ascending by key and revision.
pub(crate) struct Rows<'v> {
    table: Range<'v, VersionKey, &'static [u8]>,
    /// The next version of the table, if it was read already.
    held: Option<Version<'v>>,
    recent: Vec<RecentRows<'v>>,
}

impl<'v> Iterator for Rows<'v> {
    type Item = Result<Version<'v>, StoreError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.held.is_none() {
            self.held = match self.table.next() {
                Some(Ok((name, value))) => Some(Version::Merged(name, value)),
                Some(Err(error)) => return Some(Err(failed(error))),
                None => None,
            };
        }
        // A memtable may have many versions after this state. Only the one that may come next is read further.
        loop {
            let bounds = self.recent.iter().enumerate();
            let bounds = bounds.filter_map(|(nth, rows)| Some((rows.lower_bound()?, nth)));
            let Some((first, nth)) = bounds.min() else {
                return self.held.take().map(Ok);
            };
            let order = self.held.as_ref().map(|held| held.name().cmp(&first));
            if order == Some(Ordering::Less) {
                return self.held.take().map(Ok);
            }
            let Some((name, value)) = self.recent[nth].batch.pop_front() else {
                self.recent[nth].fetch();
                continue;
            };
            // A merged version is in the table too. None is in two memtables.
            if order == Some(Ordering::Equal) {
                self.held = None;
            }
            return Some(Ok(Version::Recent(name, value)));
        }
    }
}

/// The versions of one memtable in a range.
struct RecentRows<'v> {
    memtable: &'v Memtable,
    last: Revision,
    /// The start of the next batch. `None` at the end.
    start: Option<Bound<Name>>,
    end: Bound<(&'v [u8], Revision)>,
    batch: VecDeque<(Name, Bytes)>,
    /// It doubles with each batch, because most scans are short.
    batch_length: usize,
}

impl RecentRows<'_> {
    /// No further version is below this. `None` if there is none.
    #[inline]
    fn lower_bound(&self) -> Option<(&[u8], Revision)> {
        match (self.batch.front(), &self.start) {
            (Some((name, _)), _) | (None, Some(Bound::Included(name) | Bound::Excluded(name))) => {
                Some((&name.0, name.1))
            }
            (None, _) => None,
        }
    }

    fn fetch(&mut self) {
        let Some(start) = self.start.take() else {
            return;
        };
        self.batch_length = BATCH.min(2 * self.batch_length);
        let mut left = self.batch_length;
        let _ended = self.memtable.visit(start.as_ref(), |name, value| {
            if !(Bound::Unbounded, self.end).contains(&(&name.0[..], name.1)) {
                return ControlFlow::Break(());
            }
            if name.1 <= self.last {
                self.batch.push_back((name.clone(), value.clone()));
            }
            left -= 1;
            if left == 0 {
                self.start = Some(Bound::Excluded(name.clone()));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
    }
}

#[cfg(test)]
mod tests {
    use redb5::Database;
    use redb5::backends::InMemoryBackend;

    use super::*;
    use crate::store::tables::{VERSIONS, insert_version};

    #[test]
    fn seeks_do_not_walk_over_later_revisions() {
        let database = Database::builder().create_with_backend(InMemoryBackend::new());
        let transaction = database.unwrap().begin_write().unwrap();
        let mut versions = Versions::of(transaction.open_table(VERSIONS).unwrap());
        insert_version(&mut versions.table, b"m", 2, b"").unwrap();
        let [active, frozen] = [(); 2].map(|()| Arc::new(Memtable::default()));
        frozen.insert((b"n", 3), Bytes::new());
        for revision in 4..1000 {
            active.insert((b"z", revision), Bytes::new());
        }
        versions.add(active, 3);
        versions.add(frozen, 3);
        let mut rows = versions.all().unwrap();
        for expected in [(&b"m"[..], 2), (b"n", 3)] {
            assert_eq!(rows.next().unwrap().unwrap().name(), expected);
            assert!(rows.recent[0].lower_bound().unwrap() < (b"z", 10));
        }
        assert!(rows.next().is_none());
    }
}
