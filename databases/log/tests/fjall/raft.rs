//! The caller's revisions, and delivery without a sync.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use fjall::PersistMode;
use kvwatch::{Builder, Change, Revision, WatchError, WatchOptions};
use kvwatch_log::{CommitError, Options, Retention};

use crate::probe::{Probe, apply, apply_chunk, commit};
use crate::watched::WatchedFjall;
use crate::{TIMEOUT, from_start, open, put, receive, watch_all};

fn replicated() -> Options {
    Options::new().replicated(0x5eed)
}

fn sparse(options: Options) -> Options {
    options.engine(Builder::new().sparse_revisions(true))
}

/// Each entry puts its index.
fn chunk(indexes: impl IntoIterator<Item = Revision>) -> Vec<(Revision, Vec<Change>)> {
    let entry = |index: Revision| (index, vec![Change::put("a", index.to_string())]);
    indexes.into_iter().map(entry).collect()
}

fn install(WatchedFjall(log): &WatchedFjall, index: Revision) -> Revision {
    let installed = log.commit_deferred(log.begin(), |mut entry| {
        entry.snapshot(index)?;
        log.database().apply(entry, &[])
    });
    installed.unwrap()
}

#[test]
fn delivers_and_replays_chunks_with_gaps() {
    let directory = tempfile::tempdir().unwrap();
    let (machine, hub) = open(&directory, sparse(Options::new()));
    let mut watcher = watch_all(&hub);
    assert_eq!(machine.apply(&chunk([0, 3, 4, 9])).unwrap(), 9);
    assert_eq!(machine.apply(&[(11, vec![]), (12, vec![])]).unwrap(), 12);
    assert_eq!(hub.revision(), 0);
    machine.0.sync().unwrap();
    assert_eq!(hub.revision(), 12);
    let all = ["3 a=3", "4 a=4", "9 a=9"];
    assert_eq!(receive(&mut watcher, 3), all);
    drop(machine.0.into_database());

    // Stored records keep their meaning, whatever the builder says.
    let (_machine, hub) = open(&directory, Options::new());
    assert_eq!(hub.revision(), 12);
    for (start, skipped) in [(1, 0), (4, 1), (5, 2), (9, 2)] {
        let watcher = hub.watch_with("a", WatchOptions::new().start_revision(start));
        assert_eq!(receive(&mut watcher.unwrap(), 3 - skipped), all[skipped..]);
    }
}

#[test]
fn skip_before_a_commit_is_a_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let (machine, hub) = open(&directory, replicated());
    let mut watcher = watch_all(&hub);
    machine.apply(&chunk([1])).unwrap();
    machine.apply(&chunk([500, 505])).unwrap();
    let all = ["1 a=1", "lag 2-499", "500 a=500", "505 a=505"];
    assert_eq!(receive(&mut watcher, 4), all);
    drop(machine.0.into_database());

    let (_machine, hub) = open(&directory, replicated());
    assert_eq!(receive(&mut watch_all(&hub), 4), all);
}

#[test]
fn large_chunks_replay_and_trim() {
    let directory = tempfile::tempdir().unwrap();
    let engine = || Builder::new().history_events(0).sparse_revisions(true);
    let options = || replicated().engine(engine());
    let (machine, hub) = open(&directory, options());
    let mut entries = chunk((1..=2_000).map(|it| 2 * it));
    entries[700].1.push(Change::put("b", vec![0; 300 << 10]));
    machine.apply(&entries).unwrap();
    let mut watcher = watch_all(&hub);
    for (index, changes) in &entries {
        for change in changes {
            let event = watcher.recv_timeout(TIMEOUT).unwrap();
            assert_eq!((event.revision(), &event.to_change()), (*index, change));
        }
    }
    drop(machine.0.into_database());

    let retention = Retention::unlimited().events(1_000);
    let (machine, hub) = open(&directory, options().retention(retention));
    machine.0.remove_old().unwrap();
    let Err(WatchError::Compacted { oldest, .. }) = hub.watch_with("a", from_start()) else {
        panic!("nothing was removed");
    };
    assert!((2_001..4_000).contains(&oldest), "{oldest}");
    let watcher = hub.watch_with("a", WatchOptions::new().start_revision(oldest));
    assert_eq!(watcher.unwrap().recv().unwrap().revision(), oldest + 1);
}

#[test]
fn reapplied_entries_get_no_second_record() {
    let directory = tempfile::tempdir().unwrap();
    let (machine, _) = open(&directory, replicated());
    machine.apply(&chunk([1, 2, 3])).unwrap();
    drop(machine.0.into_database());
    let (machine, hub) = open(&directory, replicated());
    assert_eq!(machine.apply(&chunk([1, 2])).unwrap(), 3);
    let failed = machine.0.commit_deferred(machine.0.begin(), |entry| {
        machine.0.database().apply(entry, &chunk([3, 4]))?;
        Err(CommitError::Database(fjall::Error::Locked))
    });
    failed.unwrap_err();
    assert_eq!(machine.apply(&chunk([3, 4, 5])).unwrap(), 5);
    let all = ["1 a=1", "2 a=2", "3 a=3", "4 a=4", "5 a=5"];
    assert_eq!(receive(&mut watch_all(&hub), 5), all);
}

#[test]
fn refuses_revisions_out_of_order() {
    let directory = tempfile::tempdir().unwrap();
    let (machine, hub) = open(&directory, replicated());
    machine.apply(&chunk([5])).unwrap();
    for (indexes, refused) in [
        ([4, 6], (4, 5)),
        ([7, 7], (7, 7)),
        ([6, u64::MAX], (u64::MAX, 6)),
    ] {
        let Err(CommitError::Revision { given, last }) = machine.apply(&chunk(indexes)) else {
            panic!("{indexes:?} is accepted");
        };
        assert_eq!(((given, last), hub.revision()), (refused, 5));
    }
}

#[test]
fn never_mixes_both_kinds_of_revision() {
    let is_mixed = |it| matches!(it, Err(CommitError::MixedRevisions));
    let assign = |it: &WatchedFjall| it.commit(&[Change::delete("a")], PersistMode::Buffer);
    let [assigned, given, empty] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    put(&open(&assigned, Options::new()).0, "a", "1");
    assert!(is_mixed(
        open(&assigned, Options::new()).0.apply(&chunk([1]))
    ));
    open(&given, Options::new()).0.apply(&chunk([1])).unwrap();
    assert!(is_mixed(assign(&open(&given, Options::new()).0)));
    assert!(is_mixed(assign(&open(&empty, replicated()).0)));
}

#[test]
fn snapshot_is_a_lag_over_its_revisions() {
    let directory = tempfile::tempdir().unwrap();
    let (machine, hub) = open(&directory, sparse(replicated()));
    let mut watcher = watch_all(&hub);
    machine.apply(&chunk([2])).unwrap();
    assert_eq!(install(&machine, 40), 40);
    machine.apply(&chunk([42])).unwrap();
    let all = ["2 a=2", "lag 3-40", "42 a=42"];
    assert_eq!(receive(&mut watcher, 3), all);
    drop(machine.0.into_database());

    let (machine, hub) = open(&directory, replicated());
    assert_eq!(install(&machine, 40), 42);
    assert_eq!(receive(&mut watch_all(&hub), 3), all);
    let within = hub.watch_with("a", WatchOptions::new().start_revision(20));
    assert_eq!(receive(&mut within.unwrap(), 2), ["lag 20-40", "42 a=42"]);
}

#[test]
fn bookmark_ahead_of_a_replica_waits() {
    let directories = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [(ahead, hub), (behind, other)] = directories.each_ref().map(|it| open(it, replicated()));
    ahead.apply(&chunk([1, 2])).unwrap();
    assert_eq!(hub.bookmark().to_string(), "5eed-2");
    let after = || WatchOptions::new().after(hub.bookmark());
    let mut watcher = other.watch_with("a", after()).unwrap();
    behind.apply(&chunk([1, 2, 3])).unwrap();
    assert_eq!(receive(&mut watcher, 1), ["3 a=3"]);
}

#[test]
fn new_epoch_refuses_bookmarks_beyond_a_restore() {
    let directory = tempfile::tempdir().unwrap();
    open(&directory, replicated())
        .0
        .apply(&chunk([1, 2]))
        .unwrap();
    let (machine, hub) = open(&directory, Options::new().replicated(7));
    machine.apply(&chunk([3, 4])).unwrap();
    let after = |text: &str| hub.watch_with("a", WatchOptions::new().after(text.parse().unwrap()));
    assert_eq!(receive(&mut after("5eed-2").unwrap(), 1), ["3 a=3"]);
    let refused = WatchError::RolledBack {
        requested: 3,
        kept: 2,
    };
    assert_eq!(after("5eed-3").unwrap_err(), refused);
}

#[test]
fn failed_acknowledgement_fails_the_next_sync() {
    for (has_synced, restarts) in [(true, false), (false, false), (true, true)] {
        let probe = Probe::new();
        let (mut log, _) = probe.open(replicated());
        apply(&log, 1);
        if has_synced {
            log.sync().unwrap();
        }
        apply(&log, 2);
        if restarts {
            drop(log);
            log = probe.open(replicated()).0;
        }
        probe.fail_acknowledgement(&log);
        assert!(matches!(log.sync(), Err(CommitError::SyncFailed(None))));
    }
}

#[test]
fn failed_acknowledgement_spares_synced_entries() {
    let probe = Probe::new();
    let (log, hub) = probe.open(replicated());
    apply(&log, 1);
    log.sync().unwrap();
    probe.fail_acknowledgement(&log);
    apply(&log, 2);
    commit(&log, log.begin());
    probe.fail_acknowledgement(&log);
    log.sync().unwrap();
    assert_eq!((hub.revision(), hub.end_reason()), (2, None));
}

#[test]
fn replay_crosses_empty_entries_in_bounded_steps() {
    let probe = Probe::new();
    let (log, _) = probe.open(replicated());
    (1..5_000).for_each(|index| apply_chunk(&log, &[(index, vec![])]));
    apply(&log, 5_000);
    drop(log);
    let (_log, hub) = probe.open(replicated());
    assert_eq!(receive(&mut watch_all(&hub), 1), ["5000 a=5000"]);
    let rows = probe.0.longest_scan.load(SeqCst);
    assert!(rows <= 4_096, "{rows}");
}

#[test]
fn applies_entry_zero_exactly_once() {
    let probe = Probe::new();
    let zero = |value: &'static str| (0, vec![Change::put("members", value)]);
    let members = || probe.0.fjall.read_all().unwrap().1.pop().unwrap().1;
    for value in ["first", "after a restart"] {
        let (log, hub) = probe.open(replicated());
        apply_chunk(&log, &[zero(value), zero("in the same commit")]);
        apply_chunk(&log, &[zero("in the next commit")]);
        assert_eq!((hub.revision(), members()), (0, "first".into()));
    }
    let (log, hub) = probe.open(replicated());
    apply(&log, 1);
    apply_chunk(&log, &[zero("after entry 1")]);
    assert_eq!(members(), "first");
    assert_eq!(receive(&mut watch_all(&hub), 1), ["1 a=1"]);
}

#[test]
fn entry_zero_resets_no_other_process() {
    let probe = Probe::new();
    let [(writer, _), (follower, _)] =
        [(); 2].map(|()| probe.open(replicated().shared(Duration::MAX)));
    for index in [0, 1] {
        apply(&writer, index);
        assert_eq!(follower.publish_committed().unwrap(), index);
    }
}

/// The guide's recipe for a cluster whose entry 0 changes watched keys.
#[test]
fn offset_indexes_skip_nothing_at_restarts() {
    let probe = Probe::new();
    for _ in 0..3 {
        let (log, hub) = probe.open(replicated());
        let last_applied = hub.revision().checked_sub(1);
        let index = last_applied.map_or(0, |index| index + 1);
        let changes = vec![Change::put("a", index.to_string())];
        apply_chunk(&log, &[(index + 1, changes)]);
    }
    let (_log, hub) = probe.open(replicated());
    let all = ["1 a=0", "2 a=1", "3 a=2"];
    assert_eq!(receive(&mut watch_all(&hub), 3), all);
}
