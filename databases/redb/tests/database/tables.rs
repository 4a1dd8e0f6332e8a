//! Tables that are declared, opened with wrong types, or no longer watched.

use kvwatch::{Change, RecvError, Selector};
use kvwatch_redb::{
    Options, StoreError, TableError, TableEvent, TableWatchError, WatchedDatabase, selector,
};
use redb::{MultimapTableDefinition, TableDefinition};

use crate::{NUMBERS, PLAIN, TEXTS, TIMEOUT, in_memory, open, put, receive};

const LOG: TableDefinition<&[u8], &[u8]> = TableDefinition::new("kvwatch");
const TEXTS_AS_NUMBERS: TableDefinition<&str, u64> = TableDefinition::new("texts");
const TAGS: MultimapTableDefinition<&str, &str> = MultimapTableDefinition::new("tags");

#[test]
fn failed_open_stores_nothing() {
    let (database, hub) = open();
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let write = database.begin_write().unwrap();
    drop((write.open_table(TEXTS), write.open_multimap_table(TAGS)));
    assert!(write.open_watched_table(TEXTS_AS_NUMBERS).is_err());
    let tags = TableDefinition::<&str, &str>::new("tags");
    assert!(write.open_watched_table(tags).is_err());
    let plain = write.open_table(PLAIN).unwrap();
    assert!(write.open_watched_table(PLAIN).is_err());
    drop(plain);
    write.commit().unwrap();

    let write = database.begin_write().unwrap();
    drop((
        write.open_table(TEXTS).unwrap(),
        write.open_table(PLAIN).unwrap(),
    ));
    write.record(Change::put("tags/a", "new")).unwrap();
    drop(write);
    put(&database, "a", "1");
    assert_eq!(receive(&mut watcher).key(), "texts/a");
}

#[test]
fn deleted_table_keeps_its_name() {
    let (database, _hub) = open();
    put(&database, "a", "1");
    let write = database.begin_write().unwrap();
    write.delete_watched_table(TEXTS).unwrap();
    let multimap = write.open_multimap_table(MultimapTableDefinition::<u8, u8>::new("texts"));
    assert!(matches!(multimap, Err(TableError::Watched { .. })));
}

/// The rows are those that the first release left behind.
#[test]
fn repairs_entries_of_failed_opens() {
    const ESCAPED: TableDefinition<&str, &str> = TableDefinition::new("a/%2F");
    let file = in_memory();
    let write = file.begin_write().unwrap();
    drop((
        write.open_table(TEXTS),
        write.open_table(ESCAPED),
        write.open_table(NUMBERS),
    ));
    drop(write.open_multimap_table(TAGS));
    let mut log = write.open_table(LOG).unwrap();
    for (row, entry) in [
        ("table/texts/", "0 &str u64"),
        ("table/a%2F%252F/", "0 u8 u8"),
        ("table/tags/", "0 &str &str"),
        ("table/numbers/", "0 i64 u64"),
        ("table/plain/", "0 &str &str"),
    ] {
        log.insert(row.as_bytes(), entry.as_bytes()).unwrap();
    }
    drop(log);
    write.commit().unwrap();

    let (database, _hub) = WatchedDatabase::open(file, Options::new()).unwrap();
    assert_eq!(put(&database, "a", "1"), 1);
    let write = database.begin_write().unwrap();
    write.open_table(ESCAPED).unwrap();
    write.record(Change::put("tags/a", "new")).unwrap();
    assert!(matches!(
        write.open_table(NUMBERS),
        Err(TableError::Watched { .. })
    ));
    assert!(matches!(
        write.open_table(PLAIN),
        Err(TableError::Watched { .. })
    ));
}

#[test]
fn unwatched_table_takes_other_types() {
    let (database, hub) = open();
    let mut typed = database.watch_table(TEXTS).unwrap();
    assert!(matches!(typed.recv(), Ok(TableEvent::Content(_))));
    let bookmark = typed.bookmark();
    let (mirror, mut driver) = database.mirror(TEXTS).unwrap();
    let driving = std::thread::spawn(move || driver.run());
    let mut keys = hub.watch(selector(TEXTS)).unwrap();
    let mut others = hub.watch(selector(NUMBERS)).unwrap();
    mirror.wait_for(put(&database, "a", "1"), TIMEOUT).unwrap();

    let write = database.begin_write().unwrap();
    assert!(write.unwatch_table(TEXTS).unwrap() && !write.unwatch_table(PLAIN).unwrap());
    assert!(write.delete_table(TEXTS).unwrap());
    write
        .open_watched_table(TEXTS_AS_NUMBERS)
        .unwrap()
        .insert("a", 255)
        .unwrap();
    write
        .open_watched_table(NUMBERS)
        .unwrap()
        .insert(1, 1)
        .unwrap();
    write.commit().unwrap();

    assert_eq!(receive(&mut others).revision(), 2);
    assert_eq!(receive(&mut keys).revision(), 1);
    assert!(matches!(keys.recv(), Err(RecvError::Lagged(_))));
    assert!(matches!(typed.recv(), Ok(TableEvent::Put(..))));
    assert!(matches!(
        typed.recv(),
        Err(TableWatchError::Database(StoreError::NotWatched))
    ));
    assert!(matches!(typed.recv(), Err(TableWatchError::Closed(_))));
    assert!(driving.join().unwrap().is_err());
    let resumed = database.watch_table_after(TEXTS_AS_NUMBERS, bookmark);
    let content = resumed.unwrap().recv().unwrap();
    assert_eq!(Vec::from_iter(content.changes()), [("a", Some(255))]);
}

#[test]
fn typed_watchers_never_decode_missing_values() {
    let (database, hub) = open();
    drop(database.watch_table(NUMBERS).unwrap());
    let bookmark = hub.bookmark();
    let reopen = |database: WatchedDatabase, options| {
        let file = database.into_database().unwrap();
        WatchedDatabase::open(file, options).unwrap().0
    };
    let database = reopen(database, Options::new().values(false));
    let write = database.begin_write().unwrap();
    write
        .open_watched_table(NUMBERS)
        .unwrap()
        .insert(1, 80)
        .unwrap();
    write.commit().unwrap();

    let database = reopen(database, Options::new());
    let event = database
        .watch_table_after(NUMBERS, bookmark)
        .unwrap()
        .recv();
    assert_eq!(Vec::from_iter(event.unwrap().changes()), [(1, Some(80))]);
}

/// The first format stores a value that was not kept as an empty one.
#[test]
fn distrusts_empty_values_of_the_first_format() {
    let file = crate::first_format(1);
    let write = file.begin_write().unwrap();
    let record =
        b"\x01\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x0f\x01\0\0\0\x07texts/a\0\0\0\0";
    let key = b"\xff\0\0\0\0\0\0\0\x02";
    write
        .open_table(LOG)
        .unwrap()
        .insert(&key[..], &record[..])
        .unwrap();
    write.open_table(TEXTS).unwrap().insert("a", "80").unwrap();
    write.commit().unwrap();

    let (database, _hub) = WatchedDatabase::open(file, Options::new()).unwrap();
    for bookmark in ["5eed-0", "5eed-1"] {
        let resumed = database.watch_table_after(TEXTS, bookmark.parse().unwrap());
        let event = resumed.unwrap().recv().unwrap();
        assert_eq!(Vec::from_iter(event.changes()), [("a", Some("80"))]);
    }
}
