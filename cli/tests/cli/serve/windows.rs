//! The newest rows of a list. The stored requests are checked as by `http/check_samples.py` in their archive.

use serde_json::{Value, json};

use crate::support::directory::Directory;
use crate::support::fixtures::sample_with_schema;
use crate::support::http::send;
use crate::support::json::{Known, parse};
use crate::support::users::{login, rows, serve_users};

const EVENTS: Known = &[
    ("state", "entries"),
    ("entries[]", "key value"),
    ("ready", ""),
    ("end", "reason"),
];

/// The index of the step in `expected.json` at which the server restarts.
const RESTARTED: usize = 4;

/// Returns a copy of the sample with its database, and what it must read as.
pub(super) fn sample() -> (Directory, Value) {
    let directory = sample_with_schema("162b1c42", "http");
    let expected = parse(&directory.read("expected.json"));
    (directory, expected)
}

fn encode(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

fn window_request(selector: &Value) -> String {
    format!(
        "GET /v1/watch?state=true&rows={}",
        encode(&selector.to_string())
    )
}

/// Returns the request that the module sent after a restart, which has a `window`.
fn stored_request(directory: &Directory) -> String {
    let requests = directory.read("requests.txt");
    let request = requests.lines().find_map(|line| line.strip_prefix("3 "));
    request.unwrap().to_owned()
}

#[test]
fn accepts_the_stored_window() {
    let (directory, expected) = sample();
    let steps = expected["steps"].as_array().unwrap();
    for step in &steps[..=RESTARTED] {
        directory.sql(step["sql"].as_str().unwrap());
    }
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let request = stored_request(&directory);

    let response = send(&address, &request, &[], "");
    let mut events = response.events(&[("hello", "visitor"), ("ready", "window")]);
    assert_eq!(events.event("hello").2, json!({"visitor": true}));
    assert!(events.event("ready").2["window"].is_string());

    // A server may keep the stored start, or send the newest rows.
    let kept = &steps[RESTARTED]["rows"];
    let mut newest = kept.clone();
    newest.as_object_mut().unwrap().remove("posts/1,5").unwrap();
    let state = rows(&mut send(&address, &request, &[], "").events(EVENTS));
    assert!(state == *kept || state == newest, "{state}");

    let as_user = format!("{request}&_visitor=false");
    assert_eq!(send(&address, &as_user, &[], "").status, 401);
}

#[test]
fn orders_mixed_keys_by_value() {
    let (directory, expected) = sample();
    let order: Vec<u64> =
        serde_json::from_value(expected["scores from the greatest"].clone()).unwrap();
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    for last in (1..=order.len()).chain([10_000]) {
        let request = window_request(&json!({"table": "scores", "last": last}));
        let state = rows(&mut send(&address, &request, &[], "").events(EVENTS));
        let id = |row: &Value| row["id"].as_u64().unwrap();
        let mut ids: Vec<_> = state.as_object().unwrap().values().map(id).collect();
        ids.sort_unstable();
        let mut greatest: Vec<_> = order.iter().copied().take(last).collect();
        greatest.sort_unstable();
        assert_eq!(ids, greatest, "the last {last}");
    }
}

#[test]
fn resumes_only_with_its_window() {
    const RESUMED: Known = &[
        ("reset", "reason"),
        ("ready", "window"),
        ("changes", "changes"),
        ("changes[]", "key"),
    ];
    let (directory, _) = sample();
    let (_server, address) = serve_users(&directory, "--rules app.rules");
    let request = window_request(&json!({"table": "posts", "where": {"board_id": 1}, "last": 3}));
    let user = login(&json!({"sub": "7"}));
    let watch =
        |query: &str| send(&address, &format!("{request}{query}"), &[&user], "").events(RESUMED);
    let mut first = watch("");
    let (_, bookmark, ready) = first.event("ready");
    let window = encode(ready["window"].as_str().unwrap());

    // Post 1 is below the start, and the new post pushes none out.
    directory.sql(
        "BEGIN;
         UPDATE posts SET title = 'old' WHERE id = 1;
         INSERT INTO posts VALUES(100, 1, 'all', 'new');
         COMMIT",
    );
    let changes = json!({"changes": [{"key": "posts/1,100"}]});
    assert_eq!(first.event("changes").2, changes);
    let mut resumed = watch(&format!("&after={bookmark}&window={window}"));
    assert_eq!(resumed.event("changes").2, changes);
    let mut without_window = watch(&format!("&after={bookmark}"));
    assert_eq!(
        without_window.event("reset").2,
        json!({"reason": "new_window"})
    );
}
