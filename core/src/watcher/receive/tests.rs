use std::sync::Arc;
use std::time::Duration;

use crate::{Builder, Change, RecvTimeoutError, WatchOptions};

#[test]
fn only_long_runs_count_outside_their_segment() {
    for (events, added_references) in [(15, 10), (16, 1)] {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let changes = (0..events).map(|nth| Change::put("k", vec![nth]));
        publisher.publish_transaction(changes).unwrap();
        watcher.try_fill().unwrap();
        let segment = Arc::downgrade(watcher.ready.front().unwrap().records());
        let before = segment.strong_count();
        let held = Vec::from_iter(watcher.try_iter().take(10).map(Result::unwrap));
        assert_eq!(segment.strong_count() - before, added_references);

        drop(watcher.try_recv_batch());
        publisher.compact(2).unwrap();
        assert!(held.iter().map(|event| event.value().unwrap()[0]).eq(0..10));
        drop(held);
        assert_eq!(
            segment.strong_count(),
            0,
            "an idle watcher keeps the segment"
        );
    }
}

#[test]
fn second_watcher_catches_up_in_few_polls() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    for revision in 1..=40 {
        let keys = (0..200).map(|key| Change::put(format!("{key}"), "v"));
        publisher.publish_transactions([(revision, keys)]).unwrap();
    }
    let [mut first, mut second, mut scanning] = ["6", "7", "0"].map(|key| {
        let options = WatchOptions::new().start_revision(3);
        hub.watch_with(key, options).unwrap()
    });
    first.closer.engine.scheduler.dispatch_all();
    for revision in 3..=40 {
        assert_eq!(first.try_recv().unwrap().revision(), revision);
    }
    assert!(scanning.try_recv_batch().unwrap().len() <= 2);
    let batch = second.try_recv_batch().unwrap();
    let revisions = Vec::from_iter(batch.iter().map(|event| event.revision()));
    assert!(revisions.len() >= 10, "{revisions:?}");
    assert_eq!(revisions, Vec::from_iter((3..).take(revisions.len())));
}

#[test]
fn thread_receives_at_once_what_it_has_published() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    let engine = Arc::clone(&watcher.closer.engine);
    // The publisher leaves events to a dispatcher that never looks for them.
    std::thread::spawn(move || engine.scheduler.adopt_thread())
        .join()
        .unwrap();
    for revision in 1..=1_000 {
        publisher.publish(Change::put("k", "v")).unwrap();
        if revision % 50 == 0 {
            for expected in revision - 49..=revision {
                assert_eq!(watcher.try_recv().unwrap().revision(), expected);
            }
        }
    }
}

#[test]
fn receiver_that_a_stream_does_not_concern_waits_asleep() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let mut quiet = hub.watch("quiet").unwrap();
    let _other = hub.watch("other").unwrap();
    let engine = Arc::clone(&quiet.closer.engine);
    // Where a dispatcher runs, what the publisher cannot dispatch is left to it.
    engine.scheduler.adopt_thread();
    let dispatching = engine.pipeline().dispatch.lock();
    for _ in 0..2000 {
        publisher.publish(Change::put("other", "v")).unwrap();
    }
    drop(dispatching);
    let received = quiet.recv_timeout(Duration::from_millis(5));
    assert_eq!(received, Err(RecvTimeoutError::Timeout));
    assert!(
        engine.pipeline().ingress.has_batch(),
        "it has dispatched two"
    );
}
