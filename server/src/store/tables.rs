//! The tables of the file, and how a key is found in them at a revision.

pub(crate) mod counts;
pub(crate) mod row;
pub(crate) mod used;

use std::io;
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use kvwatch::Revision;
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{End, KeyRange, KeyVisitor, RecordVisitor, StoreError, Visitor, record};
use redb5::{Range, ReadableTable, Table, TableDefinition};

use super::disk::is_full;
use crate::error::AnyError;

/// Key and revision to record, behind its checksum. An empty record is a delete. [`insert_version`]
/// writes it, [`verified`] reads it.
pub(crate) const VERSIONS: TableDefinition<VersionKey, &[u8]> = TableDefinition::new("versions");
/// Revision and position in its transaction to the changed key.
pub(crate) const LOG: TableDefinition<(Revision, u32), &[u8]> = TableDefinition::new("log");
/// Key and revision to the position in its transaction, if that is not 0 and the log no longer has it. Only
/// etcd's hashes and snapshots need it.
pub(crate) const POSITIONS: TableDefinition<VersionKey, u32> = TableDefinition::new("positions");
/// Lease to its TTL in seconds.
pub(crate) const LEASES: TableDefinition<i64, i64> = TableDefinition::new("leases");
/// The keys attached to each lease.
pub(crate) const ATTACHED: TableDefinition<(i64, &[u8]), ()> = TableDefinition::new("attached");
/// The [system records](kvwatch_etcd::ReadTransaction::system_records) by name.
pub(crate) const SYSTEM: TableDefinition<&str, &[u8]> = TableDefinition::new("system");
/// Numbers by name: the constants below.
pub(crate) const STATE: TableDefinition<&str, u64> = TableDefinition::new("state");

/// In [`STATE`]: the last revision.
pub(crate) const REVISION: &str = "revision";
/// In [`STATE`]: the revision up to which the store is compacted.
pub(crate) const COMPACTED: &str = "compacted";
/// In [`STATE`]: the last compaction whose rows were all removed.
pub(crate) const CLEANED: &str = "cleaned";
/// In [`STATE`]: the journal's number of the last commit.
pub(crate) const COMMIT: &str = "commit";
/// In [`STATE`]: the cluster's id.
pub(crate) const CLUSTER: &str = "cluster";
/// In [`STATE`]: 1 while a server uses the store, so that commits may be in the journal only.
pub(crate) const IN_USE: &str = "in use";

/// In [`STATE`]: the number of the [format](super::format). Stores of older releases lack it.
pub(crate) const FORMAT: &str = "format";

/// The revision of an empty store.
pub(crate) const FIRST: Revision = 1;

/// Called with each key and its record, until it breaks.
pub(crate) type Visit<'s> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 's;

pub(crate) type VersionKey = (&'static [u8], Revision);

/// How many versions of one key a scan reads one by one before it looks the right one up and skips
/// the rest.
const VERSIONS_BEFORE_SKIP: usize = 8;

/// The bytes of the checksum before each record.
pub(crate) const CHECKSUM: usize = 4;

/// An error of redb.
pub(crate) fn failed(error: impl Into<redb5::Error>) -> StoreError {
    match error.into() {
        redb5::Error::Corrupted(reason) => StoreError::damaged(reason),
        error => StoreError::failed(error),
    }
}

/// Whether redb refuses all further work after this error, until the file is opened again.
pub(crate) fn is_final(error: &StoreError) -> bool {
    let StoreError::Failed(reason) = error else {
        return false;
    };
    matches!(
        reason.downcast_ref(),
        Some(
            redb5::Error::Io(_)
                | redb5::Error::Backend(_)
                | redb5::Error::PreviousIo
                | redb5::Error::LockPoisoned(_)
                | redb5::Error::DatabaseClosed
        )
    )
}

/// Whether a file could not be written because there is no room for it.
pub(crate) fn is_full_error(error: &StoreError) -> bool {
    let StoreError::Failed(reason) = error else {
        return false;
    };
    io_error(reason).is_some_and(is_full)
}

/// The error of the system behind this one, of redb or not.
pub(crate) fn io_error(error: &AnyError) -> Option<&io::Error> {
    match error.downcast_ref() {
        Some(redb5::Error::Io(error)) => Some(error),
        _ => error.downcast_ref(),
    }
}

/// Writes a version of a key.
pub(crate) fn insert_version(
    versions: &mut Table<'_, VersionKey, &'static [u8]>,
    key: &[u8],
    revision: Revision,
    record: &[u8],
) -> Result<(), StoreError> {
    let length = CHECKSUM + record.len();
    let mut value = versions
        .insert_reserve((key, revision), length)
        .map_err(failed)?;
    let (sum, rest) = value.as_mut().split_at_mut(CHECKSUM);
    sum.copy_from_slice(&checksum(key, revision, record).to_le_bytes());
    rest.copy_from_slice(record);
    Ok(())
}

/// The record in the value of a version, if it is the one that was written there.
pub(crate) fn verified<'v>(
    key: &[u8],
    revision: Revision,
    value: &'v [u8],
) -> Result<&'v [u8], StoreError> {
    match value.split_first_chunk() {
        Some((sum, record)) if *sum == checksum(key, revision, record).to_le_bytes() => Ok(record),
        _ => Err(StoreError::damaged(format!(
            "the record of key {} at revision {revision} is not what was written",
            key.escape_ascii()
        ))),
    }
}

/// Covers the key and the revision too, so that no record is taken for another one.
fn checksum(key: &[u8], revision: Revision, record: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(record);
    hasher.update(key);
    hasher.update(&revision.to_le_bytes());
    hasher.finalize()
}

/// The number of this name in [`STATE`], 0 if there is none.
pub(crate) fn number(
    state: &impl ReadableTable<&'static str, u64>,
    name: &str,
) -> Result<u64, StoreError> {
    let found = state.get(name).map_err(failed)?;
    Ok(found.map_or(0, |found| found.value()))
}

/// The newest record of a key up to `revision`, deletes included, with its own revision.
pub(crate) fn newest(
    versions: &impl ReadableTable<VersionKey, &'static [u8]>,
    key: &[u8],
    revision: Revision,
) -> Result<Option<(Revision, Bytes)>, StoreError> {
    let mut rows = versions.range((key, 0)..=(key, revision)).map_err(failed)?;
    let Some(row) = rows.next_back() else {
        return Ok(None);
    };
    let (version, value) = row.map_err(failed)?;
    let found = version.value().1;
    let record = verified(key, found, value.value())?;
    Ok(Some((found, Bytes::copy_from_slice(record))))
}

/// Whether a key exists at `revision`. Does not verify its record.
pub(crate) fn exists(
    versions: &impl ReadableTable<VersionKey, &'static [u8]>,
    key: &[u8],
    revision: Revision,
) -> Result<bool, StoreError> {
    let mut rows = versions.range((key, 0)..=(key, revision)).map_err(failed)?;
    let newest = rows.next_back().transpose().map_err(failed)?;
    Ok(newest.is_some_and(|(_, value)| value.value().len() > CHECKSUM))
}

/// Decodes a record. `None` for a delete.
pub(crate) fn alive(key: &[u8], record: Bytes) -> Result<Option<KeyValue>, StoreError> {
    if record.is_empty() {
        return Ok(None);
    }
    let kv = record::decode(Bytes::copy_from_slice(key), record);
    kv.map(Some)
        .ok_or_else(|| StoreError::damaged("there is a record that is too short"))
}

/// Visits every key of the range that exists at `revision`, ascending, until `visit` breaks.
pub(crate) fn scan_alive(
    versions: &impl ReadableTable<VersionKey, &'static [u8]>,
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
    versions: &impl ReadableTable<VersionKey, &'static [u8]>,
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

/// Visits every key attached to a lease, ascending, until `visit` breaks.
pub(crate) fn visit_attached(
    attached: &impl ReadableTable<(i64, &'static [u8]), ()>,
    lease: i64,
    visit: KeyVisitor<'_>,
) -> Result<(), StoreError> {
    for row in attached.range((lease, &[][..])..).map_err(failed)? {
        let (attachment, ()) = row.map(|(key, _)| (key, ())).map_err(failed)?;
        let (owner, key) = attachment.value();
        if owner != lease || visit(Bytes::copy_from_slice(key)).is_break() {
            break;
        }
    }
    Ok(())
}

/// Visits every system record whose name begins with `prefix`, ascending, until `visit` breaks.
pub(crate) fn visit_system(
    system: &impl ReadableTable<&'static str, &'static [u8]>,
    prefix: &str,
    visit: RecordVisitor<'_>,
) -> Result<(), StoreError> {
    for row in system.range(prefix..).map_err(failed)? {
        let (name, record) = row.map_err(failed)?;
        let name = name.value();
        let record = Bytes::copy_from_slice(record.value());
        if !name.starts_with(prefix) || visit(name, record).is_break() {
            break;
        }
    }
    Ok(())
}

/// Visits the record of every key of the range that exists at `revision`, ascending, until `visit`
/// breaks.
pub(crate) fn scan(
    versions: &impl ReadableTable<VersionKey, &'static [u8]>,
    keys: &KeyRange,
    revision: Revision,
    visit: &mut Visit<'_>,
) -> Result<(), StoreError> {
    if *keys.end() == End::Key {
        let key = &keys.start()[..];
        if let Some((_, record)) = newest(versions, key, revision)?
            && !record.is_empty()
        {
            // There is no second key to break before.
            let _ = visit(key, &record);
        }
        return Ok(());
    }
    let end = match keys.bounds().1 {
        Bound::Excluded(end) => Bound::Excluded((end, 0)),
        Bound::Included(end) => Bound::Included((end, Revision::MAX)),
        Bound::Unbounded => Bound::Unbounded,
    };
    let mut rows = rows_from(versions, (keys.start(), 0), end)?;
    let mut current = Current::default();
    while let Some(row) = rows.next() {
        let (version, value) = row.map_err(failed)?;
        let (key, found) = version.value();
        if key != current.key {
            if current.visit(visit)?.is_break() {
                return Ok(());
            }
            current.begin(key);
        }
        if found <= revision {
            current.replace(found, value.value());
        }
        current.rows += 1;
        if current.rows == VERSIONS_BEFORE_SKIP {
            let key = &current.key;
            let mut older = versions
                .range((&key[..], 0)..=(&key[..], revision))
                .map_err(failed)?;
            if let Some(newest) = older.next_back() {
                let (version, value) = newest.map_err(failed)?;
                current.replace(version.value().1, value.value());
            }
            rows = rows_from(versions, (&current.key, Revision::MAX), end)?;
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

fn rows_from<'v>(
    versions: &'v impl ReadableTable<VersionKey, &'static [u8]>,
    start: (&[u8], Revision),
    end: Bound<(&[u8], Revision)>,
) -> Result<Range<'v, VersionKey, &'static [u8]>, StoreError> {
    let range = (Bound::Included(start), end);
    versions.range(range).map_err(failed)
}
