//! A request that only reads, with etcd's rules in it.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::answer::{Answer, Reply};
use super::answer_quota::AnswerPermit;
use super::check;
use super::key_permission::KeyPermission;
use super::range;
use super::read_only::ReadOnly;
use super::txn;
use super::write::OperationTxn;
use crate::error::{Fault, RequestError, StoreError};
use crate::limits::Limits;
use crate::transaction::{ReadTransaction, continue_if};
use crate::wire::etcdserverpb::{RangeRequest, TxnRequest};

/// A request that only reads.
///
/// ```
/// use kvwatch_etcd::{Answer, Query, ReadTransaction, StoreError};
/// use tokio::task;
///
/// /// Runs a query on a view. One that may be large runs on a thread that may block.
/// async fn read(
///     view: impl ReadTransaction + Send + 'static,
///     query: Query,
/// ) -> Result<Answer, StoreError> {
///     if query.is_small() {
///         return query.run(&view);
///     }
///     let answer = task::spawn_blocking(move || query.run(&view)).await;
///     answer.map_err(StoreError::failed)?
/// }
/// ```
#[derive(Debug)]
#[must_use = "a query does nothing until it is run"]
pub struct Query {
    kind: QueryKind,
    /// Counts the answer.
    answer: Arc<AnswerPermit>,
}

#[derive(Debug)]
enum QueryKind {
    Range(RangeRequest),
    /// With the bytes at which it ends.
    Page(RangeRequest, usize),
    /// With the time until which it may read.
    Txn(TxnRequest, Option<Instant>),
    LeaseKeys(i64),
    /// Whether a caller may use the keys of these leases. A store may catch a panic of the query, and the
    /// permission changes nothing.
    LeasePermission(Vec<i64>, AssertUnwindSafe<KeyPermission>),
}

impl Query {
    pub(crate) fn range(
        request: RangeRequest,
        answer: Arc<AnswerPermit>,
    ) -> Result<Self, RequestError> {
        check::range(&request)?;
        let kind = QueryKind::Range(request);
        Ok(Self { kind, answer })
    }

    /// The first keys of a range. `None` if the request sorts or filters them.
    pub(crate) fn page(
        request: RangeRequest,
        bytes: usize,
        answer: Arc<AnswerPermit>,
    ) -> Result<Option<Self>, RequestError> {
        check::range(&request)?;
        Ok(range::is_in_key_order(&request).then(|| Self {
            kind: QueryKind::Page(request, bytes),
            answer,
        }))
    }

    /// Whether the client accepts the answer of a node that has no leader.
    pub(crate) fn may_be_stale(&self) -> bool {
        matches!(&self.kind, QueryKind::Range(range) | QueryKind::Page(range, _) if range.serializable)
    }

    /// Whether the client accepts the state of a node that lags.
    pub(crate) fn is_serializable(&self) -> bool {
        match &self.kind {
            QueryKind::Txn(request, _) => txn::is_serializable(request),
            _ => self.may_be_stale(),
        }
    }

    /// Whether it reads this key, and no other.
    pub(crate) fn is_get_of(&self, key: &str) -> bool {
        matches!(&self.kind, QueryKind::Range(range) if range.key == key && range.range_end.is_empty())
    }

    /// A transaction that [only reads](txn::only_reads).
    pub(crate) fn txn(
        request: TxnRequest,
        limits: &Limits,
        answer: Arc<AnswerPermit>,
    ) -> Result<Self, RequestError> {
        check::txn(&request, limits.txn_operations)?;
        let kind = QueryKind::Txn(request, limits.txn_deadline());
        Ok(Self { kind, answer })
    }

    pub(crate) fn lease_keys(lease: i64, answer: Arc<AnswerPermit>) -> Self {
        let kind = QueryKind::LeaseKeys(lease);
        Self { kind, answer }
    }

    /// Refused unless the permission covers every key of these leases. Returns no keys.
    pub(crate) fn lease_permission(
        leases: Vec<i64>,
        permission: KeyPermission,
        answer: Arc<AnswerPermit>,
    ) -> Self {
        let kind = QueryKind::LeasePermission(leases, AssertUnwindSafe(permission));
        Self { kind, answer }
    }

    /// Whether the query reads at most one key. Any other query may read the whole store, and
    /// should not block a thread that serves other calls.
    #[must_use]
    pub fn is_small(&self) -> bool {
        matches!(&self.kind, QueryKind::Range(request) | QueryKind::Page(request, _) if request.range_end.is_empty())
    }

    /// Runs the query. For [`Store::read`](crate::Store::read), once per query.
    ///
    /// # Errors
    /// If the view fails. A request that etcd's rules refuse is not an error but an answer.
    pub fn run(self, view: &dyn ReadTransaction) -> Result<Answer, StoreError> {
        let answer = Some(&*self.answer);
        let result = match self.kind {
            QueryKind::Range(request) => {
                range::range(view, view.revision(), &request, answer).map(Reply::Range)
            }
            QueryKind::Page(request, bytes) => {
                range::page(view, &request, bytes, &self.answer).map(Reply::Range)
            }
            QueryKind::Txn(request, deadline) => {
                let mut view = ReadOnly(view);
                let mut operation = OperationTxn::new(&mut view, None);
                txn::run(&mut operation, &request, deadline, answer).map(Reply::Txn)
            }
            QueryKind::LeaseKeys(lease) => {
                lease_keys(view, lease, &self.answer).map(Reply::LeaseKeys)
            }
            QueryKind::LeasePermission(leases, permission) => permission
                .check_leases(view, &leases)
                .map(|()| Reply::LeaseKeys(Vec::new())),
        };
        self.answer.end(result.is_ok());
        Answer::from_result(result)
    }
}

fn lease_keys(
    view: &dyn ReadTransaction,
    lease: i64,
    answer: &AnswerPermit,
) -> Result<Vec<Bytes>, Fault> {
    let mut keys = Vec::new();
    let mut counted = Ok(());
    view.lease_keys(lease, &mut |key| {
        counted = answer.add_bytes(size_of::<Bytes>() + key.len());
        keys.push(key);
        continue_if(counted.is_ok())
    })?;
    counted?;
    Ok(keys)
}
