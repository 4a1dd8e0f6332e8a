//! The module of one version beside the server of another, as in `http/check_samples.py` in the archive.

use std::convert::Infallible;

use axum::Router;
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::routing::any;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use super::sample;
use crate::http::{host, parameters, send};
use crate::json::parse;
use crate::node::{add_balancer, client, route_to, tell};
use crate::run::{Directory, stop};
use crate::support::Running;
use crate::users::serve_users;

const RULES: &str = "--rules app.rules";

/// The `window` of the last `ready` in the second stream.
const STORED_WINDOW: &str = "81aqcn22qTI1.";

/// Serves the sample, and saves the server's module as `served.mjs`.
fn serve(directory: &Directory) -> (Running, String) {
    let (server, address) = serve_users(directory, RULES);
    let module = send(&address, "GET /v1/kvwatch.js", &[], "").text();
    directory.write("served.mjs", &module);
    (server, address)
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
    let (directory, expected) = sample("http");
    directory.write("stored.mjs", &directory.read("kvwatch.js"));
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

/// Stands in for the released server. The request selects the stream, so a module may send other requests in between.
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
    let (directory, expected) = sample("http");
    let _server = serve(&directory);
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
fn served_module_keeps_select_and_last() {
    let (directory, _) = sample("http");
    let (_server, address) = serve(&directory);
    directory.write("client.mjs", include_str!("client.mjs"));
    let Some(mut client) = client(&directory, "client.mjs ./served.mjs", &address) else {
        return;
    };
    client.prints("passed");
}
