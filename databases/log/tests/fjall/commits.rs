//! Commits, and when they are published.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::SeqCst;

use fjall::PersistMode;
use kvwatch::{Change, Selector, Subscription};
use kvwatch_log::{
    ChangeLog, CommitError, LogDatabase, LogPositions, Options, Retention, RowsMut, store_position,
};

use crate::probe::{Probe, commit, defer, puts};
use crate::watched::{Fjall, WatchedFjall};
use crate::{TIMEOUT, from_start, open, put, receive, watch_all};

#[test]
fn next_commit_publishes_what_a_panic_left() {
    let (log, hub) = Probe::new().open(Options::new().retention(Retention::unlimited()));
    let mut watcher = watch_all(&hub);
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        log.commit(puts(&log, 1), |entry| {
            log.database().write(|rows| entry.append(rows)).unwrap()?;
            panic!("after the commit")
        })
    }));
    assert!(panicked.is_err());
    assert!(watcher.try_recv().is_err());
    assert_eq!(commit(&log, puts(&log, 1)), 2);
    let revisions = [(); 2].map(|()| watcher.recv_timeout(TIMEOUT).unwrap().revision());
    assert_eq!(revisions, [1, 2]);
}

#[test]
fn failed_commit_gives_its_revision_back() {
    let directory = tempfile::tempdir().unwrap();
    let (database, hub) = open(&directory, Options::new());
    let mut watcher = watch_all(&hub);
    let mut changes = database.0.begin();
    changes.push(b"a", None, Default::default()).unwrap();
    let failure = CommitError::Database(fjall::Error::Poisoned);
    assert!(database.0.commit(changes, |_| Err(failure)).is_err());
    assert_eq!(put(&database, "b", "2"), 1);
    assert_eq!(receive(&mut watcher, 1), ["1 b=2"]);
}

#[test]
fn deferred_commits_wait_for_a_durable_one() {
    let directory = tempfile::tempdir().unwrap();
    let (database, hub) = open(&directory, Options::new());
    let mut watcher = watch_all(&hub);
    let defer = |change| database.commit(&[change], PersistMode::Buffer).unwrap();
    defer(Change::put("a", "1"));
    defer(Change::put("a", "2"));
    assert_eq!(database.0.publish_committed().unwrap(), 0);
    assert!(watcher.try_recv().is_err());
    assert_eq!(database.commit(&[], PersistMode::SyncAll).unwrap(), 2);
    assert_eq!(receive(&mut watcher, 2), ["1 a=1", "2 a=2"]);
    defer(Change::delete("b"));
    drop(database);
    assert_eq!(receive(&mut watcher, 1), ["3 b deleted"]);
}

fn publishes_after_a_sync(sync: impl FnOnce(&ChangeLog<Probe>)) {
    let probe = Probe::new();
    let (log, hub) = probe.open(Options::new().retention(Retention::unlimited()));
    defer(&log, puts(&log, 1));
    assert_eq!((hub.revision(), probe.0.synced.load(SeqCst)), (0, 0));
    sync(&log);
    assert_eq!((hub.revision(), probe.0.synced.load(SeqCst)), (1, 1));
}

#[test]
fn shutdown_syncs_deferred_commits() {
    publishes_after_a_sync(|log| log.shutdown(TIMEOUT).unwrap());
}

#[test]
fn empty_commit_syncs_deferred_commits() {
    publishes_after_a_sync(|log| _ = commit(log, log.begin()));
}

#[test]
fn stored_position_publishes_deferred_commits() {
    use kvwatch::subscription::Positions;
    let position = "5eed-0".parse().unwrap();
    publishes_after_a_sync(|log| log.positions().store("jobs", position).unwrap());
}

#[test]
fn subscriptions_keep_their_positions_in_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let start = || {
        let (database, hub) = open(&directory, Options::new());
        let positions = database.0.positions();
        let jobs = Subscription::open(&hub, "jobs", Selector::all(), from_start(), positions);
        (database, jobs.unwrap())
    };
    let (database, mut jobs) = start();
    put(&database, "a", "1");
    put(&database, "b", "2");
    assert_eq!(jobs.recv().unwrap().key(), "a");
    jobs.ack().unwrap();
    assert_eq!(jobs.recv().unwrap().key(), "b");
    drop(database.0.into_database());
    assert_eq!(start().1.recv().unwrap().key(), "b");
}

#[test]
fn acknowledged_part_of_a_transaction_survives_restarts() {
    let directory = tempfile::tempdir().unwrap();
    let run = |work: &dyn Fn(&WatchedFjall, &mut Subscription<LogPositions<Fjall>>)| {
        let (database, hub) = open(&directory, Options::new());
        let positions = database.0.positions();
        let jobs = Subscription::open(&hub, "jobs", Selector::all(), from_start(), positions);
        work(&database, &mut jobs.unwrap());
        drop(database.0.into_database());
    };
    let handle = |key: &str| {
        run(&|_, jobs| assert_eq!(jobs.recv().unwrap().key(), key));
        run(&|_, jobs| {
            assert_eq!(jobs.recv().unwrap().key(), key, "it repeats");
            jobs.ack().unwrap();
        });
    };
    let changes = ["a", "b", "c"].map(|key| Change::put(key, ""));
    run(&|database, _| _ = database.write(&changes).unwrap());
    handle("a");
    handle("b");
    run(&|database, jobs| {
        let rewind =
            |rows: &mut dyn RowsMut<Error = _>| store_position(rows, "jobs", jobs.acknowledged());
        database.0.database().write(rewind).unwrap().unwrap();
    });
    handle("a");
}
