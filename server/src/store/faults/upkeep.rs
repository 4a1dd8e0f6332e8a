//! The bytes and the space that compactions, snapshots and shutdowns take beside writes.

use std::thread;
use std::time::Duration;

use kvwatch_etcd::{Operation, Store as _, StoreError};
use redb::ReadableTableMetadata;

use super::{Access, BLOCK, MemoryDisk, get, open, put};
use crate::store::disk::space::{disk_usage, needed_space};
use crate::store::disk::{DATA, Disk};
use crate::store::tables::{LOG, VERSIONS};
use crate::store::{Store, StoreOptions};

const MIB: u64 = 1024 * 1024;

/// A value of which four fill a page, so that few keys make a large file.
const LARGE: usize = 900;

pub(crate) fn puts(keys: impl Iterator<Item = usize>, bytes: usize) -> Vec<Operation> {
    let value = "v".repeat(bytes);
    keys.map(|nth| put(&format!("{nth:06}"), &value)).collect()
}

/// Commits in batches, as under load. The commit thread gets no turn between them, and is not woken.
fn commit(store: &Store, operations: &[Operation]) {
    let mut writer = store.queue.writer.lock();
    for batch in operations.chunks(2000) {
        let answers = writer.as_mut().unwrap().commit(batch).unwrap();
        assert_eq!(answers.len(), batch.len());
    }
}

/// A store with these puts, whose journal is empty.
pub(crate) fn filled(disk: &MemoryDisk, puts: &[Operation]) -> Store {
    commit(&open(disk).unwrap(), puts);
    open(disk).unwrap()
}

fn compaction(store: &Store) -> Operation {
    Operation::compact(store.hub().revision().cast_signed(), true)
}

fn versions(store: &Store) -> u64 {
    let state = store.database().begin_read().unwrap();
    state.open_table(VERSIONS).unwrap().len().unwrap()
}

#[tokio::test]
async fn compaction_waits_for_space_and_says_so() {
    let disk = MemoryDisk::default();
    let store = filled(&disk, &puts((0..3000).chain(0..3000), LARGE));
    disk.leave(needed_space(&disk) + MIB / 8);
    let free = disk.free();
    let refused = store.write(compaction(&store)).await;
    assert!(matches!(refused, Err(StoreError::Full)), "{refused:?}");
    assert_eq!((versions(&store), disk.free()), (6000, free));
    assert!(store.write(put("key", "value")).await.is_ok());

    let space = 28 * MIB;
    disk.leave(space);
    while versions(&store) > 3001 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    store.stop().unwrap();
    assert!(space.saturating_sub(disk.free().unwrap()) <= 8 * MIB);
}

#[test]
fn cleaning_keeps_up_with_writers() {
    const KEYS: usize = 12_000;
    const PUTS: usize = 16_000;
    let store = filled(&MemoryDisk::default(), &puts(0..KEYS, 64));
    let mut load = Vec::new();
    for first in (0..PUTS).step_by(1000) {
        load.push(Operation::compact((1 + KEYS + first) as i64, false));
        load.extend(puts((first..first + 1000).map(|nth| nth * 7919 % KEYS), 64));
    }
    commit(&store, &load);
    let state = store.database().begin_read().unwrap();
    let logged = state.open_table(LOG).unwrap().len().unwrap();
    assert!(logged <= PUTS as u64 / 4, "{logged} rows in the log");
    let versions = versions(&store);
    assert!(versions <= (KEYS + PUTS / 4) as u64, "{versions} versions");
}

#[tokio::test]
async fn defragmenting_does_not_wait_for_cleaning() {
    let folder = tempfile::tempdir().unwrap();
    let store = Store::open(folder.path(), &StoreOptions::default()).unwrap();
    commit(&store, &puts((0..100).cycle().take(6000), LARGE));
    // After this the commit thread sleeps, so nothing cleans.
    assert!(store.write(Operation::revoke(7)).await.is_ok());
    commit(&store, &[compaction(&store)]);
    store.defragment().await.unwrap();
    assert_eq!(versions(&store), 100);
    assert!(disk_usage(&folder.path().join(DATA)) < MIB);
}

/// A store whose journal has changed more pages than redb keeps in memory.
fn after_scattered_puts(disk: &MemoryDisk) -> Store {
    let store = filled(disk, &puts(0..12_000, LARGE));
    commit(&store, &puts((0..12_000).step_by(4), LARGE + 1));
    store
}

#[test]
fn a_stop_writes_at_most_16_mib() {
    let disk = MemoryDisk::default();
    assert_stop_is_small(&disk, after_scattered_puts(&disk));
    let store = open(&disk).unwrap();
    for put in puts((0..12_000).step_by(5), LARGE) {
        commit(&store, &[put]);
    }
    assert_stop_is_small(&disk, store);
}

fn assert_stop_is_small(disk: &MemoryDisk, store: Store) {
    let first = disk.accesses();
    drop(store);
    let bytes = |access: &Access| match access {
        Access::Write(_, _, data) => data.len() as u64,
        _ => 0,
    };
    let written: u64 = disk.0.lock().log[first..].iter().map(bytes).sum();
    assert!(written <= 16 * MIB, "{written} bytes");
}

#[tokio::test]
async fn scattered_puts_replay_on_a_full_disk() {
    let disk = MemoryDisk::default();
    let _killed = after_scattered_puts(&disk);
    let full = disk.after_kill();
    full.leave(0);
    let length = |store: &Store, key| get(store, key, None).unwrap().unwrap().value.len();
    let store = open(&full).unwrap();
    assert_eq!(length(&store, "011996"), LARGE + 1);
    full.leave(200 * MIB);
    assert!(store.write(put("key", "value")).await.is_ok());
    let store = open(&full.after_kill()).unwrap();
    assert_eq!(
        (length(&store, "000000"), length(&store, "key")),
        (LARGE + 1, 5)
    );
}

#[tokio::test]
async fn watches_end_before_the_file_is_closed() {
    let store = open(&MemoryDisk::default()).unwrap();
    assert!(store.write(Operation::revoke(7)).await.is_ok());
    let mut watcher = store.hub().watch("key").unwrap();
    thread::scope(|scope| {
        let _blocks_the_close = store.database().begin_write().unwrap();
        scope.spawn(|| store.stop().unwrap());
        assert!(watcher.recv().is_err());
    });
}

#[tokio::test]
async fn long_read_costs_three_pages_per_put() {
    const PUTS: usize = 500;
    let disk = MemoryDisk::default();
    let store = filled(&disk, &puts(0..20_000, 64));
    assert!(store.write(put("key", "value")).await.is_ok());
    let blocks = || disk.0.lock().blocks.len();
    let before = blocks();
    let _reading = store.database().begin_long_read().unwrap();
    let mut rng = fastrand::Rng::with_seed(1);
    for put in puts((0..PUTS).map(|_| rng.usize(..20_000)), 64) {
        assert!(store.write(put).await.is_ok());
    }
    store.stop().unwrap();
    let grown = blocks().saturating_sub(before);
    // A put splits a full page into two new ones, and redb lists the old one on a third.
    assert!(grown <= 3 * PUTS, "{} bytes", grown * BLOCK);
}
