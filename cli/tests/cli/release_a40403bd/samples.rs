//! The files that the command has stored. These tests do what `sqlite/check_samples.py` in the archive does.

use serde_json::{Value, json};

use super::follow;
use crate::json::parse;
use crate::run::{Directory, stop};
use crate::tail::Tail;

const WRITES: &str = "
    INSERT INTO narrow VALUES('new', 1); UPDATE wide SET w1 = 0.5 WHERE id = 3; DELETE FROM wide WHERE id = 1;
    REPLACE INTO indexed VALUES('red', 'eve', 'badge-2'); UPDATE dropped SET kept = 'later' WHERE id = 1;
    REPLACE INTO chosen VALUES(9, 'ann@example.org', 'guest', 'secret-9')";

/// Returns a copy of a sample, and what it must read as.
fn sample(name: &str) -> (Directory, Value) {
    let directory = Directory::sample("a40403bd", &format!("sqlite/{name}"));
    let expected = parse(&directory.read("../../expected.json"))[name].take();
    (directory, expected)
}

/// Compares the type, the key and the row of each line. Calls `write` before it waits for a key named `new`.
#[track_caller]
fn check_lines(mut tail: Tail, expected: &Value, write: impl Fn()) {
    for expected in expected.as_array().unwrap() {
        let expected = parse(expected.as_str().unwrap());
        if expected[1]
            .as_str()
            .is_some_and(|key| key.ends_with("/new"))
        {
            write();
        }
        let line = tail.line();
        assert_eq!(json!([line["type"], line["key"], line["row"]]), expected);
    }
    assert_eq!(stop(&mut tail.running, "TERM"), Some(0));
}

/// Writes through the stored triggers, resumes, writes beside the follower, reads the state, and removes everything.
fn check_tables(name: &str) {
    let (directory, expected) = sample(name);
    directory.sql(
        "INSERT INTO dropped(id, kept) VALUES(7, 'first'); INSERT INTO narrow VALUES('first', 1)",
    );
    let resumed = follow(&directory, "tail app.db --position position.json");
    check_lines(resumed, &expected["resumed"], || directory.sql(WRITES));
    check_lines(
        follow(&directory, "tail app.db --state"),
        &expected["state"],
        || {},
    );

    let status = directory.run("status app.db");
    for line in expected["status"].as_array().unwrap() {
        assert!(
            status.contains(line.as_str().unwrap()),
            "{line} is missing:\n{status}"
        );
    }
    assert_eq!(
        expected["integrity"],
        directory.query("PRAGMA integrity_check")[0]
    );
    directory.run("remove app.db");
    directory.sql(
        "UPDATE narrow SET value = 1; UPDATE wide SET w0 = 1; UPDATE chosen SET role = 1;
         DELETE FROM indexed; DELETE FROM dropped",
    );
    assert_eq!(expected["left"], json!(directory.traces()));
}

fn check_run(name: &str) {
    let (directory, expected) = sample(name);
    let run = follow(
        &directory,
        "run app.db --table settings --state --position position.json -- cat",
    );
    let write = || directory.sql("INSERT INTO settings(name, value) VALUES('new', 1)");
    check_lines(run, &expected["resumed"], write);
}

#[test]
fn opens_all_tables_after_a_stop() {
    check_tables("stored/stopped");
}

#[test]
fn opens_all_tables_after_a_kill() {
    check_tables("stored/killed");
}

#[test]
fn opens_all_tables_after_an_unseen_migration() {
    check_tables("stored/unrepaired");
}

#[test]
fn run_resumes_after_a_stop() {
    check_run("run/stopped");
}

#[test]
fn run_repeats_lines_after_a_failure() {
    check_run("run/failed");
}

#[test]
fn run_repeats_lines_after_a_kill() {
    check_run("run/killed");
}

#[test]
fn run_replaces_an_interrupted_reset() {
    check_run("run/killed-in-reset");
}

#[test]
fn run_resets_without_triggers() {
    check_run("run/read-only");
}
