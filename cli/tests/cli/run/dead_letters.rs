//! Exit statuses and dead letters. The stored jobs are checked as by `run/check_samples.py` in their archive.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value, json};

use crate::support::directory::Directory;
use crate::support::fixtures::{orders, write_refusing_job};
use crate::support::json::parse;
use crate::support::lines::{keys_of, lines_of};
use crate::support::process::Running;

const LETTERS: &str = "refused.jsonl";

const JOB: &str = "run app.db --table orders --position job.json";

/// Returns the key, or else the type, and the item of each known line but `commit`.
fn items(output: &str) -> Vec<Value> {
    let item = |line: &Value| {
        json!([
            line.get("key").unwrap_or(&line["type"]),
            line["row"]["item"]
        ])
    };
    let known = lines_of(output, &["put", "delete", "state", "reset", "ready"]);
    known.iter().map(item).collect()
}

#[track_caller]
fn assert_private(directory: &Directory) {
    let metadata = fs::metadata(directory.path(LETTERS)).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o077, 0);
}

fn check_stored_job(name: &str) {
    let directory = Directory::sample("162b1c42", &format!("run/{name}"));
    let expected = parse(&directory.read("../expected.json"))[name].take();
    let flags = expected["flags"].as_str().unwrap();
    let job = format!(
        "run shop.db --table orders --position job.json {flags} --once --quiet -- sh job.sh"
    );
    let before = fs::read_to_string(directory.path(LETTERS)).unwrap_or_default();
    write_refusing_job(&directory);
    assert_eq!(json!(items(&directory.run(&job))), expected["passed"]);

    if let Some(refused) = expected.get("refused") {
        let after = directory.read(LETTERS);
        let complete = before.trim_end_matches(|character| character != '\n');
        assert!(after.starts_with(complete), "{after}");
        // The file may have a dead letter more than once.
        let mut distinct = Vec::new();
        for item in items(&after) {
            if !distinct.contains(&item) {
                distinct.push(item);
            }
        }
        assert_eq!(&json!(distinct), refused);
        if flags.contains("--commits") {
            let letters: Vec<_> = after.lines().map(parse).collect();
            for pair in letters.chunks(2) {
                assert_eq!(pair[1]["type"], "commit", "{after}");
            }
        }
        assert_private(&directory);
    }

    let repeated = items(&directory.run(&job));
    assert!(repeated.is_empty(), "{repeated:?}");
}

#[test]
fn resumes_between_transactions() {
    check_stored_job("between-transactions");
}

#[test]
fn repeats_a_transaction_that_passed_in_part() {
    check_stored_job("within-a-transaction");
}

#[test]
fn appends_to_stored_dead_letters() {
    check_stored_job("dead-letters");
}

#[test]
fn follows_each_dead_letter_with_a_commit() {
    check_stored_job("dead-letters-commits");
}

#[test]
fn replaces_a_torn_dead_letter() {
    check_stored_job("dead-letter-torn");
}

#[test]
fn passes_a_corrected_row_after_a_comparison() {
    check_stored_job("ledger");
}

#[test]
fn passes_a_corrected_row_from_the_log() {
    check_stored_job("ledger-log");
}

/// Returns a directory whose job owes one transaction with the orders 2 to 4. `job.sh` refuses order 3.
fn with_backlog() -> Directory {
    let directory = orders();
    write_refusing_job(&directory);
    directory.run("install app.db --table orders");
    directory.run(&format!("{JOB} --once -- cat"));
    directory.sql("INSERT INTO orders(id, item) VALUES(2, 'milk'), (3, 'bad'), (4, 'rice')");
    directory
}

#[test]
fn max_rows_splits_a_plain_run() {
    let directory = with_backlog();
    directory.write("job.sh", "cat; echo end of run");
    let output = directory.run(&format!("{JOB} --max-rows 2 --once -- sh job.sh"));
    let runs = output
        .split("end of run\n")
        .map(|run| keys_of(run, &["put"]));
    let runs: Vec<_> = runs.collect();
    assert!(runs.iter().all(|run| run.len() <= 2), "{runs:?}");
    assert_eq!(runs.concat(), ["orders/2", "orders/3", "orders/4"]);
}

#[test]
fn dead_letter_is_the_refused_line() {
    let directory = with_backlog();
    fs::copy(directory.path("job.json"), directory.path("all.json")).unwrap();
    let all = directory.run("run app.db --table orders --position all.json --once -- cat");
    let refused = all.lines().find(|line| line.contains("orders/3")).unwrap();

    let passed = directory.run(&format!(
        "{JOB} --dead-letters {LETTERS} --once -- sh job.sh"
    ));
    assert_eq!(keys_of(&passed, &["put"]), ["orders/2", "orders/4"]);
    assert_eq!(directory.read(LETTERS), format!("{refused}\n"));
    assert_private(&directory);
}

#[test]
fn only_status_65_sets_rows_aside() {
    let directory = with_backlog();
    let flag = format!("--dead-letters {LETTERS}");
    for (status, flags) in [(75, flag.as_str()), (1, flag.as_str()), (65, "")] {
        directory.write("job.sh", &format!("exit {status}"));
        let line = format!("{JOB} {flags} --once -- sh job.sh");
        assert_eq!(directory.status(&line), Some(status));
    }
    let letters = fs::read_to_string(directory.path(LETTERS));
    assert_eq!(letters.unwrap_or_default(), "");
    let passed = directory.run(&format!("{JOB} --once -- cat"));
    assert_eq!(
        keys_of(&passed, &["put"]),
        ["orders/2", "orders/3", "orders/4"]
    );
}

#[test]
fn status_75_repeats_the_whole_run() {
    let directory = with_backlog();
    let script = "test -e failed || { touch failed; exit 75; }; echo rows: $(grep -c orders/)";
    directory.write("job.sh", script);
    let line = format!("{JOB} --max-rows 100 --dead-letters {LETTERS} -- sh job.sh");
    let mut running = Running::start(&mut directory.command(&line));
    assert_eq!(running.prints("rows:"), "rows: 3");
}
