//! The barrier, types and compression.

use std::io::BufReader;

use flate2::read::MultiGzDecoder;
use serde_json::{Value, json};

use super::database;
use crate::http::{Events, block, send};
use crate::json::Known;

const EVENTS: Known = &[
    ("hello", "synced cannot_sync types"),
    ("state", "entries"),
    ("entries[]", "key"),
];

/// Returns the data of `hello`, and the later events.
fn open(address: &str, query: &str) -> (Value, Events) {
    let request = format!("GET /v1/watch?state=true&{query}");
    let mut events = send(address, &request, &[], "").events(EVENTS);
    let (name, _, hello) = events.event("hello");
    assert_eq!(name, "hello");
    (hello, events)
}

#[test]
fn barrier_includes_earlier_commits() {
    for is_installed in [false, true] {
        let directory = database();
        if is_installed {
            directory.run("install app.db --table notes");
        }
        let (_server, address) = directory.serve("serve app.db --table notes");
        directory.sql("DELETE FROM notes WHERE id = 1");
        let (hello, mut events) = open(&address, "_sync=true");
        assert_eq!(hello["synced"], true);
        events.has(r#"state - {"entries":[{"key":"notes/2"}]}"#);
    }
}

/// A later relay may pass the barrier on.
#[test]
fn relay_confirms_or_declines_the_barrier() {
    let directory = database();
    let (_server, upstream) = directory.serve("serve app.db --table notes");
    let (_relay, address) = directory.serve(&format!("serve http://{upstream} --prefix notes/"));
    let (hello, _) = open(&address, "_sync=true");
    assert_ne!(
        hello["synced"] == true,
        hello["cannot_sync"].is_string(),
        "{hello}"
    );
}

#[test]
fn sends_served_types_unless_the_tag_matches() {
    let directory = database();
    let (_server, address) = directory.serve("serve app.db --table todos --columns todos=title");
    let types = open(&address, "_types=").0["types"].take();
    assert_eq!(
        types["tables"],
        json!({"todos": {"id": "integer", "title": "text"}})
    );
    let (hello, _) = open(
        &address,
        &format!("_types={}", types["tag"].as_str().unwrap()),
    );
    assert_eq!(hello.get("types"), None);
}

#[test]
fn compresses_only_if_both_sides_ask() {
    const REQUEST: &str = "GET /v1/watch?state=true";
    const ACCEPT: &[&str] = &["Accept-Encoding: gzip"];
    let directory = database();
    let (_plain, address) = directory.serve("serve app.db --table notes");
    assert_eq!(
        send(&address, REQUEST, ACCEPT, "").header("content-encoding"),
        ""
    );
    let (_server, address) = directory.serve("serve app.db --table notes --gzip");
    assert_eq!(
        send(&address, REQUEST, &[], "").header("content-encoding"),
        ""
    );

    let response = send(&address, REQUEST, ACCEPT, "");
    assert_eq!(response.header("content-encoding"), "gzip");
    let mut body = BufReader::new(MultiGzDecoder::new(response.into_body()));
    loop {
        let event = block(&mut body).concat();
        if event.contains("notes/2") {
            break;
        }
        assert!(
            !event.is_empty() && !event.contains("event: ready"),
            "the state lacks a row"
        );
    }
}
