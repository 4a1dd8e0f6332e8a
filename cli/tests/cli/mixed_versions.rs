//! The JavaScript module of one version beside the server of another, as in `http/check_samples.py` of an archive.
//!
//! A release includes this file with `#[path]`, beside a module `digests` that reads its samples.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Router;
use axum::body::Body;
use axum::http::Uri;
use axum::routing::any;
use futures_util::{StreamExt, stream};
use serde_json::{Value, json};

use super::digests::{RESTARTED, STARTED, SYNCED, parameter, runs, sample};
use crate::http::{host, send};
use crate::json::parse;
pub(super) use crate::node::client;
use crate::node::{add_balancer, route_to, tell};
use crate::run::{Directory, stop};
use crate::support::Running;
use crate::users::serve_users;

/// Serves the sample's table, and saves the server's module as `served.mjs`.
pub(super) fn serve(directory: &Directory, expected: &Value) -> (Running, String) {
    let (server, address) = serve_users(directory, expected["flags"].as_str().unwrap());
    directory.write(
        "served.mjs",
        &send(&address, "GET /v1/kvwatch.js", &[], "").text(),
    );
    (server, address)
}

#[test]
fn stored_module_syncs_and_survives_a_restart() {
    let (directory, expected) = sample();
    let steps = &expected["steps"];
    directory.write("stored.mjs", &directory.read("kvwatch.js"));
    let (mut server, address) = serve(&directory, &expected);
    add_balancer(&directory, &address);
    let arguments = "--import ./balancer.mjs follow.mjs ./stored.mjs";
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
    let (_server, address) = serve(&directory, &expected);
    route_to(&directory, Some(&address));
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
    tell(&mut client, "sync");
    assert_eq!(parse(&client.prints("")), steps[SYNCED]["rows"]);
    assert_eq!(parse(&client.prints("")), steps[RESTARTED]["rows"]);
    assert!(recording.has_kept_rows.load(Ordering::SeqCst));
}
