//! Reading a range of keys: revision, bounds, order and limit.

use std::cmp::Ordering;
use std::ops::ControlFlow;

use bytes::Bytes;
use kvwatch::Revision;

use super::answer_quota::{AnswerPermit, size};
use super::spans::Spans;
use crate::error::{Fault, RequestError, StoreError};
use crate::header;
use crate::keys::KeyRange;
use crate::refusal::Refusal;
use crate::transaction::{ReadTransaction, continue_if};
use crate::wire::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::wire::etcdserverpb::{RangeRequest, RangeResponse};
use crate::wire::mvccpb::KeyValue;

/// Reads a range. `last` is the last revision, and the one to read if the request names none.
/// `answer` counts what is read, unless that was counted before.
pub(crate) fn range(
    view: &dyn ReadTransaction,
    last: Revision,
    request: &RangeRequest,
    answer: Option<&AnswerPermit>,
) -> Result<RangeResponse, Fault> {
    range_without(view, last, request, answer, &Spans::default())
}

/// Reads a range as if the keys in `deleted` were not there. Its count is that of all keys.
pub(super) fn range_without(
    view: &dyn ReadTransaction,
    last: Revision,
    request: &RangeRequest,
    answer: Option<&AnswerPermit>,
    deleted: &Spans,
) -> Result<RangeResponse, Fault> {
    let revision = readable(view, last, request.revision)?;
    let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    let mut response = RangeResponse {
        header: header::at_revision(last),
        ..RangeResponse::default()
    };
    if keys.is_empty() {
        return Ok(response);
    }
    if request.count_only {
        response.count = view.count(&keys, revision)?.cast_signed();
        return Ok(response);
    }
    let limit = limit(request);
    // One key beyond the limit shows that there are more.
    let most = limit.map_or(usize::MAX, |limit| limit.saturating_add(1));
    let is_first_enough = returns_the_first(request);
    let reads_values = reads_values(request);
    let (mut kvs, mut read) = (Vec::new(), 0);
    let (mut has_enough, mut counted) = (false, Ok(()));
    let mut is_untracked = false;
    view.scan(&keys, revision, &mut |mut kv| {
        if deleted.contains(&kv.key) {
            return ControlFlow::Continue(());
        }
        read += 1;
        is_untracked |= needs_untracked(request, &kv);
        if within_bounds(request, &kv) {
            if !reads_values {
                drop_value(&mut kv);
            }
            counted = answer.map_or(Ok(()), |answer| answer.add(&kv));
            kvs.push(kv);
            if !is_first_enough && kvs.len() / 2 >= most {
                keep_first(request, &mut kvs, most, answer);
            }
        }
        has_enough = is_first_enough && kvs.len() >= most;
        continue_if(!has_enough && counted.is_ok() && !is_untracked)
    })?;
    counted?;
    if is_untracked {
        return Err(StoreError::failed(Refusal::Untracked).into());
    }
    response.count = if has_enough {
        view.count(&keys, revision)?.cast_signed()
    } else {
        read
    };
    response.more = kvs.len() >= most;
    keep_first(request, &mut kvs, limit.unwrap_or(usize::MAX), answer);
    if request.keys_only {
        kvs.iter_mut().for_each(drop_value);
    }
    response.kvs = kvs;
    Ok(response)
}

/// Reads the first keys of a range that [has them in order](is_in_key_order), up to `most_bytes`, and at least one.
///
/// `more` says whether any key follows. The count is that of the page, unless the request's own limit has ended it.
pub(super) fn page(
    view: &dyn ReadTransaction,
    request: &RangeRequest,
    most_bytes: usize,
    answer: &AnswerPermit,
) -> Result<RangeResponse, Fault> {
    let last = view.revision();
    let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    if keys.is_empty() || request.count_only {
        return range(view, last, request, Some(answer));
    }
    let revision = readable(view, last, request.revision)?;
    let limit = limit(request);
    let mut kvs = Vec::new();
    let mut bytes = 0;
    let mut more = false;
    let mut counted = Ok(());
    view.scan(&keys, revision, &mut |mut kv| {
        if request.keys_only {
            drop_value(&mut kv);
        }
        bytes += size(&kv.key, &kv.value);
        more = Some(kvs.len()) == limit || (bytes > most_bytes && !kvs.is_empty());
        if more {
            return ControlFlow::Break(());
        }
        counted = answer.add(&kv);
        kvs.push(kv);
        continue_if(counted.is_ok())
    })?;
    counted?;
    let count = if more && Some(kvs.len()) == limit {
        view.count(&keys, revision)?
    } else {
        kvs.len() as u64
    };
    Ok(RangeResponse {
        header: header::at_revision(last),
        kvs,
        more,
        count: count.cast_signed(),
    })
}

/// Whether the answer has all keys up to its limit, in ascending order.
pub(super) fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target() == SortTarget::Key && has_the_first_keys(request)
}

fn limit(request: &RangeRequest) -> Option<usize> {
    usize::try_from(request.limit)
        .ok()
        .filter(|limit| *limit > 0)
}

/// A value that is only cleared would keep its memory.
fn drop_value(kv: &mut KeyValue) {
    kv.value = Bytes::new();
}

/// The revision to read if a request names `requested`. 0 and below mean the last one.
pub(crate) fn readable(
    view: &dyn ReadTransaction,
    last: Revision,
    requested: i64,
) -> Result<Revision, RequestError> {
    let requested = Revision::try_from(requested).ok().filter(|it| *it > 0);
    let Some(revision) = requested else {
        return Ok(last);
    };
    if revision > last {
        return Err(RequestError::FutureRevision);
    }
    if revision < view.compacted() {
        return Err(RequestError::Compacted);
    }
    Ok(revision)
}

/// Whether the values of the keys are needed: for the answer, or for its order.
pub(super) fn reads_values(request: &RangeRequest) -> bool {
    !request.keys_only || request.sort_target == SortTarget::Value as i32
}

/// Whether the answer has the first keys that are within its bounds, if it has a limit. Otherwise all keys
/// must be read to find those that it has.
fn returns_the_first(request: &RangeRequest) -> bool {
    match (request.sort_order(), request.sort_target()) {
        (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => true,
        // As at etcd, these are sorted after the limit is applied.
        (SortOrder::None, _) => !has_bounds(request),
        _ => false,
    }
}

/// Whether the answer has the first keys of the range, whatever their values and revisions are.
pub(super) fn has_the_first_keys(request: &RangeRequest) -> bool {
    !has_bounds(request) && returns_the_first(request)
}

fn has_bounds(request: &RangeRequest) -> bool {
    request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0
}

/// Whether the request sorts or filters by a number that the store does not track. A key that exists has neither a
/// `version` nor a `create_revision` of 0.
fn needs_untracked(request: &RangeRequest, kv: &KeyValue) -> bool {
    let needs_creation = request.sort_target() == SortTarget::Create
        || request.min_create_revision != 0
        || request.max_create_revision != 0;
    let needs_version = request.sort_target() == SortTarget::Version;
    (needs_creation && kv.create_revision == 0) || (needs_version && kv.version == 0)
}

fn within_bounds(request: &RangeRequest, kv: &KeyValue) -> bool {
    let within =
        |min: i64, value: i64, max: i64| (min == 0 || value >= min) && (max == 0 || value <= max);
    within(
        request.min_mod_revision,
        kv.mod_revision,
        request.max_mod_revision,
    ) && within(
        request.min_create_revision,
        kv.create_revision,
        request.max_create_revision,
    )
}

/// Sorts the keys as asked, and keeps the first `most` of them.
fn keep_first(
    request: &RangeRequest,
    kvs: &mut Vec<KeyValue>,
    most: usize,
    answer: Option<&AnswerPermit>,
) {
    sort(request, kvs);
    for kv in kvs.drain(most.min(kvs.len())..) {
        if let Some(answer) = answer {
            answer.remove(&kv);
        }
    }
}

fn sort(request: &RangeRequest, kvs: &mut [KeyValue]) {
    let by: fn(&KeyValue, &KeyValue) -> Ordering = match request.sort_target() {
        SortTarget::Key => |a, b| a.key.cmp(&b.key),
        SortTarget::Version => |a, b| a.version.cmp(&b.version),
        SortTarget::Create => |a, b| a.create_revision.cmp(&b.create_revision),
        SortTarget::Mod => |a, b| a.mod_revision.cmp(&b.mod_revision),
        SortTarget::Value => |a, b| a.value.cmp(&b.value),
    };
    match (request.sort_order(), request.sort_target()) {
        // A scan visits keys in this order.
        (SortOrder::None | SortOrder::Ascend, SortTarget::Key) => {}
        (SortOrder::None | SortOrder::Ascend, _) => kvs.sort_by(by),
        (SortOrder::Descend, _) => kvs.sort_by(|a, b| by(b, a)),
    }
}
