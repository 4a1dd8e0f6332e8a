//! `public` rules, and the streams of visitors.

use serde_json::{Value, json};

use super::rules::edited_sample;
use crate::support::directory::Directory;
use crate::support::fixtures::sample_with_schema;
use crate::support::http::{Response, send};
use crate::support::json::{Known, parse};
use crate::support::users::{login, rows, serve_users, watch};

const EVENTS: Known = &[
    ("state", "entries"),
    ("entries[]", "key value"),
    ("ready", ""),
    ("changes", "changes"),
    ("changes[]", "key value"),
    ("end", "reason"),
];

pub(super) const STATE: &str = "/v1/watch?state=true&_types=";

/// A visitor has `null` for claims.
pub(super) fn get(address: &str, path: &str, claims: &Value) -> Response {
    let request = format!("GET {path}");
    if claims.is_null() {
        return send(address, &request, &[], "");
    }
    send(address, &request, &[&login(claims)], "")
}

#[test]
fn refuses_public_rules_that_need_a_user() {
    const EXPLAIN: &str = "serve app.db --rules app.rules --explain visitor";
    let directory = sample_with_schema("162b1c42", "rules");
    let expected = parse(&directory.read("expected.json"));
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
    let directory = sample_with_schema("162b1c42", "rules");
    let (_server, address) = directory.serve("serve app.db --public banners");
    let mut events = get(&address, STATE, &Value::Null).events(EVENTS);
    assert_eq!(
        rows(&mut events),
        json!({"banners/1": {"id": 1, "board_id": 1}, "banners/2": {"id": 2, "board_id": 2}})
    );
}

#[test]
fn hello_marks_only_visitors() {
    let directory = edited_sample("162b1c42");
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
    let directory = edited_sample("162b1c42");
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
    let directory = edited_sample("162b1c42");
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let mut events = get(&address, STATE, &json!({"sub": "eve"})).events(EVENTS);
    rows(&mut events);
    directory.sql("INSERT INTO shares VALUES(5, 3, 1)");
    assert_eq!(
        events.event("changes").2,
        json!({"changes": [{"key": "pages/3,3", "value": r#"{"id":3}"#}]})
    );
}

/// The guide's nginx, which users have copied, tries the next instance after these two statuses.
#[test]
fn visitors_get_half_of_the_streams() {
    const OPERATOR: &str = "a-token-for-these-tests-that-is-long-enough";
    let directory = Directory::sample("49348804", "http");
    directory.sql("CREATE TABLE lots(id INTEGER PRIMARY KEY); CREATE TABLE bids(id INTEGER PRIMARY KEY, bidder TEXT)");
    directory.write("operator", OPERATOR);
    let flags = "--public lots --grant bids.bidder=token.sub --token-file operator --max-streams 6";
    let (_server, address) = serve_users(&directory, flags);
    let visitors = [(); 4].map(|()| send(&address, "GET /v1/watch", &[], ""));
    let users = ["a", "b", "c", "d"].map(|name| watch(&address, &json!({"sub": name}), ""));
    let statuses = visitors
        .iter()
        .chain(&users)
        .map(|response| response.status);
    assert_eq!(
        Vec::from_iter(statuses),
        [200, 200, 200, 429, 200, 200, 200, 503]
    );

    let operator = format!("Authorization: Bearer {OPERATOR}");
    let metrics = send(&address, "GET /metrics", &[&operator], "").text();
    for expected in directory.read("metrics.txt").lines() {
        assert!(
            metrics.lines().any(|line| line == expected),
            "{expected} is missing:\n{metrics}"
        );
    }
}
