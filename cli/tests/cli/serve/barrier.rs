//! The barrier, the name of a hub, and the types in `hello`.

use serde_json::{Value, json};

use crate::support::fixtures::todos_and_notes;
use crate::support::http::{Events, send};
use crate::support::json::Known;

const EVENTS: Known = &[
    ("hello", "epoch revision hub synced cannot_sync types"),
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
        let directory = todos_and_notes();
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
    let directory = todos_and_notes();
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
    let directory = todos_and_notes();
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
fn only_a_moved_client_awaits_the_barrier() {
    let directory = todos_and_notes();
    let (_server, address) = directory.serve("serve app.db --table todos");
    let first = open(&address, "_hub=").0;
    let [hub, epoch, revision] =
        ["hub", "epoch", "revision"].map(|name| first[name].as_str().expect(name));
    for (query, is_synced) in [
        (format!("_sync=moved&_hub={hub}"), false),
        (format!("_sync=moved&_hub=&after={epoch}-{revision}"), false),
        ("_sync=moved&_hub=other".to_owned(), true),
        (format!("_sync=true&_hub={hub}"), true),
    ] {
        let hello = open(&address, &query).0;
        assert_eq!(hello["hub"], hub, "{query}");
        assert_eq!(hello["synced"] == true, is_synced, "{query}");
    }
}

#[test]
fn instances_on_one_log_have_different_hubs() {
    let directory = todos_and_notes();
    directory.run("install app.db --table todos");
    let (_first, first) = directory.serve("serve app.db --table todos");
    let (_second, second) = directory.serve("serve app.db --table todos");
    assert_ne!(
        open(&first, "_hub=").0["hub"],
        open(&second, "_hub=").0["hub"]
    );
}
