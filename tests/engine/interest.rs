//! Events that a watcher wants beside events that no watcher wants. Inline dispatch is off, so that
//! they wait together until the dispatcher starts, and are dispatched as one segment.

use std::task::{Context, Waker};

use kvwatch::{Builder, Change, Filter, Lossy, Revision, Selector, WatchOptions, Watcher};
use kvwatch_tests::{HANG, eventually, inline_engine, put, ready_revisions};

/// Orders of events: `k` is watched, `-` is not.
const ORDERS: [&str; 8] = [
    "k-", "-k", "kk", "-k-", "k-k", "kk-", "---k---k", "kkkk----",
];

fn changes(order: &str) -> Vec<Change> {
    let change = |kind| put(if kind == 'k' { "k" } else { "unwatched" });
    order.chars().map(change).collect()
}

/// The revisions of the events that are watched.
fn wanted(order: &str) -> Vec<Revision> {
    let kinds = (1..).zip(order.chars());
    kinds
        .filter(|(_, kind)| *kind == 'k')
        .map(|(revision, _)| revision)
        .collect()
}

fn gathering(history: usize) -> Builder {
    Builder::new()
        .inline_dispatch(false)
        .history_events(history)
}

#[test]
fn reliable_wanted_event_arrives_beside_unwanted_ones_of_its_segment() {
    // With a small history, segments are smaller than what waits, and a segment may have unwanted events only.
    for history in [0, 4, 1_000] {
        for order in ORDERS {
            let (mut publisher, hub, dispatcher) = inline_engine(gathering(history));
            let mut watcher = hub.watch("k").unwrap();
            for change in changes(order) {
                publisher.publish(change).unwrap();
            }
            drop(publisher);
            dispatcher.run();
            assert_eq!(ready_revisions(&mut watcher), wanted(order), "{order}");
        }
    }
}

#[test]
fn reliable_wanted_event_arrives_beside_unwanted_ones_of_its_message() {
    for history in [0, 4, 1_000] {
        for order in ORDERS {
            let (mut publisher, hub, dispatcher) = inline_engine(gathering(history));
            let mut watcher = hub.watch("k").unwrap();
            // One transaction, then one for each change.
            publisher.publish_transaction(changes(order)).unwrap();
            let entries = (2..).zip(changes(order).into_iter().map(|change| [change]));
            publisher.publish_transactions(entries).unwrap();
            drop(publisher);
            dispatcher.run();
            let mut expected = vec![1; wanted(order).len()];
            expected.extend(wanted(order).iter().map(|revision| revision + 1));
            assert_eq!(ready_revisions(&mut watcher), expected, "{order}");
        }
    }
}

/// The number of watchers of a key may sink without the key being unwatched.
#[test]
fn reliable_event_stays_wanted_until_the_last_of_its_watchers_is_dropped() {
    let selectors = || {
        [
            Selector::exact("k"),
            Selector::prefix("k"),
            Selector::prefix(""),
            Selector::range("a".."z"),
            Selector::from_key("b"),
            Selector::all(),
            Selector::any([Selector::exact("k"), Selector::prefix("never")]),
        ]
    };
    for (kept, selector) in selectors().into_iter().enumerate() {
        let (mut publisher, hub, dispatcher) = inline_engine(gathering(0));
        let mut watcher = hub.watch(selector.clone()).unwrap();
        let equal = hub.watch(selector).unwrap();
        let others = selectors().map(|selector| hub.watch(selector).unwrap());
        drop((equal, others));
        for change in changes("-k-k") {
            publisher.publish(change).unwrap();
        }
        drop(publisher);
        dispatcher.run();
        let received = ready_revisions(&mut watcher);
        assert!(received.contains(&2) && received.contains(&4), "{kept}");
    }
}

/// A filter decides for each kind of change, also where both kinds wait together.
#[test]
fn reliable_filtered_watch_receives_its_kind_of_change_beside_the_other() {
    let (mut publisher, hub, dispatcher) = inline_engine(gathering(1_000));
    let watch = |filter| {
        let options = WatchOptions::new().filter(filter);
        hub.watch_with("k", options).unwrap()
    };
    let (mut puts, mut deletes) = (watch(Filter::Puts), watch(Filter::Deletes));
    for change in [put("k"), Change::delete("k"), put("unwatched"), put("k")] {
        publisher.publish(change).unwrap();
    }
    drop(publisher);
    dispatcher.run();
    assert_eq!(ready_revisions(&mut puts), [1, 4]);
    assert_eq!(ready_revisions(&mut deletes), [2]);
}

/// Registers a waker that does nothing, as a watcher that waits has one.
fn wait(watcher: &mut Watcher) {
    let polled = watcher.poll_recv(&mut Context::from_waker(Waker::noop()));
    assert!(polled.is_pending());
}

/// A watch from a past revision wants events that no watcher wanted when they were published.
#[test]
fn reliable_late_watch_receives_what_waited_unwanted_beside_a_wanted_event() {
    for order in ORDERS {
        let (mut publisher, hub, dispatcher) = inline_engine(gathering(1_000));
        let mut early = hub.watch("k").unwrap();
        wait(&mut early);
        for change in changes(order) {
            publisher.publish(change).unwrap();
        }
        let options = WatchOptions::new().start_revision(1);
        let mut late = hub.watch_with(Selector::all(), options).unwrap();
        // It finds nothing in the history yet, and is live from now on.
        wait(&mut late);
        let thread = std::thread::spawn(move || dispatcher.run());
        publisher.flush(HANG).unwrap();
        let all: Vec<Revision> = (1..=order.len() as u64).collect();
        assert_eq!(ready_revisions(&mut late), all, "{order}");
        assert_eq!(ready_revisions(&mut early), wanted(order), "{order}");
        publisher.close(HANG).unwrap();
        thread.join().unwrap();
    }
}

/// Otherwise a store that never waits would drop an event that is wanted, long after.
#[test]
fn reliable_events_that_no_watcher_wants_do_not_keep_the_ingress_full() {
    for is_empty in [false, true] {
        let (mut publisher, hub) = Builder::new().ingress_capacity(4).spawn().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        for _ in 0..4 {
            let unwanted = (!is_empty).then(|| put("unwatched"));
            publisher.publish_transaction(unwanted).unwrap();
        }
        eventually("there is room", || hub.stats().ingress_depth == 0);
        assert_eq!(publisher.publish_lossy(put("k")).unwrap(), Lossy::Queued(5));
        assert_eq!(watcher.recv().unwrap().revision(), 5);
    }
}

/// An event that no watcher wants is dispatched late: no thread takes time for it.
#[test]
fn isolated_event_that_no_watcher_wants_is_dispatched_once_it_is_asked_for() {
    for history in [0, 1_000] {
        let (mut publisher, hub, _dispatcher) =
            inline_engine(Builder::new().history_events(history));
        let watcher = hub.watch("k").unwrap();
        let mut late = 0;
        // The engine may take a key for a watched one, but rarely.
        for name in 0..20 {
            let change = put(&format!("unwatched {name}"));
            let revision = match name % 2 {
                0 => publisher.publish(change).unwrap(),
                _ => publisher.publish_transaction([change]).unwrap(),
            };
            let is_late = hub.dispatched() < revision;
            late += usize::from(is_late);
            assert_eq!(hub.stats().ingress_depth > 0, is_late);
        }
        assert!(late > 10, "{late} of 20");
        publisher.flush(HANG).unwrap();
        assert_eq!((hub.dispatched(), watcher.progress()), (20, 20));
    }
}
