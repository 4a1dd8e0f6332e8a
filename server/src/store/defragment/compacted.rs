//! The compacted rows that a copy leaves out, so that it need not wait for the writer to remove them.

use std::iter;

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb::{Range, ReadOnlyTable, ReadableTable};

use crate::store::tables::versions::{Rows, Version, Versions};
use crate::store::tables::{VersionKey, failed};

/// The most memory for positions. The writer later cleans the part of the log that does not fit.
const MOST_BYTES: usize = if cfg!(test) { 2 << 10 } else { 64 << 20 };

/// A key, a revision, and the position in its transaction.
type Placed = (Box<[u8]>, Revision, u32);

/// The versions that a revision from `compacted` on shows or has written.
pub(super) fn kept_versions(
    rows: Rows<'_>,
    compacted: Revision,
) -> impl Iterator<Item = Result<Version<'_>, StoreError>> {
    let mut rows = rows.peekable();
    iter::from_fn(move || {
        loop {
            let row = rows.next()?;
            let next = rows.peek().and_then(|next| next.as_ref().ok());
            if !row
                .as_ref()
                .is_ok_and(|version| is_compacted(version, next, compacted))
            {
                return Some(row);
            }
        }
    })
}

/// Whether nobody can read `version` any more. `next` is the row after it.
fn is_compacted(version: &Version<'_>, next: Option<&Version<'_>>, compacted: Revision) -> bool {
    let (key, revision) = version.name();
    if revision >= compacted {
        return false;
    }
    let replaces = |next: &Version<'_>| next.name().0 == key && next.name().1 <= compacted;
    // A damaged put could look like a delete.
    next.is_some_and(replaces) || (!version.is_put() && version.record().is_ok())
}

/// The start of the log, which the copy leaves out.
pub(super) struct CompactedLog {
    /// The first row that stays.
    pub(super) end: (Revision, u32),
    /// The positions that only these rows have.
    positions: Vec<Placed>,
}

impl CompactedLog {
    /// Collects the positions of the `kept` versions.
    pub(super) fn read(
        log: &ReadOnlyTable<(Revision, u32), &'static [u8]>,
        kept: &Versions,
        compacted: Revision,
    ) -> Result<Self, StoreError> {
        let mut end = (compacted, 0);
        let mut positions = Vec::new();
        let mut bytes = 0;
        for row in log.range(..end).map_err(failed)? {
            let (place, key) = row.map_err(failed)?;
            if bytes >= MOST_BYTES {
                end = place.value();
                break;
            }
            let (revision, position) = place.value();
            if position > 0 && kept.get(key.value(), revision)?.is_some() {
                bytes += size_of::<Placed>() + key.value().len();
                positions.push((key.value().into(), revision, position));
            }
        }
        Ok(Self { end, positions })
    }

    /// Its positions and the `stored` ones in key order, in which they fill their pages.
    pub(super) fn merge(
        mut self,
        stored: Range<'_, VersionKey, u32>,
    ) -> impl Iterator<Item = Result<Placed, StoreError>> {
        self.positions.sort_unstable();
        let mut logged = self.positions.into_iter().peekable();
        let stored = stored.map(|row| -> Result<Placed, StoreError> {
            let (name, position) = row.map_err(failed)?;
            Ok((name.value().0.into(), name.value().1, position.value()))
        });
        let mut stored = stored.peekable();
        iter::from_fn(move || match (logged.peek(), stored.peek()) {
            (Some(first), Some(Ok(second))) if first < second => logged.next().map(Ok),
            (_, Some(_)) => stored.next(),
            (_, None) => logged.next().map(Ok),
        })
    }
}
