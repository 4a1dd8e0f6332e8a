//! Range deletes and deletes of missing keys, which the suite of all sources does not make.

use kvwatch::{Change, PrevValue, RecvError, WatchOptions};
use kvwatch_log::Options;
use kvwatch_rocksdb_example::{Command, Store};

#[test]
fn range_delete_concerns_only_its_watchers() {
    let directory = tempfile::tempdir().unwrap();
    let (store, hub) = Store::open(directory.path(), Options::new().prev_values(true)).unwrap();
    let put = |key, value| Command::Change(Change::put(key, value));
    store
        .write(&[put("a", "1"), put("b", "1"), put("c", "1")])
        .unwrap();
    let mut within = hub.watch("b").unwrap();
    let mut outside = hub
        .watch_with("c", WatchOptions::new().prev_value(true))
        .unwrap();

    let delete = Command::DeleteRange(b"b".to_vec()..b"c".to_vec());
    assert_eq!(store.write(&[delete, put("c", "2")]).unwrap(), 2);
    assert!(matches!(within.recv(), Err(RecvError::Lagged(lag)) if lag.last == 2));
    let expected = Change::put("c", "2").with_prev_value(PrevValue::Value("1".into()));
    assert_eq!(outside.recv().unwrap().to_change(), expected);
    assert_eq!(store.0.database().read_all().unwrap().1.len(), 2);
}

#[test]
fn delete_of_a_missing_key_is_no_event() {
    for keeps_prev_values in [true, false] {
        let directory = tempfile::tempdir().unwrap();
        let options = Options::new().replicated(7).prev_values(keeps_prev_values);
        let (store, hub) = Store::open(directory.path(), options).unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let put = || vec![Command::Change(Change::put("k", "v"))];
        let delete = || vec![Command::Change(Change::delete("k"))];
        let chunk = [(1, delete()), (2, put()), (3, delete()), (4, delete())];
        store.apply(&chunk).unwrap();
        assert_eq!(hub.revision(), 4);
        let revisions = watcher.try_iter().map(|event| event.unwrap().revision());
        assert_eq!(Vec::from_iter(revisions), [2, 3]);
    }
}
