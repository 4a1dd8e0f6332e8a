//! `--once`, and the stored positions of a job that stopped midway.

use std::fs;

use serde_json::Value;

use crate::support::directory::Directory;
use crate::support::fixtures::{todos_and_notes, write_refusing_job};
use crate::support::json::parse;
use crate::support::lines::{lines, summaries};

#[test]
fn exit_status_reports_how_the_command_ended() {
    let directory = todos_and_notes();
    for (flags, script, status) in [
        ("", "true", 0),
        ("", "exit 7", 7),
        ("", "kill -KILL $$", 137),
        (
            "--timeout 1s",
            "while test -e script; do sleep 0.1; done",
            124,
        ),
    ] {
        directory.write("script", script);
        let line = format!("run app.db --table todos --once {flags} -- sh script");
        assert_eq!(directory.status(&line), Some(status), "{script}");
    }
}

#[test]
fn next_start_repeats_only_failed_lines() {
    let directory = todos_and_notes();
    directory.run("install app.db --table todos");
    let line = |command| format!("run app.db --position at.json --once -- {command}");
    directory.run(&line("true"));
    directory.sql("DELETE FROM todos WHERE id = 1");
    assert_eq!(directory.status(&line("false")), Some(1));
    assert_eq!(summaries(&directory.run(&line("cat"))), ["delete todos/1"]);
    assert_eq!(directory.run(&line("echo started")), "");
}

/// Returns the key, or else the type, of each known line.
fn names(output: &str) -> Vec<Value> {
    let name = |line: &Value| line.get("key").unwrap_or(&line["type"]).clone();
    lines(output).iter().map(name).collect()
}

fn check_position(name: &str) {
    let directory = Directory::sample("9cf17826", &format!("run/{name}"));
    write_refusing_job(&directory);
    let expected = parse(&directory.read("../expected.json"))["positions"][name].take();
    let list = |field: &str| expected[field].as_array().cloned().unwrap_or_default();
    let flags = expected["flags"].as_str().unwrap();
    let job = format!("run shop.db --table orders --position job.json {flags} --once -- sh job.sh");

    let mut passed = names(&directory.run(&job));
    assert_eq!(passed.contains(&"reset".into()), expected["reset"] == true);
    passed.retain(|name| name != "reset");
    // Delivery is at least once, so the handled rows may come again.
    let new = passed.strip_prefix(list("handled").as_slice());
    assert_eq!(new.unwrap_or(&passed), list("passed"));
    let letters = fs::read_to_string(directory.path("refused.jsonl"));
    assert_eq!(names(&letters.unwrap_or_default()), list("refused"));

    let repeated = names(&directory.run(&job));
    assert!(repeated.is_empty(), "{repeated:?}");
}

#[test]
fn resumes_within_a_transaction() {
    check_position("handled");
}

#[test]
fn resumes_the_search_for_a_refused_row() {
    check_position("search");
}

#[test]
fn passes_the_reset_that_is_due() {
    check_position("reset-due");
}
