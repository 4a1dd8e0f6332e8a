//! One scan of all versions, for their size and for the keys that the log no longer names.

use kvwatch::Revision;
use kvwatch_etcd::StoreError;
use redb5::ReadableTable;

use super::batch::Versions;
use super::version::{NAME_BYTES, value_bytes};
use crate::bolt::Extent;
use crate::store::tables::{CHECKSUM, failed, verified};

/// The memory for a key besides its bytes.
const KEY_BYTES: usize = 40;

/// The result of a scan.
#[derive(Default)]
pub(super) struct Survey {
    /// The size of all versions that a snapshot has.
    pub(super) extent: Extent,
    /// Keys whose version at the compacted revision is older than it, ascending by that version's revision.
    pub(super) older: Vec<(Revision, Box<[u8]>)>,
    /// The older keys from this revision on did not fit into memory.
    pub(super) end: Option<Revision>,
    bytes: usize,
    most_bytes: usize,
}

impl Survey {
    /// Scans the versions, and keeps about `most_bytes` of older keys from revision `start` on.
    pub(super) fn of(
        versions: &Versions,
        compacted: Revision,
        start: Revision,
        most_bytes: usize,
    ) -> Result<Self, StoreError> {
        let mut survey = Self {
            most_bytes,
            ..Self::default()
        };
        let mut rows = versions.iter().map_err(failed)?.peekable();
        while let Some(row) = rows.next() {
            let (version, value) = row.map_err(failed)?;
            let ((key, revision), value) = (version.value(), value.value());
            let record = value.get(CHECKSUM..).unwrap_or_default();
            if revision < compacted {
                let next = rows.peek().and_then(|next| next.as_ref().ok());
                let next = next.map(|next| next.0.value());
                if next.is_some_and(|next| next.0 == key && next.1 <= compacted) {
                    continue;
                }
                if record.is_empty() {
                    // Nothing reads it later, and a damaged put could look like a delete.
                    verified(key, revision, value)?;
                    continue;
                }
                if revision >= start {
                    survey.add_older(revision, key);
                }
            }
            survey.extent.add(NAME_BYTES, value_bytes(key, record)?);
        }
        survey.sort();
        Ok(survey)
    }

    fn add_older(&mut self, revision: Revision, key: &[u8]) {
        if self.end.is_some_and(|end| revision >= end) {
            return;
        }
        self.bytes += key.len() + KEY_BYTES;
        self.older.push((revision, key.into()));
        if self.bytes > self.most_bytes {
            self.drop_newest();
        }
    }

    /// Drops the newest eighth of the keys, but no part of a revision and never the first one.
    fn drop_newest(&mut self) {
        self.sort();
        let end = self.older[self.older.len() * 7 / 8].0;
        let end = end.max(self.older[0].0 + 1);
        self.end = Some(end);
        self.older.retain(|key| key.0 < end);
        self.bytes = self.older.iter().map(|key| key.1.len() + KEY_BYTES).sum();
        // One revision may be larger than the limit.
        self.most_bytes = self.most_bytes.max(self.bytes + self.bytes / 16);
    }

    /// The sort is stable, so the keys of a revision stay in order.
    fn sort(&mut self) {
        self.older.sort_by_key(|key| key.0);
    }
}
