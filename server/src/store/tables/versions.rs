//! Reading the table of versions.

use std::ops::Bound;

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb::{AccessGuard, Range, ReadOnlyTable, ReadTransaction, ReadableTable};

use super::{CHECKSUM, VERSIONS, VersionKey, failed, verified};

/// The table of versions, in a read or a write transaction.
pub(crate) trait VersionTable: ReadableTable<VersionKey, &'static [u8]> {}

impl<T: ReadableTable<VersionKey, &'static [u8]>> VersionTable for T {}

/// The versions of one state of the store.
pub(crate) struct Versions<T = ReadOnlyTable<VersionKey, &'static [u8]>> {
    pub(crate) table: T,
}

impl Versions {
    pub(crate) fn open(transaction: &ReadTransaction) -> Result<Self, StoreError> {
        Ok(Self::of(transaction.open_table(VERSIONS).map_err(failed)?))
    }
}

impl<T: VersionTable> Versions<T> {
    pub(crate) fn of(table: T) -> Self {
        Self { table }
    }

    /// The newest version of a key up to `revision`, deletes included.
    pub(crate) fn newest(
        &self,
        key: &[u8],
        revision: Revision,
    ) -> Result<Option<Version<'_>>, StoreError> {
        let cursor = self.table.upper_bound(Bound::Included((key, revision)));
        let row = cursor.map_err(failed)?.peek_prev().map_err(failed)?;
        let row = row.filter(|(name, _)| name.value().0 == key);
        Ok(row.map(|(name, value)| Version { name, value }))
    }

    /// The version of a key that `revision` wrote.
    pub(crate) fn get(
        &self,
        key: &[u8],
        revision: Revision,
    ) -> Result<Option<Version<'_>>, StoreError> {
        let newest = self.newest(key, revision)?;
        Ok(newest.filter(|version| version.name().1 == revision))
    }

    /// All versions, ascending by key and revision.
    pub(crate) fn all(&self) -> Result<Rows<'_>, StoreError> {
        self.range((&[], 0), Bound::Unbounded)
    }

    /// The versions from `start` to `end`, ascending by key and revision.
    pub(crate) fn range(
        &self,
        start: (&[u8], Revision),
        end: Bound<(&[u8], Revision)>,
    ) -> Result<Rows<'_>, StoreError> {
        let rows = self.table.range((Bound::Included(start), end));
        Ok(Rows(rows.map_err(failed)?))
    }
}

/// A version of a key.
pub(crate) struct Version<'t> {
    name: AccessGuard<'t, VersionKey>,
    value: AccessGuard<'t, &'static [u8]>,
}

impl Version<'_> {
    /// Its key and its revision.
    pub(crate) fn name(&self) -> (&[u8], Revision) {
        self.name.value()
    }

    /// Its record behind the checksum, which is not verified.
    pub(crate) fn value(&self) -> &[u8] {
        self.value.value()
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
pub(crate) struct Rows<'v>(Range<'v, VersionKey, &'static [u8]>);

impl<'v> Iterator for Rows<'v> {
    type Item = Result<Version<'v>, StoreError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let row = self.0.next()?.map_err(failed);
        Some(row.map(|(name, value)| Version { name, value }))
    }
}
