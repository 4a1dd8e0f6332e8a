//! `--max-rows`, and what earlier flags have gained.

use std::iter;

use super::{database, runs, summaries, write_utf16};
use crate::http::send;
use crate::support::Running;

const INCREMENTAL: &str = "app.db --table todos --incremental --position position.json";

#[test]
fn max_rows_splits_a_state() {
    let runs = runs(&database(), &format!("{INCREMENTAL} --max-rows 2"));
    assert!(runs.iter().all(|run| run.len() <= 2), "{runs:?}");
    assert_eq!(
        runs.concat(),
        ["state todos/1", "state todos/2", "state todos/3"]
    );
}

#[test]
fn max_rows_splits_a_transaction() {
    let directory = database();
    let line = format!("run {INCREMENTAL} --max-rows 2 --commits -- cat");
    let mut running = Running::start(&mut directory.command(&line));
    running.prints(r#""ready""#);
    directory.sql("UPDATE todos SET title = 'sold out'");
    let lines = iter::repeat_with(|| running.prints(""));
    let lines: Vec<_> = lines.flat_map(|line| summaries(&line)).take(5).collect();
    assert_eq!(
        lines,
        [
            "put todos/1",
            "put todos/2",
            "partial commit",
            "put todos/3",
            "commit"
        ]
    );
}

#[test]
fn difference_starts_with_its_deletes() {
    let directory = database();
    runs(&directory, INCREMENTAL);
    directory.sql("DELETE FROM todos WHERE id = 3; UPDATE todos SET title = 'rice' WHERE id = 1");
    assert_eq!(
        runs(&directory, INCREMENTAL).concat(),
        ["delete todos/3", "put todos/1"]
    );
}

#[test]
fn once_includes_a_servers_earlier_commits() {
    let directory = database();
    let (_server, address) = directory.serve("serve app.db --table todos");
    let source = format!("http://{address} --prefix todos/ --state");
    directory.sql("DELETE FROM todos WHERE id = 1");
    let output = directory.run(&format!("tail {source} --once"));
    assert_eq!(summaries(&output), ["state todos/2", "state todos/3"]);
    directory.sql("DELETE FROM todos WHERE id = 2");
    assert_eq!(runs(&directory, &source).concat(), ["state todos/3"]);
}

#[test]
fn accepts_days_and_sums_of_times() {
    let directory = database();
    for time in ["1d", "1h30m", "1.5h", "30min500ms"] {
        directory.run(&format!("install app.db --table todos --keep-age {time}"));
        directory.run(&format!(
            "run app.db --state --once --timeout {time} --stale-after {time} -- cat"
        ));
    }
}

#[test]
fn reads_a_token_in_utf16() {
    const TOKEN: &str = "the-token-of-the-operator-in-this-test";
    let directory = database();
    write_utf16(&directory, "token", TOKEN);
    let (_server, address) = directory.serve("serve app.db --table todos --token-file token");
    let login = format!("Authorization: Bearer {TOKEN}");
    assert_eq!(send(&address, "GET /v1/watch", &[&login], "").status, 200);
    assert_eq!(send(&address, "GET /v1/watch", &[], "").status, 401);
}
