//! What alarms refuse, and the quota that raises one of them.

use tonic::Status;

use super::etcd::Etcd;
use crate::error::RequestError;
use crate::rules::Alarm;
use crate::store::Store;
use crate::wire::etcdserverpb::request_op::Request;
use crate::wire::etcdserverpb::{PutRequest, RequestOp, TxnRequest};

/// The bytes that a key takes besides its name and its value, as etcd counts them.
const KEY_BYTES: usize = 256;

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
        if growth == 0 {
            return Ok(());
        }
        if records.contains_key(Alarm::NoSpace.record()) {
            return Err(RequestError::NoSpace.into());
        }
        let quota = self.bounds.limits.store_bytes;
        let fits = |used: u64| used.saturating_add(growth as u64) < quota;
        // The size is known at once, and never less than the bytes that the quota counts.
        if quota == u64::MAX || fits(self.store.size().used) || fits(self.store.used().await?) {
            return Ok(());
        }
        tracing::warn!(
            quota,
            "the store has reached its quota, so puts are refused"
        );
        let own = self.history.identity.member_id;
        self.write(Alarm::NoSpace.set(own, own, true)).await?;
        Err(RequestError::NoSpace.into())
    }
}
