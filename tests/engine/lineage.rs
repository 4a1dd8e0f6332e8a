//! Stores that come back without their last commits.

use std::path::Path;

use kvwatch::subscription::{FilePositions, SubscribeError, Subscription};
use kvwatch::{
    Bookmark, BuildError, Builder, Dispatcher, Hub, Lineage, Publisher, Revision, Selector,
    WatchError, WatchOptions, Watcher,
};
use kvwatch_tests::{inline_engine, put};

/// Starts a store that has these revisions and this lineage on disk, and keeps its new lineage.
fn start(last: Revision, kept: &mut String) -> (Publisher, Hub, Dispatcher) {
    let lineage: Lineage = kept.parse().unwrap();
    let started = inline_engine(Builder::new().start_revision(last).continues(lineage));
    *kept = started.1.lineage().to_string();
    started
}

fn publish(publisher: &mut Publisher, revisions: usize) {
    for _ in 0..revisions {
        publisher.publish(put("k")).unwrap();
    }
}

fn ready(watcher: &mut Watcher) -> Vec<Revision> {
    let events = watcher.try_iter();
    events.map(|event| event.unwrap().revision()).collect()
}

type Opened = Result<Subscription<FilePositions>, SubscribeError<std::io::Error>>;

fn open(hub: &Hub, folder: &Path) -> Opened {
    let (positions, options) = (FilePositions::open(folder).unwrap(), WatchOptions::new());
    Subscription::open(hub, "worker", Selector::all(), options, positions)
}

#[track_caller]
fn assert_refused(opened: Opened, expected: &WatchError) {
    match opened {
        Err(SubscribeError::Watch(refused)) => assert_eq!(&refused, expected),
        other => panic!("{other:?}"),
    }
}

#[test]
fn reliable_lost_commits_are_reported_to_subscriptions() {
    let folder = tempfile::tempdir().unwrap();
    let mut kept = String::new();
    let (mut publisher, hub, _dispatcher) = start(0, &mut kept);
    let mut worker = open(&hub, folder.path()).unwrap();
    publish(&mut publisher, 5);
    assert_eq!(ready(worker.get_mut()), [1, 2, 3, 4, 5]);
    worker.ack().unwrap();

    // The last two commits were not on disk.
    let (mut publisher, hub, _dispatcher) = start(3, &mut kept);
    let lost = WatchError::RolledBack {
        requested: 5,
        kept: 3,
    };
    assert_refused(open(&hub, folder.path()), &lost);
    publish(&mut publisher, 4);
    assert_refused(open(&hub, folder.path()), &lost);

    let begin = || {
        let (positions, options) = (FilePositions::open(folder.path()), WatchOptions::new());
        Subscription::begin(&hub, "worker", Selector::all(), options, positions.unwrap()).unwrap()
    };
    // It crashes before it has read the store.
    drop(begin());
    assert_refused(open(&hub, folder.path()), &lost);
    begin().ack().unwrap();
    publish(&mut publisher, 1);
    let mut worker = open(&hub, folder.path()).unwrap();
    assert_eq!(ready(worker.get_mut()), [8]);
}

#[test]
fn resumable_bookmarks_survive_starts_that_lose_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let mut kept = String::new();
    let (mut publisher, hub, _dispatcher) = start(0, &mut kept);
    let mut worker = open(&hub, folder.path()).unwrap();
    publish(&mut publisher, 5);
    assert_eq!(ready(worker.get_mut()).len(), 5);
    worker.ack().unwrap();
    for last in [5, 6, 7] {
        let (mut publisher, hub, _dispatcher) = start(last, &mut kept);
        let mut worker = open(&hub, folder.path()).unwrap();
        publish(&mut publisher, 1);
        assert_eq!(ready(worker.get_mut()), [last + 1]);
        worker.ack().unwrap();
    }
}

#[test]
fn reliable_event_ids_of_a_lost_future_are_refused() {
    let mut kept = String::new();
    let (mut publisher, hub, _dispatcher) = start(0, &mut kept);
    let mut watcher = hub.watch("k").unwrap();
    publish(&mut publisher, 9);
    // As a server-sent event has it.
    let ids = watcher
        .try_iter()
        .map(|event| event.unwrap().transaction_bookmark());
    let ids: Vec<_> = ids.map(|id| id.to_string()).collect();

    // Twice, with new commits in between: revision 4 is a new one then.
    drop(start(3, &mut kept));
    let (mut publisher, hub, _dispatcher) = start(6, &mut kept);
    publish(&mut publisher, 6);
    let after = |id: &String| {
        let options = WatchOptions::new().after(id.parse().unwrap());
        hub.watch_with("k", options).map(drop)
    };
    for (revision, id) in (1..).zip(&ids) {
        let expected = match revision {
            // The history begins with this start.
            1..=3 => WatchError::Compacted {
                requested: revision + 1,
                oldest: 7,
            },
            requested => WatchError::RolledBack { requested, kept: 3 },
        };
        assert_eq!(after(id), Err(expected), "{id}");
    }
}

#[test]
fn restored_backup_refuses_bookmarks_of_its_lost_future() {
    let mut kept = String::new();
    let (mut publisher, _hub, _dispatcher) = start(0, &mut kept);
    publish(&mut publisher, 4);
    let mut backup = kept.clone();
    publish(&mut publisher, 4);
    let (mut publisher, replaced, _dispatcher) = start(8, &mut kept);
    publish(&mut publisher, 1);

    let (mut publisher, hub, _dispatcher) = start(4, &mut backup);
    publish(&mut publisher, 9);
    let after = |bookmark| hub.watch_with("k", WatchOptions::new().after(bookmark));
    let refused = after(replaced.bookmark()).unwrap_err();
    assert!(
        matches!(refused, WatchError::OtherEpoch { .. }),
        "{refused}"
    );
    let old = bookmark_of_first_epoch(&kept, 8);
    let lost = WatchError::RolledBack {
        requested: 8,
        kept: 4,
    };
    assert_eq!(after(old).unwrap_err(), lost);
}

fn bookmark_of_first_epoch(lineage: &str, revision: Revision) -> Bookmark {
    let first = lineage.split(' ').next().unwrap();
    let first: Bookmark = first.parse().unwrap();
    Bookmark { revision, ..first }
}

/// A Raft node applies its log again: the revisions name the same entries.
#[test]
fn unique_node_that_replays_its_log_delivers_nothing_twice() {
    let node = |last| inline_engine(Builder::new().epoch(7).start_revision(last));
    let (mut publisher, hub, _dispatcher) = node(0);
    publish(&mut publisher, 5);
    let seen = hub.bookmark();
    let (mut publisher, hub, _dispatcher) = node(3);
    let mut watcher = hub
        .watch_with("k", WatchOptions::new().after(seen))
        .unwrap();
    publish(&mut publisher, 3);
    assert_eq!(ready(&mut watcher), [6]);
}

#[test]
fn refuses_an_epoch_that_was_used_before() {
    let (_publisher, hub, _dispatcher) = inline_engine(Builder::new().epoch(7));
    let again = Builder::new()
        .epoch(7)
        .start_revision(0)
        .continues(hub.lineage());
    let refused = again.build().unwrap_err();
    assert!(matches!(refused, BuildError::RepeatedEpoch { given: 7 }));
    assert!(refused.to_string().contains("leave Builder::epoch out"));
}

#[test]
fn quiet_subscription_outlives_the_lineage() {
    let folder = tempfile::tempdir().unwrap();
    let mut kept = String::new();
    for _ in 0..1_100 {
        let (_publisher, hub, _dispatcher) = start(0, &mut kept);
        drop(open(&hub, folder.path()).unwrap());
    }
    let (mut publisher, hub, _dispatcher) = start(0, &mut kept);
    publish(&mut publisher, 1);
    assert_eq!(ready(open(&hub, folder.path()).unwrap().get_mut()), [1]);
}
