//! What the command gained at a40403bd. Never change an expectation: a failure is a break for users.

mod flags;
mod postgres;
mod runs;
mod samples;
mod users;

use serde_json::Value;

use crate::json::{Known, keep_known, parse};
use crate::run::Directory;
use crate::support::Running;
use crate::tail::Tail;

/// The tests of 6944def cover revisions and `start`.
const LINES: Known = &[
    ("put", "type key row prev"),
    ("delete", "type key prev"),
    ("state", "type key row"),
    ("commit", "type"),
    ("reset", "type"),
    ("ready", "type"),
];

/// Returns a directory with `app.db`, whose tables are logged.
fn installed() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "CREATE TABLE settings(name TEXT PRIMARY KEY, value); INSERT INTO settings VALUES('port', 80);
         CREATE TABLE todos(id INTEGER PRIMARY KEY, user_id INTEGER); INSERT INTO todos VALUES(1, 7), (2, 70), (3, 8)",
    );
    directory.run("install app.db --table settings --table todos");
    directory
}

fn follow(directory: &Directory, line: &str) -> Tail {
    Tail {
        running: Running::start(&mut directory.command(line)),
        known: LINES,
    }
}

/// Returns the known lines of an output.
fn lines(output: &str) -> Vec<Value> {
    let lines = output.lines().filter(|line| !line.is_empty()).map(parse);
    lines
        .filter_map(|line| keep_known(LINES, line["type"].as_str().unwrap(), line.clone()))
        .collect()
}

/// Returns the keys of lines, entries or changes, separated by spaces.
fn keys(items: &[Value]) -> String {
    let keys: Vec<_> = items
        .iter()
        .filter_map(|item| item["key"].as_str())
        .collect();
    keys.join(" ")
}
