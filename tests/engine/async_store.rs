//! The program of "In async code" in `docs/library/writers.md`, with callers that are cancelled.

include!("../support/snippets/async_store.rs");

mod tests {
    use std::future::poll_fn;
    use std::pin::pin;
    use std::task::Poll;

    use futures::{StreamExt, TryStreamExt, join};
    use kvwatch::Event;

    use super::*;

    #[test]
    fn guide_shows_this_program() {
        let program = include_str!("../support/snippets/async_store.rs");
        assert!(include_str!("../../docs/library/writers.md").contains(program));
        main().unwrap();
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
        let database = Database(Arc::new(Mutex::new(Snapshot::at(0))));
        let (publisher, hub) = Builder::new().spawn().unwrap();
        let watcher = hub.watch(Selector::all()).unwrap();
        let reader = database.clone();
        let read = read_async(move |_: SnapshotRequest| reader.clone().read());
        let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
        // After this read, the mirror learns of changes only from events.
        driver.step_async().await.unwrap();
        let publisher = Arc::new(Mutex::new(publisher));
        let store = Store {
            database,
            publisher,
        };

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
