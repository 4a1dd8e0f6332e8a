//! A store of format 3 is migrated, whatever happens to its disk.

use fastrand::Rng;
use kvwatch_etcd::Store as _;

use super::{MemoryDisk, open, put};
use crate::store::Store;
use crate::store::recovery::memtables::MEMTABLES;
use crate::store::tables::{FORMAT, STATE, VERSIONS, number};

/// Returns a store whose versions are all in memtables, and its hash.
async fn with_memtables() -> (MemoryDisk, u32) {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    for nth in 0..50 {
        assert!(
            store
                .write(put(&(nth % 20).to_string(), "value"))
                .await
                .is_ok()
        );
    }
    let hash = store.hash_all().await.unwrap();
    let transaction = store.database().begin_write().unwrap();
    let mut versions = transaction.open_table(VERSIONS).unwrap();
    while let Some((name, value)) = versions.pop_first().unwrap() {
        let (key, revision) = name.value();
        let mut memtable = transaction
            .open_table(MEMTABLES[usize::from(revision < 30)])
            .unwrap();
        memtable
            .insert((revision, 0), (key, value.value()))
            .unwrap();
    }
    drop(versions);
    transaction
        .open_table(STATE)
        .unwrap()
        .insert(FORMAT, 3)
        .unwrap();
    transaction.commit().unwrap();
    drop(store);
    (disk.after_kill(), hash)
}

async fn assert_migrated(store: &Store, hash: u32) {
    assert_eq!(store.hash_all().await.unwrap(), hash);
    let state = store.database().begin_read().unwrap();
    assert!(
        MEMTABLES
            .iter()
            .all(|table| state.open_table(*table).is_err())
    );
    assert_eq!(
        number(&state.open_table(STATE).unwrap(), FORMAT).unwrap(),
        2
    );
}

#[tokio::test]
async fn survives_a_power_failure_at_each_access() {
    let (disk, hash) = with_memtables().await;
    drop(open(&disk).unwrap());
    let rng = &mut Rng::with_seed(1);
    for accesses in 0..=disk.accesses() {
        assert_migrated(
            &open(&disk.after_power_failure(accesses, rng)).unwrap(),
            hash,
        )
        .await;
    }
}

#[tokio::test]
async fn stays_in_memory_on_a_full_disk() {
    let (disk, hash) = with_memtables().await;
    disk.leave(0);
    let store = open(&disk).unwrap();
    assert_migrated(&store, hash).await;
    disk.leave(64 << 20);
    store.stop().unwrap();
    assert_migrated(&open(&disk.after_kill()).unwrap(), hash).await;
}
