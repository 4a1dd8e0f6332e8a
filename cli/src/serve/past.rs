//! The part of a SQLite log that may have columns which `install --columns` has left out since.

use std::time::Duration;

use kvwatch::{Bookmark, Hub, RecvError, Revision, WatchError, WatchOptions};
use tokio::time::timeout;

use crate::source::Source;

/// A watcher is not woken when it passes the changes of other keys.
const POLL: Duration = Duration::from_millis(10);

/// Returns the revision up to which no client may get changes.
///
/// A new choice of columns leaves the old rows in the log, followed by a lag. A client from before that lag must read
/// its data again in any case.
pub(super) async fn withheld(source: &Source) -> Revision {
    if source.columns.tables().next().is_none() {
        return 0;
    }
    let newest = source.hub.bookmark();
    let last = last_lag(&source.hub, newest).await;
    last.unwrap_or(newest.revision)
}

/// Returns the last missing revision up to `newest`, or `None` if the log cannot be read.
async fn last_lag(hub: &Hub, newest: Bookmark) -> Option<Revision> {
    let (epoch, mut revision) = (newest.epoch, 0);
    let mut watcher = loop {
        // No row has the empty key, so the watcher gets only lags.
        match hub.watch_with("", WatchOptions::new().after(Bookmark { epoch, revision })) {
            Ok(watcher) => break watcher,
            Err(WatchError::Compacted { oldest, .. }) => revision = oldest - 1,
            Err(_) => return None,
        }
    };
    while watcher.progress() < newest.revision {
        match timeout(POLL, watcher.recv_async()).await {
            Ok(Err(RecvError::Lagged(lag))) => revision = lag.last,
            Ok(Err(RecvError::Closed(_))) => return None,
            Ok(Ok(_)) | Err(_) => {}
        }
    }
    Some(revision)
}
