//! Concurrent writers that share their syncs.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc;
use std::thread;

use kvwatch::subscription::Positions;
use kvwatch::{Change, Hub, PrevValue, WatchOptions};
use kvwatch_log::{ChangeLog, CommitError, Options, Retention};

use crate::probe::{Probe, defer, puts};
use crate::{TIMEOUT, open, wait_until, watch_all};

fn start() -> (Probe, ChangeLog<Probe>, Hub) {
    let probe = Probe::new();
    let (log, hub) = probe.open(Options::new().retention(Retention::unlimited()));
    probe.0.writes.store(0, SeqCst);
    (probe, log, hub)
}

/// Blocks the next sync until the result is dropped.
fn hold_sync(probe: &Probe) -> mpsc::Sender<()> {
    let (release, held) = mpsc::channel();
    *probe.0.before_write.lock() = Some(Box::new(move || _ = held.recv()));
    release
}

#[test]
fn sync_publishes_only_commits_before_its_start() {
    let (probe, log, hub) = start();
    defer(&log, puts(&log, 1));
    thread::scope(|scope| {
        let _held = hold_sync(&probe);
        scope.spawn(|| log.sync().unwrap());
        wait_until(|| probe.0.writes.load(SeqCst) == 1);
        assert_eq!(defer(&log, puts(&log, 1)), 2);
        assert_eq!(log.publish_committed().unwrap(), 0);
    });
    assert_eq!(hub.revision(), 1);
    log.sync().unwrap();
    assert_eq!(hub.revision(), 2);
}

#[test]
fn waiting_writers_share_a_sync() {
    let (probe, log, hub) = start();
    // A writer may be late for the round that it could have shared.
    wait_until(|| {
        probe.0.writes.store(0, SeqCst);
        let (committed, commits) = mpsc::channel();
        thread::scope(|scope| {
            let _held = hold_sync(&probe);
            for _ in 0..8 {
                scope.spawn(|| {
                    let revision = defer(&log, puts(&log, 1));
                    committed.send(()).unwrap();
                    log.sync().unwrap();
                    assert!(hub.revision() >= revision);
                });
            }
            commits.iter().take(8).for_each(drop);
        });
        probe.0.writes.load(SeqCst) <= 3
    });
}

#[test]
fn publishes_more_than_waits_in_memory() {
    let (_probe, log, hub) = start();
    let mut watcher = watch_all(&hub);
    let sizes = [1, 3 << 20, 3 << 20, 1, 3 << 20];
    for size in sizes {
        let mut changes = log.begin();
        changes
            .push(b"a", Some(&vec![0; size]), PrevValue::Absent)
            .unwrap();
        defer(&log, changes);
    }
    log.sync().unwrap();
    let received = sizes.map(|_| {
        watcher
            .recv_timeout(TIMEOUT)
            .unwrap()
            .value()
            .unwrap()
            .len()
    });
    assert_eq!(received, sizes);
}

/// Checks that nothing is published or committed after `fail`, although the disk works again.
fn is_final(fail: impl FnOnce(&Probe, &ChangeLog<Probe>)) {
    let (probe, log, hub) = start();
    defer(&log, puts(&log, 1));
    log.sync().unwrap();
    defer(&log, puts(&log, 1));
    probe.0.refuses_writes.store(true, SeqCst);
    fail(&probe, &log);
    probe.0.refuses_writes.store(false, SeqCst);

    let is_refused = |error| matches!(error, Some(CommitError::SyncFailed(None)));
    assert!(is_refused(log.sync().err()));
    assert!(is_refused(log.publish_committed().err()));
    assert!(is_refused(log.remove_old().err()));
    assert!(is_refused(log.commit(puts(&log, 1), |_| panic!()).err()));
    assert!(is_refused(
        log.commit_deferred(puts(&log, 1), |_| panic!()).err()
    ));
    wait_until(|| hub.end_reason().is_some());
    assert_eq!(hub.end_reason(), Some(kvwatch::EndReason::Unpublished));
    log.positions().store("jobs", hub.bookmark()).unwrap();
    drop(log);
    assert_eq!(hub.revision(), 1);

    let (log, hub) = probe.open(Options::new());
    assert_eq!((hub.revision(), defer(&log, puts(&log, 1))), (2, 3));
}

#[test]
fn failed_sync_is_final_until_reopened() {
    is_final(|_, log| assert!(matches!(log.sync(), Err(CommitError::SyncFailed(Some(_))))));
}

#[test]
fn failed_sync_fails_every_waiting_writer() {
    is_final(|probe, log| {
        thread::scope(|scope| {
            let (_held, writes) = (hold_sync(probe), probe.0.writes.load(SeqCst));
            for _ in 0..4 {
                scope.spawn(|| assert!(matches!(log.sync(), Err(CommitError::SyncFailed(_)))));
            }
            wait_until(|| probe.0.writes.load(SeqCst) > writes);
        });
    });
}

#[test]
fn panic_in_a_sync_counts_as_failure() {
    is_final(|probe, log| {
        *probe.0.before_write.lock() = Some(Box::new(|| panic!("in the sync")));
        catch_unwind(AssertUnwindSafe(|| log.sync())).unwrap_err();
    });
}

#[test]
fn failed_acknowledgement_counts_as_failed_sync() {
    let position = "5eed-0".parse().unwrap();
    is_final(|_, log| _ = log.positions().store("jobs", position).unwrap_err());
}

#[test]
fn concurrent_writers_record_the_right_previous_values() {
    let directory = tempfile::tempdir().unwrap();
    let (database, hub) = open(&directory, Options::new().prev_values(true));
    let watcher = hub.watch_with("a", WatchOptions::new().prev_value(true));
    let (database, mut watcher) = (&database, watcher.unwrap());
    thread::scope(|scope| {
        for writer in 0..4 {
            let put = move |nth| database.write(&[Change::put("a", format!("{writer} {nth}"))]);
            scope.spawn(move || (0..25).for_each(|nth| _ = put(nth).unwrap()));
        }
    });
    let mut prev = PrevValue::Absent;
    for _ in 0..100 {
        let change = watcher.recv_timeout(TIMEOUT).unwrap().to_change();
        assert_eq!(change, change.clone().with_prev_value(prev));
        prev = PrevValue::Value(change.value().unwrap().clone());
    }
}

#[test]
fn first_sync_reports_an_earlier_failed_acknowledgement() {
    let (probe, log, hub) = start();
    defer(&log, puts(&log, 1));
    probe.fail_acknowledgement(&log);
    // A store that never calls `sync` keeps working.
    assert_eq!(defer(&log, puts(&log, 1)), 2);
    assert!(matches!(log.sync(), Err(CommitError::SyncFailed(None))));
    assert_eq!(hub.revision(), 0);
}
