//! Stored triggers and logs.

use serde_json::{Value, json};

use super::{check_and_stop, sample};
use crate::support::directory::Directory;
use crate::support::http::send;
use crate::support::json::{Known, parse};
use crate::support::lines::{START, Tail, follow, follow_exactly, listed, listing, listings};
use crate::support::process::stop;

const FIRST_WRITES: &str =
    "INSERT INTO dropped(id, kept) VALUES(7, 'first'); INSERT INTO narrow VALUES('first', 1)";

const LATER_WRITES: &str = "
    INSERT INTO narrow VALUES('new', 1); UPDATE wide SET w1 = 0.5 WHERE id = 3; DELETE FROM wide WHERE id = 1;
    REPLACE INTO indexed VALUES('red', 'eve', 'badge-2'); UPDATE dropped SET kept = 'later' WHERE id = 1;
    REPLACE INTO chosen VALUES(9, 'ann@example.org', 'guest', 'secret-9')";

const PLAIN_WRITES: &str =
    "UPDATE narrow SET value = 1; UPDATE wide SET w0 = 1; UPDATE chosen SET role = 1";
/// The sample of format 2 lacks these tables.
const DELETES: &str = "DELETE FROM indexed; DELETE FROM dropped";

const EVENTS: Known = &[
    ("hello", "revision"),
    ("changes", "revision changes more"),
    ("changes[]", "key"),
    ("progress", "revision"),
    ("lagged", ""),
    ("reset", ""),
];

/// Checks the status and the integrity of a sample, and that `writes` succeed once kvwatch is removed.
fn check_status_and_removal(directory: &Directory, expected: &Value, writes: &str) {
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
    directory.run("remove app.db --forget-columns");
    directory.sql(writes);
    assert_eq!(expected["left"], json!(directory.traces()));
}

#[track_caller]
fn check_listed(tail: &mut Tail, expected: &[Value]) {
    for expected in expected {
        assert_eq!(listing(&tail.line()), parse(expected.as_str().unwrap()));
    }
}

/// Writes through the stored triggers, resumes, writes beside the follower, reads the state, and removes everything.
fn check_format_2(name: &str) {
    let directory = Directory::sample("6944def", &format!("sqlite/stored/{name}"));
    let expected = parse(&directory.read("../../expected.json"))[name].take();
    let list = |part: &str| expected[part].as_array().unwrap();
    let is_first = |line: &Value| line.as_str().unwrap().contains("narrow/first");
    let unread = list("resumed").iter().position(is_first).unwrap() + 1;
    let (unread, live) = list("resumed").split_at(unread);

    directory.sql("INSERT INTO narrow VALUES('first', 1)");
    let mut resumed = follow_exactly(&directory, "tail app.db --position position.json");
    resumed.prints(START);
    check_listed(&mut resumed, unread);
    directory.sql(
        "INSERT INTO narrow VALUES('new', 1); UPDATE wide SET w1 = 0.5 WHERE id = 3; DELETE FROM wide WHERE id = 1;
         REPLACE INTO chosen VALUES(9, 'ann@example.org', 'guest', 'secret-9')",
    );
    check_listed(&mut resumed, live);
    assert_eq!(stop(&mut resumed.running, "TERM"), Some(0));

    let mut state = follow_exactly(&directory, "tail app.db --state");
    check_listed(&mut state, list("state"));
    assert_eq!(stop(&mut state.running, "TERM"), Some(0));

    check_status_and_removal(&directory, &expected, PLAIN_WRITES);
}

#[test]
fn opens_format_2_after_a_stop() {
    check_format_2("stopped");
}

#[test]
fn opens_format_2_after_a_kill() {
    check_format_2("killed");
}

/// Writes through the stored triggers, resumes, writes beside the follower, reads the state, and removes everything.
fn check_format_3(name: &str) {
    let (directory, expected) = sample("a40403bd", name);
    directory.sql(FIRST_WRITES);
    let resumed = follow(&directory, "tail app.db --position position.json");
    check_and_stop(resumed, &expected["resumed"], || {
        directory.sql(LATER_WRITES);
    });
    check_and_stop(
        follow(&directory, "tail app.db --state"),
        &expected["state"],
        || {},
    );

    check_status_and_removal(&directory, &expected, &format!("{PLAIN_WRITES}; {DELETES}"));
}

#[test]
fn opens_format_3_after_a_stop() {
    check_format_3("stored/stopped");
}

#[test]
fn opens_format_3_after_a_kill() {
    check_format_3("stored/killed");
}

#[test]
fn opens_format_3_after_an_unseen_migration() {
    check_format_3("stored/unrepaired");
}

/// Writes through the stored triggers, resumes, writes again, reads the state, and removes everything.
fn check_tail(name: &str) {
    let (directory, expected) = sample("6f0d603b", name);
    let mut resumed = String::new();
    for writes in [FIRST_WRITES, LATER_WRITES] {
        directory.sql(writes);
        resumed += &directory.run("tail app.db --position position.json --once");
    }
    assert_eq!(listings(&resumed), listed(&expected["resumed"]));
    let state = directory.run("tail app.db --state --once");
    assert_eq!(listings(&state), listed(&expected["state"]));

    check_status_and_removal(&directory, &expected, &format!("{PLAIN_WRITES}; {DELETES}"));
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
    let (directory, expected) = sample("6f0d603b", name);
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
