use std::iter;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::task::Waker;
use std::thread;
use std::time::Duration;

use super::*;
use crate::tests::Woken;
use crate::{Builder, Change, RecvError};

/// An executor may queue a woken task on the thread that wakes it, where no other thread takes it.
#[test]
fn blocked_publisher_needs_no_poll_of_the_task() {
    let (mut publisher, hub, _dispatcher) = Builder::new().ingress_capacity(4).build().unwrap();
    let _watcher = hub.watch("k").unwrap();
    let cx = Context::from_waker(Waker::noop());
    assert!(hub.engine.scheduler.poll_dispatcher(&cx).is_pending());
    // Another thread is at the end of a step.
    let dispatching = hub.engine.pipeline().dispatch.lock();
    while publisher.try_publish(Change::put("k", "v")).is_ok() {}
    thread::scope(|scope| {
        let publishing = scope.spawn(|| publisher.publish(Change::put("k", "v")));
        // By now the other thread has most likely found the lock taken.
        thread::sleep(Duration::from_millis(20));
        drop(dispatching);
        publishing.join().unwrap().unwrap();
    });
}

#[test]
fn publish_that_finds_room_wakes_a_pending_poll() {
    let builder = Builder::new().inline_dispatch(false).ingress_capacity(1);
    let (mut publisher, hub, _dispatcher) = builder.build().unwrap();
    publisher.publish(Change::put("k", "v")).unwrap();
    let woken = Arc::new(Woken::default());
    let waker = Waker::from(Arc::clone(&woken));
    let polled = publisher.poll_reserve(&mut Context::from_waker(&waker));
    assert!(polled.is_pending());
    // A step has taken the batch, and has not yet checked for a waiter.
    hub.engine.pipeline().ingress.receive().unwrap();
    publisher.try_publish(Change::put("k", "v")).unwrap();
    assert!(!woken.is_set(), "inline dispatch is off");
    let cx = Context::from_waker(Waker::noop());
    assert!(hub.engine.scheduler.poll_dispatcher(&cx).is_pending());
    assert!(woken.is_set());
}

/// The dispatcher's thread may be stuck in a waker.
#[test]
fn stream_needs_no_running_dispatcher() {
    let builder = Builder::new().ingress_capacity(64);
    let (mut publisher, hub, _dispatcher) = builder.build().unwrap();
    let _watcher = hub.watch("k").unwrap();
    thread::scope(|scope| drop(scope.spawn(|| hub.engine.scheduler.adopt_thread())));
    for _ in 0..10_000 {
        let published = publisher.publish_timeout(Change::put("k", "v"), Duration::from_secs(60));
        published.unwrap();
    }
}

#[test]
fn entries_of_a_panicking_iterator_become_a_lag() {
    for is_resync in [false, true] {
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let changes = iter::from_fn(|| -> Option<Change> { panic!("on purpose") });
        let publish = || match is_resync {
            true => drop(publisher.resync(1, changes)),
            false => drop(publisher.publish_transactions([(1, changes)])),
        };
        assert!(catch_unwind(AssertUnwindSafe(publish)).is_err());
        publisher
            .publish_transactions([(2, [Change::put("k", "v")])])
            .unwrap();
        assert!(matches!(watcher.recv(), Err(RecvError::Lagged(lag)) if lag.last == 1));
    }
}

/// A store may retry for ever, or keep publishing after the engine has ended.
#[test]
fn bounded_refused_revisions_are_noted_once() {
    let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    let (mut publisher, _hub, dispatcher) = builder.build().unwrap();
    let try_publish = |publisher: &mut Publisher, revisions: Range<Revision>| {
        let entries = revisions.map(|revision| (revision, [Change::delete("k")]));
        publisher
            .publish_entries(entries, permit::WaitPolicy::Try)
            .is_ok()
    };
    let unpublished = |publisher: &Publisher| publisher.sequencer.unpublished_in(..).count();
    assert!(try_publish(&mut publisher, 1..2));
    for _ in 0..100 {
        assert!(!try_publish(&mut publisher, 2..4));
        assert_eq!(unpublished(&publisher), 2);
    }
    publisher.lost(2).unwrap();
    assert_eq!(unpublished(&publisher), 1);
    drop(dispatcher);
    assert!(!try_publish(&mut publisher, 4..9));
    assert_eq!(unpublished(&publisher), 1);
}

#[test]
fn clean_refused_commit_keeps_no_bytes() {
    let (mut publisher, _hub, dispatcher) = Builder::new().build().unwrap();
    drop(dispatcher);
    let value = crate::Bytes::from(vec![0; 4_096]);
    let refused = publisher.commit([Change::put("k", value.clone())], || Ok::<_, &str>(()));
    assert!(refused.is_err() && value.is_unique());
}
