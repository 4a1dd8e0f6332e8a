//! The files that the command has stored. These tests do what the scripts `check_samples.py` in the archive do.

use kvwatch_server::ServerOptions;
use serde_json::{Value, json};

use super::tail;
use crate::etcd;
use crate::http::send;
use crate::json::parse;
use crate::run::{Directory, stop};
use crate::tail::Tail;

const START: &str = r#"{"type":"start"}"#;
const TABLES: &str = "--table settings --table users";

fn sample(name: &str) -> Directory {
    Directory::sample("6944def", name)
}

/// Expects the unread changes, and then a new one: the stored triggers and the choice of columns still work.
fn check_resume(directory: &Directory, source: &str, position: &str) {
    let mut tail = tail(
        directory,
        &format!("tail {source} {TABLES} --position {position}"),
    );
    tail.prints(START);
    tail.prints(&directory.read("expected.jsonl"));
    directory.sql("INSERT INTO users VALUES(9, 'new', 'hidden')");
    assert_eq!(tail.line()["row"], json!({"id": 9, "name": "new"}));
}

fn check_http(name: &str) {
    let directory = sample(name);
    let (_server, address) = directory.serve(&format!("serve app.db {TABLES}"));
    check_resume(
        &directory,
        &format!("http://{address}"),
        "position-http.json",
    );
}

#[test]
fn resumes_a_file_after_a_stop() {
    check_resume(
        &sample("positions/samples/clean"),
        "app.db",
        "position-file.json",
    );
}

#[test]
fn resumes_a_file_after_a_kill() {
    check_resume(
        &sample("positions/samples/killed"),
        "app.db",
        "position-file.json",
    );
}

#[test]
fn resumes_over_http_after_a_stop() {
    check_http("positions/samples/clean");
}

#[test]
fn resumes_over_http_after_a_kill() {
    check_http("positions/samples/killed");
}

/// The archive has no position with `begun`. This is its own, with that field.
#[test]
fn repeats_changes_that_were_begun() {
    let directory = sample("positions/samples/clean");
    directory.write(
        "at.json",
        r#"{"bookmark":"c540daf51e526622-1","keys":["prefix settings/","prefix users/"],"begun":"c540daf51e526622-2"}"#,
    );
    check_resume(&directory, "app.db", "at.json");
}

#[test]
fn resets_after_a_torn_state() {
    let directory = sample("positions/samples/clean");
    directory.write(
        "at.json",
        r#"{"bookmark":"c540daf51e526622-1","keys":["prefix settings/","prefix users/"],"torn":true}"#,
    );
    let mut tail = tail(&directory, "tail app.db --state --position at.json");
    tail.prints(START);
    tail.prints(r#"{"type":"reset","reason":"*"}"#);
    assert_eq!(tail.line()["type"], "state");
}

/// `tail` wrote this position while it followed the sample store of the first release.
#[test]
fn resumes_etcd_from_a_cursor() {
    let directory = Directory::sample("99e664c", "");
    directory.write(
        "at.json",
        include_str!("../../../../tests/formats/samples/6944def/position-etcd.json"),
    );
    let (_etcd, address) = etcd::start(ServerOptions::new(directory.path("store-stopped")));
    let put = send(
        &address,
        "POST /v3/kv/put",
        &[],
        r#"{"key":"YQ==","value":"MQ=="}"#,
    );
    assert_eq!(put.status, 200);
    let mut tail = tail(
        &directory,
        &format!("tail etcd://{address} --position at.json"),
    );
    tail.prints(START);
    tail.prints(r#"{"type":"put","revision":"13","key":"a","value":"1"}"#);
}

/// Compares the type, the key and the row of each line. A later release may number the revisions anew.
#[track_caller]
fn check_lines(tail: &mut Tail, expected: &[Value]) {
    for expected in expected {
        let line = tail.line();
        let found = json!([line["type"], line["key"], line["row"]]);
        assert_eq!(found, parse(expected.as_str().unwrap()));
    }
}

/// Writes through the stored triggers, resumes, writes beside the follower, reads the state, and removes everything.
fn check_tables(name: &str) {
    let directory = sample(&format!("sqlite/stored/{name}"));
    let expected = &parse(&directory.read("../../expected.json"))[name];
    let list = |part: &str| expected[part].as_array().unwrap();
    let is_first = |line: &Value| line.as_str().unwrap().contains("narrow/first");
    let unread = list("resumed").iter().position(is_first).unwrap() + 1;
    let (unread, live) = list("resumed").split_at(unread);

    directory.sql("INSERT INTO narrow VALUES('first', 1)");
    let mut resumed = tail(&directory, "tail app.db --position position.json");
    resumed.prints(START);
    check_lines(&mut resumed, unread);
    directory.sql(
        "INSERT INTO narrow VALUES('new', 1); UPDATE wide SET w1 = 0.5 WHERE id = 3; DELETE FROM wide WHERE id = 1;
         REPLACE INTO chosen VALUES(9, 'ann@example.org', 'guest', 'secret-9')",
    );
    check_lines(&mut resumed, live);
    assert_eq!(stop(&mut resumed.running, "TERM"), Some(0));

    let mut state = tail(&directory, "tail app.db --state");
    check_lines(&mut state, list("state"));
    assert_eq!(stop(&mut state.running, "TERM"), Some(0));

    let status = directory.run("status app.db");
    for line in list("status") {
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
    directory
        .sql("UPDATE narrow SET value = 1; UPDATE wide SET w0 = 1; UPDATE chosen SET role = 1");
    assert_eq!(expected["left"], json!(directory.traces()));
}

#[test]
fn opens_all_tables_after_a_stop() {
    check_tables("stopped");
}

#[test]
fn opens_all_tables_after_a_kill() {
    check_tables("killed");
}
