use kvwatch::mirror::{Snapshot, SnapshotRequest, StateWatcher, read_async};
use kvwatch::{Backoff, Bookmark, Hub, Mirror, Selector};
use std::{error::Error, time::Duration};
use tokio::time::{sleep, timeout};

type Result<T> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

/// `read` reads the rows and their revision in one transaction, and fills `Snapshot::at(revision)`.
fn start_mirror<Read: Future<Output = Result<Snapshot>> + Send + 'static>(
    hub: &Hub,
    read: impl FnMut(SnapshotRequest) -> Read + Send + 'static,
) -> Result<Mirror> {
    // A closure that returns a future needs `read_async`.
    let (mirror, mut driver) = Mirror::watch(hub, Selector::all(), read_async(read))?;
    tokio::spawn(async move { driver.run_retrying_async(Backoff::default(), sleep).await });
    Ok(mirror)
}

/// Streams a state and its changes to a client that has seen `seen`, perhaps on another node.
async fn follow(mirror: &Mirror, keys: Selector, seen: Bookmark) -> Result<StateWatcher> {
    // This node may be behind, and would then show the client an older state.
    if seen.epoch == mirror.hub().epoch() {
        let caught_up = mirror.wait_for_async(seen.revision);
        timeout(Duration::from_secs(30), caught_up).await??;
    }
    Ok(mirror.watch_state(keys)?)
}
