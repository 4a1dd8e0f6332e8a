//! The store of `docs/library/revisions.md`, with several writers, lags and restarts.

#[path = "../../examples/demos/own_store/main.rs"]
#[allow(dead_code, reason = "`main` runs in the tests of the examples")]
mod example;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::{io, thread};

use kvwatch::mirror::View;
use kvwatch::{Bookmark, Builder, Bytes, EndReason, RecvError, Selector, TryRecvError};
use kvwatch_tests::{HANG, join_in_time};
use redb::backends::InMemoryBackend;
use redb::{Database, StorageBackend, TableDefinition};

use self::example::Store;
use crate::follow_node;

fn keys() -> Selector {
    Selector::prefix("app/")
}

fn rows(view: &View) -> Vec<(Bytes, Bytes)> {
    let rows = view.iter();
    rows.map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

/// A third of the commits change nothing, and a sixth of the transactions fail halfway.
fn write(store: &Store, seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    for round in 0..30 {
        let [key, other] = [(); 2].map(|()| format!("app/{}", random.u8(..)));
        let value = format!("{seed}-{round}");
        let put = (key.as_str(), Some(value.as_str()));
        match round % 6 {
            0 | 1 => _ = store.write(&[("app/missing", None)]).unwrap(),
            2 => _ = store.write(&[put, ("", None)]).unwrap_err(),
            3 => {
                let writes = [put, (&other, None), ("web/a", Some(""))];
                store.write(&writes).unwrap();
            }
            _ => _ = store.write(&[put, (&other, Some(&value))]).unwrap(),
        }
    }
}

/// Runs `beside` while four threads write.
fn write_beside(store: &Store, seed: u64, beside: impl FnOnce()) {
    thread::scope(|scope| {
        for writer in 0..4 {
            scope.spawn(move || write(store, seed * 4 + writer));
        }
        beside();
    });
}

/// Runs the guide's `follow` until the store closes, and returns the last save. `on_save` runs at each save.
fn follow(
    store: &Store,
    mut saved: Option<(View, Bookmark)>,
    mut on_save: impl FnMut(),
) -> (View, Bookmark) {
    let read = || store.read(&Selector::all());
    let followed = follow_node::run(&store.hub, read, saved.clone(), |rows, bookmark| {
        saved = Some((rows.clone(), bookmark));
        on_save();
        Ok(())
    });
    followed.unwrap();
    saved.unwrap()
}

/// Runs `write` once the copy has started, and then closes the store.
fn follow_beside(
    store: &Store,
    saved: Option<(View, Bookmark)>,
    write: impl FnOnce(),
) -> (View, Bookmark) {
    let mut write = Some(write);
    follow(store, saved, || {
        if let Some(write) = write.take() {
            write();
            store.close().unwrap();
        }
    })
}

/// Starts a copy on a thread. It receives nothing until the sender is dropped.
fn start_copy(store: &Arc<Store>) -> (thread::JoinHandle<View>, mpsc::SyncSender<()>) {
    let store = Arc::clone(store);
    let (hold, held) = mpsc::sync_channel(0);
    let copy = thread::spawn(move || follow(&store, None, || while held.recv().is_ok() {}).0);
    hold.send(()).unwrap();
    (copy, hold)
}

#[test]
fn every_copy_equals_the_store() {
    let directory = tempfile::tempdir().unwrap();
    for start in 0..3 {
        let engine = Builder::new().history_events(8).queue_capacity(4);
        let store = Arc::new(Store::open(&directory.path().join("store"), engine).unwrap());
        let (mirror, mirror_thread) = example::mirror(store.clone(), keys()).unwrap();
        let mut copies = vec![start_copy(&store).0];

        // This copy receives nothing until the history has lost its events.
        let (slow, hold) = start_copy(&store);
        write_beside(&store, start * 2, || copies.push(start_copy(&store).0));
        write_beside(&store, start * 2 + 1, || drop(hold));
        // The last copy follows many empty commits, and precedes a further change.
        copies.extend([slow, start_copy(&store).0]);
        store
            .write(&[("app/late", Some(&start.to_string()))])
            .unwrap();

        let stored = store.read(&keys()).unwrap().into_view();
        let all = store.read(&Selector::all()).unwrap().into_view();
        assert_eq!(store.hub.revision(), stored.revision());
        store.close().unwrap();
        store.write(&[("app/closed", Some(""))]).unwrap_err();
        for copy in copies {
            assert_eq!(rows(&join_in_time(copy)), rows(&all));
        }
        assert!(store.hub.stats().lagged > 0);
        let view = mirror.wait_for(stored.revision(), HANG).unwrap();
        assert_eq!(rows(&view), rows(&stored));
        assert_eq!(store.read(&keys()).unwrap().revision(), stored.revision());
        mirror_thread.join().unwrap();
    }
}

#[test]
fn close_reports_an_unpublished_commit() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(&directory.path().join("store"), Builder::new()).unwrap();
    let (copy, _) = follow_beside(&store, None, || {
        let transaction = store.database.begin_write().unwrap();
        let data = transaction.open_table(TableDefinition::<&[u8], &[u8]>::new("data"));
        data.unwrap().insert(&b"app/a"[..], &b"1"[..]).unwrap();
        let revision = transaction.open_table(TableDefinition::<(), u64>::new("revision"));
        revision.unwrap().insert((), 1).unwrap();
        transaction.commit().unwrap();
    });
    assert_eq!(rows(&copy), [("app/a".into(), "1".into())]);
}

/// A disk that takes every write, but can fail to confirm it.
#[derive(Debug, Default)]
struct Disk {
    memory: InMemoryBackend,
    fails: Arc<AtomicBool>,
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, redb::BackendError> {
        self.memory.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        self.memory.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.memory.set_len(len)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        self.memory.write(offset, data)
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        if self.fails.load(Ordering::Relaxed) {
            return Err(io::Error::other("the disk has failed").into());
        }
        Ok(())
    }
}

/// A store with one commit, and the switch that fails its syncs.
fn failing_store(directory: &tempfile::TempDir) -> (Store, Arc<AtomicBool>) {
    let mut store = Store::open(&directory.path().join("store"), Builder::new()).unwrap();
    let disk = Disk::default();
    let fails = Arc::clone(&disk.fails);
    store.database = Database::builder().create_with_backend(disk).unwrap();
    store.write(&[("app/a", Some("1"))]).unwrap();
    (store, fails)
}

#[test]
fn write_reports_a_commit_in_doubt() {
    let directory = tempfile::tempdir().unwrap();
    let (store, fails) = failing_store(&directory);
    let store = Arc::new(store);
    let mut watcher = store.hub.watch(keys()).unwrap();
    let (_mirror, mirror_thread) = example::mirror(Arc::clone(&store), keys()).unwrap();

    fails.store(true, Ordering::Relaxed);
    store.write(&[("app/a", Some("2"))]).unwrap_err();
    store.close().unwrap();
    let end = TryRecvError::Closed(EndReason::Unpublished);
    assert_eq!(watcher.try_recv(), Err(end));
    join_in_time(mirror_thread);
}

#[test]
fn write_after_a_doubt_is_published() {
    let directory = tempfile::tempdir().unwrap();
    let (mut store, fails) = failing_store(&directory);
    let mut watcher = store.hub.watch(keys()).unwrap();
    fails.store(true, Ordering::Relaxed);
    store.write(&[("app/a", Some("2"))]).unwrap_err();

    // The store recovers without the failed commit.
    store.database = failing_store(&tempfile::tempdir().unwrap()).0.database;
    assert_eq!(store.write(&[("app/a", Some("3"))]).unwrap(), 2);
    assert_eq!(watcher.recv().unwrap().value().unwrap(), "3");
    assert_eq!(store.read(&keys()).unwrap().revision(), 2);
}

#[test]
fn commit_that_the_store_lacks_causes_no_lag() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(&directory.path().join("store"), Builder::new()).unwrap();
    let mut watcher = store.hub.watch(keys()).unwrap();
    // What `write` does after a failed commit. redb itself never answers then.
    let mut publisher = store.publisher.lock().unwrap();
    publisher.draft().at(1).put("app/a", "1");
    store.report_unpublished(&mut publisher).unwrap();
    drop(publisher);
    assert_eq!(store.write(&[("app/a", Some("2"))]).unwrap(), 1);
    store.close().unwrap();
    assert!(watcher.iter().all(|item| item.is_ok()));
}

#[test]
fn copy_is_saved_before_a_commit_in_doubt() {
    let directory = tempfile::tempdir().unwrap();
    let (store, fails) = failing_store(&directory);
    let mut saved = Vec::new();
    let read = || store.read(&keys());
    let followed = follow_node::run(&store.hub, read, None, |_, bookmark| {
        saved.push(bookmark.revision);
        fails.store(true, Ordering::Relaxed);
        store.write(&[("app/a", Some("2"))]).unwrap_err();
        store.close()
    });
    let end = followed.unwrap_err().downcast::<RecvError>().unwrap();
    assert_eq!(*end, RecvError::Closed(EndReason::Unpublished));
    // The copy lacks revision 2, which a reopened store may have.
    assert_eq!(saved, [1]);
}

#[test]
fn saved_copy_survives_restarts_and_restores() {
    let directory = tempfile::tempdir().unwrap();
    let [path, backup] = ["store", "backup"].map(|name| directory.path().join(name));
    let open = || Store::open(&path, Builder::new()).unwrap();
    drop(open());
    std::fs::copy(&path, &backup).unwrap();
    let store = open();
    let write = || _ = store.write(&[("app/a", Some("1"))]).unwrap();
    let (_, bookmark) = follow_beside(&store, None, write);
    drop(store);

    // These empty rows show whether the copy was resumed or read again.
    let saved = Some((View::default(), bookmark));
    assert!(follow_beside(&open(), saved.clone(), || {}).0.is_empty());

    let restored = Store::open(&backup, Builder::new()).unwrap();
    restored.write(&[("app/b", Some("1"))]).unwrap();
    let (copy, _) = follow_beside(&restored, saved, || {});
    assert_eq!(rows(&copy), [("app/b".into(), "1".into())]);
}
