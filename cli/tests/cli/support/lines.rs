//! Consumers of the JSON lines of `tail` and `run`.

use serde_json::{Value, json};

use crate::support::directory::Directory;
use crate::support::json::{Known, keep_known, parse};
use crate::support::process::Running;

pub(crate) const START: &str = r#"{"type":"start"}"#;

/// The lines with their revisions.
const EXACT_LINES: Known = &[
    ("put", "type revision key key64 row value value64"),
    ("state", "type revision key key64 row value value64"),
    ("delete", "type revision key key64 row value value64"),
    ("reset", "type reason"),
    ("ready", "type revision"),
    ("start", "type"),
];

/// The lines without `start` and revisions, which most tests ignore.
const LINES: Known = &[
    ("put", "type key row prev"),
    ("delete", "type key prev"),
    ("state", "type key row"),
    ("commit", "type"),
    ("truncate", "type table"),
    ("reset", "type"),
    ("ready", "type"),
];

pub(crate) struct Tail {
    pub(crate) running: Running,
    known: Known,
}

impl Tail {
    /// Waits for the next line of a known type. A `reason` is a message for people, and becomes `*`.
    #[track_caller]
    pub(crate) fn line(&mut self) -> Value {
        loop {
            let line = parse(&self.running.prints(""));
            let kind = line["type"].as_str().expect("a type").to_owned();
            if let Some(mut line) = keep_known(self.known, &kind, line) {
                if line["reason"].is_string() {
                    line["reason"] = "*".into();
                }
                return line;
            }
        }
    }

    /// Compares the next lines with those of `expected`.
    #[track_caller]
    pub(crate) fn prints(&mut self, expected: &str) {
        for line in expected.trim().lines() {
            assert_eq!(self.line(), parse(line));
        }
    }
}

/// Starts a command, and reads its [`EXACT_LINES`].
pub(crate) fn follow_exactly(directory: &Directory, line: &str) -> Tail {
    Tail {
        running: Running::start(&mut directory.command(line)),
        known: EXACT_LINES,
    }
}

/// Starts a command, and reads its [`LINES`].
pub(crate) fn follow(directory: &Directory, line: &str) -> Tail {
    Tail {
        running: Running::start(&mut directory.command(line)),
        known: LINES,
    }
}

/// Returns the known lines of an output.
pub(crate) fn lines(output: &str) -> Vec<Value> {
    let lines = output.lines().filter(|line| !line.is_empty()).map(parse);
    lines
        .filter_map(|line| keep_known(LINES, line["type"].as_str().unwrap(), line.clone()))
        .collect()
}

/// Returns the keys of lines, entries or changes, separated by spaces.
pub(crate) fn keys(items: &[Value]) -> String {
    let keys: Vec<_> = items
        .iter()
        .filter_map(|item| item["key"].as_str())
        .collect();
    keys.join(" ")
}

/// Parses the lines that have one of these types.
pub(crate) fn lines_of(output: &str, types: &[&str]) -> Vec<Value> {
    let is_wanted = |line: &Value| types.contains(&line["type"].as_str().unwrap());
    output.lines().map(parse).filter(is_wanted).collect()
}

/// Returns the keys of the lines that have one of these types.
pub(crate) fn keys_of(output: &str, types: &[&str]) -> Vec<String> {
    let key = |line: &Value| line["key"].as_str().unwrap().to_owned();
    lines_of(output, types).iter().map(key).collect()
}

/// Returns the type and the key of each known line, such as `put todos/1`.
pub(crate) fn summaries(output: &str) -> Vec<String> {
    let summary = |line: &Value| {
        let words = [&line["type"], &line["key"]].into_iter();
        words
            .filter_map(Value::as_str)
            .collect::<Vec<_>>()
            .join(" ")
    };
    lines(output).iter().map(summary).collect()
}

/// Returns sorted summaries, because the order within a difference may change.
pub(crate) fn difference(output: &str) -> Vec<String> {
    let mut summaries = summaries(output);
    summaries.sort();
    summaries
}

/// Summarizes the lines of rows and commits, such as `put todos/1` or `partial commit`.
pub(crate) fn row_summaries(output: &str) -> Vec<String> {
    let summary = |line| {
        let line = parse(line);
        match line["type"].as_str().unwrap() {
            kind @ ("put" | "delete" | "state") => {
                Some(format!("{kind} {}", line["key"].as_str().unwrap()))
            }
            "commit" if line["partial"] == true => Some("partial commit".to_owned()),
            "commit" => Some("commit".to_owned()),
            _ => None,
        }
    };
    output.lines().filter_map(summary).collect()
}

/// Runs `kvwatch run --once`, and returns the summaries of each run that has any.
#[track_caller]
pub(crate) fn runs(directory: &Directory, arguments: &str) -> Vec<Vec<String>> {
    directory.write("job.sh", "cat; echo end of run");
    let output = directory.run(&format!("run {arguments} --once -- sh job.sh"));
    let runs = output.split("end of run\n").map(row_summaries);
    runs.filter(|run| !run.is_empty()).collect()
}

/// Returns the type, the key and the row of a line, as the samples list them.
pub(crate) fn listing(line: &Value) -> Value {
    json!([line["type"], line["key"], line["row"]])
}

/// Returns the listings of the known lines of an output.
pub(crate) fn listings(output: &str) -> Vec<Value> {
    lines(output).iter().map(listing).collect()
}

/// Parses a list of listings in `expected.json`.
pub(crate) fn listed(list: &Value) -> Vec<Value> {
    let lines = list.as_array().unwrap().iter();
    lines.map(|line| parse(line.as_str().unwrap())).collect()
}

/// Compares the next lines with a list in `expected.json`. Calls `write` after the first `before` lines.
#[track_caller]
pub(crate) fn check_lines(tail: &mut Tail, expected: &Value, before: usize, write: impl Fn()) {
    for (index, expected) in listed(expected).into_iter().enumerate() {
        if index == before {
            write();
        }
        assert_eq!(listing(&tail.line()), expected);
    }
}
