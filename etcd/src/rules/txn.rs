//! Transactions: first the conditions, then the checks of the chosen branches, then their reads, then
//! their operations in order. Nothing is refused once an operation has written.

use std::cmp::Ordering;
use std::time::Instant;

use super::answer_quota::AnswerPermit;
use super::txn_reads::TxnReads;
use super::write::OperationTxn;
use crate::error::{Fault, RequestError, StoreError};
use crate::header;
use crate::keys::KeyRange;
use crate::refusal::Refusal;
use crate::transaction::{ReadTransaction, continue_if};
use crate::wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::wire::etcdserverpb::request_op::Request;
use crate::wire::etcdserverpb::response_op::Response;
use crate::wire::etcdserverpb::{
    Compare, RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use crate::wire::mvccpb::KeyValue;

/// The branches that run: of a transaction, and of the transactions nested in that branch, in
/// order.
struct Path {
    succeeded: bool,
    nested: Vec<Path>,
}

/// Whether no branch can write.
pub(crate) fn only_reads(request: &TxnRequest) -> bool {
    let mut all = request.success.iter().chain(&request.failure);
    all.all(|operation| match &operation.request {
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) => false,
        Some(Request::RequestTxn(nested)) => only_reads(nested),
        Some(Request::RequestRange(_)) | None => true,
    })
}

/// Whether all operations are serializable ranges. Unlike in etcd, conditions alone are not serializable, because their
/// client has not asked for that.
pub(super) fn is_serializable(request: &TxnRequest) -> bool {
    let mut all = request.success.iter().chain(&request.failure).peekable();
    all.peek().is_some()
        && all.all(|operation| matches!(&operation.request, Some(Request::RequestRange(range)) if range.serializable))
}

/// Runs a transaction that [`check::txn`](super::check::txn) allowed. All conditions, nested ones
/// too, see the store as it was before the transaction. What it reads before its first write must be read
/// until `deadline`.
pub(crate) fn run(
    txn: &mut OperationTxn<'_>,
    request: &TxnRequest,
    deadline: Option<Instant>,
    answer: Option<&AnswerPermit>,
) -> Result<TxnResponse, Fault> {
    let mut reads = TxnReads::new(deadline, answer);
    let path = choose(txn.view(), request, &reads)?;
    check(txn, request, &path, &mut |txn, request| {
        reads.check_time()?;
        check_put(txn, request)
    })?;
    check(txn, request, &path, &mut |txn, request| {
        reads.add(txn, request)
    })?;
    let mut response = apply(txn, request, &path, &mut reads)?;
    response.header = header::at_revision(txn.revision());
    Ok(response)
}

fn branch<'a>(request: &'a TxnRequest, path: &Path) -> &'a [RequestOp] {
    if path.succeeded {
        &request.success
    } else {
        &request.failure
    }
}

fn nested(operation: &RequestOp) -> Option<&TxnRequest> {
    match &operation.request {
        Some(Request::RequestTxn(nested)) => Some(nested),
        _ => None,
    }
}

fn choose(
    view: &dyn ReadTransaction,
    request: &TxnRequest,
    reads: &TxnReads<'_>,
) -> Result<Path, Fault> {
    let mut path = Path {
        succeeded: true,
        nested: Vec::new(),
    };
    for compare in &request.compare {
        reads.check_time()?;
        path.succeeded = path.succeeded && holds(view, compare)?;
    }
    let branch = branch(request, &path);
    reads.add_responses(branch.len())?;
    for nested in branch.iter().filter_map(nested) {
        path.nested.push(choose(view, nested, reads)?);
    }
    Ok(path)
}

/// Calls `check_one` with every operation on the path.
fn check(
    txn: &mut OperationTxn<'_>,
    request: &TxnRequest,
    path: &Path,
    check_one: &mut dyn FnMut(&mut OperationTxn<'_>, &Request) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut paths = path.nested.iter();
    for operation in branch(request, path) {
        match (nested(operation), &operation.request) {
            (Some(nested), _) => {
                let path = paths.next().expect("a path for each");
                check(txn, nested, path, check_one)?;
            }
            (None, Some(request)) => check_one(txn, request)?,
            (None, None) => {}
        }
    }
    Ok(())
}

fn check_put(txn: &mut OperationTxn<'_>, request: &Request) -> Result<(), Fault> {
    if let Request::RequestPut(put) = request {
        txn.check_existing(put)?;
        txn.check_lease(put.lease)?;
    }
    Ok(())
}

fn apply(
    txn: &mut OperationTxn<'_>,
    request: &TxnRequest,
    path: &Path,
    reads: &mut TxnReads<'_>,
) -> Result<TxnResponse, Fault> {
    let mut paths = path.nested.iter();
    let mut responses = Vec::new();
    for operation in branch(request, path) {
        let response = match &operation.request {
            Some(Request::RequestRange(request)) => {
                Response::ResponseRange(reads.next_range(txn, request)?)
            }
            Some(Request::RequestPut(request)) => Response::ResponsePut(txn.put(request.clone())?),
            Some(Request::RequestDeleteRange(request)) => {
                Response::ResponseDeleteRange(txn.delete_range(request.clone())?)
            }
            Some(Request::RequestTxn(request)) => {
                let path = paths.next().expect("a path for each");
                Response::ResponseTxn(apply(txn, request, path, reads)?)
            }
            None => return Err(RequestError::KeyNotFound.into()),
        };
        responses.push(ResponseOp {
            response: Some(response),
        });
    }
    Ok(TxnResponse {
        // etcd leaves the header of a nested transaction empty.
        header: Some(ResponseHeader::default()),
        succeeded: path.succeeded,
        responses,
    })
}

/// Whether a condition holds for every key of its range. If the range has no key, the condition is
/// tested on a key that was never put, except that no comparison of a missing value holds.
fn holds(view: &dyn ReadTransaction, compare: &Compare) -> Result<bool, Fault> {
    let keys = KeyRange::from_wire(compare.key.clone(), compare.range_end.clone());
    let (mut any, mut all) = (false, true);
    let mut is_untracked = false;
    if !keys.is_empty() {
        view.scan(&keys, view.revision(), &mut |kv| {
            any = true;
            all = holds_for(compare, &kv);
            // A 0 means that the store does not track the number. The key would look absent.
            is_untracked |=
                compare.target == CompareTarget::Create as i32 && kv.create_revision == 0;
            is_untracked |= compare.target == CompareTarget::Version as i32 && kv.version == 0;
            continue_if(all)
        })?;
    }
    if is_untracked {
        return Err(StoreError::failed(Refusal::Untracked).into());
    }
    if any {
        return Ok(all);
    }
    let of_value = compare.target == CompareTarget::Value as i32;
    Ok(!of_value && holds_for(compare, &KeyValue::default()))
}

fn holds_for(compare: &Compare, kv: &KeyValue) -> bool {
    let given = compare.target_union.as_ref();
    // A missing operand, or one of another target, counts as 0 or empty.
    let ordering = match (CompareTarget::try_from(compare.target), given) {
        (Ok(CompareTarget::Version), Some(TargetUnion::Version(given))) => kv.version.cmp(given),
        (Ok(CompareTarget::Version), _) => kv.version.cmp(&0),
        (Ok(CompareTarget::Create), Some(TargetUnion::CreateRevision(given))) => {
            kv.create_revision.cmp(given)
        }
        (Ok(CompareTarget::Create), _) => kv.create_revision.cmp(&0),
        (Ok(CompareTarget::Mod), Some(TargetUnion::ModRevision(given))) => {
            kv.mod_revision.cmp(given)
        }
        (Ok(CompareTarget::Mod), _) => kv.mod_revision.cmp(&0),
        (Ok(CompareTarget::Lease), Some(TargetUnion::Lease(given))) => kv.lease.cmp(given),
        (Ok(CompareTarget::Lease), _) => kv.lease.cmp(&0),
        (Ok(CompareTarget::Value), Some(TargetUnion::Value(given))) => kv.value.cmp(given),
        (Ok(CompareTarget::Value), _) => kv.value[..].cmp(b""),
        (Err(_), _) => Ordering::Equal,
    };
    match CompareResult::try_from(compare.result) {
        Ok(CompareResult::Equal) => ordering.is_eq(),
        Ok(CompareResult::NotEqual) => ordering.is_ne(),
        Ok(CompareResult::Greater) => ordering.is_gt(),
        Ok(CompareResult::Less) => ordering.is_lt(),
        Err(_) => true,
    }
}
