//! The line of those who wait for a lock or an election: one key each, in the order of their creation.
//!
//! ```text
//!   NAME/2a  NAME/7f  NAME/31        NAME/ and the lease
//!      │        │        └─ waits until NAME/7f is deleted
//!      │        └─ waits until NAME/2a is deleted
//!      └─ holds the lock, or leads
//! ```

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use bytes::Bytes;
use kvwatch::{Filter, RecvError, Revision, Selector, WatchError, WatchOptions, Watcher};
use tokio::runtime::Handle;
use tonic::metadata::MetadataMap;
use tonic::{Code, Extensions, Request, Response, Status};

use crate::error::RequestError;
use crate::keys::KeyRange;
use crate::rules::{AnswerPermit, Operation, Purpose};
use crate::services::claims::Claim;
use crate::services::etcd::Etcd;
use crate::services::waiters::Waiter;
use crate::store::Store;
use crate::wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::wire::etcdserverpb::kv_server::Kv;
use crate::wire::etcdserverpb::lease_server::Lease;
use crate::wire::etcdserverpb::range_request::{SortOrder, SortTarget};
use crate::wire::etcdserverpb::request_op::Request as Requested;
use crate::wire::etcdserverpb::response_op::Response as Answered;
use crate::wire::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, PutRequest, RangeRequest, RangeResponse,
    RequestOp, ResponseOp, TxnRequest, TxnResponse,
};
use crate::wire::mvccpb::KeyValue;

/// The TTL in seconds of a lease that the server grants for a client that names none.
const OWN_LEASE_TTL: i64 = 60;

/// The client of a call. What the server does for the call needs the client's own permissions.
pub(crate) struct Client<S> {
    pub(crate) etcd: Etcd<S>,
    metadata: MetadataMap,
    extensions: Extensions,
}

impl<S> Clone for Client<S> {
    fn clone(&self) -> Self {
        Self {
            etcd: self.etcd.clone(),
            metadata: self.metadata.clone(),
            extensions: self.extensions.clone(),
        }
    }
}

impl<S: Store> Client<S> {
    /// Takes a request apart.
    pub(crate) fn of<T>(etcd: &Etcd<S>, request: Request<T>) -> (Self, T) {
        let (metadata, extensions, message) = request.into_parts();
        let etcd = etcd.clone();
        let client = Self {
            etcd,
            metadata,
            extensions,
        };
        (client, message)
    }

    fn request<T>(&self, message: T) -> Request<T> {
        Request::from_parts(self.metadata.clone(), self.extensions.clone(), message)
    }

    pub(crate) async fn txn(&self, txn: TxnRequest) -> Result<TxnResponse, Status> {
        let answer = Kv::txn(&self.etcd, self.request(txn)).await;
        answer.map(Response::into_inner).map_err(refused)
    }

    pub(crate) async fn range(&self, range: RangeRequest) -> Result<RangeResponse, Status> {
        let answer = Kv::range(&self.etcd, self.request(range)).await;
        answer.map(Response::into_inner).map_err(refused)
    }

    /// Returns the lease, or grants one if it is 0.
    pub(crate) async fn lease(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let ttl = OWN_LEASE_TTL;
        let grant = self.request(LeaseGrantRequest { ttl, id: 0 });
        let granted = Lease::lease_grant(&self.etcd, grant).await;
        granted
            .map(|granted| granted.into_inner().id)
            .map_err(refused)
    }

    /// Watches a key, or several, after a revision. `None` if that revision is compacted by now.
    pub(crate) fn watch(
        &self,
        keys: impl Into<Selector>,
        after: i64,
        filter: Filter,
    ) -> Result<Option<Watcher>, Status> {
        let start = after.cast_unsigned() + 1;
        let options = WatchOptions::new().start_revision(start).filter(filter);
        match self.etcd.history.hub.watch_with(keys, options) {
            Ok(watcher) => Ok(Some(watcher)),
            Err(WatchError::Compacted { .. }) => Ok(None),
            Err(WatchError::TooManyWatchers { .. }) => Err(RequestError::ServerFull.into()),
            Err(_) => Err(RequestError::Stopped.into()),
        }
    }
}

/// The status of a call that was made for another one. etcd keeps only its message, unless the client can try
/// again, or log in again.
pub(crate) fn refused(status: Status) -> Status {
    match status.code() {
        Code::InvalidArgument | Code::NotFound | Code::FailedPrecondition => {
            Status::unknown(status.message())
        }
        _ => status,
    }
}

/// The keys of the line with this name.
pub(crate) fn keys(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat())
}

/// Reads the oldest key of a line, which is that of the holder.
pub(crate) fn oldest(name: &[u8]) -> RangeRequest {
    by_creation(name, SortOrder::Ascend)
}

fn by_creation(name: &[u8], order: SortOrder) -> RangeRequest {
    let (key, range_end) = keys(name).to_wire();
    RangeRequest {
        key,
        range_end,
        limit: 1,
        sort_order: order.into(),
        sort_target: SortTarget::Create.into(),
        ..RangeRequest::default()
    }
}

/// A transaction that runs `success` if the key was created at `revision`; 0 if it does not exist.
pub(crate) fn if_created(key: &Bytes, revision: i64, success: Requested) -> TxnRequest {
    let compare = Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone(),
        target_union: Some(TargetUnion::CreateRevision(revision)),
        ..Compare::default()
    };
    TxnRequest {
        compare: vec![compare],
        success: vec![operation(success)],
        ..TxnRequest::default()
    }
}

fn operation(request: Requested) -> RequestOp {
    let request = Some(request);
    RequestOp { request }
}

/// Deletes this key.
pub(crate) fn delete(key: &Bytes) -> Requested {
    Requested::RequestDeleteRange(DeleteRangeRequest {
        key: key.clone(),
        ..DeleteRangeRequest::default()
    })
}

/// Why a wait ended without an error.
pub(crate) enum Waited {
    /// The place is the first one at `revision`. Its key may be gone at any later revision.
    First { revision: Revision },
    /// The key of the place is gone, because its lease has expired or somebody has deleted it.
    Lost,
}

/// A request's place in a line. Unless a client [keeps](Self::keep) its key, the last request for that key deletes it.
pub(crate) struct Place<S: Store> {
    client: Client<S>,
    name: Bytes,
    pub(crate) key: Bytes,
    pub(crate) lease: i64,
    /// The revision that created the key.
    pub(crate) created: i64,
    /// What the key holds, if it existed before.
    pub(crate) found: Option<KeyValue>,
    /// The revision at which the request entered the line, if nobody was ahead of it.
    first_at: Option<Revision>,
    ticket: Ticket<S>,
}

/// Deletes the key when it is dropped, if it is the last claim and no client has got the key.
struct Ticket<S: Store> {
    etcd: Etcd<S>,
    key: Bytes,
    claim: Option<Claim>,
    waiter: Waiter,
}

impl<S: Store> Place<S> {
    /// Puts the lease's key into the line. A key that is there already keeps its place.
    ///
    /// Cancel safety: if the future is dropped, the key is deleted.
    pub(crate) async fn enter(
        client: Client<S>,
        name: Bytes,
        lease: i64,
        value: Bytes,
    ) -> Result<Self, Status> {
        // The store may write the key although nobody waits for the answer any more. A task of its own
        // learns of it, and drops the place.
        let entering = tokio::spawn(Self::put(client, name, lease, value));
        entering.await.map_err(|error| {
            tracing::error!(%error, "a call for a lock or an election ended early");
            Status::from(RequestError::Stopped)
        })?
    }

    async fn put(client: Client<S>, name: Bytes, lease: i64, value: Bytes) -> Result<Self, Status> {
        let waiter = client.etcd.bounds.waiters.add()?;
        let lease = client.lease(lease).await?;
        let key = Bytes::from([&name[..], b"/", hexadecimal(lease).as_bytes()].concat());
        let ticket = Ticket {
            etcd: client.etcd.clone(),
            key: key.clone(),
            claim: Some(client.etcd.bounds.claims.claim(&key).await),
            waiter,
        };
        let put = PutRequest {
            key: key.clone(),
            value,
            lease,
            ..PutRequest::default()
        };
        let get = RangeRequest {
            key: key.clone(),
            ..RangeRequest::default()
        };
        let first = || operation(Requested::RequestRange(oldest(&name)));
        let mut txn = if_created(&key, 0, Requested::RequestPut(put));
        txn.success.push(first());
        txn.failure = vec![operation(Requested::RequestRange(get)), first()];
        let answer = client.txn(txn).await?;
        let revision = answer.header.map_or(0, |header| header.revision);
        let mut responses = answer.responses.into_iter().map(kv_of);
        let found = responses.next().flatten();
        let first = responses.next().flatten();
        let created = found.as_ref().map_or(revision, |kv| kv.create_revision);
        let is_first = first.is_some_and(|first| first.create_revision == created);
        // The first key of the line may be held since an earlier request.
        if let Some(claim) = &ticket.claim
            && (found.is_none() || !is_first)
        {
            claim.wait(created);
        }
        Ok(Self {
            client,
            name,
            key,
            lease,
            created,
            found,
            first_at: is_first.then_some(revision.cast_unsigned()),
            ticket,
        })
    }

    /// Waits until every older key of the line is deleted.
    pub(crate) async fn wait(&self) -> Result<Waited, Status> {
        if let Some(revision) = self.first_at {
            return Ok(Waited::First { revision });
        }
        let mut cancelled = pin!(self.ticket.waiter.clone().cancelled());
        let mut waiting = pin!(self.wait_for_older());
        poll_fn(|cx| match cancelled.as_mut().poll(cx) {
            Poll::Ready(()) => Poll::Ready(Err(RequestError::Stopped.into())),
            Poll::Pending => waiting.as_mut().poll(cx),
        })
        .await
    }

    async fn wait_for_older(&self) -> Result<Waited, Status> {
        loop {
            let mut older = by_creation(&self.name, SortOrder::Descend);
            older.max_create_revision = self.created - 1;
            older.keys_only = true;
            let older = self.client.range(older).await?;
            let Some(seen_at) = self.seen_at().await? else {
                return Ok(Waited::Lost);
            };
            let revision = older.header.map_or(0, |header| header.revision);
            let Some(next) = older.kvs.into_iter().next() else {
                return Ok(Waited::First { revision: seen_at });
            };
            let deletes = |key: &Bytes| self.client.watch(&key[..], revision, Filter::Deletes);
            let (Some(mut next), Some(mut own)) = (deletes(&next.key)?, deletes(&self.key)?) else {
                continue;
            };
            let (mut next, mut own) = (pin!(next.recv_async()), pin!(own.recv_async()));
            let event = poll_fn(|cx| match next.as_mut().poll(cx) {
                Poll::Pending => own.as_mut().poll(cx),
                ready => ready,
            });
            if let Err(RecvError::Closed(_)) = event.await {
                return Err(RequestError::Stopped.into());
            }
        }
    }

    /// Reads the key of this place, and returns the revision of the read if the key still exists.
    async fn seen_at(&self) -> Result<Option<Revision>, Status> {
        let own = self.client.range(RangeRequest {
            key: self.key.clone(),
            keys_only: true,
            ..RangeRequest::default()
        });
        let own = own.await?;
        let revision = own.header.map_or(0, |header| header.revision);
        let exists = own.kvs.iter().any(|kv| kv.create_revision == self.created);
        Ok(exists.then_some(revision.cast_unsigned()))
    }

    /// Leaves the key to the client.
    pub(crate) fn keep(&self) {
        if let Some(claim) = &self.ticket.claim {
            claim.grant(self.created);
        }
    }
}

impl<S: Store> Drop for Ticket<S> {
    fn drop(&mut self) {
        // Without a runtime the server is at its end, and the lease ends the key.
        if let Some((created, alone)) = self.claim.take().and_then(Claim::release)
            && let Ok(runtime) = Handle::try_current()
        {
            let leaving = leave(self.etcd.clone(), self.key.clone(), created);
            let waiter = self.waiter.clone();
            runtime.spawn(async move {
                leaving.await;
                drop((alone, waiter));
            });
        }
    }
}

/// Deletes the key of a client that has left. Its token may have expired since.
async fn leave<S: Store>(etcd: Etcd<S>, key: Bytes, created: i64) {
    let limits = &etcd.bounds.limits;
    let answer = AnswerPermit::of_txn(&etcd.bounds.quota.answers, limits, Purpose::Write);
    let delete = if_created(&key, created, delete(&key));
    if let Ok(delete) = Operation::txn(delete, limits, answer)
        && let Err(error) = etcd.write(delete).await
    {
        tracing::warn!(%error, "a cancelled call leaves its key until the lease ends");
    }
}

/// The first key of a range within a transaction.
fn kv_of(response: ResponseOp) -> Option<KeyValue> {
    match response.response? {
        Answered::ResponseRange(range) => range.kvs.into_iter().next(),
        _ => None,
    }
}

/// As Go formats a signed number.
fn hexadecimal(lease: i64) -> String {
    let sign = if lease < 0 { "-" } else { "" };
    format!("{sign}{:x}", lease.unsigned_abs())
}
