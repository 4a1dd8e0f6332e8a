//! The dispatcher's work, also on the threads that stand in for it.

use std::future::poll_fn;
use std::sync::{Arc, Barrier, Mutex};
use std::task::{Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use futures::executor::block_on;

use super::*;
use crate::engine::Engine;
use crate::engine::scheduler::parker::Mode;
use crate::tests::Woken;
use crate::{Builder, Change, EndReason, Hub, Publisher, Revision, WaitError, Watcher};

const LONG: Duration = Duration::from_secs(60);

/// A watcher whose task waits for an event.
fn waiting(hub: &Hub) -> Watcher {
    let mut watcher = hub.watch("k").unwrap();
    let mut cx = Context::from_waker(Waker::noop());
    assert!(watcher.poll_recv(&mut cx).is_pending());
    watcher
}

/// Leaves this many events to a dispatcher that never looks for them.
fn leave(engine: &Engine, publisher: &mut Publisher, key: &'static str, events: usize) {
    if engine.scheduler.parker.mode() == Mode::Absent {
        engine.scheduler.parker.adopt();
    }
    let _dispatching = engine.pipeline().dispatch.lock();
    for _ in 0..events {
        publisher.publish(Change::put(key, "v")).unwrap();
    }
}

#[test]
fn handed_over_wake_reaches_the_dispatchers_blocked_thread() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let _crowd: Vec<_> = (0..300).map(|_| waiting(&hub)).collect();
    let cx = Context::from_waker(Waker::noop());
    assert!(hub.engine.scheduler.poll_dispatcher(&cx).is_pending());
    // The end of a scoped thread would wake this one.
    let has_waited = Barrier::new(2);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !hub.engine.pipeline().waiters.any_up_to(1) {
                thread::yield_now();
            }
            // By now the other thread has most likely parked.
            thread::sleep(Duration::from_millis(20));
            publisher.publish(Change::put("k", "v")).unwrap();
            has_waited.wait();
        });
        let start = Instant::now();
        let waited = hub.wait_for(1, LONG);
        has_waited.wait();
        waited.unwrap();
        assert!(start.elapsed() < LONG, "only the timeout woke it");
    });
}

/// Waits for a revision on the thread that polls the dispatcher's task, while another thread acts.
fn wait_on_dispatchers_thread(
    revision: Revision,
    act: impl FnOnce(&mut Publisher, &Hub) + Send,
) -> Result<(), WaitError> {
    let (mut publisher, hub, dispatcher) = Builder::new().ingress_capacity(4).build().unwrap();
    let _watcher = hub.watch("k").unwrap();
    let cx = Context::from_waker(Waker::noop());
    assert!(hub.engine.scheduler.poll_dispatcher(&cx).is_pending());
    let has_waited = Barrier::new(2);
    let (waited, took) = thread::scope(|scope| {
        scope.spawn(|| {
            while !hub.engine.pipeline().waiters.any_up_to(revision) {
                thread::yield_now();
            }
            // By now the other thread has most likely parked.
            thread::sleep(Duration::from_millis(20));
            act(&mut publisher, &hub);
            has_waited.wait();
        });
        let start = Instant::now();
        let waited = (hub.wait_for(revision, LONG), start.elapsed());
        // This ends a publish that waits for capacity.
        drop(dispatcher);
        has_waited.wait();
        waited
    });
    assert!(took < LONG, "only the timeout woke it");
    waited
}

#[test]
fn gap_reaches_the_dispatchers_blocked_thread() {
    wait_on_dispatchers_thread(5, |publisher, _| publisher.lost(5).unwrap()).unwrap();
}

#[test]
fn close_reaches_the_dispatchers_blocked_thread() {
    let waited = wait_on_dispatchers_thread(1, |publisher, _| drop(publisher.close_async()));
    let (wanted, reason) = (1, EndReason::ShutDown);
    assert_eq!(waited, Err(WaitError::Closed { wanted, reason }));
}

#[test]
fn full_ingress_reaches_the_dispatchers_blocked_thread() {
    let publish = |publisher: &mut Publisher, _: &Hub| {
        for _ in 0..10_000 {
            drop(block_on(publisher.publish_async(Change::put("k", "v"))));
        }
    };
    wait_on_dispatchers_thread(10_000, publish).unwrap();
}

/// Sleeps in a receive of what `publish` publishes, and then publishes a reply.
fn reply(publisher: &mut Publisher, hub: &Hub, publish: impl FnOnce(&mut Publisher)) {
    let mut watcher = hub.watch("k").unwrap();
    let mut publish = Some(publish);
    drop(block_on(poll_fn(|cx| {
        let polled = watcher.poll_recv(cx);
        if let Some(publish) = publish.take() {
            publish(publisher);
        }
        polled
    })));
    drop(publisher.publish(Change::put("k", "reply")));
}

#[test]
fn dispatchers_blocked_thread_takes_over_wakes() {
    let act = |publisher: &mut Publisher, hub: &Hub| {
        let _crowd: Vec<_> = (0..300).map(|_| waiting(hub)).collect();
        reply(publisher, hub, |publisher| {
            publisher.publish(Change::put("k", "v")).unwrap();
        });
    };
    wait_on_dispatchers_thread(2, act).unwrap();
}

#[test]
fn dispatchers_blocked_thread_dispatches_left_events() {
    let act = |publisher: &mut Publisher, hub: &Hub| {
        reply(publisher, hub, |publisher| {
            let _dispatching = hub.engine.pipeline().dispatch.lock();
            publisher.publish(Change::put("k", "v")).unwrap();
        });
    };
    wait_on_dispatchers_thread(2, act).unwrap();
}

/// A watcher of "k" whose waker calls `act`.
fn acting(hub: &Hub, act: impl FnMut() + Send + 'static) -> Watcher {
    struct Act<F>(Mutex<F>);
    impl<F: FnMut()> Wake for Act<F> {
        fn wake(self: Arc<Self>) {
            self.0.lock().unwrap()();
        }
    }
    let waker = Waker::from(Arc::new(Act(Mutex::new(act))));
    let mut watcher = hub.watch("k").unwrap();
    let polled = watcher.poll_recv(&mut Context::from_waker(&waker));
    assert!(polled.is_pending());
    watcher
}

fn before_timeout<T>(wait: impl FnOnce(Duration) -> T) -> T {
    let start = Instant::now();
    let waited = wait(LONG);
    assert!(start.elapsed() < LONG, "only the timeout woke it");
    waited
}

/// A waker may park, as a channel of `std` does, and so consume the thread's wake-up.
#[test]
fn blocked_thread_survives_a_waker_that_parks() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let other = hub.clone();
    let _watcher = acting(&hub, move || {
        // Meanwhile another thread dispatches the awaited revision.
        thread::scope(|scope| drop(scope.spawn(|| other.engine.scheduler.dispatch_all())));
        thread::park_timeout(Duration::ZERO);
    });
    leave(&hub.engine, &mut publisher, "k", 600);
    before_timeout(|timeout| publisher.flush(timeout)).unwrap();
}

#[test]
fn blocked_thread_sees_a_close_by_a_waker() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let cx = Context::from_waker(Waker::noop());
    assert!(hub.engine.scheduler.poll_dispatcher(&cx).is_pending());
    let shared = Arc::new(Mutex::new(None));
    let owner = Arc::clone(&shared);
    let _watcher = acting(&hub, move || drop(owner.lock().unwrap().take()));
    leave(&hub.engine, &mut publisher, "k", 1);
    *shared.lock().unwrap() = Some(publisher);
    let waited = before_timeout(|timeout| hub.wait_for(2, timeout));
    let (wanted, reason) = (2, EndReason::ShutDown);
    assert_eq!(waited, Err(WaitError::Closed { wanted, reason }));
}

/// An executor may queue a woken task on the thread that wakes it, where no other thread takes it.
#[test]
fn blocked_thread_needs_no_poll_of_the_task() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let _watcher = hub.watch("k").unwrap();
    leave(&hub.engine, &mut publisher, "k", 1_000);
    let engine = &hub.engine;
    let poll = || {
        engine
            .scheduler
            .poll_dispatcher(&Context::from_waker(Waker::noop()))
    };
    assert!(thread::scope(|scope| scope.spawn(poll).join().unwrap()).is_pending());
    before_timeout(|timeout| publisher.flush(timeout)).unwrap();
    before_timeout(|timeout| publisher.close(timeout)).unwrap();
}

#[test]
fn blocked_thread_finds_work_of_a_stuck_task() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let (engine, _watcher) = (&hub.engine, hub.watch("k").unwrap());
    assert!(
        engine
            .scheduler
            .poll_dispatcher(&Context::from_waker(Waker::noop()))
            .is_pending()
    );
    thread::scope(|scope| {
        let waiting = scope.spawn(|| before_timeout(|timeout| hub.wait_for(1, timeout)));
        while !engine.pipeline().waiters.any_up_to(1) {
            thread::yield_now();
        }
        // By now the other thread has most likely parked.
        thread::sleep(Duration::from_millis(20));
        leave(engine, &mut publisher, "k", 1);
        waiting.join().unwrap().unwrap();
    });
}

/// In a stream, more is always left.
#[test]
fn dispatchers_blocked_thread_stops_when_its_wait_ends() {
    for (revision, timeout) in [(1, LONG), (2_000, Duration::ZERO)] {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let _watcher = hub.watch("k").unwrap();
        leave(&hub.engine, &mut publisher, "k", 1_000);
        assert_eq!(hub.wait_for(revision, timeout).is_ok(), revision == 1);
        assert!(
            hub.engine.pipeline().ingress.has_batch(),
            "it has dispatched all"
        );
    }
}

#[test]
fn dispatcher_leaves_no_awaited_revision_to_receivers() {
    let left_after_a_wake = |is_waited_for| {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let _watcher = waiting(&hub);
        leave(&hub.engine, &mut publisher, "k", 600);
        if is_waited_for {
            hub.engine.scheduler.request_dispatch(600);
        }
        hub.engine
            .scheduler
            .dispatch_for_a_turn(&mut Deferred::default())
    };
    assert!(left_after_a_wake(false));
    assert!(!left_after_a_wake(true));
}

#[test]
fn receiver_leaves_no_wake_to_a_task() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let (mut receiver, cx) = (hub.watch("k").unwrap(), Context::from_waker(Waker::noop()));
    let _other = waiting(&hub);
    assert!(hub.engine.scheduler.poll_dispatcher(&cx).is_pending());
    leave(&hub.engine, &mut publisher, "k", 1);
    receiver.try_recv().unwrap();
    assert!(hub.engine.scheduler.handed_over.lock().is_empty());
}

#[test]
fn isolated_receiver_calls_no_other_waker() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let [mut receiver, mut other] = [(); 2].map(|()| hub.watch("k").unwrap());
    let woken = Arc::new(Woken::default());
    let waker = Waker::from(Arc::clone(&woken));
    assert!(
        other
            .poll_recv(&mut Context::from_waker(&waker))
            .is_pending()
    );
    leave(&hub.engine, &mut publisher, "k", 1);
    let polled = receiver.poll_recv(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_ready() && !woken.is_set());
    hub.engine
        .scheduler
        .dispatcher_step(&mut Deferred::default());
    assert!(woken.is_set());
}

#[test]
fn receiver_stops_dispatching_at_its_deadline() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    let _other = hub.watch("other").unwrap();
    // It has received events before.
    assert!(watcher.try_recv().is_err());
    for _ in 0..20 {
        publisher.publish(Change::put("k", "v")).unwrap();
        watcher.try_recv().unwrap();
    }
    leave(&hub.engine, &mut publisher, "other", 1_000);
    assert!(watcher.recv_timeout(Duration::ZERO).is_err());
    assert!(
        hub.engine.pipeline().ingress.has_batch(),
        "it has dispatched two"
    );
}
