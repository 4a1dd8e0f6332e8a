//! The stored module and streams, checked as by `http/check_samples.py` in the archive. Also the module's new members.

use std::convert::Infallible;
use std::fs;
use std::io::Write;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::Body;
use axum::http::Uri;
use axum::routing::any;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use super::digests::{RESTARTED, STARTED, SYNCED, parameter, runs, sample};
use super::{serve_users, token};
use crate::http::{host, send};
use crate::json::parse;
use crate::run::{Directory, stop};
use crate::support::Running;

/// Serves the sample's table, and saves the server's module as `served.mjs`.
fn serve(directory: &Directory, expected: &Value) -> (Running, String) {
    let (server, address) = serve_users(directory, expected["flags"].as_str().unwrap());
    directory.write(
        "served.mjs",
        &send(&address, "GET /v1/kvwatch.js", &[], "").text(),
    );
    (server, address)
}

/// Runs a script as user 7, if Node is installed.
fn client(directory: &Directory, arguments: &str, address: &str) -> Option<Running> {
    let mut node = directory.node()?;
    node.args(arguments.split(' '));
    node.args([format!("http://{address}"), token(&json!({"sub": "7"}))]);
    Some(Running::start(node.stdin(Stdio::piped())))
}

/// Tells a script that the test has written, so that it calls `sync()`.
fn notify(client: &mut Running) {
    writeln!(client.process.stdin.as_mut().unwrap()).unwrap();
}

#[test]
fn stored_module_syncs_and_survives_a_restart() {
    let (directory, expected) = sample();
    let steps = &expected["steps"];
    let route_to = |address: &str| {
        directory.write("next", address);
        fs::rename(directory.path("next"), directory.path("address")).unwrap();
    };
    directory.write("stored.mjs", &directory.read("kvwatch.js"));
    directory.write("balancer.mjs", include_str!("balancer.mjs"));
    let (mut server, address) = serve(&directory, &expected);
    route_to(&address);
    let arguments = "--import ./balancer.mjs follow.mjs ./stored.mjs";
    let Some(mut client) = client(&directory, arguments, &address) else {
        return;
    };
    assert_eq!(parse(&client.prints("")), steps[STARTED]["rows"]);

    directory.sql(steps[SYNCED]["sql"].as_str().unwrap());
    notify(&mut client);
    assert_eq!(parse(&client.prints("")), steps[SYNCED]["rows"]);

    fs::remove_file(directory.path("address")).unwrap();
    stop(&mut server, "TERM");
    directory.sql(steps[RESTARTED]["sql"].as_str().unwrap());
    let (_server, address) = serve(&directory, &expected);
    route_to(&address);
    assert_eq!(parse(&client.prints("")), steps[RESTARTED]["rows"]);
}

/// A stand-in for the released server.
struct Recording {
    streams: [String; 4],
    last_step: Value,
    has_kept_rows: AtomicBool,
}

impl Recording {
    /// The parameters select the stream, so a module may repeat a request.
    fn respond(&self, form: &str) -> Body {
        let [state, synced, asking, _] = &self.streams;
        let text = match (parameter(form, "_have"), parameter(form, "after")) {
            (Some(have), _) if have != "ask" => self.last_stream(have),
            (_, None) => state.clone(),
            (_, Some(bookmark)) if bookmark.ends_with("-0") => return synced.clone().into(),
            (_, Some(_)) => return asking.clone().into(),
        };
        // A stream with a state stays open until the client ends it.
        Body::from_stream(stream::iter([Ok::<_, Infallible>(text)]).chain(stream::pending()))
    }

    /// Computes the pages of the last stream anew, because a module chooses its own salt.
    fn last_stream(&self, have: &str) -> String {
        let mut stored = self.streams[3].split_inclusive("\n\n");
        let mut events = vec![stored.next().unwrap().to_owned()];
        for run in runs(&self.last_step, have) {
            let (name, data) = if let Some(index) = run.index {
                self.has_kept_rows.store(true, Ordering::SeqCst);
                ("keep", json!({"first": index, "last": index}))
            } else {
                let entry = |(key, value)| json!({"key": key, "value": value, "revision": "0"});
                let entries: Value = run.entries.into_iter().map(entry).collect();
                ("state", json!({"entries": entries}))
            };
            events.push(format!("event: {name}\ndata: {data}\n\n"));
        }
        events.concat() + stored.last().unwrap()
    }
}

#[test]
fn served_module_reads_stored_streams() {
    let (directory, expected) = sample();
    let steps = &expected["steps"];
    let _server = serve(&directory, &expected);
    let recording = Arc::new(Recording {
        streams: [1, 2, 3, 4].map(|number| directory.read(&format!("stream-{number}.txt"))),
        last_step: steps[RESTARTED].clone(),
        has_kept_rows: AtomicBool::new(false),
    });
    let shared = Arc::clone(&recording);
    let respond = move |uri: Uri, body: String| async move {
        let form = format!("{}&{body}", uri.query().unwrap_or_default());
        (
            [("content-type", "text/event-stream")],
            shared.respond(&form),
        )
    };
    let (_host, address) = host(Router::new().route("/v1/watch", any(respond)));
    let Some(mut client) = client(&directory, "follow.mjs ./served.mjs", &address) else {
        return;
    };
    assert_eq!(parse(&client.prints("")), steps[STARTED]["rows"]);
    notify(&mut client);
    assert_eq!(parse(&client.prints("")), steps[SYNCED]["rows"]);
    assert_eq!(parse(&client.prints("")), steps[RESTARTED]["rows"]);
    assert!(recording.has_kept_rows.load(Ordering::SeqCst));
}

#[test]
fn served_module_keeps_tables_types_and_sync() {
    let (directory, expected) = sample();
    let (_server, address) = serve(&directory, &expected);
    directory.write("client.mjs", include_str!("client.mjs"));
    let Some(mut client) = client(&directory, "client.mjs ./served.mjs", &address) else {
        return;
    };
    client.prints("watching");
    directory.sql("UPDATE tasks SET tags = 'no JSON' WHERE id = 1");
    notify(&mut client);
    client.prints("passed");
}
