//! `Publisher::commit`: a store's commit and its publish in one call.

use std::panic::{AssertUnwindSafe, catch_unwind};

use kvwatch::EndReason::{ShutDown, Unpublished};
use kvwatch::errors::CommitError;
use kvwatch::mirror::{Snapshot, SnapshotRequest, Step};
use kvwatch::{Builder, Change, Mirror, PublishErrorKind, Publisher, Selector, WatchOptions};
use kvwatch_tests::Received::{End, Event, Lag};
use kvwatch_tests::{HANG, inline_engine, put, received};

use crate::doubt::resumable_builders;

fn succeed() -> Result<(), &'static str> {
    Ok(())
}

fn never_runs() -> Result<(), &'static str> {
    panic!("the commit runs")
}

/// Each way in which a commit can end in doubt.
const FAILURES: [fn(&mut Publisher); 2] = [
    |publisher| {
        let failed = publisher.commit([put("k")], || Err::<(), _>("the disk is full"));
        assert!(matches!(
            failed,
            Err(CommitError::Store("the disk is full"))
        ));
    },
    |publisher| {
        _ = catch_unwind(AssertUnwindSafe(|| {
            publisher.commit([put("k")], never_runs)
        }))
        .unwrap_err();
    },
];

#[test]
fn publishes_after_the_commit() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let commit = || {
        assert_eq!(received(&mut watcher), []);
        succeed()
    };
    assert_eq!(publisher.commit([put("a"), put("b")], commit).unwrap(), 1);
    assert_eq!(received(&mut watcher), [Event(1), Event(1)]);
}

#[test]
fn reliable_failed_commit_is_a_lag_at_once() {
    for fail in FAILURES {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let mut watcher = hub.watch("k").unwrap();
        fail(&mut publisher);
        assert_eq!(received(&mut watcher), [Lag(1, 1)]);
        publisher.commit([put("k")], succeed).unwrap();
        publisher.close(HANG).unwrap();
        assert_eq!(received(&mut watcher), [Event(2), End(ShutDown)]);
    }
}

#[test]
fn failed_commit_spares_other_keys() {
    for fail in FAILURES {
        for history in [0, 100] {
            let builder = Builder::new().history_events(history);
            let (mut publisher, hub, _dispatcher) = inline_engine(builder);
            let mut all = hub.watch(Selector::all()).unwrap();
            let mut other = hub.watch("other").unwrap();
            fail(&mut publisher);
            publisher.commit([put("other")], succeed).unwrap();
            assert_eq!(received(&mut all), [Lag(1, 1), Event(2)]);
            assert_eq!(received(&mut other), [Event(2)]);
        }
    }
}

#[test]
fn resumable_after_retries_of_a_large_commit() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    publisher.commit([put("k")], succeed).unwrap();
    // Together, the failures have more keys than the history has events.
    for _ in 0..7 {
        let rows = (0..10_000).map(|row| put(&format!("row/{row}")));
        publisher.commit(rows, || Err("locked")).unwrap_err();
    }
    let options = WatchOptions::new().start_revision(1);
    let mut watcher = hub.watch_with("k", options).unwrap();
    assert_eq!(received(&mut watcher), [Event(1)]);
}

#[test]
fn history_counts_the_bytes_of_failed_keys() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().history_bytes(100_000));
    for _ in 0..7 {
        let rows = (0..1_000).map(|row| put(&format!("{row:040}")));
        publisher.commit(rows, || Err("locked")).unwrap_err();
    }
    let options = WatchOptions::new().start_revision(6);
    assert!(hub.watch_with("k", options).is_err());
}

#[test]
fn ingress_counts_the_bytes_of_failed_keys() {
    let builder = Builder::new().ingress_bytes(10_000).inline_dispatch(false);
    let (mut publisher, _hub, _dispatcher) = builder.build().unwrap();
    let rows = (0..1_000).map(|row| put(&format!("{row:040}")));
    publisher.commit(rows, || Err("locked")).unwrap_err();
    let refused = publisher.try_reserve().unwrap_err();
    assert!(matches!(refused.kind(), PublishErrorKind::Full { .. }));
}

#[test]
fn failed_commit_reaches_a_watcher_without_a_dispatcher() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let watcher = hub.watch("k").unwrap();
    publisher.commit([put("k")], || Err("locked")).unwrap_err();
    assert!(watcher.is_behind(), "the lag is queued");
}

#[test]
fn failed_commit_without_changes_is_no_lag() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch(Selector::all()).unwrap();
    publisher.commit([], || Err("locked")).unwrap_err();
    // A mirror that has read during the commit waits for its revision.
    hub.wait_for(1, HANG).unwrap();
    assert_eq!(received(&mut watcher), []);
}

#[test]
fn earlier_doubt_is_a_lag_for_all() {
    for fail in FAILURES {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let mut other = hub.watch("other").unwrap();
        drop(publisher.reserve().unwrap());
        fail(&mut publisher);
        assert_eq!(received(&mut other), [Lag(1, 2)]);
    }
}

#[test]
fn failed_commit_ends_a_resumable_engine() {
    let drop_permit: fn(&mut Publisher) = |publisher| drop(publisher.reserve().unwrap());
    for fail in FAILURES.into_iter().chain([drop_permit]) {
        for builder in resumable_builders() {
            let (mut publisher, hub, _dispatcher) = inline_engine(builder);
            let mut watcher = hub.watch("k").unwrap();
            fail(&mut publisher);
            let refused = publisher.commit([put("k")], never_runs).unwrap_err();
            let closed = PublishErrorKind::Closed(Unpublished);
            assert!(matches!(refused, CommitError::Publish(kind) if kind == closed));
            assert_eq!(received(&mut watcher), [End(Unpublished)]);
        }
    }
}

#[test]
fn ended_engine_runs_no_commit() {
    let (mut publisher, _hub, _dispatcher) = inline_engine(Builder::new());
    publisher.close(HANG).unwrap();
    publisher.commit([put("k")], never_runs).unwrap_err();
}

/// The read has both transactions, and the first one's event undoes half of the second.
#[test]
fn mirror_waits_for_a_running_commit() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let read = |request: SnapshotRequest| {
        let mut snapshot = Snapshot::at(request.at_least());
        snapshot.extend([("a", "2"), ("b", "2")]);
        Ok::<_, String>(snapshot)
    };
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    publisher.commit([Change::put("a", "1")], succeed).unwrap();
    let commit = || {
        assert_eq!(driver.try_step(), Ok(Step::Idle));
        succeed()
    };
    let both = [Change::put("a", "2"), Change::put("b", "2")];
    publisher.commit(both, commit).unwrap();
    assert_eq!(driver.try_step(), Ok(Step::Loaded { revision: 2 }));
    assert_eq!(mirror.view().unwrap().get("a").unwrap(), "2");
}
