//! `--incremental`. The stored ledgers are checked as by `incremental/check_samples.py` in their archive.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Map, Value, json};

use crate::support::directory::Directory;
use crate::support::fixtures::todos_and_notes;
use crate::support::json::parse;
use crate::support::lines::{difference, follow, lines, summaries};
use crate::support::process::stop;

const RUN: &str = "run app.db --incremental --position position.json";

const LEDGER: &str = "position.json-kvwatch-ledger";

const FIRST_LOAD: [&str; 5] = [
    "reset",
    "state todos/1",
    "state todos/2",
    "state todos/3",
    "ready",
];

#[track_caller]
fn catch_up(directory: &Directory, flags: &str) -> String {
    directory.run(&format!("{RUN} {flags} --once -- cat"))
}

/// Returns a directory whose ledger has all rows of `todos`.
fn loaded() -> Directory {
    let directory = todos_and_notes();
    assert_eq!(
        summaries(&catch_up(&directory, "--table todos")),
        FIRST_LOAD
    );
    directory
}

#[test]
fn restart_passes_the_difference_and_then_changes() {
    let directory = loaded();
    directory.sql("UPDATE todos SET title = 'tea' WHERE user_id = 7");
    let mut run = follow(&directory, &format!("{RUN} --table todos -- cat"));
    run.prints(r#"{"type":"put","key":"todos/2","row":{"id":2,"user_id":7,"title":"tea"}}"#);
    directory.sql("DELETE FROM todos WHERE id = 3");
    run.prints(r#"{"type":"delete","key":"todos/3"}"#);
    assert_eq!(stop(&mut run.running, "TERM"), Some(0));
}

#[test]
fn keys_of_a_failed_run_come_again() {
    let directory = loaded();
    directory.sql("UPDATE todos SET title = 'milk' WHERE id = 1");
    assert_eq!(
        directory.status(&format!("{RUN} --table todos --once -- false")),
        Some(1)
    );
    directory.sql("UPDATE todos SET title = 'tea' WHERE id = 1");
    assert_eq!(
        difference(&catch_up(&directory, "--table todos")),
        ["put todos/1"]
    );
}

#[test]
fn other_tables_and_filters_give_a_difference() {
    let output = catch_up(&loaded(), "--table todos --table notes --where user_id=7");
    assert_eq!(difference(&output), ["delete todos/3", "put notes/1"]);
}

#[test]
fn lost_or_damaged_files_cause_a_reset() {
    let directory = loaded();
    let reloads = || {
        assert_eq!(
            summaries(&catch_up(&directory, "--table todos")),
            FIRST_LOAD
        );
    };
    for name in [LEDGER, "position.json"] {
        fs::remove_file(directory.path(name)).unwrap();
        reloads();
    }
    directory.write(LEDGER, &"damaged".repeat(1000));
    reloads();
}

#[test]
fn tail_takes_over_a_stored_position() {
    let directory = Directory::sample("118482cb", "incremental/stopped-log");
    let output = directory.run("tail app.db --table posts --position position.json --once");
    assert_eq!(
        difference(&output),
        ["delete posts/2", "put posts/1", "put posts/5000"]
    );
    assert_eq!(
        summaries(&catch_up(&directory, "--table posts"))[0],
        "reset"
    );
}

#[test]
fn only_its_owner_can_open_the_ledger() {
    let directory = loaded();
    let permissions = fs::metadata(directory.path(LEDGER)).unwrap().permissions();
    assert_eq!(permissions.mode() & 0o777, 0o600);
}

fn apply(index: &mut Map<String, Value>, lines: &[Value]) {
    for line in lines {
        let Some(key) = line["key"].as_str() else {
            continue;
        };
        if line["type"] == "delete" {
            index.remove(key);
        } else {
            index.insert(key.to_owned(), line["row"].clone());
        }
    }
}

/// Checks that the stored index becomes equal to its database, at the cost of only the changed keys.
fn check_sample(name: &str) {
    let directory = Directory::sample("118482cb", &format!("incremental/{name}"));
    let expected = parse(&directory.read("../expected.json"))[name].take();
    let flags = expected["flags"].as_str().unwrap();
    let passed = lines(&catch_up(&directory, flags));
    let mut marks = Vec::new();
    for line in &passed {
        match line.get("key") {
            Some(key) => assert!(
                expected["keys"].as_array().unwrap().contains(key),
                "{key} is needless"
            ),
            None => marks.push(&line["type"]),
        }
    }
    assert_eq!(json!(marks), expected["marks"]);

    let mut index = serde_json::from_str(&directory.read("index.json")).unwrap();
    apply(&mut index, &passed);
    let titles = index.iter().map(|(key, row)| (key, row["title"].clone()));
    let query = format!(
        "WITH titles(key, title) AS ({}) SELECT json_group_object(key, title) FROM titles",
        expected["titles"].as_str().unwrap()
    );
    assert_eq!(
        titles.collect::<Value>(),
        parse(&directory.query(&query)[0])
    );
    assert_eq!(catch_up(&directory, flags), "");

    let mut state = Map::new();
    apply(
        &mut state,
        &lines(&directory.run(&format!("tail app.db {flags} --once"))),
    );
    assert_eq!(index, state);
}

#[test]
fn resumes_after_a_stop() {
    check_sample("stopped");
}

#[test]
fn resumes_after_a_kill() {
    check_sample("killed");
}

#[test]
fn resumes_with_triggers_after_a_stop() {
    check_sample("stopped-log");
}

#[test]
fn resumes_with_triggers_after_a_kill() {
    check_sample("killed-log");
}

#[test]
fn resumes_with_keys_filters_and_columns() {
    check_sample("derived");
}

#[test]
fn finishes_an_interrupted_first_load() {
    check_sample("killed-in-load");
}
