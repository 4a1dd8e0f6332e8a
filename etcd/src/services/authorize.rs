//! Checks that a caller has the permissions that a request needs.

use tonic::Status;

use super::etcd::Etcd;
use super::users::{Access, Caller};
use crate::error::RequestError;
use crate::keys::KeyRange;
use crate::rules::{KeyPermission, Purpose, Query};
use crate::store::Store;
use crate::wire::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest, request_op,
};

/// The permission to write keys that the request does not name.
pub(super) fn write_permission(caller: &Caller) -> Option<KeyPermission> {
    permission(caller, Access::Write)
}

/// `None` if the caller may use every key.
fn permission(caller: &Caller, access: Access) -> Option<KeyPermission> {
    if caller.check(access, &KeyRange::all()).is_ok() {
        return None;
    }
    let caller = caller.clone();
    Some(KeyPermission::new(move |key| {
        caller.check(access, &KeyRange::one(key.clone()))
    }))
}

impl<S: Store> Etcd<S> {
    /// Requires access to every key of these leases. `None` if the caller has it without a look into
    /// the store.
    pub(super) fn authorize_leases(
        &self,
        caller: &Caller,
        access: Access,
        leases: Vec<i64>,
    ) -> Option<impl Future<Output = Result<(), Status>> + Send + use<S>> {
        let permission = permission(caller, access)?;
        let query = Query::lease_permission(leases, permission, self.answer_permit(Purpose::Read));
        let etcd = self.clone();
        Some(async move { etcd.read(query).await.map(drop) })
    }
}

pub(super) fn authorize_range(caller: &Caller, request: &RangeRequest) -> Result<(), RequestError> {
    let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    caller.check(Access::Read, &keys)
}

pub(super) fn authorize_put(caller: &Caller, request: &PutRequest) -> Result<(), RequestError> {
    let keys = KeyRange::one(request.key.clone());
    caller.check(Access::Write, &keys)?;
    if request.prev_kv {
        caller.check(Access::Read, &keys)?;
    }
    Ok(())
}

pub(super) fn authorize_delete(
    caller: &Caller,
    request: &DeleteRangeRequest,
) -> Result<(), RequestError> {
    let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    caller.check(Access::Write, &keys)?;
    if request.prev_kv {
        caller.check(Access::Read, &keys)?;
    }
    Ok(())
}

/// Requires access to the keys of both branches and of the conditions: the branch that runs reveals
/// the state of the compared keys.
pub(super) fn authorize_txn(caller: &Caller, request: &TxnRequest) -> Result<(), RequestError> {
    for compare in &request.compare {
        let keys = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
        caller.check(Access::Read, &keys)?;
    }
    for operation in request.success.iter().chain(&request.failure) {
        match &operation.request {
            Some(request_op::Request::RequestRange(request)) => authorize_range(caller, request)?,
            Some(request_op::Request::RequestPut(request)) => authorize_put(caller, request)?,
            Some(request_op::Request::RequestDeleteRange(request)) => {
                authorize_delete(caller, request)?;
            }
            Some(request_op::Request::RequestTxn(request)) => authorize_txn(caller, request)?,
            None => {}
        }
    }
    Ok(())
}
