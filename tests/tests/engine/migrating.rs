//! The adapter of `docs/migrating.md`, inside a simulated Raft node.

use std::error::Error;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use kvwatch::progress::EventOrProgress;
use kvwatch::watching::Overflow;
use kvwatch::{Builder, Bytes, Change, Hub, Publisher, Revision, Selector};
use kvwatch::{WatchOptions, WatcherExt};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// The state machine calls each method after it has changed its store, in the same order.
struct Watches {
    publisher: Publisher,
    /// Deletes that have no revision yet.
    expired: Vec<Change>,
}

impl Watches {
    /// With a cluster ID, bookmarks are valid on every node. Pass `None` if you call `expired`.
    fn start(cluster_id: Option<u64>, last_applied: Revision) -> Result<(Self, Hub)> {
        let mut builder = Builder::new().start_revision(last_applied);
        if let Some(id) = cluster_id {
            builder = builder.epoch(id);
        }
        let (publisher, hub) = builder.spawn()?;
        let expired = Vec::new();
        Ok((Self { publisher, expired }, hub))
    }

    /// Publishes each entry's index and changes. A no-op or a failed compare-and-swap has no changes.
    async fn applied(&mut self, mut chunk: Vec<(Revision, Vec<Change>)>) -> Result<()> {
        // Chunks may overlap, and one old index would fail the whole call.
        chunk.retain(|(index, _)| *index > self.publisher.revision());
        if let Some((_, changes)) = chunk.first_mut() {
            // The deletes come first, because the entry may write an expired key again.
            changes.splice(..0, self.expired.drain(..));
            self.publisher.publish_transactions_async(chunk).await?;
        }
        Ok(())
    }

    /// Reports a snapshot. Watchers get a lag, and mirrors read the store again.
    fn installed(&mut self, last_included: Revision) -> Result<()> {
        self.expired.clear();
        self.publisher.lost(last_included)?;
        Ok(())
    }

    /// Reports keys that the store has removed without a Raft entry.
    fn expired(&mut self, keys: Vec<Bytes>) {
        self.expired.extend(keys.into_iter().map(Change::delete));
    }
}

/// Registers a client at once, and returns its events and heartbeats. A `heartbeat` of zero means none.
/// An error is the last item. The client must then read the store again.
fn watch(
    hub: &Hub,
    keys: Selector,
    heartbeat: Duration,
) -> Result<BoxStream<'static, Result<EventOrProgress>>> {
    // Without `Cancel`, a slow client catches up from the history.
    let options = WatchOptions::new().capacity(256).overflow(Overflow::Cancel);
    let watcher = hub.watch_with(keys, options)?.with_progress(u64::MAX);
    let items = stream::try_unfold(watcher, move |mut watcher| async move {
        let item = if heartbeat.is_zero() {
            watcher.recv_async().await?
        } else {
            let quiet = tokio::time::sleep(heartbeat);
            watcher.recv_or_progress_async(quiet).await?
        };
        Ok(Some((item, watcher)))
    });
    Ok(Box::pin(items))
}

mod tests {
    use std::sync::{Arc, Mutex};

    use futures::{StreamExt, TryStreamExt};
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
        let (_, code) = include_str!("migrating.rs").split_once("\n\n").unwrap();
        let (adapter, _) = code.split_once("\nmod tests").unwrap();
        assert!(include_str!("../../../docs/migrating.md").contains(adapter));
    }

    #[tokio::test]
    async fn mirror_reloads_after_a_snapshot() {
        let (mut watches, store, mirror) = mirrored_node(1);
        watches.expired(vec!["1".into()]);
        *store.lock().unwrap() = state(90);
        watches.installed(90).unwrap();
        watches.applied(puts(91..=151)).await.unwrap();
        assert_eq!(mirror.wait_for(151, HANG).unwrap().len(), 151);
    }

    #[tokio::test]
    async fn overlapping_chunks_deliver_each_event_once() {
        let (mut watches, hub) = Watches::start(Some(7), 2).unwrap();
        let mut watcher = hub.watch(Selector::all()).unwrap();
        for chunk in [1..=5, 4..=8, 6..=7, 9..=10] {
            watches.applied(puts(chunk)).await.unwrap();
        }
        drop(watches);
        let revisions = watcher.iter().map(|event| event.unwrap().revision());
        assert!(revisions.eq(3..=10));
    }

    #[tokio::test]
    async fn expired_keys_leave_with_the_next_entry() {
        let (mut watches, _store, mirror) = mirrored_node(3);
        watches.expired(vec!["1".into(), "2".into()]);
        watches.applied(puts([3])).await.unwrap();
        let rewrite = vec![(4, vec![Change::put("2", "again")])];
        watches.applied(rewrite).await.unwrap();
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
        watches.applied(puts(1..=50)).await.unwrap();
        drop(watches);
        let items: Vec<_> = tokio::spawn(items.collect()).await.unwrap();
        assert_eq!(items.iter().flatten().count(), 50);
    }

    #[tokio::test]
    async fn slow_client_is_cancelled() {
        let (mut watches, hub) = Watches::start(None, 0).unwrap();
        let items = watch(&hub, Selector::all(), HANG).unwrap();
        for index in 1..=300 {
            watches.applied(puts([index])).await.unwrap();
            watches.publisher.flush(HANG).unwrap();
        }
        drop(watches);
        let error = items.try_collect::<Vec<_>>().await.unwrap_err();
        let overflow = RecvError::Closed(EndReason::Overflow);
        assert_eq!(error.downcast_ref(), Some(&overflow));
    }
}
