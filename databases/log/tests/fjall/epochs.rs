//! Restarts, restored backups, and processes that share a database.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc;
use std::time::Duration;

use kvwatch::subscription::Positions;
use kvwatch::{Bookmark, EndReason, RecvTimeoutError, Selector, WatchError, WatchOptions};
use kvwatch_log::{ChangeLog, CommitError, Entry, LogDatabase, Options};

use crate::probe::{Probe, commit, puts};
use crate::{TIMEOUT, wait_until, watch_all};

/// Polls only when a test says so.
fn shared() -> Options {
    let unlimited = kvwatch_log::Retention::unlimited();
    Options::new().shared(Duration::MAX).retention(unlimited)
}

fn after(bookmark: Bookmark) -> WatchOptions {
    WatchOptions::new().after(bookmark)
}

/// Puts the log back to its first record, as a backup would.
fn restore(probe: &Probe) {
    let records = probe.keys().into_iter().filter(|key| key[0] == 255);
    let removed = probe.write(|log| records.skip(1).try_for_each(|key| log.remove(&key)));
    removed.unwrap().unwrap();
}

fn with_three_commits(options: Options) -> (Probe, ChangeLog<Probe>, kvwatch::Hub) {
    let probe = Probe::new();
    let (log, hub) = probe.open(options);
    (0..3).for_each(|_| _ = commit(&log, puts(&log, 1)));
    (probe, log, hub)
}

#[test]
fn restored_backup_is_noticed() {
    let (probe, log, hub) = with_three_commits(Options::new());
    let last = hub.bookmark();
    drop(log);
    restore(&probe);
    let (log, hub) = probe.open(Options::new());
    (0..2).for_each(|_| _ = commit(&log, puts(&log, 2)));
    let refused = hub.watch_with(Selector::all(), after(last)).unwrap_err();
    let (requested, kept) = (3, 1);
    assert_eq!(refused, WatchError::RolledBack { requested, kept });
    let first = after(Bookmark {
        revision: 1,
        ..last
    });
    let mut resumed = hub.watch_with(Selector::all(), first).unwrap();
    let revisions = [(); 3].map(|()| resumed.recv_timeout(TIMEOUT).unwrap().revision());
    assert_eq!(revisions, [2, 2, 3]);
}

#[test]
fn processes_that_start_together_share_an_epoch() {
    let probe = Probe::new();
    let (other, (epochs, epoch)) = (probe.clone(), mpsc::channel());
    let start_other = move || epochs.send(other.open(shared()).1.epoch()).unwrap();
    *probe.0.after_read.lock() = Some(Box::new(start_other));
    let (_log, hub) = probe.open(shared());
    assert_eq!(epoch.try_recv(), Ok(hub.epoch()));
}

/// The follower may find the log shorter, as long or longer, with or without a new epoch.
#[test]
fn restore_resets_running_processes() {
    for (commits, is_announced) in [(0, false), (2, false), (3, false), (2, true), (3, true)] {
        let (probe, follower, hub) = with_three_commits(shared());
        let mut watcher = hub.watch(Selector::all()).unwrap();
        restore(&probe);
        let (writer, _) = probe.open(shared().restored(is_announced));
        (0..commits).for_each(|_| _ = commit(&writer, puts(&writer, 2)));
        let polled = follower.publish_committed();
        assert!(matches!(polled, Err(CommitError::Unpublished { .. })));
        let reset = RecvTimeoutError::Closed(EndReason::SourceReset);
        assert_eq!(watcher.recv_timeout(TIMEOUT), Err(reset));
    }
}

#[test]
fn replay_never_crosses_a_restore() {
    let no_history = kvwatch::Builder::new().history_events(0);
    let (probe, _follower, hub) = with_three_commits(shared().engine(no_history));
    // Until the commits are dispatched, a watcher could get them without the log.
    hub.wait_for(3, TIMEOUT).unwrap();
    let mut behind = watch_all(&hub);
    restore(&probe);
    let (writer, _) = probe.open(shared().restored(true));
    (0..2).for_each(|_| _ = commit(&writer, puts(&writer, 2)));
    let received = behind.recv_timeout(TIMEOUT);
    assert!(matches!(received, Err(RecvTimeoutError::Lagged(_))));
}

#[test]
fn positions_outlive_a_full_lineage() {
    let (probe, log, _) = with_three_commits(Options::new());
    let epochs = Vec::from_iter((1..=1_000).map(|epoch| format!("{epoch:x}-2")));
    let stored = probe.write(|log| log.put(b"lineage", epochs.join(" ").as_bytes()));
    stored.unwrap().unwrap();
    for (name, position) in [("quiet", "1-2"), ("rolled back", "1-3")] {
        let stored = log.positions().store(name, position.parse().unwrap());
        stored.unwrap();
    }
    drop(log);

    // This start still knows the oldest epoch, and is the last one that does.
    drop(probe.open(Options::new()));
    let (log, hub) = probe.open(Options::new());
    let resume = |name| {
        let position = log.positions().load(name).unwrap().unwrap();
        hub.watch_with(Selector::all(), after(position))
    };
    assert_eq!(resume("quiet").unwrap().recv().unwrap().revision(), 3);
    assert!(resume("rolled back").is_err());
}

#[test]
fn unreadable_shared_database_ends_its_watchers() {
    let probe = Probe::new();
    let (_log, hub) = probe.open(shared().shared(Duration::from_millis(1)));
    let mut watcher = hub.watch(Selector::all()).unwrap();
    let fails_reads = &probe.0.fails_reads;
    fails_reads.store(true, SeqCst);
    let ended = RecvTimeoutError::Closed(EndReason::SourceReset);
    assert_eq!(watcher.recv_timeout(TIMEOUT), Err(ended));
}

#[test]
fn failing_retention_does_not_stop_polling() {
    let (probe, writer, _) = with_three_commits(shared());
    probe.0.fails_removals.store(true, SeqCst);
    let short = kvwatch_log::Retention::unlimited().events(1);
    let (_log, hub) = probe.open(shared().shared(Duration::from_millis(1)).retention(short));
    let mut watcher = hub.watch(Selector::all()).unwrap();
    wait_until(|| probe.0.failed_removals.load(SeqCst) > 0);
    commit(&writer, puts(&writer, 1));
    assert_eq!(watcher.recv_timeout(TIMEOUT).unwrap().revision(), 4);
}

#[test]
fn first_shared_start_begins_an_epoch() {
    let (probe, log, hub) = with_three_commits(Options::new());
    let lost = hub.bookmark();
    drop(log);
    // As a crash does to commits that were not synced.
    restore(&probe);
    let (log, hub) = probe.open(shared());
    (0..2).for_each(|_| _ = commit(&log, puts(&log, 2)));
    assert!(hub.watch_with(Selector::all(), after(lost)).is_err());
    assert_eq!(probe.open(shared()).1.epoch(), hub.epoch());
}

#[test]
fn unannounced_restore_ends_the_shared_epoch() {
    for commits_before_reopening in [0, 2] {
        let (probe, log, hub) = with_three_commits(shared());
        let lost = hub.bookmark();
        restore(&probe);
        for _ in 0..commits_before_reopening {
            let append = |entry: Entry<'_>| probe.write(|rows| entry.append(rows)).unwrap();
            log.commit(puts(&log, 2), append).unwrap_err();
        }
        drop(log);
        let (log, hub) = probe.open(shared());
        (0..2).for_each(|_| _ = commit(&log, puts(&log, 2)));
        let resume = |revision| hub.watch_with("k", after(Bookmark { revision, ..lost }));
        let (requested, kept) = (2, 1);
        assert_eq!(
            resume(2).unwrap_err(),
            WatchError::RolledBack { requested, kept }
        );
        assert!(resume(1).is_ok());
    }
}

#[test]
fn reset_log_closes_while_another_process_writes() {
    let (probe, log, _) = with_three_commits(shared());
    restore(&probe);
    let _restorer = probe.open(shared().restored(true));
    let (sender, closed) = mpsc::channel();
    let closed = probe.write(|_| {
        std::thread::spawn(move || {
            drop(log);
            sender.send(())
        });
        closed.recv_timeout(TIMEOUT)
    });
    assert_eq!(closed.unwrap(), Ok(()));
}

#[test]
fn follower_refuses_bookmarks_of_undone_commits() {
    let (probe, log, hub) = with_three_commits(shared());
    let lost = hub.bookmark();
    restore(&probe);
    for _ in 0..3 {
        let append = |entry: Entry<'_>| probe.write(|rows| entry.append(rows)).unwrap();
        log.commit(puts(&log, 2), append).unwrap_err();
    }
    probe.0.refuses_writes.store(true, SeqCst);
    let (follower, hub) = probe.open(shared());
    let resume = |revision| hub.watch_with("k", after(Bookmark { revision, ..lost }));
    let (requested, kept) = (3, 1);
    let refused = WatchError::RolledBack { requested, kept };
    assert_eq!(resume(3).unwrap_err(), refused);
    assert!(resume(1).is_ok());
    assert_eq!(follower.publish_committed().unwrap(), 4);

    probe.0.refuses_writes.store(false, SeqCst);
    let _writer = probe.open(shared());
    assert!(follower.publish_committed().is_err());
}
