//! Whether the node has a leader, as its program reports it.
//!
//! etcd's Go client ends a watch when it gets etcd's own error for a lost leader, even if it has other endpoints. After any
//! other UNAVAILABLE, it resumes the watch on its next endpoint. Watch streams first get the second kind. A client that
//! keeps coming back gets etcd's error, so that it learns that it is cut off.

use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tonic::Status;

use super::followed::LEADER_TIMEOUT;
use crate::error::RequestError;

/// The metadata of a request that requires a leader.
pub(crate) const REQUIRES_LEADER: &str = "hasleader";
/// The client of etcd 3.4 retries a stream without a pause of its own.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The time since which the node has no leader.
#[derive(Clone, Default)]
pub(crate) struct Leader(watch::Sender<Option<Instant>>);

impl Leader {
    pub(crate) fn set(&self, exists: bool) {
        self.0.send_if_modified(|lost_at| {
            let has_changed = exists == lost_at.is_some();
            if has_changed {
                *lost_at = (!exists).then(Instant::now);
            }
            has_changed
        });
    }

    pub(crate) fn exists(&self) -> bool {
        self.0.borrow().is_none()
    }

    pub(crate) fn require(&self) -> Result<(), RequestError> {
        self.exists().then_some(()).ok_or(RequestError::NoLeader)
    }

    /// Waits until [`exists`](Self::exists) returns this value.
    pub(crate) async fn until(&self, exists: bool) {
        // `self` keeps the channel open.
        _ = self
            .0
            .subscribe()
            .wait_for(|lost_at| lost_at.is_none() == exists)
            .await;
    }

    /// Waits until the leader is lost, and returns the status that ends an open watch stream.
    pub(crate) async fn lost(&self) -> Status {
        self.until(false).await;
        try_another_endpoint()
    }

    /// Returns the status for a new watch stream that has found no leader.
    pub(crate) async fn refuse_stream(&self) -> Status {
        if self
            .0
            .borrow()
            .is_some_and(|lost_at| lost_at.elapsed() >= LEADER_TIMEOUT)
        {
            return RequestError::NoLeader.into();
        }
        sleep(RETRY_PAUSE).await;
        try_another_endpoint()
    }
}

fn try_another_endpoint() -> Status {
    Status::unavailable(format!("{}: try another endpoint", RequestError::NoLeader))
}
