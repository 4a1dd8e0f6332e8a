//! The store of `docs/library/revisions.md`, with several writers, lags and restarts.

#[path = "../../examples/demos/own_store/main.rs"]
#[allow(dead_code, reason = "`main` runs in the tests of the examples")]
mod example;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{io, thread};

use futures::StreamExt as _;
use futures::channel::oneshot;
use futures::executor::block_on;
use kvwatch::mirror::View;
use kvwatch::{Bookmark, Builder, EndReason, Selector, TryRecvError, Watcher};
use kvwatch_tests::{HANG, join_in_time};
use redb::backends::InMemoryBackend;
use redb::{Database, StorageBackend, TableDefinition};

use self::example::{Cache, Rows, Store};

fn keys() -> Selector {
    Selector::prefix("app/")
}

fn rows(view: &View) -> Rows {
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

async fn follow(store: Arc<Store>, mut cache: Cache, mut watcher: Watcher) -> Rows {
    while let Some(item) = watcher.next().await {
        cache.handle(&store, item).unwrap();
    }
    cache.rows
}

/// Starts a copy for a thread, for tokio and for async-std. The returned function lets them receive.
fn start_copies(
    store: &Arc<Store>,
    tokio: &tokio::runtime::Runtime,
) -> impl FnOnce() -> [oneshot::Receiver<Rows>; 3] + use<> {
    let copies = [(); 3].map(|()| (store.clone(), Cache::start(store, keys()).unwrap()));
    let tokio = tokio.handle().clone();
    move || {
        let [on_thread, on_tokio, on_async_std] = copies;
        let (from_thread, thread_rows) = oneshot::channel();
        thread::spawn(move || {
            let (store, (mut cache, mut watcher)) = on_thread;
            for item in watcher.iter() {
                cache.handle(&store, item).unwrap();
            }
            drop(store);
            from_thread.send(cache.rows)
        });
        let task = |(store, (cache, watcher))| {
            let (done, rows) = oneshot::channel();
            (
                async { done.send(follow(store, cache, watcher).await) },
                rows,
            )
        };
        let (future, tokio_rows) = task(on_tokio);
        tokio.spawn(future);
        let (future, async_std_rows) = task(on_async_std);
        async_std::task::spawn(future);
        [thread_rows, tokio_rows, async_std_rows]
    }
}

#[test]
fn every_copy_equals_the_store() {
    let directory = tempfile::tempdir().unwrap();
    let tokio = tokio::runtime::Runtime::new().unwrap();
    for start in 0..3 {
        let engine = Builder::new().history_events(8).queue_capacity(4);
        let store = Arc::new(Store::open(&directory.path().join("store"), engine).unwrap());
        let (mirror, mirror_thread) = example::mirror(store.clone(), keys()).unwrap();
        let mut copies = Vec::from(start_copies(&store, &tokio)());

        // These copies receive nothing until the history has lost their events.
        let release_slow = start_copies(&store, &tokio);
        write_beside(&store, start * 2, || {
            copies.extend(start_copies(&store, &tokio)());
        });
        write_beside(&store, start * 2 + 1, || copies.extend(release_slow()));
        // These follow many empty commits, and precede further changes.
        copies.extend(start_copies(&store, &tokio)());
        let (mut late, mut watcher) = Cache::start(&store, keys()).unwrap();
        store
            .write(&[("app/late", Some(&start.to_string()))])
            .unwrap();

        let stored = store.read(&keys()).unwrap().into_view();
        // Check before `close`, whose lag would repair wrong copies.
        for item in watcher.try_iter() {
            late.handle(&store, item).unwrap();
        }
        assert!(late.rows == rows(&stored), "the copy has skipped a change");
        assert_eq!(store.hub.revision(), stored.revision());
        store.close().unwrap();
        store.write(&[("app/closed", Some(""))]).unwrap_err();
        for copy in copies {
            assert_eq!(block_on(copy).unwrap(), rows(&stored));
        }
        assert!(store.hub.stats().lagged >= 3);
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
    let (mut cache, mut watcher) = Cache::start(&store, keys()).unwrap();
    let transaction = store.database.begin_write().unwrap();
    let data = transaction.open_table(TableDefinition::<&[u8], &[u8]>::new("data"));
    data.unwrap().insert(&b"app/a"[..], &b"1"[..]).unwrap();
    let revision = transaction.open_table(TableDefinition::<(), u64>::new("revision"));
    revision.unwrap().insert((), 1).unwrap();
    transaction.commit().unwrap();

    store.close().unwrap();
    for item in watcher.iter() {
        cache.handle(&store, item).unwrap();
    }
    assert_eq!(cache.rows, Rows::from([("app/a".into(), "1".into())]));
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

/// Follows until the save after the first item, and then stops as if killed.
fn save_one_item(store: &Store, (mut cache, watcher): (Cache, Watcher)) -> (Rows, Bookmark) {
    let mut saves = Vec::new();
    let save = |rows: &Rows, bookmark| {
        saves.push((rows.clone(), bookmark));
        if saves.len() == 2 {
            return Err("killed".into());
        }
        Ok(())
    };
    cache.follow(store, watcher, save).unwrap_err();
    saves.pop().unwrap()
}

#[test]
fn copy_is_saved_before_a_commit_in_doubt() {
    let directory = tempfile::tempdir().unwrap();
    let (store, fails) = failing_store(&directory);
    let (mut cache, watcher) = Cache::start(&store, keys()).unwrap();
    fails.store(true, Ordering::Relaxed);
    store.write(&[("app/a", Some("2"))]).unwrap_err();
    store.close().unwrap();

    let mut saved = Vec::new();
    let save = |_: &Rows, bookmark: Bookmark| {
        saved.push(bookmark.revision);
        Ok(())
    };
    cache.follow(&store, watcher, save).unwrap_err();
    // The copy lacks revision 2, which a reopened store may have.
    assert_eq!(saved, [1]);
}

#[test]
fn saved_copy_has_whole_transactions() {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::open(&directory.path().join("store"), Builder::new()).unwrap();
    let mut copy = Cache::start(&store, keys()).unwrap();
    for round in 0..20 {
        let [old, new] = [round, round + 1].map(|nth| format!("app/{nth}"));
        let writes = [(&*old, None), (&new, Some("")), ("app/last", Some(&new))];
        store.write(&writes).unwrap();
        let (saved, bookmark) = save_one_item(&store, copy);
        assert_eq!(saved, rows(&store.read(&keys()).unwrap().into_view()));
        copy = Cache::resume(&store, keys(), saved, bookmark).unwrap();
        assert_eq!(copy.1.start_revision(), round + 2);
    }
}

#[test]
fn copy_saved_after_a_lag_never_goes_back() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Builder::new().history_events(1500).queue_capacity(1);
    let mut store = Store::open(&directory.path().join("store"), engine).unwrap();
    let memory = Database::builder().create_with_backend(InMemoryBackend::new());
    store.database = memory.unwrap();
    store.write(&[("app/a", Some("0"))]).unwrap();
    let (mut cache, mut watcher) = Cache::start(&store, keys()).unwrap();
    for value in 1..=200 {
        let value = value.to_string();
        store.write(&[("app/a", Some(&*value)); 10]).unwrap();
    }
    while cache.rows[&b"app/a"[..]] != "200" {
        cache.handle(&store, watcher.recv()).unwrap();
    }
    // The lag has caused a read, and the watcher is still far behind it.
    let (saved, bookmark) = save_one_item(&store, (cache, watcher));

    let (mut cache, mut watcher) = Cache::resume(&store, keys(), saved, bookmark).unwrap();
    for item in watcher.try_iter() {
        cache.handle(&store, item).unwrap();
        assert_eq!(cache.rows[&b"app/a"[..]], "200");
    }
}

#[test]
fn saved_copy_survives_restarts_and_restores() {
    let directory = tempfile::tempdir().unwrap();
    let [path, backup] = ["store", "backup"].map(|name| directory.path().join(name));
    let open = || Store::open(&path, Builder::new()).unwrap();
    drop(open());
    std::fs::copy(&path, &backup).unwrap();
    let store = open();
    let copy = Cache::start(&store, keys()).unwrap();
    store.write(&[("app/a", Some("1"))]).unwrap();
    let (mut saved, bookmark) = save_one_item(&store, copy);
    drop(store);

    // This row shows whether the copy was resumed or read again.
    saved.insert("app/saved".into(), "".into());
    let resume = |store| Cache::resume(store, keys(), saved.clone(), bookmark).unwrap();
    let restarted = open();
    assert_eq!(resume(&restarted).0.rows, saved);

    let restored = Store::open(&backup, Builder::new()).unwrap();
    restored.write(&[("app/b", Some("1"))]).unwrap();
    let expected = Rows::from([("app/b".into(), "1".into())]);
    assert_eq!(resume(&restored).0.rows, expected);
}
