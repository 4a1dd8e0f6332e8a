//! Encodings: what was written is read, and the same is written today.

use std::fmt::Debug;

use kvwatch::{Bookmark, Builder, Change, Lineage, PrevValue, WatchOptions};
use kvwatch_etcd::record;
use kvwatch_etcd::wire::mvccpb::KeyValue;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::describe::refusal;
use crate::{FIRST, Release, SECOND, THIRD};

const BOOKMARK: Bookmark = Bookmark {
    epoch: 0x5eed,
    revision: 42,
};

/// `name` without its ending is the value as JSON, and as MessagePack.
fn check<T: DeserializeOwned + Serialize + PartialEq + Debug>(name: &str, value: &T) {
    let json = FIRST.sample(&format!("{name}.json"));
    assert_eq!(&serde_json::from_slice::<T>(&json).unwrap(), value);
    assert_eq!(serde_json::to_vec(value).unwrap(), json);
    let binary = FIRST.sample(&format!("{name}.msgpack"));
    assert_eq!(&rmp_serde::from_slice::<T>(&binary).unwrap(), value);
    assert_eq!(rmp_serde::to_vec(value).unwrap(), binary);
}

#[test]
fn bookmarks() {
    let text = String::from_utf8(FIRST.sample("bookmark.txt")).unwrap();
    assert_eq!(text.parse(), Ok(BOOKMARK));
    assert_eq!(BOOKMARK.to_string(), text);
    check("bookmark", &BOOKMARK);
}

#[test]
fn changes() {
    let value = PrevValue::Value("1".into());
    let changes = vec![
        Change::put("a", "1"),
        Change::delete("a").with_prev_value(value),
        Change::put(&b"\xff"[..], "\0").with_prev_value(PrevValue::Absent),
    ];
    check("changes", &changes);
}

#[test]
fn record_of_etcd() {
    let kv = KeyValue {
        key: "a".into(),
        value: "1".into(),
        create_revision: 2,
        mod_revision: 5,
        version: 3,
        lease: 7,
    };
    let record = FIRST.sample("record");
    assert_eq!(record::encode(&kv), record);
    assert_eq!(record::decode("a".into(), record.into()), Some(kv));
}

#[test]
fn lineage() {
    check_lineage(&SECOND);
    check_lineage(&THIRD);
}

fn check_lineage(release: &Release) {
    let text = |name| String::from_utf8(release.sample(name)).unwrap();
    let stored = text("databases/lineage.txt");
    let lineage: Lineage = stored.parse().unwrap();
    assert_eq!(lineage.to_string(), stored);

    let builder = Builder::new().start_revision(70).continues(lineage);
    let (_publisher, hub) = builder.spawn().unwrap();
    let expected = text("databases/lineage.expected.txt");
    let mut lines = expected.lines();
    assert_eq!(lines.next(), Some("a store that starts at revision 70:"));
    for line in lines {
        let (bookmark, verdict) = line.split_once(' ').unwrap();
        let after = WatchOptions::new().after(bookmark.parse().unwrap());
        let refused = hub.watch_with("a", after).err().map(refusal);
        assert_eq!(
            refused.as_deref().unwrap_or("accepted"),
            verdict,
            "{bookmark}"
        );
    }
}
