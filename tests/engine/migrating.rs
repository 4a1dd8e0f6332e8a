//! The adapter of `docs/library/migrating.md`, inside a simulated Raft node.

include!("../support/snippets/adapter.rs");

mod tests {
    use std::sync::{Arc, Mutex};

    use futures::future::ok;
    use futures::{FutureExt, StreamExt, TryStreamExt};
    use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    use kvwatch::{EndReason, RecvError};
    use kvwatch_tests::HANG;

    use super::*;

    fn puts(indexes: impl IntoIterator<Item = Revision>) -> Vec<(Revision, Vec<Change>)> {
        let entry = |index: Revision| (index, vec![Change::put(index.to_string(), "v")]);
        indexes.into_iter().map(entry).collect()
    }

    /// The state after `puts(1..=last)`.
    fn state(last: Revision) -> Snapshot {
        let mut state = Snapshot::at(last);
        state.extend((1..=last).map(|index| (index.to_string(), "v")));
        state
    }

    fn mirrored_node(last_applied: Revision) -> (Watches, Arc<Mutex<Snapshot>>, Mirror) {
        let (watches, hub) = Watches::start(None, last_applied).unwrap();
        let store = Arc::new(Mutex::new(state(last_applied)));
        let shared = Arc::clone(&store);
        let read = move |_: SnapshotRequest| Ok::<_, String>(shared.lock().unwrap().clone());
        let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
        driver.step().unwrap();
        std::thread::spawn(move || driver.run());
        (watches, store, mirror)
    }

    #[test]
    fn guide_shows_this_adapter() {
        let adapter = include_str!("../support/snippets/adapter.rs");
        assert!(include_str!("../../docs/library/migrating.md").contains(adapter));
    }

    #[tokio::test]
    async fn mirror_reloads_after_a_snapshot() {
        let (mut watches, store, mirror) = mirrored_node(1);
        watches.expired(vec!["1".into()]);
        *store.lock().unwrap() = state(90);
        watches.installed(90).unwrap();
        watches.apply(ok(puts(91..=151))).await.unwrap();
        assert_eq!(mirror.wait_for(151, HANG).unwrap().len(), 151);
    }

    #[tokio::test]
    async fn overlapping_chunks_deliver_each_event_once() {
        let (mut watches, hub) = Watches::start(Some(7), 2).unwrap();
        let mut watcher = hub.watch(Selector::all()).unwrap();
        for chunk in [1..=5, 4..=8, 6..=7, 9..=10] {
            watches.apply(ok(puts(chunk))).await.unwrap();
        }
        drop(watches);
        let revisions = watcher.iter().map(|event| event.unwrap().revision());
        assert!(revisions.eq(3..=10));
    }

    #[test]
    fn cancelled_apply_commits_nothing() {
        let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
        let (mut publisher, hub, _dispatcher) = builder.build().unwrap();
        let _watcher = hub.watch(Selector::all()).unwrap();
        publisher.publish_transactions(puts([1])).unwrap();
        let expired = Vec::new();
        let mut watches = Watches { publisher, expired };
        let commit = async { panic!("the store has committed without capacity to publish") };
        assert!(watches.apply(commit).now_or_never().is_none());
    }

    #[tokio::test]
    async fn expired_keys_leave_with_the_next_entry() {
        let (mut watches, _store, mirror) = mirrored_node(3);
        watches.expired(vec!["1".into(), "2".into()]);
        watches.apply(ok(puts([3]))).await.unwrap();
        let rewrite = vec![(4, vec![Change::put("2", "again")])];
        watches.apply(ok(rewrite)).await.unwrap();
        let view = mirror.wait_for(4, HANG).unwrap();
        assert_eq!(Vec::from_iter(view.iter().map(|(key, _)| key)), ["2", "3"]);
    }

    #[tokio::test]
    async fn heartbeat_has_the_cluster_and_the_index() {
        let (_watches, hub) = Watches::start(Some(7), 40).unwrap();
        let mut items = watch(&hub, Selector::all(), Duration::from_millis(1)).unwrap();
        let heartbeat = EventOrProgress::Progress("7-40".parse().unwrap());
        assert_eq!(items.try_next().await.unwrap(), Some(heartbeat));
    }

    #[tokio::test(start_paused = true)]
    async fn heartbeat_of_zero_means_none() {
        let (_watches, hub) = Watches::start(None, 0).unwrap();
        let mut items = watch(&hub, Selector::all(), Duration::ZERO).unwrap();
        assert!(tokio::time::timeout(HANG, items.next()).await.is_err());
    }

    #[tokio::test]
    async fn client_is_registered_before_its_first_poll() {
        let (mut watches, hub) = Watches::start(None, 0).unwrap();
        let items = watch(&hub, Selector::all(), HANG).unwrap();
        watches.apply(ok(puts(1..=50))).await.unwrap();
        drop(watches);
        let items: Vec<_> = tokio::spawn(items.collect()).await.unwrap();
        assert_eq!(items.iter().flatten().count(), 50);
    }

    #[tokio::test]
    async fn slow_client_is_cancelled() {
        let (mut watches, hub) = Watches::start(None, 0).unwrap();
        let items = watch(&hub, Selector::all(), HANG).unwrap();
        for index in 1..=300 {
            watches.apply(ok(puts([index]))).await.unwrap();
            watches.publisher.flush(HANG).unwrap();
        }
        drop(watches);
        let error = items.try_collect::<Vec<_>>().await.unwrap_err();
        let overflow = RecvError::Closed(EndReason::Overflow);
        assert_eq!(error.downcast_ref(), Some(&overflow));
    }
}
