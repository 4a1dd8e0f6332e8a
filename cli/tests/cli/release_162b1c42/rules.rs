//! `public` rules and visitors. The stored file is checked as by `rules/check_samples.py` in the archive.

use serde_json::{Value, json};

use super::sample;
use crate::http::{Response, send};
use crate::json::Known;
use crate::run::Directory;
use crate::users::{login, rows, serve_users};

const EVENTS: Known = &[
    ("state", "entries"),
    ("entries[]", "key value"),
    ("ready", ""),
    ("changes", "changes"),
    ("changes[]", "key value"),
    ("end", "reason"),
];

const STATE: &str = "/v1/watch?state=true&_types=";

/// A visitor has `null` for claims.
fn get(address: &str, path: &str, claims: &Value) -> Response {
    let request = format!("GET {path}");
    if claims.is_null() {
        return send(address, &request, &[], "");
    }
    send(address, &request, &[&login(claims)], "")
}

/// Checks all text up to the end of a visitor's state, also the events and fields that this release does not know.
fn check_private_names(address: &str, names: &Value) {
    let text = get(address, STATE, &Value::Null).text_through("ready");
    for word in text.split(|character: char| !character.is_alphanumeric() && character != '_') {
        assert!(
            !names.as_array().unwrap().contains(&json!(word)),
            "{word}: {text}"
        );
    }
}

fn check_requests(directory: &Directory, expected: &Value, flags: &str) {
    let (_server, address) = serve_users(directory, flags);
    for user in expected["users"].as_array().unwrap() {
        let mut events = get(&address, STATE, &user["claims"]).events(EVENTS);
        assert_eq!(rows(&mut events), user["gets"], "{}", user["claims"]);
    }
    check_private_names(&address, &expected["private names"]);
    for refused in expected["refused requests"].as_array().unwrap() {
        let response = get(
            &address,
            refused["path"].as_str().unwrap(),
            &refused["claims"],
        );
        assert_eq!(refused["status"], response.status, "{refused}");
    }
}

#[test]
fn stored_file_grants_rows_without_triggers() {
    let (directory, expected) = sample("rules");
    check_requests(&directory, &expected, "--rules app.rules");
}

#[test]
fn stored_file_grants_rows_with_triggers() {
    let (directory, expected) = sample("rules");
    let tables =
        directory.query("SELECT '--table ' || name FROM sqlite_master WHERE type = 'table'");
    directory.run(&format!("install app.db {}", tables.join(" ")));
    check_requests(&directory, &expected, "--rules app.rules");
}

#[test]
fn reads_reversed_lines_in_utf16() {
    let (directory, expected) = sample("rules");
    let rules = directory.read("app.rules");
    let reversed: Vec<_> = rules.lines().rev().collect();
    directory.write_utf16("app.rules", &reversed.join("\n"));
    check_requests(&directory, &expected, "--rules app.rules");
}

#[test]
fn refuses_public_rules_that_need_a_user() {
    const EXPLAIN: &str = "serve app.db --rules app.rules --explain visitor";
    let (directory, expected) = sample("rules");
    for file in expected["refused files"].as_array().unwrap() {
        let file = file.as_str().unwrap();
        directory.write("app.rules", file);
        assert_ne!(directory.status(EXPLAIN), Some(0), "{file}");
        directory.write("app.rules", &file.replace("public ", "grant "));
        directory.run(EXPLAIN);
    }
}

#[test]
fn public_flag_needs_no_key() {
    let (directory, _) = sample("rules");
    let (_server, address) = directory.serve("serve app.db --public banners");
    let mut events = get(&address, STATE, &Value::Null).events(EVENTS);
    assert_eq!(
        rows(&mut events),
        json!({"banners/1": {"id": 1, "board_id": 1}, "banners/2": {"id": 2, "board_id": 2}})
    );
}

#[test]
fn hello_marks_only_visitors() {
    let (directory, _) = sample("rules");
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let is_visitor = |headers: &[&str]| {
        let response = send(&address, &format!("GET {STATE}"), headers, "");
        response.events(&[("hello", "visitor")]).event("hello").2["visitor"] == true
    };
    assert!(is_visitor(&[]));
    assert!(!is_visitor(&[&login(&json!({"sub": "eve"}))]));
}

#[test]
fn visitor_loses_rows_that_turn_private() {
    let (directory, _) = sample("rules");
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let path = "/v1/watch?state=true&prefix=banners/";
    let mut events = get(&address, path, &Value::Null).events(EVENTS);
    rows(&mut events);
    directory.sql("UPDATE boards SET visibility = 'members' WHERE id = 1");
    let changes = events.event("changes").2["changes"].take();
    assert_eq!(changes[0]["key"], "banners/1,1");
    assert!(changes[0]["value"].is_null(), "{changes}");
}

#[test]
fn new_link_ends_no_stream() {
    let (directory, _) = sample("rules");
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let mut events = get(&address, STATE, &json!({"sub": "eve"})).events(EVENTS);
    rows(&mut events);
    directory.sql("INSERT INTO shares VALUES(5, 3, 1)");
    assert_eq!(
        events.event("changes").2,
        json!({"changes": [{"key": "pages/3,3", "value": r#"{"id":3}"#}]})
    );
}
