//! Versions wait in memtables, while clients read, compact and kill the store.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use fastrand::Rng;
use futures::future::join_all;
use kvwatch::Revision;
use kvwatch_etcd::wire::etcdserverpb::auth_server::Auth as _;
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{
    AuthRoleAddRequest, DeleteRangeRequest, PutRequest, RequestOp, TxnRequest,
};
use kvwatch_etcd::{Etcd, KeyRange, Operation, ReadTransaction, Store as _};
use redb5::{ReadableTableMetadata, TableHandle};

use super::{MemoryDisk, compact, get, open, open_with, put, put_all};
use crate::progress::Progress;
use crate::store::disk::DATA;
use crate::store::disk::space::needed_space;
use crate::store::scrub::scrub_records;
use crate::store::tables::{FORMAT, STATE, VERSIONS, number};
use crate::store::view::ReadView;
use crate::store::{Store, StoreOptions, format};

const KEYS: usize = 60;

/// Keys to their values and their numbers of versions.
type Keys = BTreeMap<Bytes, (Bytes, i64)>;

/// Keys of both kinds: those that a memtable holds inline, and longer ones.
fn key(nth: usize) -> Bytes {
    format!("{nth:02}{}", "k".repeat(nth % 3 * 20)).into()
}

/// Puts and deletes of distinct keys. The first is a put, so that the transaction gets a revision.
fn transaction(rng: &mut Rng) -> Vec<(Bytes, Option<Bytes>)> {
    let (first, count) = (rng.usize(..KEYS), rng.choice([1, 1, 3, 7]).unwrap());
    let change = |nth: usize| {
        // A large value makes the commit bypass the memtable.
        let length = if rng.u8(..60) == 0 { 9000 } else { 8 };
        let value = vec![rng.u8(..); length];
        let is_put = nth == 0 || rng.u8(..4) > 0;
        (key((first + nth * 7) % KEYS), is_put.then(|| value.into()))
    };
    (0..count).map(change).collect()
}

fn request(changes: &[(Bytes, Option<Bytes>)]) -> tonic::Request<TxnRequest> {
    let step = |(key, value): (Bytes, Option<Bytes>)| RequestOp {
        request: Some(match value {
            Some(value) => Request::RequestPut(PutRequest {
                key,
                value,
                ..PutRequest::default()
            }),
            None => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        }),
    };
    tonic::Request::new(TxnRequest {
        success: changes.iter().cloned().map(step).collect(),
        ..TxnRequest::default()
    })
}

/// Runs some transactions at once, and adds the state after each to `states`.
async fn write(store: &Arc<Store>, states: &mut BTreeMap<Revision, Keys>, rng: &mut Rng) {
    let etcd = Etcd::builder(store.hub(), Arc::clone(store)).build();
    let transactions: Vec<_> = (0..rng.usize(1..5)).map(|_| transaction(rng)).collect();
    let responses = transactions.iter().map(async |changes| {
        let response = etcd.txn(request(changes)).await.unwrap().into_inner();
        (response.header.unwrap().revision.cast_unsigned(), changes)
    });
    for (revision, changes) in BTreeMap::from_iter(join_all(responses).await) {
        let mut keys = states[&(revision - 1)].clone();
        for (key, value) in changes {
            let version = keys.remove(key).map_or(0, |old| old.1) + 1;
            keys.extend(value.clone().map(|value| (key.clone(), (value, version))));
        }
        states.insert(revision, keys);
    }
}

/// Reads a random range at the view's revision and at an earlier one.
fn check(view: &ReadView, states: &BTreeMap<Revision, Keys>, rng: &mut Rng) {
    let earlier = rng.u64(view.compacted().max(1)..=view.revision());
    for revision in [earlier, view.revision()] {
        let start = rng.usize(..KEYS);
        let (start, end) = (key(start), key(rng.usize(start + 1..=KEYS)));
        let expected = states[&revision].range(start.clone()..end.clone());
        let expected: Vec<_> = expected
            .map(|(key, kv)| (key.clone(), kv.clone()))
            .collect();
        let (range, mut found) = (KeyRange::from_wire(start.clone(), end), Vec::new());
        let scanned = view.scan(&range, revision, &mut |kv| {
            found.push((kv.key, (kv.value, kv.version)));
            ControlFlow::Continue(())
        });
        scanned.unwrap();
        assert!(found == expected, "{range:?} at {revision}");
        assert_eq!(view.count(&range, revision).unwrap(), found.len() as u64);
        let one = view.get(&start, revision).unwrap();
        let one = one.map(|kv| (kv.value, kv.version));
        assert!(one.as_ref() == states[&revision].get(&start));
    }
}

/// What must not depend on where the versions are: the hash of a snapshot, the versions and their bytes.
async fn summary(store: &Store) -> (u32, u64, u64) {
    store.state.cleaned().await;
    let scrubbed = scrub_records(&store.database(), &Progress::default()).unwrap();
    assert_eq!(scrubbed.damaged, 0);
    store.state.used.measure(&store.database()).unwrap();
    let (hash, used) = (store.hash_all().await, store.used().await);
    (hash.unwrap(), scrubbed.versions, used.unwrap())
}

#[tokio::test]
async fn reads_agree_with_a_model_across_merges() {
    let mut merges = 0;
    for seed in 0..8 {
        let rng = &mut Rng::with_seed(seed);
        let mut disk = MemoryDisk::default();
        let mut store = Arc::new(open(&disk).unwrap());
        let mut states = BTreeMap::from([(1, Keys::new())]);
        let mut old = ReadView::of(&store.database()).unwrap();
        for _ in 0..200 {
            write(&store, &mut states, rng).await;
            merges += usize::from(store.database().memtables().frozen.is_some());
            let view = ReadView::of(&store.database()).unwrap();
            check(&view, &states, rng);
            check(&old, &states, rng);
            match rng.u8(..40) {
                0..3 => old = view,
                3 => {
                    let revision = rng.u64(view.compacted() + 1..=view.revision());
                    compact(&store, revision.cast_signed()).await;
                }
                4 => {
                    let (killed, before) = (disk.after_kill(), summary(&store).await);
                    store.stop().unwrap();
                    assert!(store.database().memtables().is_empty());
                    assert_eq!(summary(&store).await, before, "seed {seed}");
                    disk = killed;
                    drop((old, view));
                    store = Arc::new(open(&disk).unwrap());
                    assert_eq!(summary(&store).await.0, before.0, "seed {seed}");
                    old = ReadView::of(&store.database()).unwrap();
                }
                _ => {}
            }
        }
    }
    assert!(merges > 0);
}

async fn put_keys(store: &Store, prefix: &str, count: usize) {
    for nth in 0..count {
        let key = format!("{prefix} {nth:04}");
        assert!(store.write(put(&key, "value")).await.is_ok(), "{key}");
    }
}

/// The format of the data file, and whether it has the table of a memtable.
fn format_of(store: &Store) -> (u64, bool) {
    let state = store.database().begin_read().unwrap();
    let mut tables = state.list_tables().unwrap();
    let has_memtable = tables.any(|table| table.name().contains("memtable"));
    let format = number(&state.open_table(STATE).unwrap(), FORMAT).unwrap();
    (format, has_memtable)
}

#[tokio::test]
async fn a_closed_store_has_its_older_format() {
    for older in [format::FIRST, format::SYSTEM_RECORDS] {
        let store = Arc::new(open(&MemoryDisk::default()).unwrap());
        put_keys(&store, "key", 20).await;
        if older == format::SYSTEM_RECORDS {
            let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
            let role = AuthRoleAddRequest { name: "a".into() };
            etcd.role_add(tonic::Request::new(role)).await.unwrap();
        }
        assert_eq!(format_of(&store), (format::MEMTABLES, true));
        store.stop().unwrap();
        assert_eq!(format_of(&store), (older, false));
    }
}

#[tokio::test]
async fn a_defragmented_store_has_no_memtables() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
    put_keys(&store, "key", 70).await;
    assert!(store.database().memtables().frozen.is_some());
    let before = summary(&store).await;
    store.defragment().await.unwrap();
    assert_eq!(format_of(&store), (format::FIRST, false));
    assert_eq!(summary(&store).await, before);
}

#[tokio::test]
async fn compaction_removes_versions_that_were_in_memtables() {
    let store = Arc::new(open(&MemoryDisk::default()).unwrap());
    for _ in 0..7 {
        put_keys(&store, "key", 10).await;
    }
    compact(&store, 71).await;
    let state = store.database().begin_read().unwrap();
    assert_eq!(state.open_table(VERSIONS).unwrap().len().unwrap(), 10);
    assert_eq!(format_of(&store), (format::FIRST, false));
}

fn has(page: &[u8], text: &str) -> bool {
    page.windows(text.len()).any(|at| at == text.as_bytes())
}

/// Zeroes some pages of a closed store, and opens it without verifying them.
fn open_damaged(disk: &MemoryDisk, is_damaged: impl Fn(&[u8]) -> bool) -> Arc<Store> {
    let mut files = disk.content();
    let pages = files.get_mut(DATA).unwrap().chunks_mut(4096);
    for page in pages.filter(|page| is_damaged(page)) {
        page.fill(0);
    }
    let options = StoreOptions {
        verify: false,
        ..StoreOptions::default()
    };
    Arc::new(open_with(&MemoryDisk::of(files), &options).unwrap())
}

#[tokio::test]
async fn writes_continue_when_cleaning_meets_damage() {
    let disk = MemoryDisk::default();
    put_keys(&open(&disk).unwrap(), "key", 800).await;
    // Only the log has keys side by side.
    let store = open_damaged(&disk, |page| has(page, "key 0200key 0201"));
    compact(&store, 800).await;
    assert!(store.errors()[0].contains("damaged"));
    put_keys(&store, "other", 20).await;
}

#[tokio::test]
async fn writes_continue_when_a_merge_meets_damage() {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    put_keys(&store, "key", 400).await;
    drop(store);
    let store = open(&disk).unwrap();
    assert!(store.write(put("key 0200", "new")).await.is_ok());
    // Without free space, the stop merges nothing.
    disk.leave(1024 * 1024);
    drop(store);
    let store = open_damaged(&disk, |page| has(page, "key 0200") && has(page, "value"));
    put_keys(&store, "other", 200).await;
    assert!(store.write(Operation::compact(500, true)).await.is_ok());
    assert!(store.errors()[0].contains("damaged"));
    assert!(get(&store, "other 0000", None).unwrap().is_some());
    store.stop().unwrap();
    assert_eq!(format_of(&store), (format::MEMTABLES, true));
}

#[tokio::test]
async fn stops_cleanly_without_space_to_merge() {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    put_keys(&store, "key", 20).await;
    disk.leave(needed_space(&disk) + 1024 * 1024);
    store.stop().unwrap();
    assert_eq!(format_of(&store), (format::MEMTABLES, true));
}

#[tokio::test]
async fn stopping_keeps_the_journal_of_a_replaced_file() {
    let folder = tempfile::tempdir().unwrap();
    let open = || Store::open(folder.path(), &StoreOptions::default()).unwrap();
    let store = open();
    put_keys(&store, "key", 20).await;
    let (data, copy) = (folder.path().join(DATA), folder.path().join("copy"));
    std::fs::copy(&data, &copy).unwrap();
    std::fs::rename(copy, data).unwrap();
    assert!(store.stop().unwrap_err().contains("replaced"));
    drop(store);
    assert!(get(&open(), "key 0019", None).unwrap().is_some());
}

#[tokio::test]
async fn a_large_operation_bypasses_the_memtable() {
    let store = Arc::new(open(&MemoryDisk::default()).unwrap());
    put_keys(&store, "key", 8).await;
    let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
    etcd.txn(put_all(0..128, false)).await.unwrap();
    assert!(store.database().memtables().is_empty());
}
