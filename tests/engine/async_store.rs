//! The store of "In async code" in `docs/library/writers.md`, with cancelled callers and failing commits.

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::{Change, Publisher, Revision};
use tokio::sync::Mutex;
use tokio::time::timeout;

use tests::Database;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

include!("../support/snippets/async_store.rs");

mod tests {
    use std::fmt::Debug;
    use std::future::{pending, poll_fn};
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use std::task::Poll;

    use futures::{StreamExt, TryStreamExt, join};
    use kvwatch::mirror::{
        MirrorDriver, MirrorError, Snapshot, SnapshotReader, SnapshotRequest, read_async,
    };
    use kvwatch::{Builder, EndReason, Event, Hub, Mirror, RecvError, Selector, Watcher};
    use tokio::time::sleep;

    use super::*;

    /// The guide's database, with keys whose commit succeeds but is reported as a failure.
    #[derive(Clone)]
    pub(super) struct Database {
        state: Arc<Mutex<Snapshot>>,
        /// The lock on the revision's row, which a commit holds until it lands.
        row: Arc<Mutex<()>>,
        /// Whether `revision` takes that lock, as `SELECT … FOR SHARE` does.
        waits_for_commits: bool,
        /// Fails the next request for the revision.
        is_unreachable: Arc<AtomicBool>,
        /// Calls that begin meanwhile never return.
        is_silent: Arc<AtomicBool>,
    }

    impl Database {
        pub(super) async fn commit(&self, change: Change) -> Result<Revision> {
            self.hang_if_silent().await;
            let key = change.key().clone();
            let is_slow = key == "slow";
            let row = Arc::clone(&self.row).lock_owned().await;
            let state = Arc::clone(&self.state);
            let commit = tokio::spawn(async move {
                if is_slow {
                    sleep(Duration::from_secs(1)).await;
                }
                let mut state = state.lock().await;
                let revision = state.revision() + 1;
                state.apply(revision, [&change]);
                drop(row);
                revision
            });
            if is_slow {
                return Err("the connection broke during the commit".into());
            }
            let revision = commit.await?;
            assert_ne!(key, "panic");
            self.is_unreachable.store(key == "outage", Relaxed);
            if key == "error" || key == "outage" {
                return Err("the connection is lost".into());
            }
            Ok(revision)
        }

        pub(super) async fn revision(&self) -> Result<Revision> {
            self.hang_if_silent().await;
            if self.is_unreachable.swap(false, Relaxed) {
                return Err("the database is unreachable".into());
            }
            if self.waits_for_commits {
                drop(self.row.lock().await);
            }
            Ok(self.state.lock().await.revision())
        }

        async fn read(self) -> Result<Snapshot> {
            Ok(self.state.lock().await.clone())
        }

        async fn hang_if_silent(&self) {
            if self.is_silent.load(Relaxed) {
                pending::<()>().await;
            }
        }
    }

    fn new_store(publisher: Publisher) -> Store {
        let database = Database {
            state: Arc::new(Mutex::new(Snapshot::at(0))),
            row: Arc::default(),
            waits_for_commits: true,
            is_unreachable: Arc::default(),
            is_silent: Arc::default(),
        };
        store_on(database, publisher)
    }

    fn store_on(database: Database, publisher: Publisher) -> Store {
        Store {
            database,
            publisher: Arc::new(Mutex::new(Some(publisher))),
        }
    }

    fn mirror_of(
        hub: &Hub,
        database: &Database,
    ) -> (
        Mirror,
        MirrorDriver<impl SnapshotReader<Error: Debug> + use<>>,
    ) {
        let reader = database.clone();
        let read = read_async(move |_: SnapshotRequest| reader.clone().read());
        Mirror::watch(hub, Selector::all(), read).unwrap()
    }

    /// What a watcher receives until its end: `Ok` with an event's revision, or `Err` with the last revision of a lag.
    fn receive_all(
        mut watcher: Watcher,
    ) -> (Vec<std::result::Result<Revision, Revision>>, EndReason) {
        let mut received = Vec::new();
        loop {
            match watcher.recv() {
                Ok(event) => received.push(Ok(event.revision())),
                Err(RecvError::Lagged(lag)) => received.push(Err(lag.last)),
                Err(RecvError::Closed(reason)) => return (received, reason),
            }
        }
    }

    /// The rest of the program runs as a doc test.
    #[test]
    fn guide_shows_this_store() {
        let store = include_str!("../support/snippets/async_store.rs");
        assert!(include_str!("../../docs/library/writers.md").contains(store));
    }

    #[tokio::test]
    async fn commit_that_reports_failure_gives_a_lag() {
        for failure in ["error", "outage", "panic"] {
            let (publisher, hub) = Builder::new().spawn().unwrap();
            let mut watcher = hub.watch(Selector::all()).unwrap();
            let store = new_store(publisher);
            let mut next = || match watcher.try_recv() {
                Ok(event) => Ok(event.revision()),
                Err(kvwatch::TryRecvError::Lagged(lag)) => Err(lag.last),
                Err(error) => panic!("{failure}: {error}"),
            };

            store.write(Change::put(failure, "1")).await.unwrap_err();
            if failure == "error" {
                assert_eq!(next(), Err(1), "the lag does not wait for a later write");
            }
            store.write(Change::put("later", "2")).await.unwrap();
            store.write(Change::put(failure, "3")).await.unwrap_err();
            store
                .database
                .is_unreachable
                .store(failure == "outage", Relaxed);
            store.close().await.unwrap();

            if failure != "error" {
                assert_eq!(next(), Err(1), "{failure}");
            }
            assert_eq!([next(), next()], [Ok(2), Err(3)], "{failure}");
            assert!(matches!(watcher.recv(), Err(RecvError::Closed(_))));
        }
    }

    #[tokio::test]
    async fn lost_commits_end_watchers_with_a_reset() {
        // After one lost commit, the next revision equals the published one.
        for lost in [1, 3] {
            let (publisher, hub) = Builder::new().spawn().unwrap();
            let store = new_store(publisher);
            let watcher = hub.watch(Selector::all()).unwrap();
            let (_mirror, mut driver) = mirror_of(&hub, &store.database);
            driver.step_async().await.unwrap();
            store.write(Change::put("kept", "1")).await.unwrap();
            let standby = store.database.clone().read().await.unwrap();
            for _ in 0..lost {
                store.write(Change::put("lost", "2")).await.unwrap();
            }

            *store.database.state.lock().await = standby;
            store.write(Change::put("first", "3")).await.unwrap_err();
            for _ in 0..lost {
                store.write(Change::put("refused", "4")).await.unwrap_err();
            }
            store.close().await.unwrap_err();
            let published = Vec::from_iter((1..=1 + lost).map(Ok));
            assert_eq!(receive_all(watcher), (published, EndReason::SourceReset));
            let ended = driver.run_async().await;
            assert!(matches!(
                ended,
                Err(MirrorError::Ended(EndReason::SourceReset))
            ));

            let last = store.database.revision().await.unwrap();
            let (publisher, hub) = Builder::new().start_revision(last).spawn().unwrap();
            let store = store_on(store.database, publisher);
            let (mirror, mut driver) = mirror_of(&hub, &store.database);
            driver.step_async().await.unwrap();
            store.write(Change::put("later", "5")).await.unwrap();
            store.close().await.unwrap();
            driver.run_async().await.unwrap();
            let stored = store.database.read().await.unwrap().into_view();
            let keys = stored.iter().map(|(key, _)| key);
            assert!(keys.eq(["first", "kept", "later"]));
            assert!(mirror.view().unwrap().iter().eq(&stored));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn silent_connection_blocks_neither_writes_nor_shutdown() {
        let (publisher, hub) = Builder::new().spawn().unwrap();
        let watcher = hub.watch(Selector::all()).unwrap();
        let store = new_store(publisher);
        let write = |key| timeout(Duration::from_secs(60), store.write(Change::put(key, "1")));

        store.database.is_silent.store(true, Relaxed);
        write("unsent").await.expect("it ends").unwrap_err();
        store.database.is_silent.store(false, Relaxed);
        let written = write("later").await.expect("the lock is free again");
        assert_eq!(written.unwrap(), 1);

        // The paused clock would end any timeout while `close` waits for the dispatcher's thread.
        store.database.is_silent.store(true, Relaxed);
        store.close().await.unwrap();
        let expected = (vec![Ok(1), Err(2)], EndReason::ShutDown);
        assert_eq!(receive_all(watcher), expected);
    }

    /// Breaks the connection during a slow commit, and closes the store at once. Returns whether a watcher gets a lag.
    async fn close_during_slow_commit(waits_for_commits: bool) -> bool {
        let (publisher, hub) = Builder::new().spawn().unwrap();
        let watcher = hub.watch(Selector::all()).unwrap();
        let mut store = new_store(publisher);
        store.database.waits_for_commits = waits_for_commits;
        store.write(Change::put("slow", "1")).await.unwrap_err();
        store.close().await.unwrap();

        drop(store.database.row.lock().await);
        assert_eq!(store.database.read().await.unwrap().revision(), 1);
        receive_all(watcher).0 == [Err(1)]
    }

    #[tokio::test(start_paused = true)]
    async fn waiting_revision_reports_a_slow_commit() {
        assert!(close_during_slow_commit(true).await);
        assert!(
            !close_during_slow_commit(false).await,
            "the guide's condition is needless"
        );
    }

    /// Drops the future when it suspends for the `nth` time, from 0. Returns whether it has finished before.
    async fn cancel_at(mut nth: usize, future: impl Future<Output = Result<Revision>>) -> bool {
        let mut future = pin!(future);
        poll_fn(|cx| match future.as_mut().poll(cx) {
            Poll::Ready(written) => Poll::Ready(written.map(|_| true).unwrap()),
            Poll::Pending if nth == 0 => Poll::Ready(false),
            Poll::Pending => {
                nth -= 1;
                Poll::Pending
            }
        })
        .await
    }

    /// Cancels a caller, runs `later` writes and closes the store. Returns whether the caller has finished anyway, and
    /// whether its change is in the store.
    async fn cancel_and_compare(nth: usize, later: &[Change]) -> (bool, bool) {
        let (publisher, hub) = Builder::new().spawn().unwrap();
        let store = new_store(publisher);
        let watcher = hub.watch(Selector::all()).unwrap();
        let (mirror, mut driver) = mirror_of(&hub, &store.database);
        // After this read, the mirror learns of changes only from events.
        driver.step_async().await.unwrap();

        // The first write holds the lock, so the second one suspends at each of its awaits.
        let first = store.write(Change::put("first", "1"));
        let second = cancel_at(nth, store.write(Change::put("cancelled", "2")));
        let (first, has_finished) = join!(first, second);
        first.unwrap();
        for change in later {
            store.write(change.clone()).await.unwrap();
        }
        store.close().await.unwrap();
        assert!(store.write(Change::put("too late", "3")).await.is_err());
        driver.run_async().await.unwrap();

        let stored = store.database.read().await.unwrap().into_view();
        let events: Vec<Event> = watcher.boxed().try_collect().await.unwrap();
        let revisions = Vec::from_iter(events.iter().map(Event::revision));
        assert_eq!(
            revisions,
            Vec::from_iter(1..=stored.revision()),
            "await {nth}"
        );
        let mut replayed = Snapshot::at(0);
        for event in &events {
            replayed.apply(event.revision(), [&event.to_change()]);
        }
        assert!(replayed.into_view().iter().eq(&stored), "await {nth}");
        assert!(mirror.view().unwrap().iter().eq(&stored), "await {nth}");
        (has_finished, stored.get("cancelled").is_some())
    }

    #[tokio::test]
    async fn cancelled_caller_loses_no_event() {
        let writes = [
            Change::put("first", "4"),
            Change::put("third", "5"),
            Change::delete("third"),
        ];
        // Without later writes, the shutdown meets the commit that is under way.
        for later in [&[][..], &writes] {
            let mut commits = Vec::new();
            for nth in 0.. {
                let (has_finished, has_committed) = cancel_and_compare(nth, later).await;
                if has_finished {
                    break;
                }
                commits.push(has_committed);
            }
            // Callers were cancelled both before and during their commit.
            assert!(
                commits.contains(&false) && commits.contains(&true),
                "{commits:?}"
            );
        }
    }
}
