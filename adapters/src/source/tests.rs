//! The life cycle of a source, driven by hand.

use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use parking_lot::Mutex;

use super::*;
use crate::mirror::{Mirror, Snapshot, SnapshotReader, SnapshotRequest, StateEvent};
use crate::thread_waker::block_on;
use crate::{Backoff, Builder, Change, EndReason, Publisher, RecvError, Selector};

const HANG: Duration = Duration::from_secs(60);

/// The value of the key `k` at revision 0, or the error of reading it.
type Store = Arc<Mutex<Result<&'static str, &'static str>>>;

fn publisher() -> Publisher {
    Builder::new().spawn().unwrap().0
}

fn live_sink() -> (Sink, Store) {
    let store = Store::new(Mutex::new(Ok("old")));
    let read = Arc::clone(&store);
    let mut sink = Sink::new(publisher()).reader(move |_: SnapshotRequest| {
        let mut snapshot = Snapshot::at(0);
        snapshot.insert("k", (*read.lock())?);
        Ok::<_, &str>(snapshot)
    });
    sink.live();
    (sink, store)
}

fn mirror(sink: &Sink) -> (SourceMirror, JoinHandle<()>) {
    let (mirror, driver) = sink.source().mirror(Selector::all()).unwrap();
    (mirror, thread::spawn(|| driver.run()))
}

fn eventually(is_met: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_met() {
        assert!(start.elapsed() < HANG);
        thread::sleep(Duration::from_millis(1));
    }
}

#[track_caller]
fn assert_state(events: &mut SourceStateWatcher, value: &str) {
    match events.recv_timeout(HANG).unwrap() {
        StateEvent::State(view) => assert_eq!(view.get("k").unwrap(), value),
        StateEvent::Change(event) => panic!("{event:?}"),
    }
}

#[test]
fn mirror_keeps_its_state_until_the_restored_one() {
    let (mut sink, store) = live_sink();
    let (mirror, driving) = mirror(&sink);
    let mut events = mirror.watch_state("k").unwrap();
    assert_state(&mut events, "old");

    *store.lock() = Err("unreadable");
    sink.apply(Update::Start(publisher().into())).unwrap();
    assert!(!sink.source().status().is_live());
    sink.live();
    eventually(|| mirror.status().to_string() == "stale: unreadable");
    assert_eq!(mirror.read_error().unwrap().to_string(), "unreadable");
    assert_eq!(mirror.view().unwrap().get("k").unwrap(), "old");

    *store.lock() = Ok("restored");
    assert_state(&mut events, "restored");
    eventually(|| mirror.status().is_live());
    drop(sink);
    driving.join().unwrap();
    let end = RecvError::Closed(EndReason::ShutDown);
    assert_eq!(events.recv().unwrap_err(), end);
    assert_eq!(mirror.status(), Status::Ended { error: None });
}

#[test]
fn mirror_has_no_view_after_an_error() {
    let (mut sink, _store) = live_sink();
    let (mirror, driving) = mirror(&sink);
    eventually(|| mirror.view().is_some());
    sink.failed("unreachable");
    assert!(mirror.view().is_some());
    sink.refused("forbidden");
    assert!(mirror.view().is_some());
    sink.end("too large");
    driving.join().unwrap();
    assert!(mirror.view().is_none());
}

#[test]
fn mirror_without_a_driver_shows_a_refusal() {
    let (mut sink, _store) = live_sink();
    let (mirror, driver) = sink.source().mirror(Selector::all()).unwrap();
    drop(driver);
    assert_eq!(mirror.status(), Status::Ended { error: None });
    sink.refused("forbidden");
    assert_eq!(mirror.status().to_string(), "refused: forbidden");
}

#[test]
fn mirror_can_begin_between_two_hubs() {
    let (mut sink, _store) = live_sink();
    sink.apply(Update::Reset).unwrap();
    eventually(|| sink.source().hub().end_reason().is_some());
    let (mirror, _driving) = mirror(&sink);
    let mut events = mirror.watch_state("k").unwrap();
    sink.apply(Update::Start(publisher().into())).unwrap();
    assert_state(&mut events, "old");
}

#[test]
fn driver_ends_with_the_last_handle() {
    let (sink, store) = live_sink();
    *store.lock() = Err("unreadable");
    let (mirror, driving) = mirror(&sink);
    drop(mirror);
    driving.join().unwrap();
}

#[test]
fn outage_keeps_its_start_and_lengthens_the_delay() {
    let (first, longest) = (Duration::from_secs(64), Duration::from_secs(256));
    let mut sink = Sink::new(publisher()).backoff(Backoff::new(first, longest));
    let since = sink.source().status().since();
    for most in [first, first * 2, longest, longest] {
        assert!((most / 2..=most).contains(&sink.failed("unreachable")));
    }
    sink.refused("forbidden");
    sink.failed("unreachable");
    let status = sink.source().status();
    assert_eq!(status.to_string(), "refused: forbidden");
    assert_eq!(status.since(), since);
    sink.behind("catching up");
    assert_eq!(sink.source().status().to_string(), "stale: catching up");
    sink.apply(Update::Transactions(vec![(7, vec![])])).unwrap();
    assert!(sink.failed("closed after a step") <= first);
}

#[test]
fn ended_watcher_finds_the_cause_in_the_status() {
    let (mut sink, _store) = live_sink();
    let (source, hub) = (sink.source(), sink.source().hub());
    let mut watcher = hub.watch("k").unwrap();
    let put = Update::Transactions(vec![(1, vec![Change::put("k", "new")])]);
    sink.apply(put).unwrap();
    thread::spawn(|| sink.end("too large"));
    assert_eq!(watcher.recv().unwrap().revision(), 1);
    watcher.recv().unwrap_err();
    assert_eq!(source.status().to_string(), "ended: too large");
    assert!(source.hub_after(&hub).is_none());
}

#[test]
fn refusal_outlasts_the_source() {
    let (mut sink, _store) = live_sink();
    let source = sink.source();
    sink.refused("forbidden");
    drop(sink);
    assert_eq!(source.status().to_string(), "ended: forbidden");
}

#[test]
fn panic_of_the_follower_ends_the_source() {
    let (sink, _store) = live_sink();
    let source = sink.source();
    let follower = thread::spawn(move || {
        let _sink = sink;
        panic!("on purpose");
    });
    let status = source.status_after(&Status::Live, HANG);
    assert_eq!(status.to_string(), "ended: the follower has panicked");
    follower.join().unwrap_err();
}

#[test]
fn close_wakes_a_waiting_follower() {
    let (sink, _store) = live_sink();
    let source = sink.source();
    let follower = thread::spawn(move || sink.wait(HANG));
    source.close();
    assert!(follower.join().unwrap());
}

#[derive(Clone)]
struct InMemory(Arc<Mutex<Snapshot>>);

impl SnapshotReader for InMemory {
    type Error = &'static str;

    async fn read(&mut self, _: SnapshotRequest) -> Result<Snapshot, Self::Error> {
        Ok(self.0.lock().clone())
    }

    fn in_memory(&self) -> Option<Snapshot> {
        Some(self.0.lock().clone())
    }
}

#[test]
fn mirror_shares_only_a_published_matching_state() {
    let store = InMemory(Arc::new(Mutex::new(Snapshot::at(0))));
    let mut sink = Sink::new(publisher()).reader(store.clone());
    let source = sink.source();
    let (mirror, mut driver) =
        Mirror::watch(&source.hub(), Selector::prefix("a"), source.reader()).unwrap();
    driver.step().unwrap();
    let put = |key| vec![Change::put(key, "v")];
    // Returns whether the mirror then shares the store's entry, and the mirror's size.
    let mut publish = |revision, changes| {
        sink.apply(Update::Transactions(vec![(revision, changes)]))
            .unwrap();
        driver.step().unwrap();
        let (view, own) = (mirror.view().unwrap(), store.0.lock().clone().into_view());
        let [one, other] = [&view, &own].map(|it| std::ptr::from_ref(it.entry("a").unwrap()));
        (one == other, view.len())
    };
    store.0.lock().apply(2, &[put("a"), put("ab")].concat());
    assert_eq!(publish(1, put("a")), (false, 1));
    assert_eq!(publish(2, put("ab")), (true, 2));
    let changes = [put("a"), put("b")].concat();
    store.0.lock().apply(3, &changes);
    assert_eq!(publish(3, changes), (false, 2));
}

#[test]
fn source_without_a_hub_is_not_live() {
    let (mut sink, _store) = live_sink();
    sink.apply(Update::Reset).unwrap();
    sink.live();
    assert!(!sink.source().status().is_live());
}

#[test]
fn being_behind_is_no_failure() {
    let (mut sink, _store) = live_sink();
    (0..10).for_each(|_| sink.behind("loading"));
    assert!(sink.failed("unreachable") <= Duration::from_millis(100));
}

#[test]
fn delay_grows_across_resyncs() {
    let mut sink = Sink::new(publisher());
    let mut delay = Duration::ZERO;
    for attempt in 1..=20 {
        sink.apply(Update::Resync(attempt * 3, vec![])).unwrap();
        sink.apply(Update::Transactions(vec![(attempt * 3 + 1, vec![])]))
            .unwrap();
        delay = sink.failed("unreachable");
    }
    assert!(delay >= Duration::from_secs(15));
    sink.live();
    let live_since = Instant::now();
    eventually(|| live_since.elapsed() > Duration::from_secs(1));
    sink.behind("loading");
    assert!(sink.failed("unreachable") <= Duration::from_millis(100));
}

#[test]
fn resync_lags_only_if_it_skips_revisions() {
    let (mut sink, _store) = live_sink();
    let mut watcher = sink.source().hub().watch("k").unwrap();
    for revision in [1, 3] {
        sink.apply(Update::Resync(revision, vec![Change::put("k", "v")]))
            .unwrap();
    }
    assert_eq!(watcher.recv().unwrap().revision(), 1);
    assert!(matches!(watcher.recv(), Err(RecvError::Lagged(_))));
}

fn valid() -> Freshness {
    Freshness::now().with_stale_after(10 * HANG)
}

fn expired() -> Freshness {
    valid().earlier(20 * HANG)
}

fn put(sink: &mut Sink, revision: u64, key: &'static str) {
    let transaction = (revision, vec![Change::put(key, "v")]);
    sink.apply(Update::Transactions(vec![transaction])).unwrap();
}

#[test]
fn waiters_hear_of_a_frozen_follower() {
    let (mut sink, _store) = live_sink();
    let (heard, statuses) = std::sync::mpsc::channel();
    let waits: [fn(Source) -> Status; 2] = [
        |source| source.status_after(&Status::Live, Duration::MAX),
        |source| block_on(source.status_after_async(&Status::Live)),
    ];
    for wait in waits {
        let (source, heard) = (sink.source(), heard.clone());
        thread::spawn(move || heard.send(wait(source)));
    }
    sink.fresh(Freshness::now().with_stale_after(Duration::from_millis(200)));
    for _ in waits {
        assert!(statuses.recv_timeout(HANG).unwrap().is_behind());
    }
    // Only the sink and this handle remain once the timer has ended.
    eventually(|| Arc::strong_count(&sink.source().shared) == 2);
}

#[test]
fn status_stays_equal_while_the_source_ages() {
    let (mut sink, _store) = live_sink();
    let source = sink.source();
    sink.fresh(expired());
    let behind = source.status();
    assert!(behind.is_behind());
    sink.fresh(expired());
    sink.failed("unreachable");
    assert!(!source.status().is_behind());
    sink.live();
    assert_eq!(source.status(), behind);
    for proof in [Some(valid()), None] {
        sink.fresh(expired());
        sink.fresh(proof);
        assert_eq!((source.status(), source.freshness()), (Status::Live, proof));
    }
}

#[test]
fn frozen_mirror_is_behind_its_live_source() {
    let (mut sink, _store) = live_sink();
    let (mirror, driver) = sink.source().mirror("k").unwrap();
    let mut driving = Box::pin(driver.run_async(|_| std::future::ready(())));
    assert!(driving.as_mut().now_or_never().is_none());
    assert!(mirror.status().is_live());
    sink.fresh(expired());
    put(&mut sink, 1, "k");
    sink.fresh(valid());
    assert!(sink.source().status().is_live() && mirror.status().is_behind());
    assert_eq!(mirror.status(), mirror.status());
    thread::spawn(|| block_on(driving));
    eventually(|| mirror.status().is_live());

    put(&mut sink, 2, "other");
    let proof = valid().with_cycle(HANG);
    sink.fresh(proof);
    eventually(|| mirror.freshness() == Some(proof));
}

#[test]
fn reopening_source_outlives_its_origins() {
    let (mut first, _store) = live_sink();
    let mut sink = Sink::from_origin(&first.source());
    let source = sink.source();
    let (mirror, _driving) = mirror(&sink);
    let forwarding = thread::spawn(|| {
        block_on(sink.forward());
        sink
    });
    first.fresh(expired());
    eventually(|| source.status().is_behind());
    first.fresh(valid());
    eventually(|| mirror.status().is_live());
    drop(first);
    let mut sink = forwarding.join().unwrap();
    sink.live();
    assert!(matches!(source.status(), Status::Stale { .. }));

    let (second, store) = live_sink();
    *store.lock() = Ok("new");
    sink.adopt(&second.source());
    second.prove("cursor".into());
    assert_eq!(source.proof().unwrap(), "cursor");
    eventually(|| mirror.status().is_live() && mirror.view().unwrap().get("k").unwrap() == "new");
    source.close_with("revoked");
    drop(sink);
    assert_eq!(source.status().to_string(), "ended: revoked");
    assert!(second.wait(Duration::ZERO));
}
