//! Whether the node has a leader, as its program reports it.
//!
//! etcd's Go client ends a watch when it gets etcd's own error for a lost leader, even if it has other endpoints. After any
//! other UNAVAILABLE, it resumes the watch on its next endpoint. Watch streams first get the second kind. A client that
//! keeps coming back gets etcd's error, so that it never waits in silence. The server cannot know whether that client has other
//! endpoints, but etcd itself would have sent this error at once.

use std::collections::HashMap;
use std::mem;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::Hub;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::followed::LEADER_TIMEOUT;
use crate::error::RequestError;

/// The metadata of a request that requires a leader.
pub(crate) const REQUIRES_LEADER: &str = "hasleader";
/// The client of etcd 3.4 retries a stream without a pause of its own.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A client that stays away for this long has found another endpoint.
const RETURN_WITHIN: Duration = Duration::from_secs(2);

#[derive(Clone, Default)]
pub(crate) struct Leader(Arc<State>);

#[derive(Default)]
struct State {
    is_lost: watch::Sender<bool>,
    /// For each connection, the first and the last of its refusals in a row.
    refusals: Mutex<HashMap<Option<SocketAddr>, Range<Instant>>>,
}

impl Leader {
    pub(crate) fn set(&self, exists: bool) {
        if exists {
            self.0.refusals.lock().clear();
        }
        self.0
            .is_lost
            .send_if_modified(|is_lost| mem::replace(is_lost, !exists) == exists);
    }

    pub(crate) fn exists(&self) -> bool {
        !*self.0.is_lost.borrow()
    }

    pub(crate) fn require(&self) -> Result<(), RequestError> {
        self.exists().then_some(()).ok_or(RequestError::NoLeader)
    }

    /// Waits until [`exists`](Self::exists) returns this value.
    pub(crate) async fn until(&self, exists: bool) {
        // `self` keeps the channel open.
        _ = self
            .0
            .is_lost
            .subscribe()
            .wait_for(|is_lost| *is_lost != exists)
            .await;
    }

    /// Waits until the leader is lost, and returns the status that ends an open watch stream.
    pub(crate) async fn lost(&self, current_hub: impl FnOnce() -> Hub) -> Status {
        self.until(false).await;
        // The engine dispatches unwatched revisions lazily, and the last progress should include them.
        let hub = current_hub();
        _ = hub.wait_for_async(hub.revision()).await;
        try_another_endpoint()
    }

    /// Returns the status for a new watch stream that has found no leader.
    pub(crate) async fn refuse_stream(&self, client: Option<SocketAddr>) -> Status {
        if self.note_refusal(client) >= LEADER_TIMEOUT {
            return RequestError::NoLeader.into();
        }
        sleep(RETRY_PAUSE).await;
        try_another_endpoint()
    }

    /// Returns for how long this client has kept coming back.
    fn note_refusal(&self, client: Option<SocketAddr>) -> Duration {
        let now = Instant::now();
        let is_recent = |times: &Range<Instant>| now - times.end < RETURN_WITHIN;
        let mut refusals = self.0.refusals.lock();
        if refusals.len() == refusals.capacity() {
            refusals.retain(|_, times| is_recent(times));
            let kept = refusals.len();
            refusals.reserve(kept);
        }
        let first = refusals
            .get(&client)
            .filter(|times| is_recent(times))
            .map_or(now, |times| times.start);
        refusals.insert(client, first..now);
        now - first
    }
}

fn try_another_endpoint() -> Status {
    Status::unavailable(format!("{}: try another endpoint", RequestError::NoLeader))
}
