//! The decisions of the publisher and the holder in virtual time, beside a dispatcher that never polls.

use std::sync::{Arc, mpsc};
use std::task::{Context, Waker};
use std::{iter, thread};

use super::*;
use crate::sync::virtual_time;
use crate::tests::Woken;
use crate::{Builder, Change, Dispatcher, Hub, Overflow, Publisher, WatchOptions, Watcher};

struct Store {
    publisher: Publisher,
    hub: Hub,
    _dispatcher: Dispatcher,
}

impl Store {
    fn new(builder: Builder, mode: Mode) -> Self {
        virtual_time::freeze();
        let (publisher, hub, _dispatcher) = builder.build().unwrap();
        hub.engine.scheduler.parker.set_mode(mode);
        Self {
            publisher,
            hub,
            _dispatcher,
        }
    }

    /// A store in a stream, and the holder, which watches "k" and has received everything.
    fn streaming() -> (Self, Watcher) {
        let mut store = Self::new(Builder::new(), Mode::Thread);
        let holder = store.start_stream();
        (store, holder)
    }

    fn start_stream(&mut self) -> Watcher {
        let mut holder = self.hub.watch("k").unwrap();
        self.hub.engine.scheduler.baton.mark_batching();
        assert!(self.dispatches("k"));
        holder.try_recv().unwrap();
        self.move_publisher();
        holder
    }

    /// Lets the stream come from another thread.
    fn move_publisher(&self) {
        thread::scope(|scope| {
            drop(scope.spawn(|| self.hub.engine.scheduler.baton.mark_batching()));
        });
    }

    /// Publishes with time to spare. Returns whether the publisher has dispatched.
    fn dispatches(&mut self, key: &'static str) -> bool {
        virtual_time::advance(WAKE_LATENCY);
        self.dispatches_in_burst(key)
    }

    fn dispatches_in_burst(&mut self, key: &'static str) -> bool {
        let revision = self.publisher.publish(Change::put(key, "v")).unwrap();
        self.hub.engine.pipeline().revisions.dispatched() == revision
    }
}

/// Polls a watcher without events. Returns whether it has yielded, and how long it has spun.
fn poll_idle(watcher: &mut Watcher) -> (bool, Duration) {
    let woken = Arc::new(Woken::default());
    let waker = Waker::from(Arc::clone(&woken));
    let start = sync::now();
    assert!(
        watcher
            .poll_recv(&mut Context::from_waker(&waker))
            .is_pending()
    );
    (woken.is_set(), sync::now() - start)
}

#[test]
fn publisher_only_appends_while_holder_is_awake() {
    let (mut store, mut holder) = Store::streaming();
    assert!((0..100).all(|_| !store.dispatches("k")));
    store.move_publisher();
    assert_eq!(holder.try_iter().count(), 100);
    virtual_time::advance(MAX_SPIN);
    assert!(holder.try_recv().is_err());
    assert!(store.dispatches("k"), "the holder has run out of events");
}

#[test]
fn visible_holder_lets_no_event_gather() {
    let (mut store, mut holder) = Store::streaming();
    for _ in 0..3 {
        assert!(!store.dispatches_in_burst("k"));
        store.move_publisher();
        holder.try_recv().unwrap();
    }
}

/// Calls `try_recv` for an undispatched event, while this thread holds the dispatch lock.
#[test]
fn visible_try_needs_only_its_revision_or_the_lock() {
    for keeps_lock in [true, false] {
        let (mut store, mut watcher) = Store::streaming();
        assert!(!store.dispatches("k"));
        let scheduler = &store.hub.engine.scheduler;
        let mut state = scheduler.pipeline.dispatch.lock();
        let (sender, received) = mpsc::channel();
        thread::spawn(move || sender.send(watcher.try_recv().map(|event| event.revision())));
        // By then the other thread has most likely found the lock taken.
        assert!(received.recv_timeout(Duration::from_millis(20)).is_err());
        assert!(!scheduler.pipeline.waiters.any_up_to(2));
        if keeps_lock {
            scheduler.step(&mut state, &mut Deferred::default());
        } else {
            drop(state);
        }
        assert_eq!(received.recv_timeout(Duration::from_secs(60)), Ok(Ok(2)));
    }
}

#[test]
fn isolated_late_wake_cancels_no_watcher() {
    let (mut store, _stuck) = Store::streaming();
    let options = WatchOptions::new().overflow(Overflow::Cancel);
    let mut watcher = store.hub.watch_with("other", options).unwrap();
    let woken = Arc::new(Woken::default());
    let waker = Waker::from(Arc::clone(&woken));
    let polled = watcher.poll_recv(&mut Context::from_waker(&waker));
    assert!(polled.is_pending() && !store.dispatches_in_burst("other"));
    // The dispatcher takes the waker, and loses its core.
    let mut late = Deferred::default();
    store.hub.engine.scheduler.locked_step(&mut late);
    for _ in 0..100 {
        store.dispatches_in_burst("other");
    }
    assert!(woken.is_set());
}

#[test]
fn isolated_stuck_holder_overruns_no_history() {
    let mut store = Store::new(Builder::new().history_events(4096), Mode::Thread);
    let _stuck = store.start_stream();
    for _ in 0..100 {
        virtual_time::advance(WAKE_LATENCY);
        let changes = (0..100).map(|_| Change::put("k", "v"));
        store.publisher.publish_transaction(changes).unwrap();
        assert!(store.hub.engine.pipeline().ingress.len() * 100 < 4096);
    }
}

#[test]
fn task_yields_then_spins_for_one_wake() {
    let (mut store, mut holder) = Store::streaming();
    assert_eq!(poll_idle(&mut holder), (true, Duration::ZERO));
    assert_eq!(poll_idle(&mut holder), (false, WAKE_LATENCY));
    assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
    assert!(store.dispatches("k"));
}

#[test]
fn task_never_spins_on_the_publishers_thread() {
    let (store, mut holder) = Store::streaming();
    store.hub.engine.scheduler.baton.mark_batching();
    assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
}

#[test]
fn task_never_spins_without_a_spare_core() {
    let (store, mut holder) = Store::streaming();
    let _turns: Vec<_> = iter::from_fn(|| store.hub.engine.scheduler.spinners.begin()).collect();
    assert_eq!(poll_idle(&mut holder), (true, Duration::ZERO));
    assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
}

#[test]
fn spin_respects_the_deadline() {
    let (_store, mut holder) = Store::streaming();
    let start = sync::now();
    assert!(holder.recv_timeout(Duration::ZERO).is_err());
    assert_eq!(sync::now(), start);
}

#[test]
fn gathering_ends_when_the_publisher_pauses() {
    let (store, _holder) = Store::streaming();
    let start = sync::now();
    store.hub.engine.scheduler.linger_until(start + MAX_SPIN);
    assert_eq!(sync::now() - start, 2 * LINGER);
}

#[test]
fn dropped_holder_returns_the_baton() {
    let (mut store, holder) = Store::streaming();
    let _other = store.hub.watch("k").unwrap();
    drop(holder);
    assert!(store.dispatches("k"));
}

#[test]
fn isolated_stuck_holder_loses_the_baton() {
    let (mut store, _stuck) = Store::streaming();
    let mut other = store.hub.watch("k").unwrap();
    let _also_stuck = store.hub.watch("k").unwrap();
    assert!(!store.dispatches("k"));
    assert!(store.hub.engine.scheduler.parker.is_poll_requested());
    store.move_publisher();
    poll_idle(&mut other);
    store
        .hub
        .engine
        .scheduler
        .dispatcher_step(&mut Deferred::default());
    for _ in 0..10 {
        assert_eq!(other.try_iter().count(), 1);
        assert!(store.dispatches("k"));
    }
}

#[test]
fn sparse_events_wait_for_no_holder() {
    // The events stay wanted only while the queue accepts them.
    let mut store = Store::new(Builder::new().queue_capacity(2_000), Mode::Thread);
    let _stuck = store.start_stream();
    assert!((0..1_000).all(|_| !store.dispatches("k")));
    let dispatched = [(); 200].map(|()| {
        virtual_time::advance(2 * MAX_SPIN);
        store.dispatches("k")
    });
    assert_eq!(dispatched[128..], [true; 72]);
}

#[test]
fn parked_dispatcher_ends_the_stream() {
    let (mut store, mut holder) = Store::streaming();
    assert!(store.hub.engine.scheduler.parker.try_park());
    assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
    assert!((0..10).all(|_| store.dispatches("k")));
    assert_eq!(holder.try_iter().take(10).count(), 10);
    assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
}

#[test]
fn nothing_waits_for_holders_without_a_thread() {
    for mode in [Mode::Absent, Mode::Task] {
        let mut store = Store::new(Builder::new(), mode);
        let _stuck = store.start_stream();
        assert!((0..10).all(|_| store.dispatches("k")));
    }
}

#[test]
fn long_burst_starts_a_stream() {
    let mut store = Store::new(Builder::new(), Mode::Thread);
    let _watcher = store.hub.watch("k").unwrap();
    let dispatched = (0..100).filter(|_| store.dispatches_in_burst("k"));
    assert_eq!(dispatched.count(), 21);
    assert!(!store.dispatches("k"));
}

#[test]
fn unwanted_events_delay_no_wanted_one() {
    let mut store = Store::new(Builder::new(), Mode::Thread);
    for _ in 0..10_000 {
        store.dispatches_in_burst("k");
    }
    let _watcher = store.hub.watch("k").unwrap();
    assert!((0..8).all(|_| store.dispatches_in_burst("k")));
}

#[test]
fn forced_dispatches_pile_up_no_rest() {
    let mut store = Store::new(Builder::new().queue_capacity(2_000), Mode::Absent);
    let _watcher = store.hub.watch("k").unwrap();
    assert!((0..1_000).all(|_| store.dispatches_in_burst("k")));
    store.hub.engine.scheduler.parker.set_mode(Mode::Thread);
    assert!(store.dispatches_in_burst("k"));
}

#[test]
fn isolated_stuck_holder_overflows_no_other_queue() {
    for (builder, overflow) in [
        (Builder::new(), Overflow::Cancel),
        (Builder::new().history_events(0), Overflow::CatchUp),
        (Builder::new().history_events(100), Overflow::CatchUp),
        (Builder::new().history_bytes(16 * 1024), Overflow::CatchUp),
    ] {
        let mut store = Store::new(builder, Mode::Thread);
        let _stuck = store.start_stream();
        let options = WatchOptions::new().overflow(overflow).capacity(8);
        let fragile = store.hub.watch_with("other", options).unwrap();
        assert_eq!(
            [(); 4].map(|()| store.dispatches("other")),
            [false, true, false, true]
        );
        drop(fragile);
        assert!(store.dispatches("k"));
        assert!((0..10).all(|_| !store.dispatches("k")));
    }
}

#[test]
fn isolated_stuck_holder_fills_no_queues_bytes() {
    let (mut store, _stuck) = Store::streaming();
    let options = WatchOptions::new()
        .overflow(Overflow::Cancel)
        .capacity_bytes(4096);
    let _fragile = store.hub.watch_with("other", options).unwrap();
    assert!((0..10).all(|_| store.dispatches("other")));
}

#[test]
fn isolated_stuck_holder_fails_no_publish() {
    let mut store = Store::new(Builder::new().ingress_capacity(4), Mode::Thread);
    let _stuck = store.start_stream();
    for _ in 0..20 {
        virtual_time::advance(WAKE_LATENCY);
        store.publisher.try_publish(Change::put("k", "v")).unwrap();
    }
}

#[test]
fn task_never_spins_where_the_publisher_moved() {
    let (mut store, mut holder) = Store::streaming();
    assert!(holder.try_recv().is_err());
    assert!(store.dispatches("k"));
    holder.try_recv().unwrap();
    assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
}

/// A busy sibling would never steal the woken task from a holder that blocks.
#[cfg(feature = "tokio")]
#[test]
fn isolated_only_a_sole_worker_wakes_in_place() {
    for (workers, handed_over) in [(1, 0), (2, 1)] {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime = builder.worker_threads(workers).build().unwrap();
        let task = runtime.spawn(async {
            let (mut store, mut holder) = Store::streaming();
            let mut other = store.hub.watch("k").unwrap();
            poll_idle(&mut other);
            assert!(!store.dispatches("k"));
            store.move_publisher();
            holder.try_recv().unwrap();
            store.hub.engine.scheduler.handed_over.lock().len()
        });
        assert_eq!(runtime.block_on(task).unwrap(), handed_over);
    }
}
