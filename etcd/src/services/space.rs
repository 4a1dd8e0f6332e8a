//! What alarms refuse, and the quota that raises one of them.

use std::sync::atomic::Ordering::Relaxed;

use tonic::Status;

use super::etcd::Etcd;
use crate::error::RequestError;
use crate::rules::Alarm;
use crate::store::Store;
use crate::wire::etcdserverpb::request_op::Request;
use crate::wire::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

/// The bytes that a key takes besides its name and its value, as etcd counts them.
const KEY_BYTES: usize = 256;

/// A file that is full already may grow by the quota divided by this. Even with free pages it takes some new blocks:
/// an allocator prefers a small gap at the end of the file to splitting a large one.
const MARGIN: u64 = 8;

/// The bytes that etcd counts for a lease.
pub(super) const LEASE_BYTES: usize = 64;

/// The bytes by which a put may make the store larger.
pub(super) fn put_bytes(put: &PutRequest) -> usize {
    KEY_BYTES + put.key.len() + put.value.len()
}

/// The same for a transaction: those of its larger branch.
pub(super) fn txn_bytes(txn: &TxnRequest) -> usize {
    let bytes = |branch: &[RequestOp]| {
        let operations = branch
            .iter()
            .filter_map(|operation| operation.request.as_ref());
        let bytes = operations.map(|operation| match operation {
            Request::RequestPut(put) => put_bytes(put),
            Request::RequestTxn(nested) => txn_bytes(nested),
            Request::RequestRange(_) | Request::RequestDeleteRange(_) => 0,
        });
        bytes.sum::<usize>()
    };
    bytes(&txn.success).max(bytes(&txn.failure))
}

impl<S: Store> Etcd<S> {
    /// Refuses a write while an alarm stands against it. `growth` is the most bytes by which it makes the
    /// store larger; 0 for one that makes room.
    ///
    /// The write that does not fit into the [quota](crate::Limits::store_bytes) raises the alarm.
    pub(super) async fn check_alarms(&self, growth: usize) -> Result<(), Status> {
        let records = self.store.system_records().current().by_name;
        if records.contains_key(Alarm::Corrupt.record()) {
            return Err(RequestError::Corrupt.into());
        }
        if records.contains_key(Alarm::NoSpace.record()) {
            // The space that the remedy takes must not raise the alarm again.
            self.bounds.quota.store_allocated.store(0, Relaxed);
            if growth > 0 {
                return Err(RequestError::NoSpace.into());
            }
        }
        let quota = self.bounds.limits.store_bytes;
        if growth == 0 || quota == u64::MAX || self.fits(growth as u64, quota).await? {
            return Ok(());
        }
        self.bounds.quota.store_allocated.store(0, Relaxed);
        tracing::warn!(
            quota,
            "the store has reached its quota, so puts are refused"
        );
        let own = self.history.node.id();
        self.write(Alarm::NoSpace.set(own, own, true)).await?;
        Err(RequestError::NoSpace.into())
    }

    /// Whether both the data and the disk space stay within the quota.
    ///
    /// Disk space above the quota counts only when it grows by more than the [margin](MARGIN). After a compaction,
    /// writes reuse it.
    async fn fits(&self, growth: u64, quota: u64) -> Result<bool, Status> {
        let size = self.store.size();
        let known = &self.bounds.quota.store_allocated;
        let least = match known.load(Relaxed) {
            0 => size.allocated,
            before => before.min(size.allocated),
        };
        known.store(least, Relaxed);
        if size.allocated > quota.max(least.saturating_add(quota / MARGIN)) {
            return Ok(false);
        }
        let fits = |used: u64| used.saturating_add(growth) < quota;
        // The size is known at once, and never less than the bytes that the quota counts.
        Ok(fits(size.used) || fits(self.store.used().await?))
    }
}
