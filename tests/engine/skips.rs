//! Publishes that start above the next revision.

use std::sync::{Arc, Mutex};

use futures::executor::block_on;
use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
use kvwatch::source::{Sink, Update};
use kvwatch::{Builder, Change, Lossy, Publisher, Revision, Selector};
use kvwatch_tests::Received::{Event, Lag};
use kvwatch_tests::{HANG, Received, inline_engine, put, received};

fn entry(revision: Revision) -> (Revision, Vec<Change>) {
    (revision, vec![put("k")])
}

/// Each way to publish revision 500.
const WAYS: [fn(&mut Publisher); 7] = [
    |publisher| _ = publisher.publish_transactions([entry(500)]).unwrap(),
    |publisher| _ = block_on(publisher.publish_transactions_async([entry(500)])).unwrap(),
    |publisher| _ = publisher.publish_transactions_lossy([entry(500)]).unwrap(),
    |publisher| _ = publisher.draft().at(500).put("k", "v").publish().unwrap(),
    |publisher| _ = block_on(publisher.draft().at(500).put("k", "v").publish_async()).unwrap(),
    |publisher| {
        let permit = publisher.reserve().unwrap();
        permit.publish_transactions([entry(500)]).unwrap();
    },
    |publisher| {
        let unknown = Selector::exact("other");
        publisher
            .publish_incomplete(500, [put("k")], unknown)
            .unwrap();
    },
];

/// Publishes revision 1, and then runs `store`.
fn after_first(builder: Builder, store: impl FnOnce(&mut Publisher)) -> Vec<Received> {
    let (mut publisher, hub, _dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish_transactions([entry(1)]).unwrap();
    store(&mut publisher);
    received(&mut watcher)
}

fn sparse() -> Builder {
    Builder::new().sparse_revisions(true)
}

#[test]
fn reliable_skip_is_a_lag() {
    for publish in WAYS {
        let received = after_first(Builder::new(), publish);
        assert_eq!(received, [Event(1), Lag(2, 499), Event(500)]);
    }
    let empty = |publisher: &mut Publisher| _ = publisher.draft().at(500).publish().unwrap();
    assert_eq!(after_first(Builder::new(), empty), [Event(1), Lag(2, 499)]);
}

#[test]
fn sparse_store_skips_without_a_lag() {
    for publish in WAYS {
        assert_eq!(after_first(sparse(), publish), [Event(1), Event(500)]);
        let copied = sparse().same_limits();
        assert_eq!(after_first(copied, publish), [Event(1), Event(500)]);
    }
}

// The feature brings `tracing-subscriber`.
#[cfg(feature = "etcd")]
#[test]
fn only_the_first_skip_logs_a_warning() {
    let log = tempfile::NamedTempFile::new().unwrap();
    // With only one subscriber, tracing would let another test's thread disable the warning for all.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt().with_writer(Arc::new(log.reopen().unwrap()));
    let _logging = tracing::subscriber::set_default(subscriber.finish());
    for builder in [Builder::new(), sparse()] {
        after_first(builder, |publisher| {
            publisher.publish_transactions([entry(5)]).unwrap();
            publisher.publish_transactions([entry(9)]).unwrap();
        });
    }
    let text = std::fs::read_to_string(log.path()).unwrap();
    assert_eq!(text.matches("sparse_revisions").count(), 1, "{text}");
    assert!(text.contains("Publisher::lost"), "{text}");
}

#[test]
fn skip_within_one_call_is_no_lag() {
    let received = after_first(Builder::new(), |publisher| {
        publisher
            .publish_transactions([entry(2), entry(9)])
            .unwrap();
    });
    assert_eq!(received, [Event(1), Event(2), Event(9)]);
}

#[test]
fn reliable_dropped_publish_reports_its_skip() {
    for (is_sparse, changes, expected) in [
        (false, vec![put("k")], vec![Event(1), Lag(2, 500)]),
        (false, vec![], vec![Event(1), Lag(2, 500)]),
        (true, vec![put("k")], vec![Event(1), Lag(500, 500)]),
        (true, vec![], vec![Event(1)]),
    ] {
        let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
        let (mut publisher, hub, dispatcher) = builder.sparse_revisions(is_sparse).build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        publisher.publish_transactions([entry(1)]).unwrap();
        let outcome = publisher.publish_transactions_lossy([(500, changes)]);
        assert_eq!(outcome.unwrap(), Lossy::Dropped(500));
        drop(publisher);
        dispatcher.run();
        let mut received = received(&mut watcher);
        received.pop();
        assert_eq!(received, expected);
    }
}

#[test]
fn reliable_mirror_gets_an_unreported_snapshot() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let store = Arc::new(Mutex::new(Snapshot::at(0)));
    let shared = Arc::clone(&store);
    let read = move |_: SnapshotRequest| Ok::<_, String>(shared.lock().unwrap().clone());
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    driver.step().unwrap();
    let driving = std::thread::spawn(move || driver.run());

    store.lock().unwrap().apply(499, [&put("of the snapshot")]);
    store.lock().unwrap().apply(500, [&put("k")]);
    publisher.publish_transactions([entry(500)]).unwrap();
    assert_eq!(mirror.wait_for(500, HANG).unwrap().len(), 2);
    drop(publisher);
    driving.join().unwrap().unwrap();
}

#[test]
fn sink_makes_each_publisher_sparse() {
    let mut sink = Sink::new(Builder::new().spawn().unwrap().0);
    for _ in 0..2 {
        let mut watcher = sink.source().hub().watch("k").unwrap();
        sink.apply(Update::Transactions(vec![entry(7)])).unwrap();
        sink.apply(Update::Transactions(vec![entry(90)])).unwrap();
        assert_eq!(received(&mut watcher), [Event(7), Event(90)]);
        let (next, _) = Builder::new().spawn().unwrap();
        sink.apply(Update::Start(Box::new(next))).unwrap();
    }
}
