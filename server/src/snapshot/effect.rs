//! The effect of logged requests on a snapshot.
//!
//! etcd 3.4 records a request as applied only if it changed a key, a user or a role. After a graceful shutdown, its
//! log can end with leases, failed transactions and deletes of missing keys, although its file is complete.

use std::collections::{BTreeMap, HashMap, HashSet};

use bytes::Bytes;
use kvwatch_etcd::wire::etcdserverpb::Compare;
use kvwatch_etcd::wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvwatch_etcd::wire::etcdserverpb::request_op::Request;
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_etcd::{End, KeyRange};

use super::contents::Contents;
use crate::error::AnyError;

/// The most bytes of distinct requests whose effect is checked. More count as a change.
const CHECKED_BYTES: usize = 1024 * 1024;

/// A request in the log that may change the store.
pub(super) enum Write {
    Keys(Request),
    Grant(i64),
    Revoke(i64),
    /// A change of a user or a role.
    Auth,
}

/// The requests that a log has after a snapshot.
#[derive(Default)]
pub(super) struct Writes {
    /// The distinct requests for keys, by their encoding.
    requests: HashMap<Vec<u8>, Request>,
    bytes: usize,
    granted: HashSet<i64>,
    revoked: HashSet<i64>,
    /// The leases that were granted, and not revoked afterwards.
    alive: HashSet<i64>,
    changes_auth: bool,
}

impl Writes {
    /// Adds the next request of the log.
    pub(super) fn add(&mut self, write: Write) {
        match write {
            Write::Keys(_) if self.bytes > CHECKED_BYTES => {}
            Write::Keys(request) => {
                let mut encoded = Vec::new();
                request.encode(&mut encoded);
                self.requests.entry(encoded).or_insert_with_key(|encoded| {
                    self.bytes += encoded.len();
                    request
                });
            }
            Write::Grant(lease) => {
                self.granted.insert(lease);
                self.alive.insert(lease);
            }
            Write::Revoke(lease) => {
                self.revoked.insert(lease);
                self.alive.remove(&lease);
            }
            Write::Auth => self.changes_auth = true,
        }
    }

    /// Whether `contents` may lack the effect of any request.
    pub(super) fn may_change(self, contents: &Contents<'_>) -> Result<bool, AnyError> {
        if self.changes_auth || self.bytes > CHECKED_BYTES {
            return Ok(true);
        }
        let mut leases = HashSet::new();
        contents.leases(&mut |lease| {
            leases.insert(lease.id);
            Ok(())
        })?;
        if !self.alive.is_subset(&leases) || !self.revoked.is_disjoint(&leases) {
            return Ok(true);
        }
        // A put can use a lease between its grant and its revocation.
        leases.extend(self.granted);
        let requests: Vec<_> = self.requests.into_values().collect();
        Ok(!requests.is_empty() && change_keys(&requests, leases, contents)?)
    }
}

/// Whether any of these requests may change the newest state of `contents`. Their order does not matter: the first
/// one that changes anything sees that state.
fn change_keys(
    requests: &[Request],
    leases: HashSet<i64>,
    contents: &Contents<'_>,
) -> Result<bool, AnyError> {
    let mut read = HashSet::new();
    requests.iter().for_each(|it| add_ranges(it, &mut read));
    let wide: Vec<_> = read.iter().filter(|it| *it.end() != End::Key).collect();
    let mut state = State {
        keys: BTreeMap::new(),
        leases,
    };
    contents.changes(&mut |change| {
        let key = change.kv.key.clone();
        if change.is_delete {
            state.keys.remove(&key);
        } else if read.contains(&KeyRange::one(key.clone())) {
            state.keys.insert(key, change.kv);
        } else if wide.iter().any(|range| range.contains(&key)) {
            // A range may have most of the store, so its values stay on disk.
            let key = Bytes::copy_from_slice(&key);
            let kv = KeyValue {
                key: key.clone(),
                value: Bytes::new(),
                ..change.kv
            };
            state.keys.insert(key, kv);
        }
        Ok(())
    })?;
    Ok(requests.iter().any(|request| state.may_change(request)))
}

/// Adds the ranges on which the effect of a request depends.
fn add_ranges(request: &Request, ranges: &mut HashSet<KeyRange>) {
    match request {
        Request::RequestDeleteRange(delete) => {
            ranges.insert(range(&delete.key, &delete.range_end));
        }
        Request::RequestTxn(txn) => {
            ranges.extend(txn.compare.iter().map(|it| range(&it.key, &it.range_end)));
            let operations = txn.success.iter().chain(&txn.failure);
            let requests = operations.filter_map(|operation| operation.request.as_ref());
            requests.for_each(|request| add_ranges(request, ranges));
        }
        _ => {}
    }
}

fn range(key: &Bytes, end: &Bytes) -> KeyRange {
    KeyRange::from_wire(key.clone(), end.clone())
}

/// The keys that the requests read, and the leases that they can use.
struct State {
    keys: BTreeMap<Bytes, KeyValue>,
    leases: HashSet<i64>,
}

impl State {
    fn may_change(&self, request: &Request) -> bool {
        match request {
            Request::RequestRange(_) => false,
            Request::RequestPut(put) => put.lease == 0 || self.leases.contains(&put.lease),
            Request::RequestDeleteRange(delete) => {
                let keys = range(&delete.key, &delete.range_end);
                !keys.is_empty() && self.keys.range::<[u8], _>(keys.bounds()).next().is_some()
            }
            Request::RequestTxn(txn) => {
                let results: Vec<_> = txn.compare.iter().map(|it| self.holds(it)).collect();
                let may_succeed = !results.contains(&Some(false));
                let may_fail = results.iter().any(|result| *result != Some(true));
                let success = txn.success.iter().filter(|_| may_succeed);
                let operations = success.chain(txn.failure.iter().filter(|_| may_fail));
                let mut requests = operations.filter_map(|operation| operation.request.as_ref());
                requests.any(|request| self.may_change(request))
            }
        }
    }

    /// `None` for a condition on several keys, or a malformed one.
    fn holds(&self, compare: &Compare) -> Option<bool> {
        let (found, missing) = (self.keys.get(&compare.key), KeyValue::default());
        let kv = found.unwrap_or(&missing);
        let target = CompareTarget::try_from(compare.target).ok()?;
        let ordering = match (target, compare.target_union.as_ref()?) {
            _ if !compare.range_end.is_empty() => return None,
            (CompareTarget::Value, _) if found.is_none() => return Some(false),
            (CompareTarget::Value, TargetUnion::Value(it)) => kv.value.cmp(it),
            (CompareTarget::Version, TargetUnion::Version(it)) => kv.version.cmp(it),
            (CompareTarget::Create, TargetUnion::CreateRevision(it)) => kv.create_revision.cmp(it),
            (CompareTarget::Mod, TargetUnion::ModRevision(it)) => kv.mod_revision.cmp(it),
            (CompareTarget::Lease, TargetUnion::Lease(it)) => kv.lease.cmp(it),
            _ => return None,
        };
        Some(match CompareResult::try_from(compare.result).ok()? {
            CompareResult::Equal => ordering.is_eq(),
            CompareResult::NotEqual => ordering.is_ne(),
            CompareResult::Greater => ordering.is_gt(),
            CompareResult::Less => ordering.is_lt(),
        })
    }
}
