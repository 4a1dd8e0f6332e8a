//! The registration of a stream's watcher, as close to the client's position as the hub and the grant allow.

use std::sync::Arc;
use std::time::Duration;

use kvwatch::{Bookmark, Hub, Mirror, Selector, WatchError, WatchOptions, Watcher};
use tokio::sync::Semaphore;
use tokio::task;
use tokio::time::timeout;

use super::grant::Grant;
use super::shared::Shared;
use super::stream::Start;
use super::terms::Selection;
use crate::protocol::query::Query;

/// How long a request waits for the hub to reach its bookmark. Clients wait 10 seconds for `hello`.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a client tries to get hold of the oldest events, before it starts with the newest.
const RESUME_ATTEMPTS: usize = 3;

/// How many requests may ask the store's log at a time whether it has their position, and how long they wait for
/// that. Each takes a connection, and may wait for a disk or a lock.
pub(super) const LOG_CHECKS: usize = 2;
const LOG_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

impl Shared {
    /// Registers a watcher that sees nothing from before its grant. `None` if the client should come back later.
    pub(super) async fn start(
        &self,
        hub: &Hub,
        mirror: Option<&Mirror>,
        selection: &Selection,
        query: &Query,
        grant: &Grant,
    ) -> Option<Result<(Watcher, Start), WatchError>> {
        let position = query.after.map(|after| grant.resume(after, query));
        let after = position.and_then(Result::ok);
        // A relay without its upstream cannot tell a later epoch from a foreign one.
        if after.is_some_and(|after| hub.catch_up_target(after).is_none()) {
            return None;
        }
        let longest_wait = self.heartbeat.min(CATCH_UP_TIMEOUT);
        if let Some(since) = grant.terms.since {
            // A grant may derive from a transaction that is about to be published.
            timeout(longest_wait, hub.wait_for_async(since.revision))
                .await
                .ok()?
                .ok()?;
        }
        timeout(longest_wait, reach(hub, mirror, after))
            .await
            .ok()?;
        let query = Query {
            after,
            state: query.state,
            // A translator compares each value with the previous one.
            prev: query.prev || selection.translator.is_some(),
            ..Query::default()
        };
        let started = start_without_blocking(&self.log_checks, hub, &selection.watched, &query);
        let started = timeout(LOG_CHECK_TIMEOUT, started).await.ok()??;
        let refused = position.and_then(Result::err).map(Start::Refused);
        Some(started.map(|(watcher, start)| (watcher, refused.unwrap_or(start))))
    }
}

/// Waits until the server has reached a bookmark of its epoch, or its hub has ended.
///
/// A watch after a later revision would look live while it skips changes. It would also keep the hub of a relay from
/// adopting the next epoch, which ends the streams of all clients.
async fn reach(hub: &Hub, mirror: Option<&Mirror>, after: Option<Bookmark>) {
    let is_ahead = |it: &Bookmark| it.epoch == hub.epoch() && it.revision > hub.revision();
    let Some(Bookmark { revision, .. }) = after.filter(is_ahead) else {
        return;
    };
    // A mirror may have read a state that its store has not published yet.
    let state = mirror.and_then(Mirror::view).map(|view| view.revision());
    if state < Some(revision) {
        let _ended = hub.wait_for_async(revision).await;
    }
}

/// Runs [`start`] on another thread if it needs the store's log. `None` if that thread fails.
async fn start_without_blocking(
    log_checks: &Arc<Semaphore>,
    hub: &Hub,
    keys: &Selector,
    query: &Query,
) -> Option<Result<(Watcher, Start), WatchError>> {
    let needs_log = |after: Bookmark| after.revision < hub.stats().history.oldest - 1;
    if !query.after.is_some_and(needs_log) {
        return Some(start(hub, keys, query));
    }
    let permit = Arc::clone(log_checks).acquire_owned().await.ok()?;
    let (hub, keys, query) = (hub.clone(), keys.clone(), query.clone());
    let started = task::spawn_blocking(move || {
        let _permit = permit;
        start(&hub, &keys, &query)
    });
    started.await.ok()
}

/// Registers a watcher as close to the client's position as the hub allows.
fn start(hub: &Hub, keys: &Selector, query: &Query) -> Result<(Watcher, Start), WatchError> {
    let from_now = WatchOptions::new().prev_value(query.prev);
    let Some(after) = query.after else {
        return Ok((hub.watch_with(keys, from_now)?, Start::Fresh));
    };
    let (mut next, mut start) = (after, Start::Resumed);
    for _ in 0..RESUME_ATTEMPTS {
        match hub.watch_with(keys, from_now.clone().after(next)) {
            Ok(watcher) => return Ok((watcher, start)),
            Err(WatchError::Compacted { oldest, .. }) => {
                start = Start::Compacted(after.revision);
                (next.revision, next.epoch) = (oldest - 1, hub.epoch());
                if !query.state {
                    continue;
                }
            }
            Err(WatchError::OtherEpoch { .. }) => start = Start::Refused("other_epoch"),
            Err(WatchError::RolledBack { .. }) => start = Start::Refused("rolled_back"),
            Err(error) => return Err(error),
        }
        break;
    }
    Ok((hub.watch_with(keys, from_now)?, start))
}
