//! The power fails while clients write, or while the store starts.

use fastrand::Rng;
use futures::future::join_all;
use kvwatch_etcd::Store as _;

use super::{Content, MemoryDisk, assert_keys_are_counted, get, open, put};
use crate::store::disk::JOURNAL;

/// Writes keys in turns of several at a time, and returns for each answered put the number of
/// accesses at its answer.
async fn write(disk: &MemoryDisk, turns: usize) -> Vec<(usize, String)> {
    let store = open(disk).unwrap();
    let mut answered = Vec::new();
    for turn in 0..turns {
        let keys: Vec<String> = (0..=turn % 5).map(|nth| format!("{turn}/{nth}")).collect();
        let puts = keys.iter().map(|key| store.write(put(key, key)));
        for answer in join_all(puts).await {
            assert!(answer.is_ok());
        }
        answered.extend(keys.into_iter().map(|key| (disk.accesses(), key)));
    }
    answered
}

/// `IMAGES=n` checks any number of them.
#[tokio::test]
async fn answered_writes_survive_a_power_failure() {
    let images = std::env::var("IMAGES").map_or(200, |images| images.parse().expect("a number"));
    let disk = MemoryDisk::default();
    let answered = write(&disk, 60).await;
    let mut rng = Rng::with_seed(5);
    for image in 0..images {
        // Before the first answer there may be no store yet.
        let accesses = rng.usize(answered[0].0..=disk.accesses());
        let left = disk.after_power_failure(accesses, &mut rng);
        let store = open(&left).unwrap_or_else(|error| panic!("{image}, {accesses}: {error}"));
        for (_, key) in answered.iter().filter(|(at, _)| *at <= accesses) {
            let found = get(&store, key, None).unwrap();
            let found = found.unwrap_or_else(|| panic!("{image}, {accesses}: {key} is lost"));
            assert_eq!(found.value, key.as_bytes());
        }
        assert_keys_are_counted(&store);
        // It can be written, and opened again.
        assert!(store.write(put("after", "it")).await.is_ok());
        store.stop().unwrap();
        drop(store);
        let store = open(&left).unwrap();
        assert!(get(&store, "after", None).unwrap().is_some());
    }
}

/// The files of a store with one key: closed, closed without its journal, and not closed.
async fn left_files() -> [Content; 3] {
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    assert!(store.write(put("key", "key")).await.is_ok());
    let in_use = disk.content();
    store.stop().unwrap();
    drop(store);
    let closed = disk.content();
    let mut without_journal = closed.clone();
    without_journal.remove(JOURNAL);
    [closed, without_journal, in_use]
}

#[tokio::test]
async fn a_start_that_is_interrupted_can_be_repeated() {
    let mut rng = Rng::with_seed(6);
    for (nth, left) in [Content::new()]
        .into_iter()
        .chain(left_files().await)
        .enumerate()
    {
        let disk = MemoryDisk::of(left);
        drop(open(&disk).unwrap());
        for accesses in 0..=disk.accesses() {
            for _ in 0..2 {
                let left = disk.after_power_failure(accesses, &mut rng);
                let store =
                    open(&left).unwrap_or_else(|error| panic!("{nth}, {accesses}: {error}"));
                assert_eq!(get(&store, "key", None).unwrap().is_some(), nth > 0);
                assert!(store.write(put("after", "it")).await.is_ok());
                drop(store);
                assert!(get(&open(&left).unwrap(), "after", None).unwrap().is_some());
            }
        }
    }
}
