//! Rules and the new flags for users. The stored file is checked as by `rules/check_samples.py` in the archive.

use std::fs;

use axum::Router;
use axum::routing::get;
use serde_json::{Map, Value, json};

use super::{RELEASE, database, serve_users, watch};
use crate::http::{Events, host, send};
use crate::json::{Known, parse};
use crate::jwt::{now, sign_with_new_jwk};
use crate::run::Directory;

const EVENTS: Known = &[
    ("state", "entries"),
    ("entries[]", "key value"),
    ("ready", ""),
    ("changes", "changes more"),
    ("changes[]", "key value"),
    ("reset", ""),
    ("end", "reason"),
];

fn sample() -> Directory {
    let directory = Directory::sample(RELEASE, "rules");
    directory.sql(&directory.read("schema.sql"));
    directory
}

/// Reads a state, and returns its rows by key.
fn rows(events: &mut Events) -> Map<String, Value> {
    let mut rows = Map::new();
    loop {
        let (name, _, data) = events.event("ready");
        if name == "ready" {
            return rows;
        }
        for entry in data["entries"].as_array().expect(&name) {
            let key = entry["key"].as_str().unwrap();
            let row = parse(entry["value"].as_str().unwrap());
            assert_eq!(rows.insert(key.to_owned(), row), None, "{key} came twice");
        }
    }
}

/// Reads a transaction, and returns its sorted changes, such as `put todos/1`.
fn transaction(events: &mut Events) -> Vec<String> {
    let mut changes = Vec::new();
    loop {
        let (name, _, data) = events.event("changes");
        for change in data["changes"].as_array().expect(&name) {
            let kind = if change["value"].is_null() {
                "delete"
            } else {
                "put"
            };
            changes.push(format!("{kind} {}", change["key"].as_str().unwrap()));
        }
        if data["more"] != true {
            changes.sort();
            return changes;
        }
    }
}

fn check_users(directory: &Directory, flags: &str) {
    let (_server, address) = serve_users(directory, flags);
    for user in parse(&directory.read("expected.json")).as_array().unwrap() {
        let response = watch(&address, &user["claims"], "");
        let gets = match response.status {
            200 => json!(rows(&mut response.events(EVENTS))),
            status => json!(status),
        };
        assert_eq!(gets, user["gets"], "{}", user["claims"]);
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
    let text = format!("\u{feff}{}", reversed.join("\r\n"));
    let bytes: Vec<_> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    fs::write(directory.path("app.rules"), bytes).unwrap();
    check_users(&directory, "--rules app.rules");
}

#[test]
fn combines_several_files_and_flags() {
    let directory = sample();
    let mut rules = directory.read("app.rules");
    let moved = [
        "require token.aal=aal2",
        "key messages=",
        "grant messages.sender=token.sub",
    ];
    for line in moved {
        rules = rules.replace(line, "");
    }
    let (first, second) = rules.split_at(rules.find("# Parents").unwrap());
    directory.write("first", first);
    directory.write("second", second);
    check_users(
        &directory,
        &format!("--rules first --rules second --{}", moved.join(" --")),
    );
}

#[test]
fn children_follow_their_parent_in_one_transaction() {
    let directory = sample();
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let mut events = watch(&address, &json!({"sub": "cy", "aal": "aal2"}), "").events(EVENTS);
    rows(&mut events);
    directory.sql("UPDATE issues SET published_at = '2026' WHERE id = 4");
    assert_eq!(
        transaction(&mut events),
        ["put comments/4,14", "put files/2", "put issues/3,4"]
    );
    directory.sql("UPDATE issues SET reader_ids = '[]' WHERE id = 5");
    assert_eq!(
        transaction(&mut events),
        ["delete comments/5,15", "delete issues/3,5"]
    );
}

#[test]
fn lost_role_ends_the_stream_before_changes() {
    let directory = sample();
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let claims = json!({"sub": "dee", "aal": "aal2"});
    let mut events = watch(&address, &claims, "").events(EVENTS);
    assert!(rows(&mut events).contains_key("issues/1,1"));
    directory.sql("BEGIN; UPDATE issues SET title = 'secret'; DELETE FROM admins; COMMIT");
    assert_eq!(events.event("end").2, json!({"reason": "expired"}));
    let mut events = watch(&address, &claims, "&_sync=true").events(EVENTS);
    assert!(!rows(&mut events).contains_key("issues/1,1"));
}

/// The rest of the report is a message for people, and may change.
#[test]
fn explain_counts_rows_without_a_key() {
    let report =
        database().run(r#"serve app.db --grant todos.user_id=token.sub --explain {"sub":"7"}"#);
    for part in ["todos.user_id=token.sub", "rows: 2"] {
        assert!(report.contains(part), "{report}");
    }
}

#[test]
fn requires_claims_without_rules() {
    let directory = database();
    let (_server, address) = serve_users(&directory, "--table todos --require token.aal=aal2");
    let claims = |level| json!({"sub": "7", "aal": level, "kvwatch": {"prefixes": ["todos/"]}});
    assert_eq!(watch(&address, &claims("aal2"), "").status, 200);
    assert_eq!(watch(&address, &claims("aal1"), "").status, 403);
}

#[test]
fn accepts_the_flag_for_keys_over_http() {
    let directory = database();
    let claims =
        json!({"sub": "7", "iss": "https://id.example", "aud": "shop", "exp": now() + 900});
    let (token, key) = sign_with_new_jwk(&claims);
    let key_set = json!({"keys": [key]}).to_string();
    let (_provider, provider) = host(Router::new().route("/keys", get(key_set)));
    let (_server, address) = directory.serve(&format!(
        "serve app.db --grant todos --jwt-key-url http://{provider}/keys --jwt-allow-http
         --jwt-issuer https://id.example --jwt-audience shop"
    ));
    let login = format!("Authorization: Bearer {token}");
    assert_eq!(send(&address, "GET /v1/watch", &[&login], "").status, 200);
}
