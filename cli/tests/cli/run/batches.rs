//! `--max-rows`, and the order within a run.

use std::iter;

use crate::support::fixtures::todos_and_notes;
use crate::support::lines::{row_summaries, runs};
use crate::support::process::Running;

const INCREMENTAL: &str = "app.db --table todos --incremental --position position.json";

#[test]
fn max_rows_splits_a_state() {
    let runs = runs(&todos_and_notes(), &format!("{INCREMENTAL} --max-rows 2"));
    assert!(runs.iter().all(|run| run.len() <= 2), "{runs:?}");
    assert_eq!(
        runs.concat(),
        ["state todos/1", "state todos/2", "state todos/3"]
    );
}

#[test]
fn max_rows_splits_a_transaction() {
    let directory = todos_and_notes();
    let line = format!("run {INCREMENTAL} --max-rows 2 --commits -- cat");
    let mut running = Running::start(&mut directory.command(&line));
    running.prints(r#""ready""#);
    directory.sql("UPDATE todos SET title = 'sold out'");
    let lines = iter::repeat_with(|| running.prints(""));
    let lines: Vec<_> = lines
        .flat_map(|line| row_summaries(&line))
        .take(5)
        .collect();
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
    let directory = todos_and_notes();
    runs(&directory, INCREMENTAL);
    directory.sql("DELETE FROM todos WHERE id = 3; UPDATE todos SET title = 'rice' WHERE id = 1");
    assert_eq!(
        runs(&directory, INCREMENTAL).concat(),
        ["delete todos/3", "put todos/1"]
    );
}
