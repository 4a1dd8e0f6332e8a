//! The events that the router sends.

use std::convert::Infallible;
use std::sync::mpsc;
use std::time::Instant;

use kvwatch::mirror::{Snapshot, View};
use kvwatch::{
    Builder, Change, EventRef, Mirror, PrevValue, Replay, ReplayError, ReplayRequest, Replayed,
    Revision, Selector,
};
use kvwatch_http::terms::{Cursor, Terms, Translator, WindowRequest, Windows};
use kvwatch_http::{Feed, Grant};
use parking_lot::Mutex;
use serde_json::json;

use crate::server::{Events, HANG, SOON, Store, get};

fn forgetful() -> Store {
    let builder = Builder::new().epoch(1).history_events(1).queue_capacity(1);
    Store::start(builder, Snapshot::at(0))
}

/// A log that has every revision and no change. Each call waits until the test lets it pass.
struct LockedLog(Mutex<mpsc::Receiver<()>>);

impl Replay for LockedLog {
    fn oldest(&self) -> Revision {
        self.0.lock().recv_timeout(HANG).unwrap();
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        self.0.lock().recv_timeout(HANG).unwrap();
        let (transactions, upto) = (Vec::new(), request.to);
        Ok(Replayed { transactions, upto })
    }
}

/// The runtime has one thread.
#[tokio::test]
async fn a_locked_log_delays_no_live_client() {
    let (pass, passes) = mpsc::channel();
    let builder = Builder::new().epoch(1).replay(LockedLog(passes.into()));
    let mut store = Store::start(builder, Snapshot::at(20_000));
    let router = store.feed().public();
    let mut live = Events::open(&router, "").await;
    live.expect(&["hello#1-20000"]).await;
    let resuming = tokio::spawn(async move {
        let mut events = Events::open(&router, "after=1-5&state=true").await;
        events.expect(&["hello#1-5", "changes#1-20001"]).await;
    });
    for expected in ["changes#1-20001", "changes#1-20002"] {
        tokio::time::sleep(SOON).await;
        store.put("a", "1");
        live.expect(&[expected]).await;
        pass.send(()).unwrap();
    }
    resuming.await.unwrap();
}

/// The store has no revisions. A commit fails during the first read, which is newer than the events before the lag.
#[tokio::test]
async fn no_value_goes_back_after_interrupted_read() {
    let (mut publisher, hub) = Builder::new().epoch(1).spawn().unwrap();
    let read = move |request: kvwatch::mirror::SnapshotRequest| {
        if publisher.revision() == 0 {
            for value in ["1", "2"] {
                publisher.publish(Change::put("k", value)).unwrap();
            }
            let failed = publisher.commit([Change::delete("k")], || Err("full"));
            failed.unwrap_err();
            publisher.flush(HANG).unwrap();
        }
        let mut snapshot = Snapshot::at(request.at_least());
        snapshot.insert("k", "2");
        Ok::<_, Infallible>(snapshot)
    };
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    let mut events = Events::open(&Feed::with_state(mirror).public(), "state=true").await;
    events.expect(&["hello"]).await;
    driver.step().unwrap();
    events.expect(&["state", "ready#1-0", "reset#"]).await;
    driver.step().unwrap();
    events.expect(&["state", "ready#1-3"]).await;
}

#[tokio::test]
async fn sends_the_example_of_the_specification() {
    let mut state = Snapshot::at(41);
    state.insert_at("settings/theme", "dark", 7);
    state.insert_at("users/ada", "hidden", 9);
    let mut store = Store::start(Builder::new().epoch(0x5eed), state);
    let mut events = Events::open(&store.feed().public(), "prefix=settings/&state=true").await;
    let mut sent = String::from("GET /v1/watch?prefix=settings/&state=true");
    for nth in 0..4 {
        if nth == 3 {
            store.commit([
                Change::put("settings/font", "serif"),
                Change::delete("settings/theme"),
            ]);
        }
        sent = format!("{sent}\n\n{}", events.text().await.unwrap());
    }
    // These two numbers depend on the clock.
    let times = sent.find(r#""time""#).unwrap()..sent.find(r#""stale_after""#).unwrap();
    sent.replace_range(times, r#""time":0,"age":1,"#);
    let guide = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../docs/browser/reference/http.md"
    ));
    assert!(guide.unwrap().contains(&sent), "{sent}");
}

#[tokio::test]
async fn keeps_text_and_encodes_other_bytes() {
    let mut store = Store::new();
    let mut events = Events::open(&store.feed().public(), "prev=true").await;
    let text = "\n\nevent: end\r\n\"<b>世</b>\\\0";
    let binary = &b"\xff\xfe"[..];
    store.commit([
        Change::put(text, text).with_prev_value(PrevValue::Absent),
        Change::put(binary, binary).with_prev_value(PrevValue::Value(binary.into())),
    ]);
    let expected = json!([
        { "key": text, "value": text, "prev": null },
        { "key64": "//4=", "value64": "//4=", "prev64": "//4=" },
    ]);
    assert_eq!(
        events.expect(&["hello#1-0", "changes#1-1"]).await["changes"],
        expected
    );
}

#[tokio::test]
async fn last_event_id_overrides_the_url() {
    let mut store = Store::new();
    (0..3).for_each(|_| _ = store.put("a", "1"));
    let router = store.feed().public();
    let response = get(&router, "state=true&after=1-0", &[("last-event-id", "1-2")]).await;
    assert_eq!(response.headers()["x-accel-buffering"], "no");
    Events::of(response)
        .expect(&["hello#1-2", "changes#1-3"])
        .await;
}

#[tokio::test]
async fn tells_a_resumed_client_that_it_is_current() {
    let mut store = Store::new();
    for key in ["a", "a", "b"] {
        store.put(key, "1");
    }
    let router = store.feed().heartbeat(2 * HANG).public();
    for query in ["key=a&after=1-1", "key=a&state=true&after=1-1"] {
        let mut events = Events::open(&router, query).await;
        events
            .expect(&["hello#1-1", "changes#1-2", "progress#1-3"])
            .await;
    }
}

#[tokio::test]
async fn sends_no_progress_within_a_transaction() {
    let mut store = Store::new();
    store.put("other", "1");
    let puts = (0..20_000).map(|key| Change::put(format!("k/{key}"), vec![b'x'; 100]));
    store.publisher.publish_transactions([(2, puts)]).unwrap();
    store.publisher.flush(HANG).unwrap();
    let mut events = Events::open(&store.feed().public(), "prefix=k/&after=1-0&progress=10").await;
    events.expect(&["hello#1-0", "changes"]).await;
    let mut head = "changes".to_owned();
    while head == "changes" {
        head = events.next().await.0;
    }
    assert_eq!(head, "changes#1-2");
}

#[tokio::test]
async fn resets_a_bookmark_of_another_history() {
    let mut store = Store::new();
    store.put("a", "1");
    let router = store.feed().public();
    let mut events = Events::open(&router, "after=2-1").await;
    assert_eq!(
        events.expect(&["hello", "reset#"]).await["reason"],
        "other_epoch"
    );
    events.expect(&["progress#1-1"]).await;
    let mut events = Events::open(&router, "after=2-1&state=true").await;
    events
        .expect(&["hello", "reset#", "state", "ready#1-1"])
        .await;
}

#[tokio::test]
async fn accepts_only_bookmarks_that_it_has_reached() {
    let mut store = Store::new();
    let router = store.feed().heartbeat(SOON).public();
    let mut events = Events::open(&router, "after=1-1").await;
    assert_eq!(events.expect(&["end#1-1"]).await["reason"], "behind");
    store.put("a", "1");
    let mut events = Events::open(&router, "after=1-1").await;
    events.expect(&["hello#1-1"]).await;
}

#[tokio::test]
async fn accepts_a_state_ahead_of_its_hub() {
    let (mut publisher, hub) = Builder::new().epoch(1).spawn().unwrap();
    publisher.publish_transactions([(1, [])]).unwrap();
    let read = |_| Ok::<_, Infallible>(Snapshot::at(5));
    let (mirror, mut driver) = Mirror::watch(&hub, "a", read).unwrap();
    driver.step().unwrap();
    let router = Feed::with_state(mirror).public();
    let mut events = Events::open(&router, "key=a&state=true").await;
    events.expect(&["hello", "ready#1-5"]).await;
    let mut events = Events::open(&router, "key=a&after=1-5").await;
    events.expect(&["hello#1-5"]).await;
}

#[tokio::test]
async fn replaces_a_state_from_within_a_jump() {
    let (mut publisher, hub) = Builder::new().epoch(1).spawn().unwrap();
    // The first read finds a key that the jump from 0 to 3 adds and removes again.
    let mut within = Snapshot::at(1);
    within.insert("a", "1");
    let mut states = vec![Snapshot::at(3), within];
    let read = move |_| states.pop().ok_or("no third read");
    let (mirror, mut driver) = Mirror::watch(&hub, "a", read).unwrap();
    driver.step().unwrap();
    std::thread::spawn(move || driver.run());
    let router = Feed::with_state(mirror).public();
    let mut events = Events::open(&router, "key=a&state=true").await;
    events.expect(&["hello", "state", "ready#1-0"]).await;
    publisher.resync(3, []).unwrap();
    events.expect(&["reset#", "ready#1-3"]).await;
}

#[tokio::test]
async fn reports_compacted_changes_as_a_lag() {
    let mut store = Store::new();
    (0..4).for_each(|_| _ = store.put("a", "1"));
    store.publisher.compact(4).unwrap();
    let router = store.feed().public();
    let mut events = Events::open(&router, "after=1-1").await;
    let lag = events.expect(&["hello#1-1", "lagged#1-3"]).await;
    assert_eq!(lag, json!({ "first": "2", "last": "3", "heals": false }));
    events.expect(&["changes#1-4"]).await;
    let mut events = Events::open(&router, "after=1-1&state=true").await;
    events
        .expect(&["hello", "reset#", "state", "ready#1-4"])
        .await;
}

#[tokio::test]
async fn sends_a_slow_client_the_state_again() {
    let mut store = forgetful();
    let mut events = Events::open(&store.feed().public(), "state=true").await;
    events.expect(&["hello", "ready#1-0"]).await;
    (1..=5).for_each(|value| _ = store.put("a", &value.to_string()));
    store.mirror.wait_for(5, HANG).unwrap();
    let state = events.expect(&["changes#1-1", "reset#", "state"]).await;
    assert_eq!(state["entries"][0]["value"], "5");
    store.put("a", "6");
    events.expect(&["ready#1-5", "changes#1-6"]).await;
}

#[tokio::test]
async fn lag_that_heals_needs_no_state() {
    let mut store = Store::new();
    let mut events = Events::open(&store.feed().public(), "state=true").await;
    events.expect(&["hello", "ready#1-0"]).await;
    store.publisher.resync(5, [Change::put("a", "5")]).unwrap();
    assert_eq!(events.expect(&["lagged"]).await["heals"], true);
    events.expect(&["changes#1-5"]).await;
}

#[tokio::test]
async fn pages_hold_exactly_the_selected_keys() {
    let mut store = Store::new();
    let keys = Vec::from_iter((0..3_000).map(|nth| format!("{nth:04}")));
    store.commit(keys.iter().map(|key| Change::put(key.clone(), "x")));
    let query = "state=true&key=0007&key=0007x&prefix=01&from=0150&to=1500&key=2000&from=2700";
    let mut events = Events::open(&store.feed().public(), query).await;
    events.expect(&["hello"]).await;
    let (mut sent, mut pages) = (Vec::new(), 0);
    while let Some(entries) = events.next().await.1["entries"].as_array() {
        sent.extend(
            entries
                .iter()
                .map(|it| it["key"].as_str().unwrap().to_owned()),
        );
        pages += 1;
    }
    assert_eq!(
        sent,
        [
            &keys[7..8],
            &keys[100..1500],
            &keys[2000..2001],
            &keys[2700..]
        ]
        .concat()
    );
    assert!(pages > 5, "{pages}");
}

#[tokio::test]
async fn only_the_last_part_has_an_id() {
    let mut store = Store::new();
    let mut events = Events::open(&store.feed().public(), "").await;
    store.put("a", "1");
    store.commit((0..300).map(|nth| Change::put(format!("{nth:03}"), "x".repeat(29))));
    store.put("a", "3");
    events.expect(&["hello#1-0", "changes#1-1"]).await;
    assert_eq!(events.expect(&["changes", "changes"]).await["more"], true);
    let last = events.expect(&["changes#1-2"]).await;
    assert_eq!(
        last["changes"].as_array().unwrap().last().unwrap()["key"],
        "299"
    );
    events.expect(&["changes#1-3"]).await;
}

#[tokio::test]
async fn heartbeats_and_progress_pass_other_keys() {
    let mut store = Store::new();
    let mut beating = Events::open(&store.feed().heartbeat(SOON).public(), "key=a").await;
    let silent = store.feed().heartbeat(2 * HANG).public();
    let mut prompt = Events::open(&silent, "key=a&progress=10").await;
    beating.expect(&["hello#1-0", "progress#1-0"]).await;
    store.put("b", "1");
    beating.expect(&["progress#1-1", "progress#1-1"]).await;
    prompt.expect(&["hello#1-0", "progress#1-1"]).await;
    store.put("b", "2");
    prompt.expect(&["progress#1-2"]).await;
}

#[tokio::test]
async fn unpublished_commit_is_an_ordinary_shutdown() {
    let mut store = Store::new();
    let router = store.feed().public();
    let mut events = Events::open(&router, "").await;
    store.put("a", "1");
    let entry = [(2, [kvwatch::Change::delete("a")])];
    drop(store.publisher.publish_transactions_async(entry));
    store.publisher.close(HANG).unwrap();
    let expected = ["hello#1-0", "changes#1-1", "progress#1-1", "end"];
    assert_eq!(events.expect(&expected).await["reason"], "shutdown");
}

#[tokio::test]
async fn ends_after_the_last_change_of_its_hub() {
    let mut store = Store::new();
    let router = store.feed().public();
    let mut events = Events::open(&router, "").await;
    store.put("a", "1");
    store.publisher.close(HANG).unwrap();
    let end = events
        .expect(&["hello#1-0", "changes#1-1", "progress#1-1", "end"])
        .await;
    assert_eq!(
        (&end["reason"], events.text().await),
        (&json!("shutdown"), None)
    );
    Events::open(&router, "").await.expect(&["end"]).await;
    // By the standard, a first event without an id clears the position.
    let mut events = Events::open(&router, "after=1-1").await;
    events.expect(&["end#1-1"]).await;
}

#[tokio::test]
async fn names_the_charset() {
    let store = Store::new();
    let response = crate::server::get(&store.feed().public(), "", &[]).await;
    let media_type = &response.headers()["content-type"];
    assert_eq!(media_type, "text/event-stream; charset=utf-8");
}

#[tokio::test]
async fn escapes_the_line_breaks_of_unicode() {
    let mut store = Store::new();
    let mut events = Events::open(&store.feed().public(), "").await;
    events.next().await;
    store.put("\u{85}", "Zoë\u{2028}\\\u{2029}…");
    let text = events.text().await.unwrap();
    let escaped = r#"{"key":"\u0085","value":"Zoë\u2028\\\u2029…"}"#;
    assert!(text.contains(escaped), "{text}");
}

/// A window whose search never ends.
#[derive(Clone, Copy, Debug)]
struct EndlessSearch {
    started: Instant,
}

impl Windows for EndlessSearch {
    fn keys(&self) -> Selector {
        Selector::all()
    }

    fn narrow(
        &self,
        _: Option<Box<dyn Translator>>,
        _: WindowRequest<'_>,
    ) -> Result<Box<dyn Translator>, &'static str> {
        Ok(Box::new(*self))
    }
}

impl Translator for EndlessSearch {
    fn client_keys(&self, watched: &Selector) -> Selector {
        watched.clone()
    }

    fn prepare_state(&mut self, _: &View, _: &Selector) -> bool {
        assert!(self.started.elapsed() < HANG, "the search holds the thread");
        false
    }

    fn cursor(&self, _: &Selector) -> Cursor {
        Box::new(|_, _| None)
    }

    fn push(&mut self, _: EventRef<'_>) -> Option<Change> {
        None
    }

    fn finish(&mut self) -> Option<Change> {
        None
    }
}

/// The runtime has one thread, so its timers fire only if the search yields.
#[tokio::test]
async fn a_long_search_yields_and_sends_heartbeats() {
    let store = Store::new();
    store.mirror.wait_for(0, HANG).unwrap();
    let router = store.feed().heartbeat(SOON).authorize(async |_| {
        let started = Instant::now();
        let terms = Terms {
            windows: Some(Box::new(EndlessSearch { started })),
            ..Terms::default()
        };
        Ok(Grant::new(Selector::all()).with_terms(terms))
    });
    let mut events = Events::open(&router, "state=true").await;
    events.expect(&["hello", "progress", "progress"]).await;
}
