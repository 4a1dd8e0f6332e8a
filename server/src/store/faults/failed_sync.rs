//! A sync fails, and the system forgets that it has yet to write the pages.

use std::io::ErrorKind;

use fastrand::Rng;
use kvwatch_etcd::{Store as _, StoreError};

use super::{MemoryDisk, get, open, put};

/// More than the journal holds, so that the next commit needs a checkpoint.
const LARGE: usize = 33 * 1024 * 1024;

/// One of so many stores fills its journal.
const FULL: usize = 50;

/// Starts a store, fills its journal if `fills` is set, writes on, and stops it. Adds each key whose
/// put was answered.
async fn live(disk: &MemoryDisk, life: &str, fills: bool, answered: &mut Vec<String>) {
    let Ok(store) = open(disk) else {
        return;
    };
    for nth in 0..6 {
        let key = format!("{life}/{nth}");
        let value = if fills && nth == 2 {
            "v".repeat(LARGE)
        } else {
            key.clone()
        };
        match store.write(put(&key, &value)).await {
            Ok(_) => answered.push(key),
            Err(StoreError::Full | StoreError::Closed) => {}
            Err(other) => panic!("{other}"),
        }
    }
    drop(store.stop());
}

/// The syncs that a life makes.
async fn syncs(left: &MemoryDisk, fills: bool) -> usize {
    let disk = left.after_kill();
    live(&disk, "probe", fills, &mut Vec::new()).await;
    let state = disk.0.lock();
    state.syncs
}

/// `IMAGES=n` checks any number of them.
#[tokio::test]
async fn answered_writes_survive_failed_syncs() {
    let images = std::env::var("IMAGES").map_or(100, |images| images.parse().expect("a number"));
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    // More pages than the next lives change.
    let first: Vec<String> = (0..200).map(|nth| format!("first/{nth}")).collect();
    for key in &first {
        assert!(store.write(put(key, &key.repeat(40))).await.is_ok());
    }
    let killed = disk.after_kill();
    drop(store);
    let syncs = [syncs(&killed, false).await, syncs(&killed, true).await];
    let mut lost = Vec::new();
    for image in 0..images {
        let mut rng = Rng::with_seed(image as u64);
        // A full journal takes time.
        let fills = image % FULL == 0;
        let disk = killed.after_kill();
        let mut answered = first.clone();
        let first = if fills {
            // The checkpoint is near the end.
            syncs[1] - 1 - image / FULL % 12
        } else {
            image % syncs[0]
        };
        let count = if rng.bool() { 1 } else { usize::MAX / 2 };
        let kind = [ErrorKind::Other, ErrorKind::StorageFull][rng.usize(0..2)];
        disk.fail_syncs(first..first + count, kind);
        live(&disk, "failing", fills, &mut answered).await;
        disk.0.lock().failing_syncs = None;
        for life in 0..rng.usize(0..3) {
            live(&disk, &life.to_string(), false, &mut answered).await;
        }
        let left = disk.after_power_failure(disk.accesses(), &mut rng);
        let described = format!("{image}: {kind:?}, {count} from sync {first} on, {fills}");
        match open(&left) {
            Err(error) => lost.push(format!("{described}: {error}")),
            Ok(store) => {
                let is_lost = |key: &&String| !matches!(get(&store, key, None), Ok(Some(_)));
                if let Some(key) = answered.iter().find(is_lost) {
                    lost.push(format!("{described}: {key}"));
                }
            }
        }
    }
    println!("{} of {images} stores lost an answered write", lost.len());
    assert!(lost.is_empty(), "{lost:#?}");
}

/// The names of the files are synced too.
#[tokio::test]
async fn a_first_start_survives_failed_syncs() {
    let probe = MemoryDisk::default();
    drop(open(&probe).unwrap());
    let syncs = probe.0.lock().syncs;
    for sync in 0..syncs {
        let disk = MemoryDisk::default();
        disk.fail_syncs(sync..sync + 1, ErrorKind::Other);
        drop(open(&disk));
        let store = open(&disk).unwrap();
        assert!(store.write(put("key", "value")).await.is_ok());
        for seed in 0..4 {
            let left = disk.after_power_failure(disk.accesses(), &mut Rng::with_seed(seed));
            let store = open(&left).unwrap_or_else(|error| panic!("{sync}: {error}"));
            assert!(get(&store, "key", None).unwrap().is_some(), "{sync}");
        }
    }
}
