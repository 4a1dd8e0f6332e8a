//! Files that processes share. Here the processes are handles of one process.

use std::ops::Bound;
use std::path::Path;
use std::sync::atomic::{AtomicI64, Ordering::SeqCst};
use std::sync::{Arc, Barrier};
use std::time::Duration;

use kvwatch::{Bookmark, WatchError, WatchOptions};
use kvwatch_redb::{CommitError, Options, TableEvent, WatchedDatabase};
use redb::backends::FileBackend;
use redb::{BackendError, Builder, ConcurrencyMode, StorageBackend, TableDefinition};

use crate::{NUMBERS, PLAIN, TEXTS, TIMEOUT, put};

fn builder(mode: ConcurrencyMode) -> Builder {
    let mut builder = Builder::new();
    builder.set_concurrency_mode(mode);
    builder
}

fn shared() -> Options {
    Options::new().shared(Duration::from_millis(1))
}

fn writer_and_follower(directory: &Path) -> (WatchedDatabase, WatchedDatabase) {
    let (builder, path) = (
        builder(ConcurrencyMode::SingleWriter),
        directory.join("app.redb"),
    );
    let (writer, _) = WatchedDatabase::open(builder.create(&path).unwrap(), shared()).unwrap();
    let file = builder.open_read_only(&path).unwrap();
    let (follower, _) = WatchedDatabase::follow(file, shared()).unwrap();
    (writer, follower)
}

#[test]
fn writers_of_a_new_file_share_an_epoch() {
    let directory = tempfile::tempdir().unwrap();
    for round in 0..5 {
        let path = directory.path().join(round.to_string());
        let files = [(); 4].map(|()| builder(ConcurrencyMode::MultiWriter).create(&path).unwrap());
        let together = Barrier::new(files.len());
        let open = |file| {
            together.wait();
            WatchedDatabase::open(file, shared()).unwrap().1.epoch()
        };
        let epochs = std::thread::scope(|scope| {
            let opening = files.map(|file| scope.spawn(|| open(file)));
            opening.map(|it| it.join().unwrap())
        });
        assert_eq!(epochs, [epochs[0]; 4]);
    }
}

#[test]
fn follower_watches_a_table_before_the_writer() {
    let directory = tempfile::tempdir().unwrap();
    let (writer, follower) = writer_and_follower(directory.path());
    let mut texts = follower.watch_table(TEXTS).unwrap();
    assert_eq!(texts.recv().unwrap().changes().count(), 0);
    // It would miss rows that are inserted before the table is watched.
    assert!(follower.mirror(TEXTS).is_err());
    writer.declare_table(TEXTS).unwrap();
    let (mirror, mut driver) = follower.mirror(TEXTS).unwrap();
    let driving = std::thread::spawn(move || driver.run());

    let view = mirror.wait_for(put(&writer, "a", "1"), TIMEOUT).unwrap();
    assert_eq!(view.get("texts/a").unwrap(), "1");
    assert_eq!(
        Vec::from_iter(texts.recv().unwrap().changes()),
        [("a", Some("1"))]
    );
    put(&writer, "b", "2");
    assert!(matches!(texts.recv(), Ok(TableEvent::Put(..))));
    drop(follower);
    driving.join().unwrap().unwrap();
}

#[test]
fn early_follower_relies_on_no_guess() {
    let directory = tempfile::tempdir().unwrap();
    let (writer, follower) = writer_and_follower(directory.path());
    let wrong = TableDefinition::<i64, u8>::new("numbers");
    let mut wrong = follower.watch_table(wrong).unwrap();
    let mut plain = follower.watch_table(PLAIN).unwrap();
    assert!(wrong.recv().is_ok() && plain.recv().is_ok());
    let bookmark = plain.bookmark();

    let write = writer.begin_write().unwrap();
    write
        .open_table(PLAIN)
        .unwrap()
        .insert("without event", "")
        .unwrap();
    write.commit().unwrap();
    assert!(follower.mirror(PLAIN).is_err());
    let write = writer.begin_write().unwrap();
    write
        .open_watched_table(PLAIN)
        .unwrap()
        .insert("a", "")
        .unwrap();
    write
        .open_watched_table(NUMBERS)
        .unwrap()
        .insert(1, 1)
        .unwrap();
    write.commit().unwrap();
    assert!(wrong.recv().is_err());
    assert_eq!(plain.recv().unwrap().changes().count(), 2);
    let mut resumed = follower.watch_table_after(PLAIN, bookmark).unwrap();
    assert_eq!(resumed.recv().unwrap().changes().count(), 2);
}

/// A file that fails after a number of reads.
#[derive(Debug)]
struct Failing(FileBackend, Arc<AtomicI64>);

macro_rules! forward {
    ($($name:ident($($argument:ident: $type:ty),*) -> $result:ty;)*) => { $(
        fn $name(&self, $($argument: $type),*) -> Result<$result, BackendError> {
            self.0.$name($($argument),*)
        }
    )* };
}

impl StorageBackend for Failing {
    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        if self.1.fetch_sub(1, SeqCst) <= 0 {
            return Err(std::io::Error::other("the disk fails").into());
        }
        self.0.read(offset, out)
    }

    forward! {
        len() -> u64;
        set_len(length: u64) -> ();
        sync_data() -> ();
        write(offset: u64, data: &[u8]) -> ();
        close() -> ();
        try_lock_range(start: Bound<u64>, end: Bound<u64>) -> bool;
        try_lock_shared_range(start: Bound<u64>, end: Bound<u64>) -> bool;
        query_lock_range(start: Bound<u64>, end: Bound<u64>) -> bool;
        lock_range(start: Bound<u64>, end: Bound<u64>) -> ();
        lock_shared_range(start: Bound<u64>, end: Bound<u64>) -> ();
        unlock_range(start: Bound<u64>, end: Bound<u64>) -> ();
    }
}

#[test]
fn early_follower_resumes_after_a_failed_read() {
    for reads in 0.. {
        let directory = tempfile::tempdir().unwrap();
        let (writer, healthy) = writer_and_follower(directory.path());
        let file = std::fs::File::open(directory.path().join("app.redb")).unwrap();
        let reads_left = Arc::new(AtomicI64::new(i64::MAX));
        let file = Failing(FileBackend::new(file), Arc::clone(&reads_left));
        let file = builder(ConcurrencyMode::SingleWriter).open_read_only_with_backend(file);
        let no_polls = Options::new().shared(Duration::MAX);
        let (follower, _) = WatchedDatabase::follow(file.unwrap(), no_polls).unwrap();
        let mut early = follower.watch_table(TEXTS).unwrap();
        early.recv().unwrap();

        let write = writer.begin_write().unwrap();
        let mut texts = write.open_table(TEXTS).unwrap();
        texts.insert("without event", "").unwrap();
        drop(texts);
        write.commit().unwrap();
        put(&writer, "a", "");
        follower.publish_committed().unwrap();
        reads_left.store(reads, SeqCst);
        if early.recv().is_ok() {
            return assert!(reads > 0, "no read has failed");
        }
        let mut resumed = healthy.watch_table_after(TEXTS, early.bookmark()).unwrap();
        assert_eq!(resumed.recv().unwrap().changes().count(), 2);
    }
}

fn savepoint(database: &WatchedDatabase) -> u64 {
    let write = database.begin_write().unwrap();
    let savepoint = write.persistent_savepoint().unwrap();
    write.commit().unwrap();
    savepoint
}

fn restore(database: WatchedDatabase, savepoint: u64) -> redb::Database {
    let file = database.into_database().unwrap();
    let mut write = file.begin_write().unwrap();
    let savepoint = write.get_persistent_savepoint(savepoint).unwrap();
    write.restore_savepoint(&savepoint).unwrap();
    write.commit().unwrap();
    file
}

#[test]
fn restore_into_an_earlier_epoch_refuses_undone_bookmarks() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.redb");
    let file = || builder(ConcurrencyMode::MultiWriter).create(&path).unwrap();
    let open = |file, options| WatchedDatabase::open(file, options).unwrap().0;
    let restorer = open(file(), shared());
    let kept = put(&restorer, "a", "1");
    let savepoint = savepoint(&restorer);
    let (requested, epoch) = (put(&restorer, "a", "undone"), restorer.hub().epoch());
    let restorer = open(restore(restorer, savepoint), shared().restored(true));

    let other = open(file(), shared());
    let restored = restore(restorer, savepoint);
    let write = other.begin_write().unwrap();
    let mut texts = write.open_watched_table(TEXTS).unwrap();
    texts.insert("b", "takes its revision").unwrap();
    drop(texts);
    write.commit().unwrap_err();

    let (_restorer, hub) = WatchedDatabase::open(restored, shared().restored(true)).unwrap();
    let after = |revision| WatchOptions::new().after(Bookmark { epoch, revision });
    let refused = hub.watch_with("texts/b", after(requested)).err();
    assert_eq!(refused, Some(WatchError::RolledBack { requested, kept }));
}

#[test]
fn unpublished_commits_name_their_own_revision() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("app.redb");
    let file = || builder(ConcurrencyMode::MultiWriter).create(&path).unwrap();
    let open = |options| WatchedDatabase::open(file(), options).unwrap().0;
    let reset = open(shared());
    let shut_down = open(shared().restored(true));
    shut_down.shutdown(TIMEOUT).unwrap();

    let named = [&reset, &reset, &shut_down, &shut_down].map(|database| {
        let write = database.begin_write().unwrap();
        let mut texts = write.open_watched_table(TEXTS).unwrap();
        texts.insert("a", "1").unwrap();
        drop(texts);
        match write.commit() {
            Err(CommitError::Unpublished { revision, .. }) => revision,
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(named, [1, 2, 3, 4]);
}
