//! The keys of a range, as a revision shows them.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use kvwatch::Revision;
use kvwatch_etcd::{End, KeyRange, StoreError, Visitor};

use super::versions::{VersionTable, Versions};
use super::{alive, verified};

/// How many versions of one key a scan reads one by one before it looks the right one up and skips
/// the rest.
const VERSIONS_BEFORE_SKIP: usize = 8;

/// Called with each key and its record, until it breaks.
pub(crate) type Visit<'s> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 's;

/// Visits every key of the range that exists at `revision`, ascending, until `visit` breaks.
pub(crate) fn scan_alive(
    versions: &Versions<impl VersionTable>,
    keys: &KeyRange,
    revision: Revision,
    visit: Visitor<'_>,
) -> Result<(), StoreError> {
    let mut broken_record = None;
    scan(versions, keys, revision, &mut |key, record| match alive(
        key,
        Bytes::copy_from_slice(record),
    ) {
        Ok(Some(kv)) => visit(kv),
        Ok(None) => ControlFlow::Continue(()),
        Err(error) => {
            broken_record = Some(error);
            ControlFlow::Break(())
        }
    })?;
    broken_record.map_or(Ok(()), Err)
}

/// Counts the keys of the range that exist at `revision`.
pub(crate) fn count_alive(
    versions: &Versions<impl VersionTable>,
    keys: &KeyRange,
    revision: Revision,
) -> Result<u64, StoreError> {
    let mut count = 0;
    scan(versions, keys, revision, &mut |_, _| {
        count += 1;
        ControlFlow::Continue(())
    })?;
    Ok(count)
}

/// Visits the record of every key of the range that exists at `revision`, ascending, until `visit`
/// breaks.
pub(crate) fn scan(
    versions: &Versions<impl VersionTable>,
    keys: &KeyRange,
    revision: Revision,
    visit: &mut Visit<'_>,
) -> Result<(), StoreError> {
    if *keys.end() == End::Key {
        let key = &keys.start()[..];
        if let Some(version) = versions.newest(key, revision)?
            && let record @ [_, ..] = version.record()?
        {
            // There is no second key to break before.
            let _ = visit(key, record);
        }
        return Ok(());
    }
    let end = match keys.bounds().1 {
        Bound::Excluded(end) => Bound::Excluded((end, 0)),
        Bound::Included(end) => Bound::Included((end, Revision::MAX)),
        Bound::Unbounded => Bound::Unbounded,
    };
    let mut rows = versions.range((keys.start(), 0), end)?;
    let mut current = Current::default();
    while let Some(row) = rows.next() {
        let version = row?;
        let (key, found) = version.name();
        if key != current.key {
            if current.visit(visit)?.is_break() {
                return Ok(());
            }
            current.begin(key);
        }
        if found <= revision {
            current.replace(found, version.value());
        }
        current.rows += 1;
        if current.rows == VERSIONS_BEFORE_SKIP {
            if let Some(newest) = versions.newest(&current.key, revision)? {
                current.replace(newest.name().1, newest.value());
            }
            rows = versions.range((&current.key, Revision::MAX), end)?;
        }
    }
    let _ = current.visit(visit)?;
    Ok(())
}

/// The key that a scan is at.
#[derive(Default)]
struct Current {
    key: Vec<u8>,
    /// How many of its rows were read.
    rows: usize,
    /// The revision and the value of its newest version so far. Empty if there is none.
    revision: Revision,
    value: Vec<u8>,
}

impl Current {
    fn begin(&mut self, key: &[u8]) {
        self.key.clear();
        self.key.extend_from_slice(key);
        self.rows = 0;
        self.value.clear();
    }

    fn replace(&mut self, revision: Revision, value: &[u8]) {
        self.revision = revision;
        self.value.clear();
        self.value.extend_from_slice(value);
    }

    /// Visits the key, if it exists.
    fn visit(&self, visit: &mut Visit<'_>) -> Result<ControlFlow<()>, StoreError> {
        if self.value.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }
        let record = verified(&self.key, self.revision, &self.value)?;
        if record.is_empty() {
            return Ok(ControlFlow::Continue(()));
        }
        Ok(visit(&self.key, record))
    }
}
