//! A file holds something else than what was written.

use std::io;
use std::ops::ControlFlow;

use fastrand::Rng;
use kvwatch_etcd::{KeyRange, Operation, ReadTransaction, Store as _, StoreError};

use super::{Content, MemoryDisk, get, open, open_with, put};
use crate::error::catch;
use crate::store::Store;
use crate::store::disk::{DATA, Disk, JOURNAL};
use crate::store::journal::Journal;
use crate::store::open_error::OpenError;
use crate::store::options::StoreOptions;
use crate::store::view::ReadView;

const KEYS: usize = 400;

fn key(nth: usize) -> String {
    format!("key {nth:04}")
}

/// The value of the nth key: its length varies.
fn value(nth: usize) -> String {
    format!("{nth} ").repeat(1 + nth % 40)
}

/// Puts each key without the queue, whose scheduling would change the pages from run to run.
fn put_all(store: &Store, value: fn(usize) -> String) {
    let mut writer = store.queue.writer.lock();
    let writer = writer.as_mut().unwrap();
    for nth in 0..KEYS {
        assert!(writer.commit(&[put(&key(nth), &value(nth))]).is_ok());
    }
}

/// A store with two versions of each key. The second ones are in the journal only, unless it was
/// closed.
fn written(closed: bool) -> Content {
    let disk = MemoryDisk::default();
    put_all(&open(&disk).unwrap(), |_| "old".to_owned());
    let store = open(&disk).unwrap();
    put_all(&store, value);
    if closed {
        drop(store);
    }
    disk.content()
}

/// Changes a file at a random place, and says how.
fn damage(files: &mut Content, rng: &mut Rng) -> String {
    let name = if rng.bool() { DATA } else { JOURNAL };
    let file = files.get_mut(name).unwrap();
    // Behind that a file has only zeros.
    let used = file.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
    let at = rng.usize(0..used);
    match rng.u8(0..8) {
        0 => {
            file.truncate(at);
            format!("{name} cut at {at}")
        }
        1 => {
            files.remove(name);
            format!("{name} removed")
        }
        2 | 3 => {
            let page = at / 4096 * 4096;
            let end = file.len().min(page + 4096);
            file[page..end].fill(0);
            format!("{name}: page at {page} zeroed")
        }
        _ => {
            file[at] ^= 1 << rng.u8(0..8);
            format!("{name}: bit flipped at {at}")
        }
    }
}

/// Every key has its value, or its damage is told.
#[derive(Clone, Copy)]
struct Expected {
    /// The last commit may be missing.
    without_last: bool,
    /// Pages were not verified, so that versions of keys may be hidden.
    with_hidden: bool,
}

impl Expected {
    fn check(self, store: &Store) -> Result<(), String> {
        for nth in 0..KEYS {
            match get(store, &key(nth), None) {
                Ok(Some(kv)) if kv.value == value(nth).as_bytes() => {}
                Ok(Some(kv)) if self.without_last && nth == KEYS - 1 && kv.value == "old" => {}
                Ok(Some(kv)) if self.with_hidden && kv.value == "old" => {}
                Ok(None) if self.with_hidden => {}
                Err(StoreError::Damaged(_)) => {}
                wrong => return Err(format!("{}: {wrong:?}", key(nth))),
            }
        }
        let mut count = 0;
        let scanned = catch(|| {
            let snapshot = ReadView::of(&store.database())?;
            let keys = KeyRange::from_wire("key", "kez");
            snapshot.scan(&keys, snapshot.revision(), &mut |_| {
                count += 1;
                ControlFlow::Continue(())
            })
        });
        match scanned {
            Ok(()) if count != KEYS && !self.with_hidden => {
                Err(format!("a range has {count} keys"))
            }
            Ok(()) | Err(StoreError::Damaged(_)) => Ok(()),
            Err(other) => Err(format!("a range: {other:?}")),
        }
    }
}

/// Opens damaged stores, closed ones and killed ones in turns, and returns how many could be opened.
/// `IMAGES=n` opens any number.
fn open_damaged(verify: bool, seed: u64) -> (usize, usize) {
    let images = std::env::var("IMAGES").map_or(100, |images| images.parse().expect("a number"));
    let states = [written(false), written(true)];
    let options = StoreOptions {
        verify,
        ..StoreOptions::default()
    };
    let mut rng = Rng::with_seed(seed);
    let mut opened = 0;
    for image in 0..images {
        let mut files = states[image % 2].clone();
        let damage = damage(&mut files, &mut rng);
        let expected = Expected {
            without_last: image % 2 == 0 && damage.starts_with(JOURNAL),
            with_hidden: !verify,
        };
        match open_with(&MemoryDisk::of(files), &options) {
            Ok(store) => {
                let checked = expected.check(&store);
                checked.unwrap_or_else(|wrong| panic!("{image}, {damage}: {wrong}"));
                opened += 1;
            }
            Err(error) => {
                let message = error.to_string();
                assert!(message.contains("memory/kvwatch."), "{damage}: {message}");
                if let OpenError::WritesMissing { .. } = error {
                    assert!(message.contains("--accept-loss"));
                }
            }
        }
    }
    println!("{opened} of {images} damaged stores were opened");
    (opened, images)
}

#[test]
fn a_damaged_store_is_refused_or_has_every_key() {
    let (opened, images) = open_damaged(true, 9);
    assert!(opened > 0 && opened < images);
}

#[test]
fn a_damaged_record_is_told_and_never_gives_a_wrong_value() {
    let (opened, images) = open_damaged(false, 10);
    assert!(opened > 0 && opened < images);
}

/// The data file is an old backup, and the journal is not: its marks tell how many commits are lost.
#[tokio::test]
async fn no_revision_is_used_again_after_an_accepted_loss() {
    const LOST: u64 = 90_000_000;
    let disk = MemoryDisk::default();
    let store = open(&disk).unwrap();
    assert!(store.write(put("key", "old")).await.is_ok());
    let id = store.cluster_id();
    drop(store);
    let file = disk.open(JOURNAL).unwrap();
    let journal = Journal::open(file, id, 1, |_, _| Ok::<_, io::Error>(()));
    journal.unwrap().0.restart(LOST).unwrap();
    assert!(matches!(open(&disk), Err(OpenError::WritesMissing { .. })));
    let options = StoreOptions {
        accept_loss: true,
        ..StoreOptions::default()
    };
    let store = open_with(&disk, &options).unwrap();
    // A commit has up to 1,024 operations and as many revokes, with a revision each.
    assert!(store.hub().revision() > 2048 * LOST);
}

/// Changes each page of a closed store, and opens it without verifying them.
fn open_changed(change: impl FnMut(&mut [u8])) -> Store {
    let mut files = written(true);
    files
        .get_mut(DATA)
        .unwrap()
        .chunks_mut(4096)
        .skip(1)
        .for_each(change);
    let options = StoreOptions {
        verify: false,
        ..StoreOptions::default()
    };
    open_with(&MemoryDisk::of(files), &options).unwrap()
}

fn has(page: &[u8], text: &str) -> bool {
    page.windows(text.len()).any(|at| at == text.as_bytes())
}

#[test]
fn a_page_beyond_the_file_is_damage() {
    const BRANCH: u8 = 2;
    let store = open_changed(|page| {
        if page[0] == BRANCH && has(page, "key 0") {
            // A header of 8 bytes and a checksum for each child come before the number of the first child.
            let children = usize::from(u16::from_le_bytes([page[2], page[3]])) + 1;
            page[8 + 16 * children + 2] ^= 1;
        }
    });
    let first = get(&store, &key(0), None);
    assert!(matches!(first, Err(StoreError::Damaged(_))), "{first:?}");
    assert!(get(&store, &key(KEYS - 1), None).unwrap().is_some());
}

#[tokio::test]
async fn writes_continue_when_cleaning_meets_damage() {
    let store = open_changed(|page| {
        // Only the log has keys side by side.
        if has(page, "key 0100key 0101") {
            page.fill(0);
        }
    });
    let compacted = store.write(Operation::compact(800, true)).await;
    assert!(matches!(compacted, Err(StoreError::Damaged(_))));
    assert!(store.errors()[0].contains("damaged"));
    assert!(store.write(put("other", "value")).await.is_ok());
}
