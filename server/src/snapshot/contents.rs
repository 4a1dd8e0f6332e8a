//! The keys, leases and users in the buckets of etcd's database file.

use std::collections::BTreeMap;
use std::io;

use bytes::{Buf, Bytes};
use kvwatch::Revision;
use kvwatch_etcd::SystemRecords;
use kvwatch_etcd::wire::mvccpb::KeyValue;
use prost::Message;

use crate::bolt::{Bucket, Reader, Source, Visit};
use crate::error::AnyError;
use crate::store::export::{Lease, Logins};

/// The newest etcd 3 whose files are known.
const NEWEST_MINOR: u32 = 7;

/// A change of a key.
#[derive(Debug)]
pub(crate) struct Change {
    pub(crate) revision: Revision,
    /// The position in its transaction.
    pub(crate) position: u32,
    /// For a delete, only `key` is set. An empty `key` changes nothing: such a row only records that the store has reached `revision`.
    pub(crate) kv: KeyValue,
    pub(crate) is_delete: bool,
}

/// Called with each name and its record.
type VisitNames<'v> = dyn FnMut(&str, &[u8]) -> Result<(), AnyError> + 'v;

/// An open database file of etcd, such as a snapshot.
pub(crate) struct Contents<'f> {
    reader: Reader<'f>,
    buckets: BTreeMap<Vec<u8>, Bucket>,
    /// The revision up to which the history is compacted.
    pub(crate) compacted: Revision,
    /// Whether etcd had finished that compaction. Otherwise, the file may still have versions that it would have removed.
    pub(crate) is_clean: bool,
    /// The index of the last Raft entry that was applied to the file.
    pub(crate) applied: u64,
}

impl<'f> Contents<'f> {
    /// Reads the list of buckets and the metadata from a file of `length` bytes.
    pub(crate) fn open(file: &'f dyn Source, length: u64) -> Result<Self, AnyError> {
        let reader = Reader::open(file, length)?;
        let buckets = reader.buckets()?;
        let mut contents = Self {
            reader,
            buckets,
            compacted: 0,
            is_clean: true,
            applied: 0,
        };
        let (mut finished, mut scheduled, mut applied) = (0, 0, 0);
        contents.visit("meta", &mut |name, value| {
            match name {
                b"finishedCompactRev" => finished = revision(value)?.0,
                b"scheduledCompactRev" => scheduled = revision(value)?.0,
                b"consistent_index" => applied = value.try_into().map_or(0, u64::from_be_bytes),
                b"storageVersion" => require_known_version(value)?,
                _ => {}
            }
            Ok(())
        })?;
        if !contents.buckets.contains_key(&b"key"[..]) {
            return Err("it has no keys of etcd's v3 API".into());
        }
        contents.applied = applied;
        contents.compacted = scheduled.max(finished);
        contents.is_clean = scheduled <= finished;
        Ok(contents)
    }

    /// See [`Reader::has_foreign_tail`].
    pub(crate) fn has_foreign_tail(&self) -> io::Result<bool> {
        self.reader.has_foreign_tail()
    }

    /// Reads whether the snapshot requires logins, and whether it has a root user.
    pub(crate) fn logins(&self) -> Result<Logins, AnyError> {
        let mut logins = Logins::default();
        self.system_records(&mut |name, record| {
            logins.add(name, record);
            Ok(())
        })?;
        Ok(logins)
    }

    fn visit(&self, bucket: &str, visit: &mut Visit<'_>) -> Result<(), AnyError> {
        match self.buckets.get(bucket.as_bytes()) {
            Some(found) => self.reader.visit(found, visit),
            None => Ok(()),
        }
    }

    /// The revision of the last change, or of the compaction if that is later. Reads all changes.
    pub(crate) fn last_revision(&self) -> Result<Revision, AnyError> {
        let mut last = self.compacted;
        self.changes(&mut |change| {
            last = last.max(change.revision);
            Ok(())
        })?;
        Ok(last)
    }

    /// Calls `visit` with every change, in the order of revisions.
    pub(crate) fn changes(
        &self,
        visit: &mut dyn FnMut(Change) -> Result<(), AnyError>,
    ) -> Result<(), AnyError> {
        self.visit("key", &mut |name, value| {
            let (name, is_delete) = match name.split_at_checked(17) {
                Some((name, b"t")) => (name, true),
                _ => (name, false),
            };
            let (revision, position) = revision(name)?;
            let kv = KeyValue::decode(Bytes::copy_from_slice(value));
            let kv = kv.map_err(|_| format!("a key of revision {revision} is damaged"))?;
            let is_put = !is_delete && !kv.key.is_empty();
            if is_put && kv.mod_revision.cast_unsigned() != revision {
                let key = kv.key.escape_ascii();
                let found = kv.mod_revision;
                return Err(format!("key {key} has revision {found} instead of {revision}").into());
            }
            visit(Change {
                revision,
                position,
                kv,
                is_delete,
            })
        })
    }

    /// Calls `visit` with every lease.
    pub(crate) fn leases(
        &self,
        visit: &mut dyn FnMut(Lease) -> Result<(), AnyError>,
    ) -> Result<(), AnyError> {
        self.visit("lease", &mut |id, value| {
            let lease = Lease::decode(value).ok();
            let lease = lease.filter(|lease| lease.id.to_be_bytes() == id);
            visit(lease.ok_or("a lease is damaged")?)
        })
    }

    /// Calls `visit` with the name of every [system record](kvwatch_etcd::ReadTransaction::system_records).
    pub(crate) fn system_records(&self, visit: &mut VisitNames<'_>) -> Result<(), AnyError> {
        self.visit("auth", &mut |name, value| match name {
            b"authEnabled" => visit(SystemRecords::AUTH_ENABLED, value),
            b"authRevision" => visit(SystemRecords::AUTH_REVISION, value),
            _ => Ok(()),
        })?;
        for (bucket, prefix) in [
            ("authRoles", SystemRecords::ROLES),
            ("authUsers", SystemRecords::USERS),
        ] {
            self.visit(bucket, &mut |name, value| {
                let name = str::from_utf8(name)?;
                visit(&format!("{prefix}{name}"), value)
            })?;
        }
        Ok(())
    }
}

/// The revision and the position in the name of a row.
fn revision(name: &[u8]) -> Result<(Revision, u32), AnyError> {
    if name.len() == 17 && name[8] == b'_' {
        let (revision, position) = ((&name[..8]).get_u64(), (&name[9..]).get_u64());
        if revision < 1 << 63
            && let Ok(position) = u32::try_from(position)
        {
            return Ok((revision, position));
        }
    }
    Err(format!("{} is not a revision", name.escape_ascii()).into())
}

/// Refuses the file of a later etcd, which may keep data where this release does not look.
fn require_known_version(version: &[u8]) -> io::Result<()> {
    let version = String::from_utf8_lossy(version);
    let minor = version
        .strip_prefix("3.")
        .and_then(|it| it.split('.').next());
    if let Some(Ok(..=NEWEST_MINOR)) = minor.map(str::parse) {
        return Ok(());
    }
    Err(io::Error::other(format!(
        "it has storage version {version:?}, and this release reads those of etcd up to \
         3.{NEWEST_MINOR}. Use a later release, or downgrade that etcd first"
    )))
}
