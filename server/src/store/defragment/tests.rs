use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kvwatch::Revision;
use kvwatch_etcd::{KeyRange, ReadTransaction, Store as _, StoreError};
use redb::backends::FileBackend;

use crate::store::Store;
use crate::store::disk::space::{disk_usage, needed_space};
use crate::store::disk::{COPY, DATA, Disk, Folder};
use crate::store::faults::{compact, put};
use crate::store::options::StoreOptions;
use crate::store::scrub::scrub;
use crate::store::view::ReadView;

fn open(folder: &Path) -> Arc<Store> {
    Arc::new(Store::open(folder, &StoreOptions::default()).unwrap())
}

fn state(store: &Store) -> (Revision, Revision, Vec<String>) {
    let snapshot = ReadView::of(&store.database()).unwrap();
    let mut keys = Vec::new();
    let visit = &mut |kv| {
        keys.push(format!("{kv:?}"));
        std::ops::ControlFlow::Continue(())
    };
    let revision = snapshot.revision();
    snapshot.scan(&KeyRange::all(), revision, visit).unwrap();
    let count = snapshot.count(&KeyRange::all(), revision).unwrap();
    assert_eq!(count, keys.len() as u64);
    (revision, snapshot.compacted(), keys)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_go_on_while_the_file_gets_smaller() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    let large = "v".repeat(20_000);
    for _ in 0..1000 {
        assert!(store.write(put("large", &large)).await.is_ok());
    }
    compact(&store, 1001).await;
    let length = || std::fs::metadata(folder.path().join(DATA)).unwrap().len();
    let before = length();
    let is_done = Arc::new(AtomicBool::new(false));
    let writing = tokio::spawn({
        let (store, is_done) = (Arc::clone(&store), Arc::clone(&is_done));
        async move {
            let mut written = 0;
            while !is_done.load(Ordering::Acquire) || written < 100 {
                let key = format!("key{}", written % 500);
                assert!(store.write(put(&key, &written.to_string())).await.is_ok());
                written += 1;
            }
            written
        }
    });
    store.defragment().await.unwrap();
    is_done.store(true, Ordering::Release);
    let written = writing.await.unwrap();
    assert!(length() < before / 2, "{} of {before} bytes", length());
    let state_before = state(&store);
    assert_eq!(state_before.0, 1001 + written);

    // A crash: the journal brings back what the copy lacks.
    let copied = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(folder.path()).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), copied.path().join(file.file_name())).unwrap();
    }
    let recovered = open(copied.path());
    assert!(state(&recovered) == state_before);
    store.stop().unwrap();
    drop(store);
    assert_eq!(scrub(folder.path()).unwrap().damaged, 0);
    assert!(state(&open(folder.path())) == state_before);
}

#[tokio::test]
async fn compacting_a_dense_file_grows_it_little() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    let value = "v".repeat(900);
    for chunk in (0..16).chain(0..16) {
        let put = |nth| store.write(put(&format!("{chunk}/{nth}"), &value));
        let answers = futures::future::join_all((0..1000).map(put)).await;
        assert!(answers.iter().all(Result::is_ok));
    }
    store.defragment().await.unwrap();
    let size = || disk_usage(&folder.path().join(DATA));
    let before = size();
    compact(&store, 32_001).await;
    assert!(size() < before + before / 4, "{} after {before}", size());
}

#[tokio::test]
async fn a_store_that_is_stopped_is_not_defragmented() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    store.stop().unwrap();
    let refused = store.defragment().await;
    assert!(matches!(refused, Err(StoreError::Closed)));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 2);
}

const MIB: u64 = 1024 * 1024;

/// A directory with so many free bytes, of which the copy takes some.
struct Small(PathBuf, u64);

impl Disk for Small {
    type File = FileBackend;

    fn open(&self, name: &str) -> io::Result<FileBackend> {
        Folder::existing(&self.0).open(name)
    }

    fn drop_cache(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_names(&self) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Folder::existing(&self.0).remove(name)
    }

    fn length(&self, name: &str) -> u64 {
        Folder::existing(&self.0).length(name)
    }

    fn free(&self) -> Option<u64> {
        Some(self.1.saturating_sub(disk_usage(&self.0.join(COPY))))
    }
}

#[tokio::test]
async fn needs_space_for_the_live_data_only() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    let large = "v".repeat(1_000_000);
    for _ in 0..40 {
        assert!(store.write(put("large", &large)).await.is_ok());
    }
    compact(&store, 41).await;
    let before = state(&store);
    let for_writes = needed_space(&Folder::existing(folder.path()));
    let with = |spare| store.defragment_on(Small(folder.path().to_owned(), for_writes + spare));
    // The copy is refused at once, and then half way.
    for spare in [0, 7 * MIB] {
        assert!(matches!(with(spare).await, Err(StoreError::Full)));
        assert!(!folder.path().join(COPY).exists());
    }
    with(12 * MIB).await.unwrap();
    assert!(store.size().allocated < 2 * MIB, "{:?}", store.size());
    assert!(state(&store) == before);
}

#[tokio::test]
async fn unverified_stores_are_measured_on_demand() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    for _ in 0..5 {
        assert!(
            store
                .write(put("large", &"v".repeat(1_000_000)))
                .await
                .is_ok()
        );
    }
    compact(&store, 6).await;
    drop(store);
    let options = StoreOptions {
        verify: false,
        ..StoreOptions::default()
    };
    let store = Store::open(folder.path(), &options).unwrap();
    while store.size().used > 2 * MIB {
        tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    }
    assert!(store.size().used >= 1_000_000);
}

/// The copy would replace the link, and so move the store off its volume.
#[tokio::test]
async fn a_linked_data_file_is_not_defragmented() {
    let (folder, volume) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let link = folder.path().join(DATA);
    std::os::unix::fs::symlink(volume.path().join(DATA), &link).unwrap();
    let store = open(folder.path());
    let refused = store.defragment().await.unwrap_err();
    assert!(format!("{refused:?}").contains("symbolic link"));
    assert!(link.is_symlink());
    assert!(store.write(put("key", "value")).await.is_ok());
}

/// After `cp -al`, the other directory would keep the old data file, unlocked, and share the journal.
#[tokio::test]
async fn a_hard_linked_data_file_is_not_defragmented() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    let link = folder.path().join("link");
    std::fs::hard_link(folder.path().join(DATA), &link).unwrap();
    let refused = store.defragment().await.unwrap_err();
    assert!(format!("{refused:?}").contains("hard link"));
    std::fs::remove_file(link).unwrap();
    store.defragment().await.unwrap();
}

#[tokio::test]
async fn a_copy_that_meets_damage_is_given_up() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(folder.path());
    assert!(store.write(put("key", "a damaged value")).await.is_ok());
    drop(store);
    let mut file = std::fs::read(folder.path().join(DATA)).unwrap();
    for page in file.chunks_mut(4096) {
        if page.windows(7).any(|text| text == b"damaged") {
            page.fill(0);
        }
    }
    std::fs::write(folder.path().join(DATA), file).unwrap();
    let options = StoreOptions {
        verify: false,
        ..StoreOptions::default()
    };
    let store = Store::open(folder.path(), &options).unwrap();
    let disk = Folder::existing(folder.path());
    for _ in 0..2 {
        let refused = super::defragment(&disk, folder.path(), &store.queue.writer, None);
        assert!(
            matches!(refused, Err(StoreError::Damaged(_))),
            "{refused:?}"
        );
        assert!(!folder.path().join(COPY).exists());
    }
}
