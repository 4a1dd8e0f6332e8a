use std::error::Error;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use kvwatch::progress::EventOrProgress;
use kvwatch::watching::Overflow;
use kvwatch::{Builder, Bytes, Change, Hub, Publisher, Revision, Selector};
use kvwatch::{WatchOptions, WatcherExt};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;
/// Each entry's index and changes. A no-op or a failed compare-and-swap has no changes.
type Chunk = Vec<(Revision, Vec<Change>)>;

/// The state machine calls these methods in the order in which it changes its store.
struct Watches {
    publisher: Publisher,
    /// Deletes that have no revision yet.
    expired: Vec<Change>,
}

impl Watches {
    /// With a cluster ID, bookmarks are valid on every node. Pass `None` if you call `expired`.
    fn start(cluster_id: Option<u64>, last_applied: Revision) -> Result<(Self, Hub)> {
        let mut builder = Builder::new().last_commit(last_applied);
        if let Some(id) = cluster_id {
            builder = builder.epoch(id);
        }
        let (publisher, hub) = builder.spawn()?;
        let expired = Vec::new();
        Ok((Self { publisher, expired }, hub))
    }

    /// Runs `commit`, which applies entries to the store, and publishes them.
    async fn apply(&mut self, commit: impl Future<Output = Result<Chunk>>) -> Result<()> {
        let published = self.publisher.revision();
        // Reserve first, so that nothing awaits after the commit.
        let permit = self.publisher.reserve_async().await?;
        let mut chunk = commit.await?;
        // Chunks may overlap, and one old index would fail the whole call.
        chunk.retain(|(index, _)| *index > published);
        if let Some((_, changes)) = chunk.first_mut() {
            // The deletes come first, because the entry may write an expired key again.
            changes.splice(..0, self.expired.drain(..));
            permit.publish_transactions(chunk)?;
        } else {
            permit.abort();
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
