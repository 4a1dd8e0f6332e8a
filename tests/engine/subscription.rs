//! Subscriptions that go on where they were.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::{fs, io};

use kvwatch::subscription::{
    FilePositions, Positions, RedbPositions, SubscribeError, Subscription,
};
use kvwatch::{Bookmark, Builder, Change, Hub, Selector, WatchError, WatchOptions};
use kvwatch_tests::{inline_engine, put};
use redb::backends::InMemoryBackend;
use redb::{Database, ReadableDatabase, ReadableTable, StorageBackend, TableDefinition};

fn check(mut positions: impl Positions + Clone, mut reopened: impl FnMut() -> Box<dyn Load>) {
    let names = ["", "a", "A", "a/b", "../a", "ü %", "a.new", "con"];
    for (revision, name) in (1..).zip(names) {
        assert_eq!(positions.load(name).unwrap(), None, "{name}");
        for epoch in [1, u64::MAX] {
            positions.store(name, Bookmark { epoch, revision }).unwrap();
        }
    }
    drop(positions);
    for (revision, name) in (1..).zip(names) {
        let epoch = u64::MAX;
        let expected = Bookmark { epoch, revision };
        assert_eq!(reopened().load_position(name), Some(expected), "{name}");
    }
}

trait Load {
    fn load_position(&mut self, name: &str) -> Option<Bookmark>;
}

impl<P: Positions> Load for P {
    fn load_position(&mut self, name: &str) -> Option<Bookmark> {
        self.load(name).unwrap()
    }
}

#[test]
fn positions_are_kept_by_any_name() {
    let folder = tempfile::tempdir().unwrap();
    let files = folder.path().join("positions");
    let open = || FilePositions::open(&files).unwrap();
    check(open(), || Box::new(open()));
    assert!(
        fs::read_dir(folder.path()).unwrap().count() == 1,
        "all are in the folder"
    );

    let files = fs::read_dir(&files).unwrap();
    let files = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    for file in files {
        assert_eq!(file, file.to_lowercase(), "some systems ignore the case");
        assert_ne!(file.split('.').next(), Some("con"), "a device of Windows");
    }

    let file = folder.path().join("positions.redb");
    let database = Arc::new(Database::create(&file).unwrap());
    let open = || RedbPositions::new(Arc::clone(&database));
    check(open(), || Box::new(open()));
}

/// A disk whose syncs fail once it is told so.
#[derive(Debug, Default)]
struct Disk {
    file: InMemoryBackend,
    fails: Arc<AtomicBool>,
}

impl StorageBackend for Disk {
    fn len(&self) -> Result<u64, redb::BackendError> {
        self.file.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        self.file.read(offset, out)
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        self.file.set_len(len)
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        if self.fails.load(Relaxed) {
            return Err(io::Error::other("the disk is gone").into());
        }
        self.file.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), redb::BackendError> {
        self.file.write(offset, data)
    }
}

#[test]
fn refuses_positions_after_a_failed_sync() {
    let disk = Disk::default();
    let fails = Arc::clone(&disk.fails);
    let database = Database::builder().create_with_backend(disk).unwrap();
    let mut positions = RedbPositions::new(Arc::new(database));
    let at = |revision| Bookmark { epoch: 1, revision };
    positions.store("mailer", at(1)).unwrap();
    fails.store(true, Relaxed);
    positions.store("mailer", at(2)).unwrap_err();
    // Later syncs succeed, as those of Linux do.
    fails.store(false, Relaxed);
    let mut other = positions.clone();
    let refused = [
        positions.store("mailer", at(3)).unwrap_err(),
        other.load("mailer").unwrap_err(),
    ];
    for error in refused {
        assert!(matches!(error, redb::Error::PreviousIo), "{error}");
        assert!(error.to_string().contains("re-open"), "{error}");
    }
}

#[test]
fn damaged_position_is_an_error_that_names_its_file() {
    let folder = tempfile::tempdir().unwrap();
    let mut positions = FilePositions::open(folder.path()).unwrap();
    fs::write(folder.path().join("position-mailer"), "17").unwrap();
    let error = positions.load("mailer").unwrap_err().to_string();
    assert!(
        error.contains("position-mailer: the text is no bookmark"),
        "{error}"
    );
}

#[test]
fn error_of_a_file_names_it() {
    let folder = tempfile::tempdir().unwrap();
    let inner = folder.path().join("positions");
    let mut positions = FilePositions::open(&inner).unwrap();
    let bookmark = Bookmark {
        epoch: 1,
        revision: 1,
    };
    let check = |error: io::Error| {
        let error = error.to_string();
        assert!(error.starts_with(inner.to_str().unwrap()), "{error}");
    };
    let file = inner.join("position-mailer");
    fs::create_dir(&file).unwrap();
    check(positions.load("mailer").unwrap_err());
    check(positions.store("mailer", bookmark).unwrap_err());
    fs::remove_dir_all(&inner).unwrap();
    check(positions.store("mailer", bookmark).unwrap_err());
    fs::write(&inner, "").unwrap();
    check(FilePositions::open(&inner).unwrap_err());
}

fn open(hub: &Hub, folder: &Path) -> Result<Subscription<FilePositions>, WatchError> {
    let positions = FilePositions::open(folder).unwrap();
    let options = WatchOptions::new();
    match Subscription::open(hub, "worker", Selector::all(), options, positions) {
        Ok(subscription) => Ok(subscription),
        Err(SubscribeError::Watch(error)) => Err(error),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn reliable_what_was_not_acknowledged_comes_again() {
    let folder = tempfile::tempdir().unwrap();
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let receive = |subscription: &mut Subscription<_>| subscription.recv().unwrap().revision();
    publisher.publish(put("before")).unwrap();
    // It crashes before the first event, and before the first acknowledgement.
    drop(open(&hub, folder.path()).unwrap());
    publisher.publish_transaction([put("a"), put("b")]).unwrap();
    publisher.publish(Change::delete("a")).unwrap();
    for _ in 0..2 {
        assert_eq!(receive(&mut open(&hub, folder.path()).unwrap()), 2);
    }
    let mut subscription = open(&hub, folder.path()).unwrap();
    receive(&mut subscription);
    subscription.ack().unwrap();
    assert_eq!(
        subscription.acknowledged().revision,
        1,
        "a part of a transaction does not count"
    );
    receive(&mut subscription);
    subscription.ack().unwrap();
    let mut subscription = open(&hub, folder.path()).unwrap();
    assert_eq!(receive(&mut subscription), 3);
    subscription.ack().unwrap();

    // Its store goes on: then it is told that it has missed something, and what.
    publisher.publish(put("a")).unwrap();
    publisher.publish(put("a")).unwrap();
    publisher.compact(5).unwrap();
    let missed = WatchError::Compacted {
        requested: 4,
        oldest: 5,
    };
    assert_eq!(open(&hub, folder.path()).unwrap_err(), missed);
    let positions = FilePositions::open(folder.path()).unwrap();
    let options = WatchOptions::new().start_revision(5);
    let mut anew =
        Subscription::begin(&hub, "worker", Selector::all(), options, positions).unwrap();
    assert_eq!(receive(&mut anew), 5);
    anew.ack().unwrap();

    let (_publisher, other, _dispatcher) = inline_engine(Builder::new());
    let refused = open(&other, folder.path()).unwrap_err();
    assert!(matches!(refused, WatchError::OtherEpoch { .. }));
}

#[test]
fn reliable_missed_events_are_reported_until_the_store_was_read() {
    let folder = tempfile::tempdir().unwrap();
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    drop(open(&hub, folder.path()).unwrap());
    publisher.publish(put("a")).unwrap();
    publisher.publish(put("a")).unwrap();
    publisher.compact(2).unwrap();
    let begin = || {
        let positions = FilePositions::open(folder.path()).unwrap();
        let options = WatchOptions::new();
        Subscription::begin(&hub, "worker", Selector::all(), options, positions).unwrap()
    };
    // It crashes before it has read the store.
    drop(begin());
    let missed = WatchError::Compacted {
        requested: 1,
        oldest: 2,
    };
    assert_eq!(open(&hub, folder.path()).unwrap_err(), missed);
    begin().ack().unwrap();
    let subscription = open(&hub, folder.path()).unwrap();
    assert_eq!(subscription.acknowledged().revision, 2);
}

/// Restarts a subscription after each event of one transaction. `store` stores a position as a consumer does.
fn keeps_acknowledged_parts<P: Positions>(positions: impl Fn() -> P, store: impl Fn(Bookmark)) {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let open = || {
        let options = WatchOptions::new();
        Subscription::open(&hub, "jobs", Selector::all(), options, positions()).unwrap()
    };
    let start = open().acknowledged();
    let keys = ["a", "b", "c"];
    publisher.publish_transaction(keys.map(put)).unwrap();
    let handle = |key: &str| {
        assert_eq!(open().try_recv().unwrap().key(), key);
        let mut jobs = open();
        assert_eq!(jobs.try_recv().unwrap().key(), key, "it repeats");
        jobs.ack().unwrap();
    };
    handle("a");
    handle("b");
    store(start);
    keys.into_iter().for_each(handle);
    assert!(open().try_recv().is_err());
    assert_eq!(positions().load_partial("jobs").unwrap(), None);
}

#[test]
fn files_keep_the_acknowledged_part_of_a_transaction() {
    let folder = tempfile::tempdir().unwrap();
    let positions = || FilePositions::open(folder.path()).unwrap();
    keeps_acknowledged_parts(positions, |position| {
        positions().store("jobs", position).unwrap();
    });
}

#[test]
fn redb_keeps_the_acknowledged_part_of_a_transaction() {
    let database = Database::builder().create_with_backend(InMemoryBackend::new());
    let database = Arc::new(database.unwrap());
    let positions = || RedbPositions::new(Arc::clone(&database));
    keeps_acknowledged_parts(positions, |position| {
        let transaction = database.begin_write().unwrap();
        RedbPositions::store_in(&transaction, "jobs", position).unwrap();
        transaction.commit().unwrap();
    });
}

const TOTAL: TableDefinition<&str, u64> = TableDefinition::new("total");

/// Adds the orders that are there to the total, in one commit with the position.
fn add_orders(orders: &mut Subscription<RedbPositions>, database: &Database) -> bool {
    let Ok(batch) = orders.get_mut().try_recv_batch() else {
        return false;
    };
    let amounts = batch.iter().map(|order| {
        let amount = order.value().unwrap().to_string();
        amount.parse::<u64>().unwrap()
    });
    let sum: u64 = amounts.sum();
    let position = orders.get_ref().bookmark();
    let transaction = database.begin_write().unwrap();
    {
        let mut total = transaction.open_table(TOTAL).unwrap();
        let before = total
            .get("orders")
            .unwrap()
            .map_or(0, |total| total.value());
        total.insert("orders", before + sum).unwrap();
    }
    RedbPositions::store_in(&transaction, "sums", position).unwrap();
    transaction.commit().unwrap();
    orders.set_acknowledged(position);
    true
}

#[test]
fn unique_transaction_counts_once_though_its_consumer_crashes() {
    let database = Database::builder().create_with_backend(InMemoryBackend::new());
    let database = Arc::new(database.unwrap());
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let open = || {
        let positions = RedbPositions::new(Arc::clone(&database));
        let options = WatchOptions::new();
        Subscription::open(&hub, "sums", Selector::all(), options, positions).unwrap()
    };
    let mut orders = open();
    let transaction = [Change::put("order/1", "30"), Change::put("order/2", "40")];
    publisher.publish_transaction(transaction).unwrap();
    add_orders(&mut orders, &database);
    assert_eq!(orders.acknowledged(), hub.bookmark());

    drop(orders); // It crashes after its first commit.
    let mut orders = open();
    while add_orders(&mut orders, &database) {}
    let totals = database.begin_read().unwrap().open_table(TOTAL).unwrap();
    assert_eq!(totals.get("orders").unwrap().unwrap().value(), 70);
}

/// Positions that may not move once they are pinned.
#[derive(Default)]
struct Pinned(std::marker::PhantomPinned);

impl Positions for Pinned {
    type Error = io::Error;

    fn load(&mut self, _: &str) -> io::Result<Option<Bookmark>> {
        Ok(None)
    }

    fn store(&mut self, _: &str, _: Bookmark) -> io::Result<()> {
        Ok(())
    }
}

#[test]
fn receives_with_positions_of_any_type() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let options = WatchOptions::new();
    let subscription = Subscription::open(&hub, "any", "k", options, Pinned::default());
    publisher.publish(put("k")).unwrap();
    assert_eq!(subscription.unwrap().recv().unwrap().revision(), 1);
}
