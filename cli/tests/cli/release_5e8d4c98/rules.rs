//! `set` and `and`. The stored file is checked as by `rules/check_samples.py` in the archive.

use serde_json::json;

use super::{RELEASE, write_utf16};
use crate::json::{Known, parse};
use crate::run::Directory;
use crate::users::{rows, serve_users, watch};

const EVENTS: Known = &[
    ("state", "entries"),
    ("entries[]", "key value"),
    ("ready", ""),
    ("changes", "changes"),
    ("changes[]", "key value"),
    ("reset", ""),
    ("end", "reason"),
];

fn sample() -> Directory {
    let directory = Directory::sample(RELEASE, "rules");
    directory.sql(&directory.read("schema.sql"));
    directory
}

fn check_users(directory: &Directory, flags: &str) {
    let (_server, address) = serve_users(directory, flags);
    for user in parse(&directory.read("expected.json")).as_array().unwrap() {
        let mut events = watch(&address, &user["claims"], "").events(EVENTS);
        assert_eq!(rows(&mut events), user["gets"], "{}", user["claims"]);
    }
}

#[test]
fn stored_file_grants_rows_without_triggers() {
    check_users(&sample(), "--rules app.rules");
}

#[test]
fn stored_file_grants_rows_with_triggers() {
    let directory = sample();
    let tables =
        directory.query("SELECT '--table ' || name FROM sqlite_master WHERE type = 'table'");
    directory.run(&format!("install app.db {}", tables.join(" ")));
    check_users(&directory, "--rules app.rules");
}

#[test]
fn reads_reversed_lines_in_utf16() {
    let directory = sample();
    let rules = directory.read("app.rules");
    let reversed: Vec<_> = rules.lines().rev().collect();
    write_utf16(&directory, "app.rules", &reversed.join("\n"));
    check_users(&directory, "--rules app.rules");
}

#[test]
fn takes_sets_as_flags() {
    let directory = sample();
    let rules = directory.read("app.rules");
    let (sets, others): (Vec<_>, Vec<_>) = rules.lines().partition(|line| line.starts_with("set "));
    directory.write("app.rules", &others.join("\n"));
    check_users(
        &directory,
        &format!("--rules app.rules --{}", sets.join(" --")),
    );
}

#[test]
fn children_follow_a_set_that_stays_hidden() {
    let directory = sample();
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let mut events = watch(&address, &json!({"sub": "ann"}), "").events(EVENTS);
    rows(&mut events);
    directory.sql("UPDATE projects SET sharing = 'public' WHERE tenant = 'north' AND id = 1");
    let row = r#"{"id":3,"tenant":"north","project":1,"reviewer":"ann","state":"asked"}"#;
    assert_eq!(
        events.event("changes").2,
        json!({"changes": [{"key": "reviews/ann,1,3", "value": row}]})
    );
}

#[test]
fn types_name_only_served_tables() {
    let directory = sample();
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let response = watch(&address, &json!({"sub": "ann"}), "&_types=");
    let (_, _, hello) = response.events(&[("hello", "types")]).event("hello");
    let tables = hello["types"]["tables"].as_object().unwrap();
    assert!(tables.contains_key("boards"), "{hello}");
    for hidden in ["me", "mine", "members", "admin", "admins", "open"] {
        assert!(!tables.contains_key(hidden), "{hello}");
    }
}
