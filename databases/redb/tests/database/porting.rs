//! Code that was written for plain redb.

use std::num::NonZeroU64;

use kvwatch::{PrevValue, Selector, WatchOptions};
use kvwatch_redb::{CommitError, Entry, Options, StoreError, WatchedDatabase, watched_key};
use redb::{MultimapTableDefinition, MultimapTableHandle, ReadableTable, TableDefinition};

use crate::{NUMBERS, TEXTS, in_memory, open, put, receive};

const HASHES: TableDefinition<[u8; 4], u64> = TableDefinition::new("hashes");
const IDS: TableDefinition<NonZeroU64, u64> = TableDefinition::new("ids");
const TAGS: MultimapTableDefinition<&str, &str> = MultimapTableDefinition::new("tags");
const LABELS: MultimapTableDefinition<&str, &str> = MultimapTableDefinition::new("labels");

fn sum(table: &impl ReadableTable<i64, u64>) -> Result<u64, redb::Error> {
    table.iter()?.map(|row| Ok(row?.1.value())).sum()
}

#[test]
fn works_with_the_types_of_redb() -> Result<(), redb::Error> {
    let (database, hub) = WatchedDatabase::open(in_memory(), Options::new())?;
    database.declare_table(IDS)?;
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let write = database.begin_write()?;
    write.open_watched_table(TEXTS)?.insert("undone", "")?;
    write.abort()?;

    let write = database.try_begin_write()?;
    let busy = database.try_begin_write().map_err(redb::Error::from);
    assert!(matches!(busy, Err(redb::Error::WouldBlock)));
    let savepoint = write.persistent_savepoint()?;
    write.open_watched_table(HASHES)?.insert(*b"abcd", 1)?;
    write.open_watched_table(IDS)?.insert(NonZeroU64::MIN, 1)?;
    write.open_multimap_table(TAGS)?.insert("a", "new")?;
    write.rename_multimap_table(TAGS, LABELS)?;
    assert!(
        write
            .list_multimap_tables()?
            .any(|it| it.name() == "labels")
    );
    assert!(write.delete_multimap_table(LABELS)?);
    assert!(write.stats()?.page_size() > 0);
    assert!(write.list_persistent_savepoints()?.eq([savepoint]));
    assert!(write.delete_persistent_savepoint(savepoint)?);
    assert_eq!(write.commit()?, 1);
    assert_eq!(receive(&mut watcher).key(), "hashes/abcd");
    let id = watched_key(IDS, NonZeroU64::MIN);
    assert_eq!(receive(&mut watcher).key_bytes(), id);
    Ok(())
}

#[test]
fn converted_errors_keep_their_cause() {
    let (database, _hub) = open();
    put(&database, "a", "1");
    let write = database.begin_write().unwrap();
    let watched = redb::Error::from(write.open_table(TEXTS).unwrap_err());
    assert!(watched.to_string().contains("open_watched_table"));
    let redb::Error::Backend(second) = database.begin_write().unwrap_err().into() else {
        panic!()
    };
    assert!(matches!(
        second.downcast_ref(),
        Some(StoreError::AlreadyWriting)
    ));
}

#[test]
fn guards_record_their_changes() -> Result<(), redb::Error> {
    let (database, hub) = WatchedDatabase::open(in_memory(), Options::new().prev_values(true))?;
    let write = database.begin_write()?;
    let mut numbers = write.open_watched_table(NUMBERS)?;
    (1..=8).try_for_each(|key| numbers.insert(key, key as u64).map(drop))?;
    drop(numbers);
    write.commit()?;
    let with_prev = WatchOptions::new().prev_value(true);
    let mut watcher = hub.watch_with(Selector::all(), with_prev).unwrap();

    let write = database.begin_write()?;
    let mut numbers = write.open_watched_table(NUMBERS)?;
    let mut even = numbers.extract_if(.., |key, _| key % 2 == 0)?;
    assert_eq!(even.next().unwrap()?.0.value(), 2);
    assert_eq!(even.next_back().unwrap()?.0.value(), 8);
    even.close()?;
    let mut three = numbers.get_mut(3)?.unwrap();
    three.insert(three.value() + 100)?;
    drop(three);
    assert!(numbers.get_mut(2)?.is_none());
    assert_eq!(sum(&numbers)?, 126);
    drop(numbers);
    write.commit()?;

    let number = |bytes: &[u8]| u64::from_le_bytes(bytes.try_into().unwrap());
    let batch = watcher.recv_batch().unwrap();
    let changes = batch.iter().map(|event| {
        let value = event.value().map(|it| number(it));
        (
            event.key_bytes(),
            value,
            event.prev_value().map(|it| number(it)),
        )
    });
    let expected = [(2, None), (8, None), (3, Some(103))];
    let expected =
        expected.map(|(key, new)| (watched_key(NUMBERS, key), new, PrevValue::Value(key as u64)));
    assert_eq!(Vec::from_iter(changes), expected);
    Ok(())
}

#[test]
fn entries_record_their_changes() -> Result<(), redb::Error> {
    let (database, hub) = WatchedDatabase::open(in_memory(), Options::new().prev_values(true))?;
    let with_prev = WatchOptions::new().prev_value(true);
    let mut watcher = hub.watch_with("texts/a", with_prev).unwrap();
    let write = database.begin_write()?;
    let mut texts = write.open_watched_table(TEXTS)?;
    for _ in 0..2 {
        texts
            .entry("a")?
            .and_modify(|it| it.insert("2"))?
            .or_insert("1")?;
    }
    let Entry::Occupied(mut entry) = texts.entry("a")? else {
        panic!()
    };
    assert_eq!(entry.insert("3")?.value(), "2");
    assert_eq!(entry.remove()?.value(), "3");
    texts.entry("a")?.or_insert_with(|| "4")?.insert("5")?;
    drop(texts);
    write.commit()?;

    let batch = watcher.recv_batch().unwrap();
    let changes = batch
        .iter()
        .map(|it| format!("{:?} {:?}", it.prev_value(), it.value()));
    let expected = [
        r#"Absent Some("1")"#,
        r#"Value("1") Some("2")"#,
        r#"Value("2") Some("3")"#,
        r#"Value("3") None"#,
        r#"Absent Some("4")"#,
        r#"Value("4") Some("5")"#,
    ];
    assert_eq!(Vec::from_iter(changes), expected);
    Ok(())
}

#[test]
fn leaked_iterator_fails_the_commit() {
    let (database, hub) = open();
    put(&database, "a", "1");
    let revision = put(&database, "b", "2");
    let write = database.begin_write().unwrap();
    let mut texts = write.open_watched_table(TEXTS).unwrap();
    let mut rows = texts.extract_if(.., |_, _| true).unwrap();
    rows.next().unwrap().unwrap();
    std::mem::forget(rows);
    drop(texts);
    assert!(matches!(
        write.commit(),
        Err(CommitError::Database(StoreError::Interrupted))
    ));
    assert_eq!(hub.bookmark().revision, revision);
}

#[test]
fn destructor_commits_during_a_panic() {
    struct Lease<'a>(&'a WatchedDatabase);

    impl Drop for Lease<'_> {
        fn drop(&mut self) {
            let write = self.0.begin_write().unwrap();
            let mut texts = write.open_watched_table(TEXTS).unwrap();
            texts.remove("lease").unwrap();
            drop(texts);
            _ = write.commit();
        }
    }

    let (database, _hub) = open();
    put(&database, "lease", "held");
    std::thread::scope(|scope| {
        let holder = scope.spawn(|| {
            let _lease = Lease(&database);
            panic!("the holder fails");
        });
        holder.join().unwrap_err();
    });
    let texts = database.begin_read().unwrap().open_table(TEXTS).unwrap();
    assert!(texts.get("lease").unwrap().is_none());
}
