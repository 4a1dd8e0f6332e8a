//! The tables of the data file, and their records.

pub(crate) mod counts;
pub(crate) mod past_counts;
pub(crate) mod row;
pub(crate) mod scan;
pub(crate) mod versions;

use std::io;

use bytes::Bytes;
use kvwatch::Revision;
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{KeyVisitor, RecordVisitor, StoreError, record};
use redb::{ReadableTable, TableDefinition};

use crate::error::AnyError;

/// Key and revision to record, behind its checksum. An empty record is a delete. [`with_checksum`]
/// makes it, [`verified`] reads it.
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
/// In [`STATE`]: the revision up to which compacted rows were removed.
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

pub(crate) type VersionKey = (&'static [u8], Revision);

/// The bytes of the checksum before each record.
pub(crate) const CHECKSUM: usize = 4;

/// An error of redb.
pub(crate) fn failed(error: impl Into<redb::Error>) -> StoreError {
    match error.into() {
        redb::Error::Corrupted(reason) => StoreError::damaged(reason),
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
            redb::Error::Io(_)
                | redb::Error::Backend(_)
                | redb::Error::PreviousIo
                | redb::Error::LockPoisoned(_)
                | redb::Error::DatabaseClosed
        )
    )
}

/// The error of the system behind this one, of redb or not.
pub(crate) fn io_error(error: &AnyError) -> Option<&io::Error> {
    match error.downcast_ref() {
        Some(redb::Error::Io(error)) => Some(error),
        _ => error.downcast_ref(),
    }
}

/// The value of a version: its record behind a checksum.
fn with_checksum(key: &[u8], revision: Revision, record: &[u8]) -> Vec<u8> {
    [&checksum(key, revision, record).to_le_bytes(), record].concat()
}

/// Writes a version of a key.
pub(crate) fn insert_version(
    versions: &mut redb::Table<'_, VersionKey, &'static [u8]>,
    key: &[u8],
    revision: Revision,
    record: &[u8],
) -> Result<(), StoreError> {
    let value = with_checksum(key, revision, record);
    let inserted = versions.insert((key, revision), &value[..]);
    inserted.map(drop).map_err(failed)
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

/// Decodes a record. `None` for a delete.
pub(crate) fn alive(key: &[u8], record: Bytes) -> Result<Option<KeyValue>, StoreError> {
    if record.is_empty() {
        return Ok(None);
    }
    let kv = record::decode(Bytes::copy_from_slice(key), record);
    kv.map(Some)
        .ok_or_else(|| StoreError::damaged("there is a record that is too short"))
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
