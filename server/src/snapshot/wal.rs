//! The write-ahead log beside an etcd's `member/snap/db`.
//!
//! etcd answers a write once it is in this log, and adds it to `db` later. After a kill, `db` lacks the last ones.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request as KeyRequest;
use kvwatch_etcd::wire::etcdserverpb::{
    DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, TxnRequest,
};
use prost::Message;

use super::contents::Contents;
use super::effect::{Write, Writes};
use crate::error::AnyError;

/// The kind of record that holds an entry of Raft.
const ENTRY: i64 = 2;
/// More bytes than a record has.
const LONGEST: u64 = 64 * 1024 * 1024;

/// `walpb.Record`
#[derive(Message)]
struct Record {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(bytes = "bytes", tag = "3")]
    data: Bytes,
}

/// `raftpb.Entry`
#[derive(Message)]
struct Entry {
    /// 0 for a request, and others for changes of members.
    #[prost(int32, tag = "1")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    index: u64,
    #[prost(bytes = "bytes", tag = "4")]
    data: Bytes,
}

/// The fields of `etcdserverpb.InternalRaftRequest` that change keys, leases, users or roles.
///
/// etcd writes `db` before it answers `auth enable` and `auth disable`.
#[derive(Message)]
struct Request {
    #[prost(message, optional, tag = "4")]
    put: Option<PutRequest>,
    #[prost(message, optional, tag = "5")]
    delete_range: Option<DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    txn: Option<TxnRequest>,
    #[prost(message, optional, tag = "8")]
    lease_grant: Option<LeaseGrantRequest>,
    #[prost(message, optional, tag = "9")]
    lease_revoke: Option<LeaseRevokeRequest>,
    #[prost(
        oneof = "AuthChange",
        tags = "1100, 1101, 1103, 1104, 1105, 1200, 1201, 1203, 1204"
    )]
    auth: Option<AuthChange>,
}

/// A change of a user or a role, without its arguments.
#[derive(prost::Oneof)]
enum AuthChange {
    #[prost(message, tag = "1100")]
    AddUser(()),
    #[prost(message, tag = "1101")]
    DeleteUser(()),
    #[prost(message, tag = "1103")]
    ChangePassword(()),
    #[prost(message, tag = "1104")]
    GrantRole(()),
    #[prost(message, tag = "1105")]
    RevokeRole(()),
    #[prost(message, tag = "1200")]
    AddRole(()),
    #[prost(message, tag = "1201")]
    DeleteRole(()),
    #[prost(message, tag = "1203")]
    GrantPermission(()),
    #[prost(message, tag = "1204")]
    RevokePermission(()),
}

/// Counts the writes that the log of `db` has after its `contents`. Returns 0 if none of them changed
/// anything, or if there is no log where etcd keeps it by default.
pub(super) fn writes_after(db: &Path, contents: &Contents<'_>) -> Result<u64, AnyError> {
    let db = db.canonicalize()?;
    let member = db.ancestors().nth(2).filter(|_| db.ends_with("snap/db"));
    let Some(Ok(files)) = member.map(|member| fs::read_dir(member.join("wal"))) else {
        return Ok(0);
    };
    let paths = files.map(|file| Ok(file?.path()));
    let mut paths: Vec<PathBuf> = paths.collect::<io::Result<_>>()?;
    // The names start with a sequence number.
    paths.sort();
    let (mut count, mut writes) = (0, Writes::default());
    for path in paths {
        if path.extension().is_some_and(|it| it == "wal") && path.is_file() {
            let mut file = BufReader::new(File::open(path)?);
            while let Some(record) = next_record(&mut file)? {
                if let Some(write) = write_after(record, contents.applied) {
                    count += 1;
                    writes.add(write);
                }
            }
        }
    }
    let is_behind = count > 0 && writes.may_change(contents)?;
    Ok(if is_behind { count } else { 0 })
}

/// `None` at the end of the log, where a record may be torn.
fn next_record(file: &mut impl Read) -> io::Result<Option<Record>> {
    let mut read = |length: u64| {
        let mut bytes = Vec::new();
        let read = file.by_ref().take(length).read_to_end(&mut bytes);
        read.map(|_| bytes)
    };
    let Ok(frame) = read(8)?.try_into().map(u64::from_le_bytes) else {
        return Ok(None);
    };
    // The last byte counts the padding.
    let (length, padding) = (frame & (u64::MAX >> 8), (frame >> 56) & 7);
    if length == 0 || length > LONGEST {
        return Ok(None);
    }
    let record = Bytes::from(read(length)?);
    read(padding)?;
    Ok(Record::decode(record).ok())
}

/// The request in a record, if it comes after the entry `applied` and may change the store.
fn write_after(record: Record, applied: u64) -> Option<Write> {
    let entry = (record.kind == ENTRY).then(|| Entry::decode(record.data).ok())??;
    let is_later = entry.kind == 0 && entry.index > applied;
    let request = is_later.then(|| Request::decode(entry.data).ok())??;
    let keys = (request.put.map(KeyRequest::RequestPut))
        .or(request.delete_range.map(KeyRequest::RequestDeleteRange))
        .or(request.txn.map(KeyRequest::RequestTxn));
    keys.map(Write::Keys)
        .or(request.lease_grant.map(|lease| Write::Grant(lease.id)))
        .or(request.lease_revoke.map(|lease| Write::Revoke(lease.id)))
        .or(request.auth.map(|_| Write::Auth))
}
