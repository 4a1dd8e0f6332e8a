//! What the command gained at 9cf17826. Never change an expectation: a failure is a break for users.

mod postgres;
mod runs;
mod serve;

use serde_json::Value;

use crate::json::{Known, keep_known, parse};

const RELEASE: &str = "9cf17826";

const LINES: Known = &[
    ("reset", "type"),
    ("truncate", "type table"),
    ("state", "type key row"),
    ("put", "type key row"),
    ("delete", "type key"),
    ("ready", "type"),
];

/// Parses the known lines, without their positions and times.
fn lines(output: &str) -> Vec<Value> {
    let known = |line: Value| keep_known(LINES, line["type"].as_str().unwrap(), line.clone());
    output.lines().map(parse).filter_map(known).collect()
}
