//! The disk has no room, because other programs have taken it.

use std::io::{self, ErrorKind};
use std::sync::Arc;

use kvwatch_etcd::wire::etcdserverpb::kv_server::Kv as _;
use kvwatch_etcd::{Etcd, Operation, RequestError, Store as _, StoreError};

use super::{MemoryDisk, get, open, put, put_all};
use crate::store::Store;
use crate::store::disk::{Disk, JOURNAL};
use crate::store::journal::Journal;
use crate::store::writer::state::Condition;

const MIB: usize = 1024 * 1024;

/// More values of a mebibyte than the journal takes before it starts over.
const VALUES: usize = 34;

/// A store with so many values of a mebibyte.
async fn with_values(disk: &MemoryDisk, count: usize) -> Store {
    let store = open(disk).unwrap();
    let value = "v".repeat(MIB);
    for nth in 0..count {
        assert!(store.write(put(&nth.to_string(), &value)).await.is_ok());
    }
    store
}

/// Writes are refused, and everything can be read.
async fn assert_full(store: &Store) {
    let write = store.write(put("refused", "")).await;
    assert!(matches!(write, Err(StoreError::Full)), "{write:?}");
    // This one would write nothing.
    assert!(store.write(Operation::revoke(7)).await.is_err());
    assert!(store.errors()[0].contains("NOSPACE"));
    for nth in 0..VALUES {
        let found = get(store, &nth.to_string(), None).unwrap();
        assert!(found.is_some(), "{nth} is lost");
    }
}

#[tokio::test]
async fn a_store_on_a_full_disk_can_be_read_also_after_a_restart() {
    let disk = MemoryDisk::default();
    let store = with_values(&disk, VALUES).await;
    disk.leave(0);
    assert_full(&store).await;
    let killed = disk.after_kill();
    let with_quota = disk.after_kill();
    with_quota.hide_room();
    // The data file cannot be brought up to date, which the journal makes good.
    assert!(store.stop().unwrap_err().contains("full"));
    drop(store);
    for disk in [disk, killed, with_quota] {
        let store = open(&disk).unwrap();
        assert_full(&store).await;
        let mut conditions = store.conditions();
        let condition = conditions.borrow().clone();
        let Condition::Full(needed) = condition else {
            panic!("{condition:?}");
        };
        disk.leave(needed);
        // Without a write: a client that asks whether the server is ready may send none until it is.
        let working = conditions.wait_for(|condition| *condition == Condition::Working);
        assert!(working.await.is_ok());
        assert!(store.write(put("accepted", "")).await.is_ok());
        store.stop().unwrap();
    }
}

/// Before the commit redb writes out what does not fit into its memory, and the journal grows by the
/// commit. Then redb needs room again.
#[tokio::test]
async fn an_operation_that_the_disk_has_no_room_for_is_refused_and_others_go_on() {
    const COUNT: usize = 100;
    let filled = MemoryDisk::default();
    with_values(&filled, COUNT).await.stop().unwrap();
    // Too little for redb, for the commit after the journal, for the checkpoint, and enough.
    for (room, is_enough) in [(80, false), (250, false), (290, false), (420, true)] {
        let disk = filled.after_kill();
        let store = Arc::new(open(&disk).unwrap());
        disk.leave((room * MIB) as u64);
        let etcd = Etcd::builder(store.hub(), Arc::clone(&store)).build();
        let large = etcd.txn(put_all(0..COUNT, true)).await;
        let refused = large.err().map(|status| status.message().to_owned());
        let expected = (!is_enough).then(|| RequestError::NoSpace.message().to_owned());
        assert_eq!(refused, expected, "{room} MiB");
        for _ in 0..10 {
            let small = etcd.txn(put_all(COUNT..2 * COUNT, false)).await;
            assert!(small.is_ok(), "{room} MiB: {small:?}");
        }
        assert!(get(&store, "0", None).unwrap().is_some());
        assert!(store.errors().is_empty());
    }
}

#[test]
fn a_commit_that_the_journal_has_no_room_for_takes_none() {
    let disk = MemoryDisk::default();
    let file = disk.open(JOURNAL).unwrap();
    let opened = Journal::open(file, 7, 0, |_, _| Ok::<_, io::Error>(()));
    let (mut journal, _) = opened.unwrap();
    journal.restart(0).unwrap();
    disk.leave(3 * MIB as u64);
    let free = disk.free();
    for _ in 0..2 {
        assert!(journal.append(1, &vec![1; 5 * MIB]).is_err());
        assert_eq!(disk.free(), free);
    }
    // A file system may tell it at any access: the growth, the frame, its mark or the sync.
    for access in 0..4 {
        disk.fail_once(disk.accesses() + access, ErrorKind::StorageFull);
        assert!(journal.append(1, &vec![1; 2 * MIB]).is_err());
        assert_eq!(disk.free(), free);
    }
    disk.fail(None);
    assert!(journal.append(1, &vec![1; MIB]).is_ok());
}
