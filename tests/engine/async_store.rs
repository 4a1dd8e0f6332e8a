//! The store of "In async code" in `docs/library/writers.md`, with cancelled callers and failing commits.

use std::error::Error;
use std::sync::Arc;

use kvwatch::{Change, Publisher, Revision};
use tokio::sync::Mutex;

use tests::Database;

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

include!("../support/snippets/async_store.rs");

mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
    use std::task::Poll;

    use futures::{StreamExt, TryStreamExt, join};
    use kvwatch::mirror::{Snapshot, SnapshotRequest, read_async};
    use kvwatch::{Builder, Event, Mirror, RecvError, Selector};

    use super::*;

    /// The guide's database, with keys whose commit succeeds but is reported as a failure.
    #[derive(Clone)]
    pub(super) struct Database {
        state: Arc<Mutex<Snapshot>>,
        /// Fails the next request for the revision.
        is_unreachable: Arc<AtomicBool>,
    }

    impl Database {
        pub(super) async fn commit(&self, change: Change) -> Result<Revision> {
            let key = change.key().clone();
            let state = Arc::clone(&self.state);
            let commit = tokio::spawn(async move {
                let mut state = state.lock().await;
                let revision = state.revision() + 1;
                state.apply(revision, [&change]);
                revision
            });
            let revision = commit.await?;
            assert_ne!(key, "panic");
            self.is_unreachable.store(key == "outage", Relaxed);
            if key == "error" || key == "outage" {
                return Err("the connection is lost".into());
            }
            Ok(revision)
        }

        pub(super) async fn revision(&self) -> Result<Revision> {
            if self.is_unreachable.swap(false, Relaxed) {
                return Err("the database is unreachable".into());
            }
            Ok(self.state.lock().await.revision())
        }

        async fn read(self) -> Result<Snapshot> {
            Ok(self.state.lock().await.clone())
        }
    }

    fn new_store(publisher: Publisher) -> Store {
        let database = Database {
            state: Arc::new(Mutex::new(Snapshot::at(0))),
            is_unreachable: Arc::default(),
        };
        let publisher = Arc::new(Mutex::new(publisher));
        Store {
            database,
            publisher,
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
        let reader = store.database.clone();
        let read = read_async(move |_: SnapshotRequest| reader.clone().read());
        let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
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
