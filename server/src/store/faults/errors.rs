//! The disk refuses a write, once or from then on, while clients write.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::time::Duration;

use futures::future::join_all;
use kvwatch_etcd::{Store as _, StoreError};

use super::{Failing, MemoryDisk, get, open, put};
use crate::store::disk::JOURNAL;

/// Longer than any answer takes on a busy machine.
const HANG: Duration = Duration::from_secs(120);

const CLIENTS: usize = 64;

/// Clients write while accesses fail. Returns whether the store still works afterwards.
async fn write_through(disk: &MemoryDisk, failing: &Failing) -> bool {
    let store = open(disk).unwrap();
    disk.fail(Some(failing.clone()));
    let mut answered = Vec::new();
    for turn in 0..4 {
        let keys: Vec<String> = (0..CLIENTS).map(|nth| format!("{turn}/{nth}")).collect();
        let puts = join_all(keys.iter().map(|key| store.write(put(key, key))));
        let answers = tokio::time::timeout(HANG, puts).await;
        let answers = answers.unwrap_or_else(|_| panic!("{failing:?}: a call has no answer"));
        for (key, answer) in keys.into_iter().zip(answers) {
            match answer {
                Ok(_) => answered.push(key),
                Err(StoreError::Full) => assert_eq!(failing.kind, ErrorKind::StorageFull),
                Err(StoreError::Closed) => assert!(!store.errors().is_empty()),
                Err(other) => panic!("{failing:?}: {other}"),
            }
        }
    }
    disk.fail(None);
    let works = store.write(put("last", "one")).await.is_ok();
    if works {
        answered.push("last".to_owned());
        assert!(store.errors().is_empty());
    } else {
        // The server ends by it, with this reason.
        let reason = tokio::time::timeout(HANG, store.failed()).await.unwrap();
        assert_eq!(store.stop(), Err(reason));
    }
    drop(store);
    let store = open(disk).unwrap_or_else(|error| panic!("{failing:?}: {error}"));
    for key in answered {
        let found = get(&store, &key, None).unwrap();
        assert!(found.is_some(), "{failing:?}: {key} is lost");
    }
    works
}

#[tokio::test]
async fn every_call_is_answered_and_no_answered_write_is_lost_when_accesses_fail() {
    let disk = MemoryDisk::default();
    open(&disk).unwrap().stop().unwrap();
    let opened = disk.content();
    // The accesses that opening makes, before those of the writes.
    let disk = MemoryDisk::of(opened.clone());
    drop(open(&disk).unwrap());
    let mut went_on = [0; 2];
    for kind in [ErrorKind::StorageFull, ErrorKind::Other] {
        for count in [1, 3, usize::MAX / 2] {
            for after in 0..12 {
                let disk = MemoryDisk::of(opened.clone());
                let first = {
                    let probe = MemoryDisk::of(opened.clone());
                    let _store = open(&probe).unwrap();
                    probe.accesses()
                } + after;
                let accesses = first..first + count;
                let works = write_through(&disk, &Failing { accesses, kind }).await;
                went_on[usize::from(kind == ErrorKind::Other)] += usize::from(works);
            }
        }
    }
    assert!(went_on[0] > 0, "a full disk is survived");
}

/// A quota may leave room for small commits, which the system does not tell.
#[tokio::test]
async fn a_commit_that_finds_no_room_does_not_stop_others() {
    let large = || put("key", &"v".repeat(8 * 1024 * 1024));
    let start = MemoryDisk::default();
    open(&start).unwrap().stop().unwrap();
    let probe = start.after_kill();
    let store = open(&probe).unwrap();
    let opened = probe.accesses();
    assert!(store.write(large()).await.is_ok());
    // redb has grown its file by then.
    let mut accesses = opened..probe.accesses();
    let first = accesses.find(|at| probe.accessed_file(*at) == JOURNAL);
    let first = first.unwrap();

    let disk = start.after_kill();
    let store = open(&disk).unwrap();
    disk.fail_once(first, ErrorKind::StorageFull);
    let refused = store.write(large()).await;
    assert!(matches!(refused, Err(StoreError::Full)), "{refused:?}");
    assert!(store.errors().is_empty());
}

#[tokio::test]
async fn an_error_at_the_start_names_the_file() {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    assert!(store.write(put("key", "")).await.is_ok());
    let left = disk.after_kill();
    drop(store);
    let probe = left.after_kill();
    drop(open(&probe).unwrap());
    let mut named = BTreeSet::new();
    for at in 0..probe.accesses() {
        let disk = left.after_kill();
        disk.fail_once(at, ErrorKind::Other);
        // The last accesses are those of the end.
        if let Err(error) = open(&disk) {
            let file = disk.accessed_file(at);
            assert!(error.to_string().contains(&file), "{file}: {error}");
            named.insert(file);
        }
    }
    // Both files and the folder.
    assert_eq!(named.len(), 3);
}
