//! Reads agree with a model of all versions, while the store is compacted, killed and defragmented.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use fastrand::Rng;
use futures::future::join_all;
use kvwatch::Revision;
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::etcdserverpb::{DeleteRangeRequest, PutRequest, RequestOp, TxnRequest};
use kvwatch_etcd::{Etcd, KeyRange, Operation, ReadTransaction, Store as _};

use super::{MemoryDisk, compact, open};
use crate::progress::Progress;
use crate::store::scrub::scrub_records;
use crate::store::tables::VERSIONS;
use crate::store::view::ReadView;
use crate::store::{Store, StoreOptions};

const KEYS: usize = 60;

/// Keys to their values and their numbers of versions.
type Keys = BTreeMap<Bytes, (Bytes, i64)>;

/// Keys of both kinds: those that cleaning holds inline, and longer ones.
fn key(nth: usize) -> Bytes {
    format!("{nth:02}{}", "k".repeat(nth % 3 * 20)).into()
}

/// Puts and deletes of distinct keys. The first is a put, so that the transaction gets a revision.
fn transaction(rng: &mut Rng) -> Vec<(Bytes, Option<Bytes>)> {
    let (first, count) = (rng.usize(..KEYS), rng.choice([1, 1, 3, 7]).unwrap());
    let change = |nth: usize| {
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
        for _page in 0..3 {
            let start = key(rng.usize(..KEYS));
            let rest = states[&revision].range(start.clone()..).count();
            assert_eq!(
                view.count(&KeyRange::from_wire(start, "\0"), revision)
                    .unwrap(),
                rest as u64
            );
        }
        let one = view.get(&start, revision).unwrap();
        let one = one.map(|kv| (kv.value, kv.version));
        assert!(one.as_ref() == states[&revision].get(&start));
    }
}

/// The hash of a snapshot, the versions and their bytes.
async fn summary(store: &Store) -> (u32, u64, u64) {
    store.state.cleaned().await.unwrap();
    let scrubbed = scrub_records(&store.database(), &Progress::default()).unwrap();
    assert_eq!(scrubbed.damaged, 0);
    store.state.used.measure(&store.database()).unwrap();
    let (hash, used) = (store.hash_all().await, store.used().await);
    (hash.unwrap(), scrubbed.versions, used.unwrap())
}

#[tokio::test]
async fn reads_agree_with_a_model_across_kills() {
    for seed in 0..4 {
        let rng = &mut Rng::with_seed(seed);
        let mut disk = MemoryDisk::default();
        let mut store = Arc::new(open(&disk).unwrap());
        let mut states = BTreeMap::from([(1, Keys::new())]);
        let mut old = ReadView::of(&store.database()).unwrap();
        for _ in 0..200 {
            write(&store, &mut states, rng).await;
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
}

#[tokio::test]
async fn a_copy_drops_exactly_the_compacted_rows() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Store::open(folder.path(), &StoreOptions::default()).unwrap());
    let rng = &mut Rng::with_seed(1);
    let mut states = BTreeMap::from([(1, Keys::new())]);
    for writes in [40, 3, 10, 40, 3, 5] {
        for _ in 0..writes {
            write(&store, &mut states, rng).await;
        }
        let compacted = store.hub().revision() - rng.u64(..3);
        // This does not wake the commit thread, so the rows stay.
        let compaction = [Operation::compact(compacted.cast_signed(), false)];
        store
            .queue
            .writer
            .lock()
            .as_mut()
            .unwrap()
            .commit(&compaction)
            .unwrap();
        let hash = store.hash_all().await.unwrap();
        store.defragment().await.unwrap();
        assert_eq!(summary(&store).await.0, hash);
        let view = ReadView::of(&store.database()).unwrap();
        (0..20).for_each(|_| check(&view, &states, rng));
    }
}

#[tokio::test]
async fn a_past_count_outlives_its_view() {
    let store = Arc::new(open(&MemoryDisk::default()).unwrap());
    let mut states = BTreeMap::from([(1, Keys::new())]);
    write(&store, &mut states, &mut Rng::with_seed(0)).await;
    let database = store.database();
    let keys = KeyRange::from_wire(key(0), "\0");
    let view = ReadView::of(&database).unwrap();
    let then = view.count(&keys, 1).unwrap();
    drop(view);
    let count = |_: &KeyRange| panic!("the keys are counted again");
    let kept = database.past_counts.get(&keys, 1, |_| Ok(1), count);
    assert_eq!(kept.unwrap(), then);
}

/// The rest of a range may have any number of deleted keys. A damaged record there shows who reads it.
#[tokio::test]
async fn a_later_page_reads_no_later_key() {
    let store = Arc::new(open(&MemoryDisk::default()).unwrap());
    let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
    for value in [Some(Bytes::new()), None] {
        let changes = Vec::from_iter((0..30).map(|nth| (key(nth), value.clone())));
        etcd.txn(request(&changes)).await.unwrap();
    }
    let database = store.database();
    let count_from = |nth| {
        let keys = KeyRange::from_wire(key(nth), key(30));
        ReadView::of(&database).unwrap().count(&keys, 2)
    };
    assert_eq!(count_from(0).unwrap(), 30);
    let transaction = database.begin_write().unwrap();
    let mut versions = transaction.open_table(VERSIONS).unwrap();
    versions.insert((&key(29)[..], 3), &b"damaged"[..]).unwrap();
    drop(versions);
    transaction.commit().unwrap();
    assert_eq!(count_from(10).unwrap(), 20);
}

/// A restored file may have other keys at the same revision.
#[tokio::test]
async fn each_file_has_its_own_past_counts() {
    for count in [1, 2] {
        let store = Arc::new(open(&MemoryDisk::default()).unwrap());
        let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
        let puts = Vec::from_iter((0..count).map(|nth| (key(nth), Some(Bytes::new()))));
        for _revision in [2, 3] {
            etcd.txn(request(&puts)).await.unwrap();
        }
        let view = ReadView::of(&store.database()).unwrap();
        let keys = KeyRange::from_wire(key(0), "\0");
        assert_eq!(view.count(&keys, 2).unwrap(), count as u64);
    }
}
