//! One scan of all versions, for their size and for the keys that the log no longer names.

use std::iter::Peekable;

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb::{ReadOnlyTable, ReadableTable};

use super::version::{NAME_BYTES, value_bytes};
use crate::bolt::Extent;
use crate::store::tables::versions::{Version, Versions};
use crate::store::tables::{CHECKSUM, VersionKey, failed, verified};

/// The memory for a key besides its bytes.
const KEY_BYTES: usize = 48;

pub(super) type Positions = ReadOnlyTable<VersionKey, u32>;

/// A version that the compacted revision shows, and that is older than it.
pub(super) struct Older {
    pub(super) revision: Revision,
    /// The position in its transaction, if the table of positions has it.
    pub(super) position: Option<u32>,
    pub(super) key: Box<[u8]>,
}

/// The result of a scan.
#[derive(Default)]
pub(super) struct Survey {
    /// The size of all versions that a snapshot has.
    pub(super) extent: Extent,
    /// Ascending by revision, and then by key.
    pub(super) older: Vec<Older>,
    /// The older keys from this revision on did not fit into memory.
    pub(super) end: Option<Revision>,
    /// The memory of `older`.
    pub(super) bytes: usize,
    most_bytes: usize,
}

impl Survey {
    /// Scans the versions, and keeps about `most_bytes` of older keys from revision `start` on.
    pub(super) fn of(
        versions: &Versions,
        positions: &Positions,
        compacted: Revision,
        start: Revision,
        most_bytes: usize,
    ) -> Result<Self, StoreError> {
        let mut survey = Self {
            most_bytes,
            ..Self::default()
        };
        let mut rows = versions.all()?.peekable();
        // Both tables have the same order.
        let mut positions = positions.iter().map_err(failed)?.peekable();
        while let Some(row) = rows.next() {
            let version = row?;
            let ((key, revision), value) = (version.name(), version.value());
            let record = value.get(CHECKSUM..).unwrap_or_default();
            if revision < compacted {
                let next = rows.peek().and_then(|next| next.as_ref().ok());
                let next = next.map(Version::name);
                if next.is_some_and(|next| next.0 == key && next.1 <= compacted) {
                    continue;
                }
                if record.is_empty() {
                    // Nothing reads it later, and a damaged put could look like a delete.
                    verified(key, revision, value)?;
                    continue;
                }
                if revision >= start {
                    let position = advance_to(&mut positions, (key, revision))?;
                    survey.add_older(revision, position, key);
                }
            }
            survey.extent.add(NAME_BYTES, value_bytes(key, record)?);
        }
        survey.sort();
        Ok(survey)
    }

    fn add_older(&mut self, revision: Revision, position: Option<u32>, key: &[u8]) {
        if self.end.is_some_and(|end| revision >= end) {
            return;
        }
        self.bytes += key.len() + KEY_BYTES;
        self.older.push(Older {
            revision,
            position,
            key: key.into(),
        });
        if self.bytes > self.most_bytes {
            self.drop_newest();
        }
    }

    /// Drops the newest eighth of the keys, but no part of a revision and never the first one.
    fn drop_newest(&mut self) {
        self.sort();
        let end = self.older[self.older.len() * 7 / 8].revision;
        let end = end.max(self.older[0].revision + 1);
        self.end = Some(end);
        self.older.retain(|older| older.revision < end);
        self.bytes = self
            .older
            .iter()
            .map(|older| older.key.len() + KEY_BYTES)
            .sum();
        // One revision may be larger than the limit.
        self.most_bytes = self.most_bytes.max(self.bytes + self.bytes / 16);
    }

    /// The sort is stable, so the keys of a revision stay in order.
    fn sort(&mut self) {
        self.older.sort_by_key(|older| older.revision);
    }
}

/// Skips the positions up to that of a version, and returns it if there is one.
fn advance_to(
    positions: &mut Peekable<redb::Range<'_, VersionKey, u32>>,
    version: (&[u8], Revision),
) -> Result<Option<u32>, StoreError> {
    while let Some(row) =
        positions.next_if(|row| !row.as_ref().is_ok_and(|row| row.0.value() > version))
    {
        let (found, position) = row.map_err(failed)?;
        if found.value() == version {
            return Ok(Some(position.value()));
        }
    }
    Ok(None)
}
