//! The JavaScript module in Node.
//!
//! Applications bundle the module, so one pair of tests mixes versions: the module of the last release runs beside today's server,
//! and today's module reads stored streams. The script `follow.mjs` and its steps come from each test's sample.

use std::convert::Infallible;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::routing::any;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use super::digests::{self, RESTARTED, STARTED, SYNCED};
use super::windows;
use crate::support::directory::Directory;
use crate::support::fixtures::sample_with_schema;
use crate::support::http::{host, parameters, send};
use crate::support::json::parse;
use crate::support::node::{add_balancer, client, route_to, tell};
use crate::support::process::{Running, stop};
use crate::support::users::{SECRET, serve_users, token};

const RULES: &str = "--rules app.rules";

/// The `window` of the last `ready` in the second stream.
const STORED_WINDOW: &str = "81aqcn22qTI1.";

/// Saves the server's module as `served.mjs`.
fn save_served_module(directory: &Directory, address: &str) {
    let module = send(address, "GET /v1/kvwatch.js", &[], "").text();
    directory.write("served.mjs", &module);
}

/// Runs a script on the server's module as user 7, if Node is installed.
fn run_script(directory: &Directory, script: &str, address: &str) -> Option<Running> {
    save_served_module(directory, address);
    directory.write("client.mjs", script);
    client(directory, "client.mjs ./served.mjs", address)
}

/// Serves tables with memberships and aliases. Also returns the steps of the sample.
fn serve_memberships() -> (Directory, Running, String, Value) {
    let directory = sample_with_schema("6f0d603b", "http");
    let mut expected = parse(&directory.read("expected.json"));
    directory.write("secret", SECRET);
    directory.run(expected["install"].as_str().unwrap());
    let line = expected["serve"].as_str().unwrap();
    let (server, address) = directory.serve(&line.replace("--listen 127.0.0.1:0", ""));
    (directory, server, address, expected["steps"].take())
}

#[test]
fn served_module_follows_changing_grants() {
    let (directory, _server, address, steps) = serve_memberships();
    save_served_module(&directory, &address);
    let Some(mut client) = client(&directory, "follow.mjs ./served.mjs", &address) else {
        return;
    };
    let mut rows = Value::Null;
    for step in steps.as_array().unwrap() {
        directory.sql(step["sql"].as_str().unwrap());
        // A reconnect may repeat the last state.
        let before = rows.clone();
        while rows == before {
            rows = parse(&client.prints(""));
        }
        assert_eq!(rows, step["rows"], "{}", step["sql"]);
    }
}

#[test]
fn served_module_syncs_and_survives_a_restart() {
    let (directory, expected) = digests::sample("118482cb");
    let steps = &expected["steps"];
    let flags = expected["flags"].as_str().unwrap();
    let (mut server, address) = serve_users(&directory, flags);
    save_served_module(&directory, &address);
    add_balancer(&directory, &address);
    let arguments = "--import ./balancer.mjs follow.mjs ./served.mjs";
    let Some(mut client) = client(&directory, arguments, &address) else {
        return;
    };
    assert_eq!(parse(&client.prints("")), steps[STARTED]["rows"]);

    directory.sql(steps[SYNCED]["sql"].as_str().unwrap());
    tell(&mut client, "sync");
    assert_eq!(parse(&client.prints("")), steps[SYNCED]["rows"]);

    route_to(&directory, None);
    stop(&mut server, "TERM");
    directory.sql(steps[RESTARTED]["sql"].as_str().unwrap());
    let (_server, address) = serve_users(&directory, flags);
    route_to(&directory, Some(&address));
    assert_eq!(parse(&client.prints("")), steps[RESTARTED]["rows"]);
}

/// Lets `follow.mjs` do its part of a step, and compares its rows.
#[track_caller]
fn check_step(client: &mut Running, step: &Value) {
    if let Some(action @ ("select" | "login")) = step["action"].as_str() {
        tell(client, action);
    }
    assert_eq!(parse(&client.prints("")), step["rows"], "{}", step["name"]);
}

#[test]
fn stored_module_scrolls_resumes_and_logs_in() {
    let (directory, expected) = windows::sample();
    let released = Directory::sample("aceb4ea7", "http").read("kvwatch.js");
    directory.write("stored.mjs", &released);
    let (mut server, address) = serve_users(&directory, RULES);
    add_balancer(&directory, &address);
    let arguments = "--import ./balancer.mjs follow.mjs ./stored.mjs";
    let Some(mut client) = client(&directory, arguments, &address) else {
        return;
    };
    for step in expected["steps"].as_array().unwrap() {
        let statements = step["sql"].as_str().unwrap();
        if step["action"] == "restart" {
            route_to(&directory, None);
            stop(&mut server, "TERM");
            directory.sql(statements);
            let (restarted, address) = serve_users(&directory, RULES);
            server = restarted;
            route_to(&directory, Some(&address));
        } else {
            directory.sql(statements);
        }
        check_step(&mut client, step);
    }
}

/// Stands in for the server that sent the stored streams. The request selects the stream, so a module may send other requests in between.
fn respond(streams: &[String; 4], form: &str, has_token: bool) -> (StatusCode, Body) {
    let [newest_three, selected, restarted, logged_in] = streams;
    let rows = parse(&parameters(form, "rows").concat());
    let is_window = rows["table"] == "posts" && rows["where"] == json!({"board_id": 1});
    let is_prefix = parameters(form, "prefix")
        .iter()
        .any(|prefix| prefix == "posts/");
    if !is_window || is_prefix {
        return (StatusCode::BAD_REQUEST, Body::empty());
    }
    let text = if has_token {
        logged_in
    } else if rows["last"] == 3 {
        newest_three
    } else if parameters(form, "window") == [STORED_WINDOW] {
        restarted
    } else {
        return (StatusCode::OK, selected.clone().into());
    };
    // These streams stay open until the client ends them.
    let chunks = stream::iter([Ok::<_, Infallible>(text.clone())]).chain(stream::pending());
    (StatusCode::OK, Body::from_stream(chunks))
}

#[test]
fn served_module_reads_stored_streams() {
    let (directory, expected) = windows::sample();
    let (_server, address) = serve_users(&directory, RULES);
    save_served_module(&directory, &address);
    let streams = [1, 2, 3, 4].map(|number| directory.read(&format!("stream-{number}.txt")));
    let handler = move |uri: Uri, headers: HeaderMap, body: String| async move {
        let form = format!("{}&{body}", uri.query().unwrap_or_default());
        let (status, body) = respond(&streams, &form, headers.contains_key("authorization"));
        (status, [("content-type", "text/event-stream")], body)
    };
    let (_host, address) = host(Router::new().route("/v1/watch", any(handler)));
    let Some(mut client) = client(&directory, "follow.mjs ./served.mjs", &address) else {
        return;
    };
    for step in expected["steps"].as_array().unwrap() {
        check_step(&mut client, step);
    }
}

#[test]
fn served_module_switches_tokens_at_select() {
    let directory = sample_with_schema("9cf17826", "http");
    let (_server, address) = serve_users(&directory, "--rules app.rules --gzip");
    save_served_module(&directory, &address);
    let Some(mut node) = directory.node() else {
        return;
    };
    node.args(["follow.mjs", "./served.mjs", &format!("http://{address}")]);
    node.args(["acme", "bolt"].map(|org| token(&json!({"sub": "ann", "org": org}))));
    assert_eq!(
        parse(&Running::start(&mut node).prints("")),
        json!([
            ["projects/2"],
            ["docs/acme,1", "feed/c,3", "feed/d,2"],
            ["docs/bolt,2"]
        ])
    );
}

#[test]
fn served_module_keeps_snapshots_and_freshness() {
    let (directory, _server, address, _) = serve_memberships();
    let Some(mut client) = run_script(&directory, include_str!("scripts/snapshots.mjs"), &address)
    else {
        return;
    };
    client.prints("watching");
    directory.sql("UPDATE users SET name = 'Anne' WHERE id = 7");
    client.prints("passed");
}

#[test]
fn served_module_keeps_tables_types_and_sync() {
    let (directory, expected) = digests::sample("118482cb");
    let (_server, address) = serve_users(&directory, expected["flags"].as_str().unwrap());
    let Some(mut client) = run_script(&directory, include_str!("scripts/tables.mjs"), &address)
    else {
        return;
    };
    client.prints("watching");
    directory.sql("UPDATE tasks SET tags = 'no JSON' WHERE id = 1");
    tell(&mut client, "sync");
    client.prints("passed");
}

#[test]
fn served_module_keeps_keys_and_entries() {
    let (directory, expected) = digests::sample("5e8d4c98");
    let (_server, address) = serve_users(&directory, expected["flags"].as_str().unwrap());
    let Some(mut client) = run_script(&directory, include_str!("scripts/entries.mjs"), &address)
    else {
        return;
    };
    client.prints("passed");
}

#[test]
fn served_module_keeps_select_and_last() {
    let (directory, _) = windows::sample();
    let (_server, address) = serve_users(&directory, RULES);
    let Some(mut client) = run_script(&directory, include_str!("scripts/select.mjs"), &address)
    else {
        return;
    };
    client.prints("passed");
}
