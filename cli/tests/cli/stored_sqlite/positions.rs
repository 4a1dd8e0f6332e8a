//! Stored positions of `tail` and `run`.

use serde_json::json;

use super::{check_and_stop, sample};
use crate::support::directory::Directory;
use crate::support::lines::{START, check_lines, follow, follow_exactly, listed};
use crate::support::process::stop;

const TABLES: &str = "--table settings --table users";

/// Expects the unread changes, and then a new one: the stored triggers and the choice of columns still work.
fn check_resume(directory: &Directory, source: &str, position: &str) {
    let mut tail = follow_exactly(
        directory,
        &format!("tail {source} {TABLES} --position {position}"),
    );
    tail.prints(START);
    tail.prints(&directory.read("expected.jsonl"));
    directory.sql("INSERT INTO users VALUES(9, 'new', 'hidden')");
    assert_eq!(tail.line()["row"], json!({"id": 9, "name": "new"}));
}

fn check_http(name: &str) {
    let directory = Directory::sample("6944def", name);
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
        &Directory::sample("6944def", "positions/samples/clean"),
        "app.db",
        "position-file.json",
    );
}

#[test]
fn resumes_a_file_after_a_kill() {
    check_resume(
        &Directory::sample("6944def", "positions/samples/killed"),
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
    let directory = Directory::sample("6944def", "positions/samples/clean");
    directory.write(
        "at.json",
        r#"{"bookmark":"c540daf51e526622-1","keys":["prefix settings/","prefix users/"],"begun":"c540daf51e526622-2"}"#,
    );
    check_resume(&directory, "app.db", "at.json");
}

#[test]
fn resets_after_a_torn_state() {
    let directory = Directory::sample("6944def", "positions/samples/clean");
    directory.write(
        "at.json",
        r#"{"bookmark":"c540daf51e526622-1","keys":["prefix settings/","prefix users/"],"torn":true}"#,
    );
    let mut tail = follow_exactly(&directory, "tail app.db --state --position at.json");
    tail.prints(START);
    tail.prints(r#"{"type":"reset","reason":"*"}"#);
    assert_eq!(tail.line()["type"], "state");
}

#[test]
fn postponed_state_follows_when_its_table_returns() {
    let (directory, expected) = sample("6f0d603b", "tail/postponed-state");
    let mut tail = follow(&directory, "tail app.db --state --position position.json");
    check_lines(&mut tail, &expected["resumed"], 1, || {
        directory.sql("ALTER TABLE away RENAME TO flags");
    });
}

fn check_run(name: &str) {
    let (directory, expected) = sample("a40403bd", name);
    let run = follow(
        &directory,
        "run app.db --table settings --state --position position.json -- cat",
    );
    let write = || directory.sql("INSERT INTO settings(name, value) VALUES('new', 1)");
    check_and_stop(run, &expected["resumed"], write);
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

/// Resumes `run` in both modes, and then writes beside it.
fn check_both_modes(name: &str) {
    // The write causes one `put`, or a state of three rows between `reset` and `ready`.
    for (flag, part, lines_of_write) in [("--state", "resumed", 1), ("--whole-state", "whole", 5)] {
        let (directory, expected) = sample("6f0d603b", name);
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
fn both_modes_resume_after_a_stop() {
    check_both_modes("run/stopped");
}

#[test]
fn both_modes_repeat_lines_after_a_kill() {
    check_both_modes("run/killed");
}

#[test]
fn run_resets_after_a_whole_state() {
    check_both_modes("run/whole-state");
}

#[test]
fn run_resets_after_an_interrupted_whole_state() {
    check_both_modes("run/whole-state-killed");
}
