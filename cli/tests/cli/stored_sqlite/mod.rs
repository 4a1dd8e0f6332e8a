//! The SQLite files and positions that earlier releases stored.
//!
//! Each archive has a script `check_samples.py`, which these tests follow.

mod migrations;
mod positions;
mod tables;

use serde_json::Value;

use crate::support::directory::Directory;
use crate::support::json::parse;
use crate::support::lines::{Tail, listing};
use crate::support::process::stop;

/// Returns a copy of a sample, and what it must read as.
fn sample(release: &str, name: &str) -> (Directory, Value) {
    let directory = Directory::sample(release, &format!("sqlite/{name}"));
    let expected = parse(&directory.read("../../expected.json"))[name].take();
    (directory, expected)
}

/// Compares the type, the key and the row of each line. Calls `write` before it waits for a key named `new`.
#[track_caller]
fn check_and_stop(mut tail: Tail, expected: &Value, write: impl Fn()) {
    for expected in expected.as_array().unwrap() {
        let expected = parse(expected.as_str().unwrap());
        if expected[1]
            .as_str()
            .is_some_and(|key| key.ends_with("/new"))
        {
            write();
        }
        let line = tail.line();
        assert_eq!(listing(&line), expected);
    }
    assert_eq!(stop(&mut tail.running, "TERM"), Some(0));
}
