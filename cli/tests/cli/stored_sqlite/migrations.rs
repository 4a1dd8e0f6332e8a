//! Stored records of migrations.

use serde_json::{Value, json};

use crate::support::directory::Directory;
use crate::support::json::parse;
use crate::support::lines::{lines, listing};

/// Returns the lines of `tail` as the samples list them. Consecutive resets count as one.
fn tail(directory: &Directory, flags: &str) -> Value {
    let mut lines = lines(&directory.run(&format!("tail app.db --once {flags}")));
    lines.dedup_by(|line, previous| line["type"] == "reset" && line == previous);
    lines.retain(|line| line["type"] != "ready");
    lines.iter().map(listing).collect()
}

fn check_sample(name: &str) {
    let directory = Directory::sample("118482cb", &format!("sqlite/{name}"));
    let expected = parse(&directory.read("../expected.json"))[name].take();
    assert_eq!(
        tail(&directory, "--position position.json"),
        expected["resumed"]
    );
    assert_eq!(tail(&directory, ""), expected["state"]);
    directory.sql(expected["sql"].as_str().unwrap());
    assert_eq!(tail(&directory, ""), expected["later"]);
    directory.run("remove app.db --forget-columns");
    assert_eq!(json!(directory.traces()), expected["left"]);
}

#[test]
fn continues_without_a_dropped_table() {
    check_sample("dropped");
}

#[test]
fn resumes_across_idle_migrations() {
    check_sample("idle");
}

#[test]
fn delivers_the_backlog_of_a_widened_table() {
    check_sample("widened");
}
