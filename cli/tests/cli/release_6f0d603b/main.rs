//! What the command gained at 6f0d603b. Never change an expectation: a failure is a break for users.

mod flags;
mod grants;
mod javascript;
mod postgres;
mod runs;
mod samples;

use serde_json::{Value, json};

use crate::json::{Known, keep_known, parse};
use crate::run::Directory;
use crate::support::Running;
use crate::tail::Tail;

const RELEASE: &str = "6f0d603b";
const SECRET: &str = "6f1d0c9a4be27835d1a0f6c3e98b5247a3c5e7019bdf2468ace013579bdf8642";

const LINES: Known = &[
    ("put", "type key row"),
    ("delete", "type key"),
    ("state", "type key row"),
    ("reset", "type"),
    ("ready", "type"),
];

/// Returns a directory with `app.db`, whose table is logged.
fn installed() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "PRAGMA journal_mode = WAL;
         CREATE TABLE users(id INTEGER PRIMARY KEY, name TEXT, hash TEXT); INSERT INTO users VALUES(7, 'Ann', 'x')",
    );
    directory.run("install app.db --table users");
    directory
}

fn follow(directory: &Directory, line: &str) -> Tail {
    Tail {
        running: Running::start(&mut directory.command(line)),
        known: LINES,
    }
}

/// Returns the type, the key and the row of a line, as the samples list them.
fn summary(line: &Value) -> Value {
    json!([line["type"], line["key"], line["row"]])
}

/// Returns the summaries of the known lines of an output.
fn summaries(output: &str) -> Vec<Value> {
    let lines = output.lines().filter(|line| !line.is_empty()).map(parse);
    lines
        .filter_map(|line| keep_known(LINES, line["type"].as_str().unwrap(), line.clone()))
        .map(|line| summary(&line))
        .collect()
}

/// Parses a list of summaries in `expected.json`.
fn listed(list: &Value) -> Vec<Value> {
    let lines = list.as_array().unwrap().iter();
    lines.map(|line| parse(line.as_str().unwrap())).collect()
}

/// Compares the next lines with a list in `expected.json`. Calls `write` after the first `before` lines.
#[track_caller]
fn check_lines(tail: &mut Tail, expected: &Value, before: usize, write: impl Fn()) {
    for (index, expected) in listed(expected).into_iter().enumerate() {
        if index == before {
            write();
        }
        assert_eq!(summary(&tail.line()), expected);
    }
}
