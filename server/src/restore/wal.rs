//! The write-ahead log beside an etcd's `member/snap/db`.
//!
//! etcd answers a write once it is in this log, and adds it to `db` later. After a kill, `db` lacks the last ones.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request as Write;
use kvwatch_etcd::wire::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use prost::Message;

use super::contents::Contents;
use super::effect::any_changes;
use crate::error::AnyError;

/// The kind of record that holds an entry of Raft.
const ENTRY: i64 = 2;
/// More bytes than a record has.
const LONGEST: u64 = 64 * 1024 * 1024;
/// The most bytes of distinct writes whose effect is checked. More count as a change.
const CHECKED_BYTES: usize = 1024 * 1024;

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

/// The fields of `etcdserverpb.InternalRaftRequest` that change keys.
#[derive(Message)]
struct Request {
    #[prost(message, optional, tag = "4")]
    put: Option<PutRequest>,
    #[prost(message, optional, tag = "5")]
    delete_range: Option<DeleteRangeRequest>,
    #[prost(message, optional, tag = "6")]
    txn: Option<TxnRequest>,
}

/// Counts the writes of keys that the log of `db` has after its `contents`. Returns 0 if none of them changed
/// anything, or if there is no log where etcd keeps it by default.
pub(super) fn writes_after(db: &Path, contents: &Contents<'_>) -> Result<u64, AnyError> {
    let db = db.canonicalize()?;
    let member = db.ancestors().nth(2).filter(|_| db.ends_with("snap/db"));
    let Some(Ok(files)) = member.map(|member| fs::read_dir(member.join("wal"))) else {
        return Ok(0);
    };
    let paths = files.map(|file| Ok(file?.path()));
    let paths: Vec<PathBuf> = paths.collect::<io::Result<_>>()?;
    let (mut count, mut bytes) = (0, 0);
    let mut distinct = HashMap::new();
    for path in paths {
        if path.extension().is_some_and(|it| it == "wal") && path.is_file() {
            let mut file = BufReader::new(File::open(path)?);
            while let Some(record) = next_record(&mut file)? {
                let Some(write) = write_after(record, contents.applied) else {
                    continue;
                };
                count += 1;
                if bytes <= CHECKED_BYTES {
                    let mut encoded = Vec::new();
                    write.encode(&mut encoded);
                    distinct.entry(encoded).or_insert_with_key(|encoded| {
                        bytes += encoded.len();
                        write
                    });
                }
            }
        }
    }
    let writes: Vec<_> = distinct.into_values().collect();
    let is_behind = bytes > CHECKED_BYTES || count > 0 && any_changes(&writes, contents)?;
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

/// The request in a record, if it comes after the entry `applied` and may change keys.
fn write_after(record: Record, applied: u64) -> Option<Write> {
    let entry = (record.kind == ENTRY).then(|| Entry::decode(record.data).ok())??;
    let is_later = entry.kind == 0 && entry.index > applied;
    let request = is_later.then(|| Request::decode(entry.data).ok())??;
    let put = request.put.map(Write::RequestPut);
    put.or(request.delete_range.map(Write::RequestDeleteRange))
        .or(request.txn.map(Write::RequestTxn))
}
