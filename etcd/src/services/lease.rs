//! `etcdserverpb.Lease`.

mod times;

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use futures_core::Stream;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::codegen::BoxFuture;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status, Streaming};

use super::authorize::write_permission;
use super::etcd::{Etcd, unexpected_reply, with_permit};
use super::leader::REQUIRES_LEADER;
use super::space::LEASE_BYTES;
use super::users::{Access, StreamLogin, Token};
use crate::error::RequestError;
use crate::keys::KeyRange;
use crate::rules::{Operation, Purpose, Query, Reply};
use crate::store::Store;
use crate::wire::etcdserverpb::lease_server::Lease;
use crate::wire::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};

impl<S: Store> Etcd<S> {
    /// Waits for the barrier on behalf of a known user. A node that lags would report a new lease as expired.
    async fn admit_lease_read(&self, metadata: &MetadataMap) -> Result<(), Status> {
        self.caller(metadata)?;
        self.wait_until_current().await
    }
}

#[tonic::async_trait]
impl<S: Store> Lease for Etcd<S> {
    type LeaseKeepAliveStream = KeepAlive<S>;

    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        self.caller(request.metadata())?;
        let LeaseGrantRequest { ttl, id } = request.into_inner();
        let grant = Operation::grant(id, ttl)?;
        self.check_alarms(LEASE_BYTES).await?;
        match self.write(grant).await? {
            Reply::Granted { lease, ttl } => Ok(Response::new(LeaseGrantResponse {
                header: self.header(),
                id: lease,
                ttl,
                error: String::new(),
            })),
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let caller = self.caller(request.metadata())?;
        let LeaseRevokeRequest { id } = request.into_inner();
        self.check_alarms(0).await?;
        let operation = Operation::revoke(id).with_permission(write_permission(&caller));
        match self.write(operation).await? {
            Reply::Revoked { revision } => {
                let mut header = crate::header::at_revision(revision.cast_unsigned());
                self.fill_header(&mut header);
                Ok(Response::new(LeaseRevokeResponse { header }))
            }
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<KeepAlive<S>>, Status> {
        let requires_leader = request.metadata().contains_key(REQUIRES_LEADER);
        if requires_leader {
            self.leader.require()?;
        }
        let login = self.users.log_in_stream(Token::of(request.metadata()))?;
        let mut closed = JoinSet::new();
        let end = self.current().hub.ended();
        let stop = self.stop.fired();
        let leader = self.leader.clone();
        closed.spawn(async move {
            tokio::select! {
                _ = end => RequestError::Stopped,
                () = stop => RequestError::Stopped,
                () = leader.until(false), if requires_leader => RequestError::NoLeader,
            }
        });
        Ok(Response::new(KeepAlive {
            closed,
            etcd: self.clone(),
            login,
            requests: request.into_inner(),
            checking: Mutex::new(None),
            renewing: Mutex::new(None),
        }))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        self.admit_lease_read(request.metadata()).await?;
        let caller = self.caller(request.metadata())?;
        let LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        let header = self.header();
        let Some(time) = self.store.leases().get(id) else {
            return Ok(Response::new(LeaseTimeToLiveResponse {
                header,
                id,
                ttl: -1,
                ..LeaseTimeToLiveResponse::default()
            }));
        };
        let mut attached = Vec::new();
        let answer = keys.then(|| self.answer_permit(Purpose::Read));
        if let Some(answer) = &answer {
            let query = move |_: &Self, answer| Ok(Query::lease_keys(id, answer));
            match self.read_waiting(answer, query).await? {
                Reply::LeaseKeys(keys) => attached = keys,
                other => return Err(unexpected_reply(&other)),
            }
        }
        for key in &attached {
            caller.check(Access::Read, &KeyRange::one(key.clone()))?;
        }
        let response = LeaseTimeToLiveResponse {
            header,
            id,
            ttl: time.remaining.as_secs().cast_signed(),
            granted_ttl: time.granted,
            keys: attached,
        };
        Ok(with_permit(response, answer))
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.admit_lease_read(request.metadata()).await?;
        let answer = self.answer_permit(Purpose::Read);
        let (header, ids) = loop {
            let caller = self.caller(request.metadata())?;
            let header = self.header();
            let ids = self.store.leases().ids();
            if let Some(permitted) = self.authorize_leases(&caller, Access::Read, ids.clone()) {
                permitted.await?;
            }
            if answer.add_bytes(size_of_val(&ids[..])).is_ok() {
                break (header, ids);
            }
            drop(ids);
            answer.wait().await?;
        };
        answer.end(true);
        let response = LeaseLeasesResponse {
            header,
            leases: ids.into_iter().map(|id| LeaseStatus { id }).collect(),
        };
        Ok(with_permit(response, Some(answer)))
    }
}

/// The responses of one stream of keep-alives. Each request is answered before the next is read,
/// and the stream ends when the client closes its side, or asks for a lease that has a key which its
/// user may not write. Each request checks and extends the stream's token, and fails once the token has expired or
/// its user's password has changed. When the hub closes, the stream ends with UNAVAILABLE.
///
/// A client that does not read its responses pauses only its own stream.
///
/// ```
/// use kvwatch_etcd::wire::etcdserverpb::{LeaseKeepAliveRequest, lease_client::LeaseClient};
/// use kvwatch_etcd::{Etcd, Leases};
/// # use std::{pin::Pin, task::{Context, Poll}};
/// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
/// # struct Requests(std::vec::IntoIter<i64>);
/// # impl futures_core::Stream for Requests {
/// #     type Item = LeaseKeepAliveRequest;
/// #     fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
/// #         Poll::Ready(self.0.next().map(|id| LeaseKeepAliveRequest { id }))
/// #     }
/// # }
/// # fn keep_alive(leases: Vec<i64>) -> Requests { Requests(leases.into_iter()) }
/// # #[derive(Default)]
/// # struct MyStore(Leases);
/// # impl Store for MyStore {
/// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
/// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> { unreachable!() }
/// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> { unreachable!() }
/// #     fn leases(&self) -> &Leases { &self.0 }
/// # }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (_publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
/// # let store = std::sync::Arc::new(MyStore::default());
///
/// store.leases().grant(7, 60);
/// let etcd = Etcd::builder(hub, store).build();
/// let mut client = LeaseClient::new(etcd.lease());
/// let mut responses = client.lease_keep_alive(keep_alive(vec![7, 8])).await?.into_inner();
/// assert_eq!(responses.message().await?.unwrap().ttl, 60);
/// // There is no lease 8.
/// assert_eq!(responses.message().await?.unwrap().ttl, 0);
/// assert_eq!(responses.message().await?, None);
/// # Ok(())
/// # }
/// ```
pub struct KeepAlive<S> {
    etcd: Etcd<S>,
    /// One task, which ends with the hub, the server or the leader. Polling the hub for each request would wake its dispatcher.
    closed: JoinSet<RequestError>,
    login: StreamLogin,
    requests: Streaming<LeaseKeepAliveRequest>,
    /// The lease of the last request, while the store looks whether the caller may write its keys. The
    /// lock is never taken: it makes the stream `Sync`.
    checking: Mutex<Option<(i64, BoxFuture<(), Status>)>>,
    /// The answer to the last request, while the store forgets the saved time of its lease.
    renewing: Mutex<Option<(LeaseKeepAliveResponse, BoxFuture<(), Status>)>>,
}

impl<S: Store> KeepAlive<S> {
    /// Keeps a lease alive. The answer is ready, unless the store has saved how much of its time was left.
    fn renew(&mut self, id: i64) -> Option<LeaseKeepAliveResponse> {
        // Read first: the lease may be revoked right after its renewal, and must be alive at this revision.
        let header = self.etcd.header();
        let renewed = self.etcd.store.leases().renew(id);
        let (ttl, saved) = renewed.unwrap_or((0, None));
        let response = LeaseKeepAliveResponse { header, id, ttl };
        let Some(saved) = saved else {
            return Some(response);
        };
        let forgetting = self.etcd.clone().forget_lease_time(id, saved);
        *self.renewing.get_mut() = Some((response, Box::pin(forgetting)));
        None
    }
}

impl<S: Store> Stream for KeepAlive<S> {
    type Item = Result<LeaseKeepAliveResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if let Poll::Ready(closed) = self.closed.poll_join_next(cx) {
            return Poll::Ready(
                closed.map(|cause| Err(cause.unwrap_or(RequestError::Stopped).into())),
            );
        }
        loop {
            if let Some((_, forgotten)) = self.renewing.get_mut() {
                if let Err(error) = ready!(forgotten.as_mut().poll(cx)) {
                    // The lease lives on. Only a restart before the next checkpoint may end it early.
                    tracing::warn!(%error, "the store still has the old time of a lease");
                }
                let renewed = self.renewing.get_mut().take();
                return Poll::Ready(renewed.map(|(response, _)| Ok(response)));
            }
            if let Some((id, permitted)) = self.checking.get_mut() {
                let id = *id;
                let permitted = ready!(permitted.as_mut().poll(cx));
                *self.checking.get_mut() = None;
                permitted?;
                if let Some(response) = self.renew(id) {
                    return Poll::Ready(Some(Ok(response)));
                }
                continue;
            }
            let Some(request) = ready!(Pin::new(&mut self.requests).poll_next(cx)) else {
                return Poll::Ready(None);
            };
            let LeaseKeepAliveRequest { id } = request?;
            let caller = self.etcd.users.stream_caller(&self.login)?;
            let checking = self.etcd.authorize_leases(&caller, Access::Write, vec![id]);
            if let Some(permitted) = checking {
                *self.checking.get_mut() = Some((id, Box::pin(permitted)));
            } else if let Some(response) = self.renew(id) {
                return Poll::Ready(Some(Ok(response)));
            }
        }
    }
}

impl<S> fmt::Debug for KeepAlive<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeepAlive").finish_non_exhaustive()
    }
}
