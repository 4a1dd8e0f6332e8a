//! Positions of subscriptions.

use std::collections::BTreeSet;
use std::fs;
use std::sync::Arc;

use kvwatch::Bookmark;
use kvwatch::subscription::{FilePositions, Positions, RedbPositions};
use redb::Database;

use crate::FIRST;

const OLD: Bookmark = Bookmark {
    epoch: 0x5eed,
    revision: 42,
};
const NEW: Bookmark = Bookmark {
    epoch: 0x5eed,
    revision: 43,
};

/// Reads the position of the release, moves it, and reads it after each of two restarts.
fn check<P: Positions>(name: &str, open: impl Fn() -> P) {
    assert_eq!(open().load(name).unwrap(), Some(OLD));
    assert_eq!(open().load(name).unwrap(), Some(OLD));
    let mut positions = open();
    positions.store(name, NEW).unwrap();
    assert_eq!(positions.load(name).unwrap(), Some(NEW));
    drop(positions);
    assert_eq!(open().load(name).unwrap(), Some(NEW));
}

#[test]
fn files() {
    let data = FIRST.data();
    let folder = data.path().join("positions");
    let open = || FilePositions::open(&folder).unwrap();
    check("Mailer/é", open);
    // Each name keeps its file.
    let names = ["a-b_9", "A b", "../con", "%41"];
    for name in names {
        open().store(name, OLD).unwrap();
    }
    let files = fs::read_dir(&folder).unwrap();
    let files = files.map(|file| file.unwrap().file_name().into_string().unwrap());
    let expected = [
        "position-%2541",
        "position-%2e%2e%2fcon",
        "position-%41%20b",
        "position-%4dailer%2f%c3%a9",
        "position-a-b_9",
    ];
    assert_eq!(
        files.collect::<BTreeSet<_>>(),
        expected.map(String::from).into()
    );
    let text = fs::read_to_string(folder.join("position-a-b_9")).unwrap();
    assert_eq!(text, "5eed-42\n");
}

#[test]
fn database() {
    let data = FIRST.data();
    let file = data.path().join("positions.redb");
    check("mailer", || {
        RedbPositions::new(Arc::new(Database::create(&file).unwrap()))
    });
}
