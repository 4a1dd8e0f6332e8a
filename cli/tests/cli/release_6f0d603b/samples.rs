//! The SQLite files and positions that the command has stored, checked as by `sqlite/check_samples.py` in the archive.

use serde_json::{Value, json};

use super::{RELEASE, check_lines, follow, listed, summaries};
use crate::http::send;
use crate::json::{Known, parse};
use crate::run::{Directory, stop};

const FIRST_WRITES: &str =
    "INSERT INTO dropped(id, kept) VALUES(7, 'first'); INSERT INTO narrow VALUES('first', 1)";
const LATER_WRITES: &str = "
    INSERT INTO narrow VALUES('new', 1); UPDATE wide SET w1 = 0.5 WHERE id = 3; DELETE FROM wide WHERE id = 1;
    REPLACE INTO indexed VALUES('red', 'eve', 'badge-2'); UPDATE dropped SET kept = 'later' WHERE id = 1;
    REPLACE INTO chosen VALUES(9, 'ann@example.org', 'guest', 'secret-9')";

const EVENTS: Known = &[
    ("hello", "revision"),
    ("changes", "revision changes more"),
    ("changes[]", "key"),
    ("progress", "revision"),
    ("lagged", ""),
    ("reset", ""),
];

/// Returns a copy of a sample, and what it must read as.
fn sample(name: &str) -> (Directory, Value) {
    let directory = Directory::sample(RELEASE, &format!("sqlite/{name}"));
    let expected = parse(&directory.read("../../expected.json"))[name].take();
    (directory, expected)
}

/// Writes through the stored triggers, resumes, writes again, reads the state, and removes everything.
fn check_tail(name: &str) {
    let (directory, expected) = sample(name);
    let mut resumed = String::new();
    for writes in [FIRST_WRITES, LATER_WRITES] {
        directory.sql(writes);
        resumed += &directory.run("tail app.db --position position.json --once");
    }
    assert_eq!(summaries(&resumed), listed(&expected["resumed"]));
    let state = directory.run("tail app.db --state --once");
    assert_eq!(summaries(&state), listed(&expected["state"]));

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

/// Returns the keys that a client gets after a bookmark. A lag or a reset ends the list.
fn replay(address: &str, table: &str, bookmark: &str) -> Vec<Value> {
    let request = format!("GET /v1/watch?prefix={table}/&after={bookmark}");
    let mut events = send(address, &request, &[], "").events(EVENTS);
    let (_, _, hello) = events.event("hello");
    let mut keys = Vec::new();
    loop {
        let (name, _, data) = events.event("progress");
        if name == "lagged" || name == "reset" {
            keys.push(name.into());
            return keys;
        }
        let changes = data["changes"].as_array().into_iter().flatten();
        keys.extend(changes.map(|change| change["key"].clone()));
        if data["revision"] == hello["revision"] && data["more"] != true {
            return keys;
        }
    }
}

fn check_serve(name: &str) {
    let (directory, expected) = sample(name);
    let position = parse(&directory.read("position.json"));
    let (_server, address) = directory.serve("serve app.db --table dropped --table indexed");
    for table in ["dropped", "indexed"] {
        let keys = replay(&address, table, position["bookmark"].as_str().unwrap());
        assert_eq!(json!(keys), expected["served"][table], "{table}");
    }
}

fn check_tables(name: &str) {
    check_tail(name);
    check_serve(name);
}

/// Resumes `run` in both modes, and then writes beside it.
fn check_run(name: &str) {
    // The write causes one `put`, or a state of three rows between `reset` and `ready`.
    for (flag, part, lines_of_write) in [("--state", "resumed", 1), ("--whole-state", "whole", 5)] {
        let (directory, expected) = sample(name);
        let line = format!("run app.db --table settings {flag} --position position.json -- cat");
        let mut run = follow(&directory, &line);
        let before = listed(&expected[part]).len() - lines_of_write;
        check_lines(&mut run, &expected[part], before, || {
            directory.sql("INSERT INTO settings(name, value) VALUES('new', 1)");
        });
        assert_eq!(stop(&mut run.running, "TERM"), Some(0));
    }
}

#[test]
fn postponed_state_follows_when_its_table_returns() {
    let (directory, expected) = sample("tail/postponed-state");
    let mut tail = follow(&directory, "tail app.db --state --position position.json");
    check_lines(&mut tail, &expected["resumed"], 1, || {
        directory.sql("ALTER TABLE away RENAME TO flags");
    });
}

#[test]
fn opens_tables_after_a_stop() {
    check_tables("stored/stopped");
}

#[test]
fn opens_tables_after_a_kill() {
    check_tables("stored/killed");
}

#[test]
fn opens_tables_after_an_upgrade() {
    check_tables("stored/upgraded");
}

#[test]
fn opens_tables_after_an_unseen_rename() {
    check_tables("stored/unrepaired");
}

#[test]
fn opens_tables_with_a_doubtful_range() {
    check_tables("stored/doubtful");
}

#[test]
fn opens_tables_after_migrate() {
    check_tables("stored/migrated");
}

#[test]
fn opens_tables_after_a_kill_in_migrate() {
    check_tables("stored/killed-in-migrate");
}

#[test]
fn run_resumes_after_a_stop() {
    check_run("run/stopped");
}

#[test]
fn run_repeats_lines_after_a_kill() {
    check_run("run/killed");
}

#[test]
fn run_resets_after_a_whole_state() {
    check_run("run/whole-state");
}

#[test]
fn run_resets_after_an_interrupted_whole_state() {
    check_run("run/whole-state-killed");
}
