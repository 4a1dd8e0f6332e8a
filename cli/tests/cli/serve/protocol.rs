//! Version 1 of the HTTP protocol, on the router of `serve`. Its hub is the test's own, which can cause every event.

use std::convert::Infallible;
use std::future::ready;
use std::thread;
use std::time::Duration;

use kvwatch::mirror::Snapshot;
use kvwatch::{Builder, Change, Hub, Mirror, PrevValue, Publisher, Selector};
use kvwatch_http::{Feed, Grant};

use crate::support::http::{ALL_EVENTS, Events, host, open_stream, send};
use crate::support::process::HANG;

/// A store in epoch 5eed, whose history starts after revision 40.
fn store() -> (Publisher, Hub) {
    Builder::new()
        .epoch(0x5eed)
        .start_revision(40)
        .spawn()
        .unwrap()
}

/// Serves a state that is empty at the hub's revision.
fn with_state(hub: &Hub) -> Feed {
    let revision = hub.revision();
    let read = move |_| Ok::<_, Infallible>(Snapshot::at(revision));
    let (mirror, mut driver) = Mirror::watch(hub, Selector::all(), read).unwrap();
    thread::spawn(move || driver.run());
    mirror.wait_for(revision, HANG).unwrap();
    Feed::with_state(mirror)
}

#[track_caller]
fn after_hello(address: &str, query: &str) -> Events {
    let mut events = open_stream(address, query, &[]);
    assert_eq!(events.event("hello").0, "hello");
    events
}

fn publish(publisher: &mut Publisher, changes: impl IntoIterator<Item = Change>) {
    publisher.publish_transaction(changes).unwrap();
    publisher.flush(HANG).unwrap();
}

#[test]
fn sends_hello_state_ready_and_changes() {
    let (mut publisher, hub) = store();
    let (_server, address) = host(with_state(&hub).public());
    publish(
        &mut publisher,
        [
            Change::put("a", "1"),
            Change::put(&b"\xff"[..], &b"\x80"[..]),
        ],
    );
    let mut events = open_stream(&address, "prefix=&state=true", &[]);
    events.has(
        r#"hello - {"version":1,"epoch":"5eed","revision":"41","heartbeat":15000,"state":true}
           state - {"entries":[{"key":"a","value":"1","revision":"41"},{"key64":"/w==","value64":"gA==","revision":"41"}]}
           ready 5eed-41 {"revision":"41"}"#,
    );
    publish(
        &mut publisher,
        [Change::put("b", "é\n"), Change::delete("a")],
    );
    events.has(r#"changes 5eed-42 {"revision":"42","changes":[{"key":"b","value":"é\n"},{"key":"a","value":null}]}"#);
}

#[test]
fn streams_forbid_caches_and_buffers() {
    let (_publisher, hub) = store();
    let (_server, address) = host(Feed::new(hub).public());
    let stream = send(&address, "GET /v1/watch", &[], "");
    assert_eq!(stream.header("x-accel-buffering"), "no");
    for directive in ["no-store", "no-transform"] {
        assert!(stream.header("cache-control").contains(directive));
    }
}

#[test]
fn hello_names_chosen_keys_and_lineage() {
    let builder = Builder::new()
        .start_revision(40)
        .continues("a-30".parse().unwrap());
    let (_publisher, hub) = builder.spawn().unwrap();
    let (epoch, lineage) = (hub.epoch(), hub.lineage());
    let grant = |_| ready(Ok(Grant::new(Selector::prefix("a b/"))));
    let (_server, address) = host(Feed::new(hub).authorize(grant));
    open_stream(&address, "lineage=true", &[]).has(&format!(
        r#"hello {epoch:x}-40 {{"version":1,"epoch":"{epoch:x}","revision":"40","heartbeat":15000,"state":false,"lineage":"{lineage}","keys":"prefix=a%20b/"}}"#
    ));
}

#[test]
fn get_and_post_take_every_selector() {
    let (mut publisher, hub) = store();
    let (_server, address) = host(Feed::new(hub).public());
    let query = "key=a+b&key=%2B&prefix=c/&from=e&to=g&from=y&_ignored=1";
    let get = open_stream(&address, query, &[]);
    let post = send(&address, "POST /v1/watch", &[], query).events(ALL_EVENTS);
    let keys = ["+", "a b", "a bc", "c/1", "d", "e", "g", "z"];
    publish(&mut publisher, keys.map(Change::delete));
    for mut events in [get, post] {
        events.event("hello");
        let (_, _, data) = events.event("changes");
        let changes = data["changes"].as_array().unwrap().iter();
        let keys: Vec<_> = changes.map(|change| &change["key"]).collect();
        assert_eq!(keys, ["+", "a b", "c/1", "e", "z"]);
    }
}

#[test]
fn sends_previous_values_on_request() {
    let (mut publisher, hub) = store();
    let (_server, address) = host(Feed::new(hub).public());
    let (mut with, mut without) = (
        after_hello(&address, "prev=true"),
        after_hello(&address, "key=a"),
    );
    let was = |key, prev| Change::put(key, "").with_prev_value(prev);
    publish(
        &mut publisher,
        [
            was("a", PrevValue::Value("0".into())),
            was("b", PrevValue::Absent),
            was("c", PrevValue::Unavailable),
            was("d", PrevValue::Value(vec![0xff].into())),
        ],
    );
    with.has(
        r#"changes 5eed-41 {"revision":"41","changes":[{"key":"a","value":"","prev":"0"},{"key":"b","value":"","prev":null},{"key":"c","value":""},{"key":"d","value":"","prev64":"/w=="}]}"#,
    );
    without.has(r#"changes 5eed-41 {"revision":"41","changes":[{"key":"a","value":""}]}"#);
}

#[test]
fn last_event_id_overrides_after() {
    let (mut publisher, hub) = store();
    let (_server, address) = host(with_state(&hub).public());
    publish(&mut publisher, [Change::put("a", "1")]);
    publish(&mut publisher, [Change::put("a", "2")]);
    let query = "key=a&state=true&after=5eed-40";
    open_stream(&address, query, &[]).has(
        r#"hello 5eed-40 {"version":1,"epoch":"5eed","revision":"42","heartbeat":15000,"state":true}
           changes 5eed-41 {"revision":"41","changes":[{"key":"a","value":"1"}]}"#,
    );
    open_stream(&address, query, &["Last-Event-ID: 5eed-41"]).has(
        r#"hello 5eed-41 {"version":1,"epoch":"5eed","revision":"42","heartbeat":15000,"state":true}
           changes 5eed-42 {"revision":"42","changes":[{"key":"a","value":"2"}]}"#,
    );
}

#[test]
fn large_transactions_come_in_parts() {
    let (mut publisher, hub) = store();
    let (_server, address) = host(Feed::new(hub).public());
    let mut events = after_hello(&address, "");
    publish(
        &mut publisher,
        (0..10_001).map(|key| Change::delete(key.to_string())),
    );
    let mut left = 10_001;
    while left > 0 {
        let (name, id, data) = events.event("changes");
        let count = data["changes"].as_array().unwrap().len();
        assert!(name == "changes" && data["revision"] == "41" && count <= 10_000);
        left -= count;
        let expected = if left > 0 {
            ("-", true)
        } else {
            ("5eed-41", false)
        };
        assert_eq!((id.as_str(), data["more"] == true), expected);
    }
}

#[test]
fn sends_heartbeats_and_requested_progress() {
    let (mut publisher, hub) = store();
    let (_server, address) = host(
        Feed::new(hub.clone())
            .heartbeat(Duration::from_millis(10))
            .public(),
    );
    after_hello(&address, "key=a").has(r#"progress 5eed-40 {"revision":"40"}"#);

    let (_server, address) = host(
        Feed::new(hub)
            .heartbeat(Duration::from_secs(3_600))
            .public(),
    );
    let mut events = after_hello(&address, "key=a&progress=10");
    publish(&mut publisher, [Change::put("other", "")]);
    events.has(r#"progress 5eed-41 {"revision":"41"}"#);
}

#[test]
fn reports_lags_and_whether_they_heal() {
    let (mut publisher, hub) = store();
    let (_server, address) = host(Feed::new(hub).public());
    let mut events = after_hello(&address, "after=5eed-30");
    events.has(r#"lagged 5eed-40 {"first":"31","last":"40","heals":false}"#);
    publisher.resync(50, [Change::put("a", "1")]).unwrap();
    events.has(
        r#"lagged - {"first":"41","last":"49","heals":true}
           changes 5eed-50 {"revision":"50","changes":[{"key":"a","value":"1"}]}"#,
    );
}

#[test]
fn resets_unusable_bookmarks_with_their_reason() {
    let builder = Builder::new()
        .start_revision(40)
        .continues("a-30".parse().unwrap());
    let (_publisher, hub) = builder.spawn().unwrap();
    let (_server, address) = host(with_state(&hub).public());
    let now = hub.bookmark();
    for (after, reason) in [
        ("b-1", "other_epoch"),
        ("a-31", "rolled_back"),
        ("a-20", "lagged"),
    ] {
        let reset = format!(r#"reset '' {{"reason":"{reason}"}}"#);
        let mut events = after_hello(&address, &format!("state=true&after={after}"));
        events.has(&format!("{reset}\nready {now} {{\"revision\":\"40\"}}"));
        if reason != "lagged" {
            let mut events = after_hello(&address, &format!("after={after}"));
            events.has(&format!("{reset}\nprogress {now} {{\"revision\":\"40\"}}"));
        }
    }
}

#[test]
fn ends_streams_with_their_reason() {
    let (publisher, hub) = store();
    let grant = |_| {
        ready(Ok(
            Grant::new(Selector::all()).expires_in(Duration::from_millis(1))
        ))
    };
    let (_server, address) = host(Feed::new(hub.clone()).authorize(grant));
    after_hello(&address, "").has(r#"end - {"reason":"expired"}"#);

    let (_server, address) = host(Feed::new(hub).heartbeat(Duration::from_millis(10)).public());
    open_stream(&address, "after=5eed-99", &[]).has(r#"end 5eed-99 {"reason":"behind"}"#);
    let mut events = after_hello(&address, "");
    publisher.reset(HANG).unwrap();
    events.has(r#"end - {"reason":"source_reset"}"#);
}

#[test]
fn refuses_with_a_status_and_a_code() {
    let (_publisher, hub) = Builder::new()
        .followed_keys(Selector::prefix("a"))
        .spawn()
        .unwrap();
    let (_server, address) = host(Feed::new(hub.clone()).public());
    let too_many = "key=a&".repeat(1_001);
    for (query, status, error) in [
        ("no_such_parameter=1", 400, "bad_request"),
        ("after=nonsense", 400, "bad_request"),
        ("from=b&to=a", 400, "bad_request"),
        ("state=true", 400, "no_state"),
        ("key=b", 400, "not_followed"),
        (&too_many, 413, "too_large"),
    ] {
        send(&address, "POST /v1/watch", &[], query).refuses(status, error);
    }
    open_stream(&address, &"key=a&".repeat(1_000), &[]);

    let (_server, address) = host(Feed::new(hub).max_streams(1).public());
    let _open = open_stream(&address, "", &[]);
    send(&address, "GET /v1/watch", &[], "").refuses(503, "busy");
}
