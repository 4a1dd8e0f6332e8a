//! What the command gained at 162b1c42. Never change an expectation: a failure is a break for users.

mod flags;
mod javascript;
mod postgres;
mod rules;
mod runs;
mod windows;

use serde_json::Value;

use crate::json::parse;
use crate::run::Directory;

const RELEASE: &str = "162b1c42";

/// Returns a copy of a sample with its database, and what it must read as.
fn sample(name: &str) -> (Directory, Value) {
    let directory = Directory::sample(RELEASE, name);
    directory.sql(&directory.read("schema.sql"));
    let expected = parse(&directory.read("expected.json"));
    (directory, expected)
}

/// Returns a directory with `app.db`, which has no triggers.
fn database() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "PRAGMA journal_mode = WAL;
         CREATE TABLE orders(id INTEGER PRIMARY KEY, item TEXT, card TEXT);
         INSERT INTO orders VALUES(1, 'tea', 'hush')",
    );
    directory
}

/// Parses the lines that have one of these types.
fn lines(output: &str, types: &[&str]) -> Vec<Value> {
    let is_wanted = |line: &Value| types.contains(&line["type"].as_str().unwrap());
    output.lines().map(parse).filter(is_wanted).collect()
}

/// Returns the keys of the lines that have one of these types.
fn keys(output: &str, types: &[&str]) -> Vec<String> {
    let key = |line: &Value| line["key"].as_str().unwrap().to_owned();
    lines(output, types).iter().map(key).collect()
}

/// Saves `job.sh`, which exits with 65 if an item starts with "bad", and else prints its input.
fn write_refusing_job(directory: &Directory) {
    let script = r#"
        input=$(cat)
        case $input in *'"item":"bad'*) exit 65;; esac
        test -z "$input" || printf '%s\n' "$input""#;
    directory.write("job.sh", script);
}
