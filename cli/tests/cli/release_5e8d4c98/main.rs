//! What the command gained at 5e8d4c98. Never change an expectation: a failure is a break for users.

#[allow(
    clippy::duplicate_mod,
    reason = "here it checks the samples of this release"
)]
#[path = "../release_118482cb/digests.rs"]
mod digests;
mod flags;
mod javascript;
#[path = "../mixed_versions.rs"]
mod mixed_versions;
mod postgres;
mod protocol;
mod rules;

use std::fs;

use crate::json::parse;
use crate::run::Directory;
use crate::users::{serve_users, token};

const RELEASE: &str = "5e8d4c98";

/// Returns a directory with `app.db`, which has no triggers.
fn database() -> Directory {
    let directory = Directory::new();
    directory.sql(
        "PRAGMA journal_mode = WAL;
         CREATE TABLE todos(id INTEGER PRIMARY KEY, title TEXT);
         INSERT INTO todos VALUES(1, 'tea'), (2, 'milk'), (3, 'rice')",
    );
    directory
}

/// Summarizes the lines of rows and commits, such as `put todos/1` or `partial commit`.
fn summaries(output: &str) -> Vec<String> {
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
fn runs(directory: &Directory, arguments: &str) -> Vec<Vec<String>> {
    directory.write("job.sh", "cat; echo end of run");
    let output = directory.run(&format!("run {arguments} --once -- sh job.sh"));
    let runs = output.split("end of run\n").map(summaries);
    runs.filter(|run| !run.is_empty()).collect()
}

/// Saves a text as Windows PowerShell does.
fn write_utf16(directory: &Directory, name: &str, text: &str) {
    let text = format!("\u{feff}{text}\n").replace('\n', "\r\n");
    let bytes: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(directory.path(name), bytes).unwrap();
}
