//! Which messages the publisher leaves to the dispatcher, because a crowd wants them.

use std::task::{Context, Waker};
use std::time::Duration;

use crate::registry::crowds::CROWD;
use crate::sync::virtual_time;
use crate::{
    Builder, Change, Dispatcher, Hub, Overflow, Publisher, Selector, WatchOptions, Watcher,
};

/// An engine whose dispatcher's thread is expected, but never runs. Only the test's thread dispatches.
struct Fixture {
    publisher: Publisher,
    hub: Hub,
    _dispatcher: Dispatcher,
}

impl Fixture {
    fn new(builder: Builder) -> Self {
        virtual_time::freeze();
        let (publisher, hub, _dispatcher) = builder.build().unwrap();
        hub.engine.scheduler.expect_thread();
        Self {
            publisher,
            hub,
            _dispatcher,
        }
    }

    fn watchers(&self, count: usize, keys: impl Into<Selector>) -> Vec<Watcher> {
        let keys = keys.into();
        Vec::from_iter((0..count).map(|_| self.hub.watch(&keys).unwrap()))
    }

    /// Publishes a transaction after a pause, and returns whether the publisher has dispatched it.
    fn dispatches(&mut self, keys: &[&'static str]) -> bool {
        virtual_time::advance(Duration::from_secs(1));
        let revision = match keys {
            [key] => self.publisher.publish(Change::delete(*key)).unwrap(),
            _ => {
                let changes = keys.iter().map(|key| Change::delete(*key));
                self.publisher.publish_transaction(changes).unwrap()
            }
        };
        self.hub.engine.pipeline().revisions.dispatched() == revision
    }

    fn run_dispatcher(&self) {
        self.hub.engine.scheduler.dispatch_all();
    }
}

#[test]
fn leaves_every_kind_of_crowd() {
    let union = Selector::any(["a", "k"].map(Selector::exact));
    let range = Selector::range("j".."l");
    for keys in [
        "k".into(),
        Selector::prefix("k"),
        range,
        union,
        Selector::all(),
    ] {
        let mut engine = Fixture::new(Builder::new());
        let mut crowd = engine.watchers(CROWD - 1, &keys);
        assert!(engine.dispatches(&["k"]), "{keys:?}");
        crowd.extend(engine.watchers(1, &keys));
        assert!(!engine.dispatches(&["k"]), "{keys:?}");
        engine.run_dispatcher();
        assert!(!engine.dispatches(&["x", "k", "y"]), "{keys:?}");
        engine.run_dispatcher();
        assert!(crowd.pop().is_some_and(|last| last.len() >= 2));
        assert!(engine.dispatches(&["k"]), "{keys:?}");
        assert!(engine.hub.engine.pipeline().crowds.all.is_empty());
    }
}

#[test]
fn no_later_publish_dispatches_the_crowd() {
    let mut engine = Fixture::new(Builder::new());
    // Ranges are summarized by their first byte, so no hash can collide.
    let crowd = engine.watchers(CROWD, Selector::range("k".."kz"));
    let _other = engine.watchers(1, "other");
    assert!(engine.dispatches(&["other"]));
    assert!(!engine.dispatches(&["k"]));
    assert!(!engine.dispatches(&["other"]));

    let mut awaited = Box::pin(engine.hub.wait_for_async(4));
    let mut cx = Context::from_waker(Waker::noop());
    assert!(awaited.as_mut().poll(&mut cx).is_pending());
    assert!(!engine.dispatches(&["other"]));
    assert!(crowd[0].is_empty());

    engine.run_dispatcher();
    assert!(awaited.as_mut().poll(&mut cx).is_ready());
    assert!(engine.dispatches(&["other"]));
}

#[test]
fn finds_a_rare_crowd_while_batching() {
    let mut engine = Fixture::new(Builder::new());
    let crowd = engine.watchers(CROWD, Selector::range("k".."kz"));
    let _other = engine.watchers(1, "other");
    // Time stands still, so the publisher soon owes a rest, and stops checking the interest.
    for key in ["other"; 100].into_iter().chain(["k"]) {
        engine.publisher.publish(Change::delete(key)).unwrap();
    }
    assert!(engine.hub.engine.scheduler.baton.is_batching());
    assert!((0..100).all(|_| !engine.dispatches(&["other"])));
    assert!(crowd[0].is_empty());
}

#[test]
fn leaves_the_gaps_of_a_crowd() {
    let mut engine = Fixture::new(Builder::new());
    let _watchers = (engine.watchers(CROWD, "k"), engine.watchers(1, "other"));
    engine.publisher.lost(1).unwrap();
    assert!(!engine.dispatches(&["other"]));
    engine.run_dispatcher();
    engine.publisher.resync(9, []).unwrap();
    assert_eq!(engine.hub.engine.pipeline().revisions.dispatched(), 2);
}

#[test]
fn visible_crowd_finds_a_left_event() {
    let mut engine = Fixture::new(Builder::new());
    let mut crowd = engine.watchers(CROWD, "k");
    assert!(!engine.dispatches(&["k"]));
    assert!(crowd.iter_mut().all(|watcher| watcher.try_recv().is_ok()));
}

#[test]
fn reliable_fragile_watcher_keeps_its_protection() {
    let mut engine = Fixture::new(Builder::new());
    let _crowd = engine.watchers(CROWD, "k");
    let options = WatchOptions::new().overflow(Overflow::Cancel);
    let fragile = engine.hub.watch_with("k", options).unwrap();
    assert!(engine.dispatches(&["k"]));
    drop(fragile);
    assert!(!engine.dispatches(&["k"]));

    let mut without_history = Fixture::new(Builder::new().history_events(0));
    let _crowd = without_history.watchers(CROWD, "k");
    assert!(without_history.dispatches(&["k"]));
}

#[test]
fn dispatches_a_crowd_without_a_thread() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let crowd = Vec::from_iter((0..CROWD).map(|_| hub.watch("k").unwrap()));
    publisher.publish(Change::delete("k")).unwrap();
    assert!(crowd.iter().all(|watcher| watcher.len() == 1));
}

#[test]
fn dispatches_a_crowd_from_a_full_ingress() {
    let mut engine = Fixture::new(Builder::new().ingress_capacity(1));
    let _crowd = engine.watchers(CROWD, "k");
    for _ in 0..3 {
        assert!(!engine.dispatches(&["k"]));
        engine.publisher.try_publish(Change::delete("k")).unwrap();
    }
}

#[test]
fn stalled_watchers_are_no_crowd() {
    let mut engine = Fixture::new(Builder::new().queue_capacity(1));
    let _stalled = engine.watchers(CROWD, "k");
    for _ in 0..30 {
        engine.dispatches(&["k"]);
        engine.run_dispatcher();
    }
    let _live = engine.watchers(1, "k");
    assert!(engine.dispatches(&["k"]));
}

#[cfg(feature = "tokio")]
#[test]
fn worker_leaves_only_a_large_crowd() {
    use crate::registry::crowds::LARGE_CROWD;

    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(async {
        let mut engine = Fixture::new(Builder::new());
        let _crowd = engine.watchers(LARGE_CROWD - 1, "k");
        assert!(engine.dispatches(&["k"]));
        let _last = engine.watchers(1, "k");
        assert!(!engine.dispatches(&["k"]));
    });
}
