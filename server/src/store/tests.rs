//! Tests of the store on real files.

use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::wire::etcdserverpb::{CompactionRequest, RangeRequest};
use kvwatch_etcd::{Etcd, Store as _};
use redb::ReadableTableMetadata;
use tempfile::TempDir;

use super::*;
use crate::store::faults::{self, put_all};
use crate::store::tables::VERSIONS;
use crate::store::writer::queue::{BYTES, CALL_BYTES};

fn put() -> Operation {
    faults::put("key", "value")
}

/// A store with one put, which counts as quick however long it took here.
async fn quick_store() -> (TempDir, Store) {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
    assert!(store.write(put()).await.is_ok());
    store.queue.writer.lock().as_mut().unwrap().last_was_quick = true;
    (folder, store)
}

#[tokio::test]
async fn a_small_write_is_committed_by_its_caller_when_nothing_else_waits() {
    let (_folder, store) = quick_store().await;
    let mut write = Box::pin(store.write(put()));
    assert!(write.as_mut().now_or_never().is_none());
    assert_eq!(store.hub().revision(), 3);
    // While the writer is locked, another write does not block on it and is not lost.
    let slot = store.queue.writer.lock();
    let mut next = Box::pin(store.write(put()));
    assert!(next.as_mut().now_or_never().is_none());
    assert_eq!(store.hub().revision(), 3);
    drop(slot);
    assert!(write.await.is_ok());
    assert!(next.await.is_ok());
    assert_eq!(store.hub().revision(), 4);
    store.stop().unwrap();
    assert!(matches!(store.write(put()).await, Err(StoreError::Closed)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_shows_no_revision_that_is_not_published() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Store::open(folder.path(), &StoreOptions::default()).unwrap());
    let hub = store.hub();
    let etcd = Etcd::builder(store.hub(), Arc::clone(&store));
    let etcd = etcd.build();
    let writing = tokio::spawn(async move {
        for _ in 0..200 {
            assert!(store.write(put()).await.is_ok());
        }
    });
    while !writing.is_finished() {
        let range = RangeRequest {
            key: "key".into(),
            ..RangeRequest::default()
        };
        let answer = etcd.range(tonic::Request::new(range)).await.unwrap();
        let read = answer.into_inner().header.unwrap().revision;
        assert!(hub.revision() >= read.cast_unsigned());
    }
    writing.await.unwrap();
}

#[tokio::test]
async fn fails_once_its_files_are_deleted() {
    for name in [DATA, disk::JOURNAL] {
        let (folder, store) = quick_store().await;
        std::fs::remove_file(folder.path().join(name)).unwrap();
        assert!(matches!(store.write(put()).await, Err(StoreError::Closed)));
        assert!(store.stop().unwrap_err().contains("was deleted"));
    }
}

#[tokio::test]
async fn stopping_keeps_the_journal_of_a_replaced_file() {
    let (folder, store) = quick_store().await;
    let data = folder.path().join(DATA);
    let copy = folder.path().join("copy");
    std::fs::copy(&data, &copy).unwrap();
    std::fs::rename(copy, data).unwrap();
    assert!(store.stop().unwrap_err().contains("replaced"));
    drop(store);
    let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
    assert!(faults::get(&store, "key", None).unwrap().is_some());
}

#[tokio::test]
async fn writes_are_refused_when_too_many_bytes_wait() {
    let (_folder, store) = quick_store().await;
    // An open transaction blocks the commit thread, and a caller that tried to commit.
    let blocker = store.database().begin_write().unwrap();
    let revoke = || store.write(Operation::revoke(7));
    let most = BYTES / CALL_BYTES;
    let mut waiting = FuturesUnordered::new();
    let refused = (0..=most).find_map(|_| {
        let mut next = Box::pin(revoke());
        let answer = next.as_mut().now_or_never();
        if answer.is_none() {
            waiting.push(next);
        }
        answer
    });
    assert!(matches!(refused, Some(Err(StoreError::Busy))));
    assert!(waiting.len() > most / 2);
    blocker.abort().unwrap();
    while let Some(answer) = waiting.next().await {
        assert!(answer.is_ok());
    }
    assert!(revoke().await.is_ok());
}

#[tokio::test]
async fn a_physical_compaction_is_answered_once_old_versions_are_removed() {
    let folder = tempfile::tempdir().unwrap();
    let store = Arc::new(Store::open(folder.path(), &StoreOptions::default()).unwrap());
    let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
    for _ in 0..40 {
        etcd.txn(put_all(0..128, false)).await.unwrap();
    }
    let compaction = CompactionRequest {
        revision: 41,
        physical: true,
    };
    etcd.compact(tonic::Request::new(compaction)).await.unwrap();
    let transaction = store.database().begin_read().unwrap();
    let versions = transaction.open_table(VERSIONS).unwrap();
    assert_eq!(versions.len().unwrap(), 128);
}
