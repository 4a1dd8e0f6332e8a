//! `Committer`, as "In async code" in `docs/library/writers.md` uses it, with cancelled callers and failing commits.

mod database;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures::{FutureExt, join};
use kvwatch::EndReason::{ShutDown, SourceReset, Unpublished};
use kvwatch::errors::CommitError;
use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
use kvwatch::{
    Builder, Change, Committer, Entries, Hub, Revision, Selector, WatchError, WatchOptions, Watcher,
};
use kvwatch_tests::Received::{End, Event, Lag};
use kvwatch_tests::{put, received};
use tokio::time::{Instant, sleep, timeout};

use database::Database;

type Error = Box<dyn std::error::Error + Send + Sync>;

include!("../support/snippets/async_store.rs");

async fn open() -> (Store, Hub, Watcher) {
    let (store, hub) = Store::open(Database::new(1)).await.unwrap();
    let watcher = hub.watch(Selector::all()).unwrap();
    (store, hub, watcher)
}

/// A store whose commits raise the revision by 10.
fn open_sparse() -> (Store, Watcher) {
    let (publisher, hub) = Builder::new().sparse_revisions(true).spawn().unwrap();
    let database = Database::new(10);
    let reader = database.clone();
    let read_revision = move || reader.clone().revision();
    let (committer, task) = Committer::new(publisher, read_revision, TIMEOUT, sleep);
    tokio::spawn(task);
    let store = Store {
        database,
        committer,
    };
    (store, hub.watch(Selector::all()).unwrap())
}

fn is_timeout(error: &Error) -> bool {
    matches!(error.downcast_ref(), Some(CommitError::<Error>::Timeout))
}

/// The rest of the program runs as a doc test.
#[test]
fn guide_shows_this_store() {
    let store = include_str!("../support/snippets/async_store.rs");
    assert!(include_str!("../../docs/library/writers.md").contains(store));
}

#[tokio::test(start_paused = true)]
async fn commit_that_reports_failure_is_a_lag_at_once() {
    for key in ["error", "broken"] {
        let (store, _hub, mut watcher) = open().await;
        store.write(put(key)).await.unwrap_err();
        sleep(TIMEOUT / 2).await;
        assert_eq!(received(&mut watcher), [Lag(1, 1)], "{key}");
        store.write(put("later")).await.unwrap();
        assert_eq!(store.committer.close().await, ShutDown);
        assert_eq!(received(&mut watcher), [Event(2), End(ShutDown)]);
    }
}

#[tokio::test(start_paused = true)]
async fn late_commit_is_a_lag_within_two_timeouts() {
    let (store, _hub, mut watcher) = open().await;
    assert!(is_timeout(&store.write(put("late")).await.unwrap_err()));
    store.database.wait_for_revision(1).await;
    sleep(2 * TIMEOUT).await;
    assert_eq!(received(&mut watcher), [Lag(1, 1)]);
    assert_eq!(store.committer.close().await, ShutDown);
}

#[tokio::test(start_paused = true)]
async fn shutdown_before_a_late_commit_is_an_error() {
    let (store, _hub, mut watcher) = open().await;
    store.write(put("late")).await.unwrap_err();
    assert_eq!(store.committer.close().await, Unpublished);
    assert_eq!(received(&mut watcher), [End(Unpublished)]);
}

#[tokio::test(start_paused = true)]
async fn lost_commits_reset_the_engine() {
    for (lost, writes_again) in [(1, false), (1, true), (3, false), (3, true)] {
        let (store, hub, mut watcher) = open().await;
        for _ in 0..=lost {
            store.write(put("k")).await.unwrap();
        }
        let bookmark = hub.bookmark();
        store.database.roll_back_to(1);
        if writes_again {
            for _ in 0..=lost {
                store.write(put("refused")).await.unwrap_err();
            }
        }
        assert_eq!(hub.ended().await, SourceReset);
        assert_eq!(received(&mut watcher).pop(), Some(End(SourceReset)));
        assert_eq!(
            store.database.keys(),
            ["k"],
            "nothing was committed after the loss"
        );

        let builder = Builder::new().start_revision(1).continues(hub.lineage());
        let (_publisher, next) = builder.spawn().unwrap();
        let resumed = next.watch_with("k", WatchOptions::new().after(bookmark));
        assert!(matches!(resumed, Err(WatchError::RolledBack { .. })));
        let (store, _hub) = Store::open(store.database).await.unwrap();
        assert_eq!(store.write(put("later")).await.unwrap(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn failover_between_read_and_commit_resets_the_engine() {
    let (store, hub, _watcher) = open().await;
    store.write(put("lost")).await.unwrap();
    store.write(put("failover")).await.unwrap_err();
    assert_eq!(hub.ended().await, SourceReset);
}

#[tokio::test(start_paused = true)]
async fn failover_that_reuses_revisions_resets_the_engine() {
    let (store, hub, _watcher) = open().await;
    store.write(put("lost")).await.unwrap();
    store.database.fail_over_to(0);
    store
        .database
        .commit(&put("of another writer"))
        .await
        .unwrap();
    store.write(put("refused")).await.unwrap_err();
    assert_eq!(hub.ended().await, SourceReset);
}

#[tokio::test(start_paused = true)]
async fn mirror_trusts_a_read_during_the_first_commit() {
    let (_store, hub, _watcher) = open().await;
    let read = |_: SnapshotRequest| Ok::<_, Error>(Snapshot::at(1));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    driver.step().unwrap();
    assert_eq!(mirror.view().unwrap().revision(), 1);
}

#[tokio::test(start_paused = true)]
async fn silent_connection_blocks_neither_writes_nor_shutdown() {
    let (store, _hub, mut watcher) = open().await;
    store.database.set_silent(true);
    let start = Instant::now();
    assert!(is_timeout(&store.write(put("unsent")).await.unwrap_err()));
    assert_eq!(start.elapsed(), TIMEOUT);
    store.database.set_silent(false);
    assert_eq!(store.write(put("later")).await.unwrap(), 1);

    store.database.set_silent(true);
    assert_eq!(store.committer.close().await, Unpublished);
    assert_eq!(received(&mut watcher), [Event(1), End(Unpublished)]);
}

#[tokio::test(start_paused = true)]
async fn cancelled_commits_are_freed_and_never_run() {
    let (store, _hub, _watcher) = open().await;
    let held = Arc::new(());
    let mut callers = Vec::from_iter((0..10_000).map(|nth| {
        let held = Arc::clone(&held);
        let database = store.database.clone();
        Box::pin(store.committer.commit(async move {
            let _held = held;
            let change = put(&nth.to_string());
            Ok([(database.commit(&change).await?, [change])])
        }))
    }));
    // This test does not yield, so the task cannot take a commit yet.
    for caller in &mut callers {
        assert!(caller.now_or_never().is_none());
    }
    let patient = Vec::from_iter(callers.into_iter().step_by(5_000));
    assert_eq!(Arc::strong_count(&held), 1 + 2);
    futures::future::try_join_all(patient).await.unwrap();
    assert_eq!(store.committer.close().await, ShutDown);
    assert_eq!(store.database.keys(), ["0", "5000"]);
}

#[tokio::test(start_paused = true)]
async fn sparse_store_gets_only_needed_lags() {
    let (store, mut watcher) = open_sparse();
    store.write(put("k")).await.unwrap();
    store.write(put("constraint")).await.unwrap_err();
    let nothing = store.committer.commit(async { Ok(Entries::new()) });
    assert_eq!(nothing.await.unwrap(), 10);
    sleep(3 * TIMEOUT).await;
    store.write(put("k")).await.unwrap();
    assert_eq!(received(&mut watcher), [Event(10), Event(20)]);

    // The late commit lands between the read and the commit of the next write.
    store.write(put("late")).await.unwrap_err();
    store.write(put("slow")).await.unwrap();
    store.write(put("k")).await.unwrap();
    assert_eq!(received(&mut watcher), [Lag(21, 39), Event(40), Event(50)]);
}

#[tokio::test(start_paused = true)]
async fn panic_reaches_only_its_caller() {
    let (store, _hub, mut watcher) = open().await;
    let write = std::panic::AssertUnwindSafe(store.write(put("panic")));
    write.catch_unwind().await.unwrap_err();
    store.write(put("later")).await.unwrap();
    assert_eq!(received(&mut watcher), [Lag(1, 1), Event(2)]);
}

#[tokio::test(start_paused = true)]
async fn dropped_task_releases_callers_and_ends_watchers() {
    let (publisher, _hub) = Builder::new().spawn().unwrap();
    let read_revision = || async { Ok::<_, Error>(0) };
    let (committer, task) = Committer::new(publisher, read_revision, TIMEOUT, sleep);
    let hang = || committer.commit(std::future::pending::<Result<Entries, _>>());
    let (running, waiting, _) = join!(hang(), hang(), timeout(TIMEOUT / 2, task));
    let closed = kvwatch::PublishErrorKind::Closed(Unpublished);
    for result in [running, waiting, hang().await] {
        assert!(matches!(result, Err(CommitError::Publish(kind)) if kind == closed));
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_the_last_clone_ends_the_engine() {
    let (store, hub, _watcher) = open().await;
    drop(store.committer.clone());
    store.write(put("k")).await.unwrap();
    drop(store);
    assert_eq!(hub.ended().await, ShutDown);
}

/// Drops the future when it suspends for the `nth` time, from 0. Returns whether it has finished before.
async fn cancel_at(mut nth: usize, future: impl Future<Output = Result<Revision, Error>>) -> bool {
    let mut future = pin!(future);
    poll_fn(|cx| match future.as_mut().poll(cx) {
        Poll::Ready(written) => Poll::Ready(written.map(|_| true).unwrap()),
        Poll::Pending if nth == 0 => Poll::Ready(false),
        Poll::Pending => {
            nth -= 1;
            cx.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await
}

#[tokio::test]
async fn cancelled_caller_loses_no_event() {
    let mut outcomes = Vec::new();
    for nth in 0.. {
        let (store, _hub, mut watcher) = open().await;
        let second = cancel_at(nth, store.write(put("cancelled")));
        let (first, has_finished) = join!(store.write(put("first")), second);
        first.unwrap();
        assert_eq!(store.committer.close().await, ShutDown);
        store.write(put("too late")).await.unwrap_err();

        let commits = store.database.keys().len() as Revision;
        let expected = Vec::from_iter((1..=commits).map(Event).chain([End(ShutDown)]));
        assert_eq!(received(&mut watcher), expected, "await {nth}");
        outcomes.push((has_finished, commits));
        if has_finished {
            break;
        }
    }
    assert!(
        outcomes.contains(&(false, 1)),
        "a commit was cancelled before its turn"
    );
    assert!(
        outcomes.contains(&(false, 2)),
        "a running commit was cancelled"
    );
}
