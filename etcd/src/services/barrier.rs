//! The wait that makes a read on a node of a cluster linearizable.
//!
//! A *barrier* is one call of the user's function, which usually costs a round of Raft. A read needs a barrier that begins
//! after the read has arrived. A few barriers may begin at once, and all reads that wait for a free slot share the next one.
//!
//! For example, 100 reads arrive together. The first four each begin a barrier. When one of those ends, the other 96 share
//! the fifth. A barrier belongs to its reads: any of them polls it, and it is dropped with the last.

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Shared, WeakShared};
use kvwatch::Revision;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tonic::Status;
use tonic::codegen::{BoxFuture, StdError};

use super::leader::Leader;
use crate::error::RequestError;
use crate::refusal_log::is_due;

/// etcd's own message, which clients compare.
const TIMED_OUT: &str = "etcdserver: request timed out";
const FAILED: &str =
    "kvwatch: this node cannot confirm that it is current: try again, or use another endpoint";

/// The number of barriers that begin without a wait. With more than one, a stuck barrier does not delay later reads.
const SLOTS: usize = 4;
/// A round waits for a slot for this fraction of the timeout. That also limits the barriers without a slot to as many.
const SLOT_WAITS_PER_TIMEOUT: u32 = 16;

/// The pause after a barrier has failed at the start of the server.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const NOT_SERVING: &str = "this node serves no clients until its barrier succeeds";

/// The wait for a free slot, and then the barrier.
type Round = BoxFuture<(), Arc<dyn Error + Send + Sync>>;

/// The result of the user's function.
pub(super) trait ReadIndex {
    /// The revision that the hub must reach.
    fn revision(self) -> Revision;
}

impl ReadIndex for Revision {
    fn revision(self) -> Revision {
        self
    }
}

/// The function has waited by itself.
impl ReadIndex for () {
    fn revision(self) -> Revision {
        0
    }
}

pub(crate) struct Barrier {
    begin: Box<dyn Fn() -> BoxFuture<(), StdError> + Send + Sync>,
    timeout: Duration,
    slots: Semaphore,
    /// The round whose barrier has not begun, which new reads may still join.
    next: Mutex<Option<WeakShared<Round>>>,
}

impl Barrier {
    pub(super) fn new(
        timeout: Duration,
        begin: impl Fn() -> BoxFuture<(), StdError> + Send + Sync + 'static,
    ) -> Self {
        Self {
            begin: Box::new(begin),
            timeout,
            slots: Semaphore::new(SLOTS),
            next: Mutex::new(None),
        }
    }

    /// Waits until the node has everything that was committed before this call.
    pub(super) async fn wait(self: &Arc<Self>, leader: &Leader) -> Result<(), Status> {
        leader.require()?;
        // A caller in the same process may use another executor.
        if Handle::try_current().is_err() {
            return Err(refuse(FAILED, "its timeout needs a tokio runtime"));
        }
        let outcome = tokio::select! {
            biased;
            outcome = timeout(self.timeout, self.join_next()) => outcome,
            () = leader.until(false) => return Err(RequestError::NoLeader.into()),
        };
        match outcome {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error)) => Err(refuse(FAILED, error)),
            Err(elapsed) => Err(refuse(TIMED_OUT, elapsed)),
        }
    }

    /// Tries barriers until one succeeds. It ignores the leader, because a learner reports none and must still start.
    pub(super) async fn catch_up(&self) {
        let mut limit = self.timeout;
        loop {
            let cause = match timeout(limit, (self.begin)()).await {
                Ok(Ok(())) => return,
                Ok(Err(error)) => error,
                // A barrier can hang if its leader is replaced. Each retry has more time, so that a slow node gets through.
                Err(elapsed) => {
                    limit = limit.saturating_mul(2);
                    elapsed.into()
                }
            };
            if is_due(NOT_SERVING) {
                tracing::warn!("{NOT_SERVING}: {cause}");
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns a round whose barrier begins after this call.
    fn join_next(self: &Arc<Self>) -> Shared<Round> {
        let mut next = self.next.lock();
        if let Some(round) = next.as_ref().and_then(WeakShared::upgrade) {
            return round;
        }
        let barrier = Arc::clone(self);
        let round: Round = Box::pin(async move {
            // The slots may stay taken, because the link is slow or their calls were lost in an outage. Waiting on would use up
            // the reads' timeout, so the barrier then begins without a slot.
            let longest_wait = barrier.timeout / SLOT_WAITS_PER_TIMEOUT;
            let _slot = timeout(longest_wait, barrier.slots.acquire()).await;
            // Close the round before its barrier begins. A read that joined later could miss a commit.
            *barrier.next.lock() = None;
            (barrier.begin)().await.map_err(Arc::from)
        });
        let round = round.shared();
        *next = round.downgrade();
        round
    }
}

/// The cause may name files or hosts, so only the log gets it.
fn refuse(message: &'static str, cause: impl Display) -> Status {
    if is_due(message) {
        tracing::warn!("a read was refused, because its barrier failed: {cause}");
    }
    Status::unavailable(message)
}
