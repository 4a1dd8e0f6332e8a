//! The wait that makes a read on a node of a cluster linearizable.
//!
//! Each request owns its barrier, and drops it when it ends. No request can get the result of a barrier that began before
//! it arrived, or wait behind one that is stuck.

use std::fmt::Display;
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::timeout;
use tonic::Status;
use tonic::codegen::{BoxFuture, StdError};

use super::leader::Leader;
use crate::error::RequestError;
use crate::refusal_log::is_due;

/// etcd's own message, which clients compare.
const TIMED_OUT: &str = "etcdserver: request timed out";
const FAILED: &str =
    "kvwatch: this node cannot confirm that it is current: try again, or use another endpoint";

pub(crate) struct Barrier {
    pub(super) begin: Box<dyn Fn() -> BoxFuture<(), StdError> + Send + Sync>,
    pub(super) timeout: Duration,
}

impl Barrier {
    /// Waits until the node has everything that was committed before this call.
    pub(super) async fn wait(&self, leader: &Leader) -> Result<(), Status> {
        leader.require()?;
        // A caller in the same process may use another executor.
        if Handle::try_current().is_err() {
            return Err(refuse(FAILED, "its timeout needs a tokio runtime"));
        }
        let outcome = tokio::select! {
            biased;
            outcome = timeout(self.timeout, (self.begin)()) => outcome,
            () = leader.until(false) => return Err(RequestError::NoLeader.into()),
        };
        match outcome {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(refuse(FAILED, error)),
            Err(elapsed) => Err(refuse(TIMED_OUT, elapsed)),
        }
    }
}

/// The cause may name files or hosts, so only the log gets it.
fn refuse(message: &'static str, cause: impl Display) -> Status {
    if is_due(message) {
        tracing::warn!("a read was refused, because its barrier failed: {cause}");
    }
    Status::unavailable(message)
}
