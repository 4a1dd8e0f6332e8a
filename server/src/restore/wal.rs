//! The write-ahead log beside an etcd's `member/snap/db`.
//!
//! etcd answers a write once it is in this log, and adds it to `db` later. After a kill, `db` lacks the last ones.

use std::fs::{self, File};
use std::io::{self, BufReader, Read};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use prost::Message;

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

/// The fields of `etcdserverpb.InternalRaftRequest` that change keys.
#[derive(Message)]
struct Request {
    #[prost(bytes = "bytes", optional, tag = "4")]
    put: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "5")]
    delete_range: Option<Bytes>,
    #[prost(bytes = "bytes", optional, tag = "6")]
    txn: Option<Bytes>,
}

/// Counts the writes of keys after the entry `applied` in the log that belongs to `db`. Returns 0 if there is no
/// log where etcd keeps it by default.
pub(super) fn writes_after(db: &Path, applied: u64) -> io::Result<u64> {
    let db = db.canonicalize()?;
    let member = db.ancestors().nth(2).filter(|_| db.ends_with("snap/db"));
    let Some(Ok(files)) = member.map(|member| fs::read_dir(member.join("wal"))) else {
        return Ok(0);
    };
    let paths = files.map(|file| Ok(file?.path()));
    let paths: Vec<PathBuf> = paths.collect::<io::Result<_>>()?;
    let mut writes = 0;
    for path in paths {
        if path.extension().is_some_and(|it| it == "wal") && path.is_file() {
            let mut file = BufReader::new(File::open(path)?);
            while let Some(record) = next_record(&mut file)? {
                writes += u64::from(index_of_write(record).is_some_and(|index| index > applied));
            }
        }
    }
    Ok(writes)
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

fn index_of_write(record: Record) -> Option<u64> {
    let entry = (record.kind == ENTRY).then(|| Entry::decode(record.data).ok())??;
    let request = (entry.kind == 0).then(|| Request::decode(entry.data).ok())??;
    request.put.or(request.delete_range).or(request.txn)?;
    Some(entry.index)
}
