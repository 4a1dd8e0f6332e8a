//! Tokens with the claim `kvwatch`, and the JavaScript module that sends them.

use std::fs;

use serde_json::{Value, json};

use crate::support::directory::Directory;
use crate::support::fixtures::installed_todos;
use crate::support::http::{Events, Response, send};
use crate::support::json::Known;
use crate::support::jwt::{now, sign, sign_with_new_key};
use crate::support::lines::keys;
use crate::support::process::Running;

const SECRET: &str = "6f1d0c9a4be27835d1a0f6c3e98b5247a3c5e7019bdf2468ace013579bdf8642";

/// Without `status`, which may come at any time.
const EVENTS: Known = &[
    ("reset", "reason"),
    ("state", "entries"),
    ("entries[]", "key value"),
    ("ready", ""),
    ("changes", "changes"),
    ("changes[]", "key value"),
    ("end", "reason"),
];

struct App {
    _server: Running,
    address: String,
    directory: Directory,
}

impl App {
    fn start(key_file: &str) -> Self {
        let directory = installed_todos();
        directory.write("keys", key_file);
        let (server, address) = directory
            .serve("serve app.db --table settings --key todos=user_id --jwt-key-file keys");
        Self {
            _server: server,
            address,
            directory,
        }
    }

    fn watch(&self, token: &str, query: &str) -> Response {
        let login = format!("Authorization: Bearer {token}");
        send(
            &self.address,
            &format!("GET /v1/watch?state=true{query}"),
            &[&login],
            "",
        )
    }

    /// Expects a state with these keys, and returns the rest of the stream.
    #[track_caller]
    fn shows(&self, token: &str, query: &str, expected: &str) -> Events {
        let mut events = self.watch(token, query).events(EVENTS);
        let mut entries = Vec::new();
        loop {
            let (name, _, data) = events.event("ready");
            if name == "ready" {
                assert_eq!(keys(&entries), expected);
                return events;
            }
            entries.extend_from_slice(data["entries"].as_array().expect("a page of the state"));
        }
    }
}

/// The claims for the rows of user 7.
fn claims() -> Value {
    json!({"exp": now() + 900, "kvwatch": {"rows": [{"table": "todos", "where": {"user_id": 7}}]}})
}

fn token_with(claim: &str, value: Value) -> String {
    let mut claims = claims();
    claims[claim] = value;
    sign(&claims, SECRET)
}

#[test]
fn claim_grants_rows_prefixes_and_keys() {
    let app = App::start(SECRET);
    let token = sign(&claims(), SECRET);
    app.shows(&token, "", "todos/7,1");
    app.watch(&token, "&prefix=todos/8,")
        .refuses(403, "forbidden");
    app.shows(
        &token_with("aud", json!(["shop", "kvwatch"])),
        "",
        "todos/7,1",
    );

    let token = token_with(
        "kvwatch",
        json!({"prefixes": ["todos/8,"], "keys": ["settings/port"]}),
    );
    app.shows(&token, "", "settings/port todos/8,3");

    let token = token_with("kvwatch", json!({"prefixes": ["todos/"]}));
    app.shows(&token, "", "todos/7,1 todos/70,2 todos/8,3");
    let rows = "&rows=%7B%22table%22:%22todos%22,%22where%22:%7B%22user_id%22:70%7D%7D";
    app.shows(&token, rows, "todos/70,2");
}

#[test]
fn refuses_invalid_tokens() {
    let app = App::start(SECRET);
    for token in [
        "word".to_owned(),
        sign(&claims(), &SECRET.replace('6', "7")),
        sign(&json!({"kvwatch": claims()["kvwatch"]}), SECRET),
        token_with("exp", json!(now() - 3600)),
        token_with("nbf", json!(now() + 3600)),
        token_with("aud", json!("shop")),
    ] {
        app.watch(&token, "").refuses(401, "denied");
    }
    send(&app.address, "GET /v1/watch", &[], "").refuses(401, "denied");
}

#[test]
fn accepts_a_public_key_in_pem() {
    let (token, public_key) = sign_with_new_key(&claims());
    let app = App::start(&public_key);
    app.shows(&token, "", "todos/7,1");
    app.watch(&sign(&claims(), &public_key), "")
        .refuses(401, "denied");
}

#[test]
fn user_gets_own_changes_and_resumes() {
    let app = App::start(SECRET);
    let token = token_with("sub", json!("7"));
    let mut events = app.shows(&token, "", "todos/7,1");
    app.directory.sql("INSERT INTO todos VALUES(4, 70), (5, 7)");
    let (_, bookmark, data) = events.event("changes");
    assert_eq!(
        data,
        json!({"changes": [{"key": "todos/7,5", "value": r#"{"id":5,"user_id":7}"#}]})
    );
    drop(events);

    app.directory
        .sql("UPDATE todos SET user_id = 8 WHERE id = 1");
    let mut events = app
        .watch(&token, &format!("&after={bookmark}"))
        .events(EVENTS);
    let (_, _, data) = events.event("changes");
    assert_eq!(
        data,
        json!({"changes": [{"key": "todos/7,1", "value": null}]})
    );
}

#[test]
fn removing_a_secret_ends_its_streams() {
    let newer = SECRET.replace('6', "7");
    let app = App::start(&format!("{newer}\n{SECRET}\n"));
    let token = sign(&claims(), SECRET);
    let mut events = app.shows(&token, "", "todos/7,1");
    app.directory.write("next", &newer);
    fs::rename(app.directory.path("next"), app.directory.path("keys")).unwrap();
    let (_, _, data) = events.event("end");
    assert_eq!(data, json!({"reason": "expired"}));
    app.watch(&token, "").refuses(401, "denied");
    app.shows(&sign(&claims(), &newer), "", "todos/7,1");
}

#[test]
fn served_module_keeps_its_exports() {
    let app = App::start(SECRET);
    let module = send(&app.address, "GET /v1/kvwatch.js", &[], "");
    assert_eq!(module.status, 200);
    app.directory.write("kvwatch.mjs", &module.text());
    app.directory
        .write("client.mjs", include_str!("scripts/exports.mjs"));
    let Some(mut node) = app.directory.node() else {
        return;
    };
    node.args(["client.mjs", &format!("http://{}", app.address)]);
    node.arg(token_with("kvwatch", json!({"prefixes": ["todos/"]})));
    let mut client = Running::start(&mut node);
    client.prints("watching");
    app.directory
        .sql("UPDATE todos SET user_id = 7 WHERE id = 3");
    client.prints("passed");
}
