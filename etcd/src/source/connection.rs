//! A connection to one member, and the requests on it.
//!
//! Each request has a timeout, which [received bytes restart](super::silence). If the source has a user, each also carries the *token* that etcd returned at the login.
//! For example, if etcd refuses a read because the token has expired, the connection logs in again and repeats the read
//! once. Clones share the channel and the token.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvwatch::Revision;
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::metadata::{Ascii, MetadataMap, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::answers::{Abilities, is_refusal, may_be_old_token};
use super::machine::Probe;
use super::open_watch::OpenWatch;
use super::options::EtcdSource;
use super::page_size::PageSizes;
use super::silence::{Silence, TimedChannel};
use crate::keys::KeyRange;
use crate::wire::etcdserverpb::auth_client::AuthClient;
use crate::wire::etcdserverpb::cluster_client::ClusterClient;
use crate::wire::etcdserverpb::kv_client::KvClient;
use crate::wire::etcdserverpb::maintenance_client::MaintenanceClient;
use crate::wire::etcdserverpb::watch_client::WatchClient;
use crate::wire::etcdserverpb::{
    AuthenticateRequest, MemberListRequest, PutRequest, RangeRequest, RangeResponse, RequestOp,
    StatusRequest, TxnRequest, TxnResponse, WatchCreateRequest,
};

/// A connection to one member.
#[derive(Clone)]
pub(super) struct Connection {
    channel: TimedChannel,
    user: Option<(String, String)>,
    token: Arc<Mutex<Option<MetadataValue<Ascii>>>>,
    range: KeyRange,
    call_timeout: Duration,
    /// The size limit for a received message.
    pub(super) message_bytes: usize,
    pub(super) page_sizes: PageSizes,
    pub(super) abilities: Abilities,
    /// Whether the member is `etcd grpc-proxy`, or may be.
    pub(super) is_grpc_proxy: bool,
}

impl Connection {
    /// Logs in on a new connection.
    pub(super) async fn start(
        channel: Channel,
        options: &EtcdSource,
        range: &KeyRange,
    ) -> Result<Self, Status> {
        let connection = Self {
            channel: TimedChannel::new(channel),
            user: options.user.clone(),
            token: Arc::default(),
            range: range.clone(),
            call_timeout: options.call_timeout,
            message_bytes: options.message_bytes,
            page_sizes: PageSizes::default(),
            abilities: Abilities::default(),
            is_grpc_proxy: false,
        };
        connection.log_in().await?;
        Ok(connection)
    }

    /// The range of the source.
    pub(super) fn source_range(&self) -> &KeyRange {
        &self.range
    }

    /// When any response on this connection last had bytes.
    pub(super) fn last_received(&self) -> Instant {
        self.channel.silence.since()
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.add_metadata(request.metadata_mut());
        request
    }

    fn add_metadata(&self, metadata: &mut MetadataMap) {
        // With this header, a member that has lost its leader fails the request or the watch instead of staying
        // silent.
        metadata.insert("hasleader", MetadataValue::from_static("true"));
        if let Some(token) = &*self.token.lock() {
            metadata.insert("token", token.clone());
        }
    }

    /// Sends a request. If the token may have expired, logs in again and retries once.
    async fn call<M: Clone, T, F>(
        &self,
        message: M,
        call: impl Fn(Request<M>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let answer = match self.attempt(message.clone(), &call).await {
            Err(status) if self.user.is_some() && may_be_old_token(&status) => {
                self.log_in().await?;
                self.attempt(message, &call).await
            }
            answer => answer,
        };
        answer.map(Response::into_inner)
    }

    /// Sends a request once. Fails if its response is silent for the call timeout.
    async fn attempt<M, T, F>(
        &self,
        message: M,
        call: impl FnOnce(Request<M>) -> F,
    ) -> Result<T, Status>
    where
        F: Future<Output = Result<T, Status>>,
    {
        let silence = Silence::new();
        let mut request = self.request(message);
        request.extensions_mut().insert(silence.clone());
        tokio::select! {
            biased;
            response = call(request) => response,
            () = silence.lasts(self.call_timeout) => Err(late()),
        }
    }

    /// Limits the whole time of a call whose response is small.
    async fn with_timeout<T>(
        &self,
        call: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        timeout(self.call_timeout, call).await.map_err(|_| late())?
    }

    /// Gets a token for the user, if there is one and etcd has authentication on.
    async fn log_in(&self) -> Result<(), Status> {
        let Some((name, password)) = &self.user else {
            return Ok(());
        };
        let request = AuthenticateRequest {
            name: name.clone(),
            password: password.clone(),
        };
        let mut auth = AuthClient::new(self.channel.clone());
        let token = match self.with_timeout(auth.authenticate(request)).await {
            Ok(answer) => {
                let token = answer.into_inner().token.parse();
                Some(token.map_err(|_| Status::internal("the token is no text"))?)
            }
            // The source has a user, but authentication is off. Requests then need no token.
            Err(status) if status.message().contains("authentication is not enabled") => None,
            Err(status) => return Err(status),
        };
        *self.token.lock() = token;
        Ok(())
    }

    fn kv(&self) -> KvClient<TimedChannel> {
        KvClient::new(self.channel.clone()).max_decoding_message_size(self.message_bytes)
    }

    /// Reads keys.
    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        let send = |request: Request<RangeRequest>| async move { self.kv().range(request).await };
        self.call(request, send).await
    }

    /// Runs these operations in one transaction.
    pub(super) async fn transaction(&self, success: Vec<RequestOp>) -> Result<TxnResponse, Status> {
        let transaction = TxnRequest {
            success,
            ..TxnRequest::default()
        };
        let send = |request: Request<TxnRequest>| async move { self.kv().txn(request).await };
        self.call(transaction, send).await
    }

    /// Sets `abilities` and `is_grpc_proxy`, and reads the cluster's ID, term and revision.
    pub(super) async fn probe(&mut self) -> Result<Probe, Status> {
        let maintenance = MaintenanceClient::new(self.channel.clone());
        let status = self.call(StatusRequest {}, |request| {
            let mut maintenance = maintenance.clone();
            async move { maintenance.status(request).await }
        });
        let mut cluster = ClusterClient::new(self.channel.clone());
        let members = self.with_timeout(cluster.member_list(self.request(MemberListRequest {})));
        let (status, members) = tokio::join!(status, members);
        // Unless its `--advertise-client-url` is empty, the proxy responds by itself, and without a header.
        self.is_grpc_proxy = match members {
            Ok(members) => members.get_ref().header.is_none(),
            // The proxy refuses nobody. After any other failure, the proxy's range is safe with every server.
            Err(status) => !is_refusal(&status),
        };
        self.abilities = match status {
            Ok(status) => Abilities::of(&status.version),
            // Some releases, such as 3.6.0, show their version only to the root role. The source then assumes an
            // old server, which is safe with every version.
            Err(status) if is_refusal(&status) => Abilities::default(),
            Err(status) => return Err(status),
        };
        self.position().await
    }

    /// The cluster's revision.
    pub(super) async fn revision(&self) -> Result<Revision, Status> {
        Ok(self.position().await?.revision)
    }

    /// Reads the cluster's ID, term and revision linearizably.
    async fn position(&self) -> Result<Probe, Status> {
        // Only the header matters. The request names a single key, because etcd visits every key that it counts.
        let count = RangeRequest {
            key: self.range.to_wire().0,
            count_only: true,
            ..RangeRequest::default()
        };
        let header = self.range(count).await?.header;
        let header = header.ok_or_else(|| Status::internal("an answer without a header"))?;
        Ok(Probe::of(&header))
    }

    /// Writes the fence, a key in the range. Once its event arrives, the watch has sent every earlier change.
    pub(super) async fn put_fence(&self, key: &Bytes) -> Result<(), Status> {
        let kv = KvClient::new(self.channel.clone());
        let put = PutRequest {
            key: key.clone(),
            ..PutRequest::default()
        };
        let answer = self.call(put, |request| {
            let mut kv = kv.clone();
            async move { kv.put(request).await }
        });
        answer.await.map(drop)
    }

    /// Opens a watch of a range, from revision `start` inclusive. Its bytes restart `silence`.
    pub(super) async fn open(
        &self,
        (key, range_end): (Bytes, Bytes),
        start: Revision,
        prev_kv: bool,
        fragment: bool,
        silence: Silence,
    ) -> Result<OpenWatch, Status> {
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: start.cast_signed(),
            progress_notify: true,
            fragment,
            prev_kv,
            ..WatchCreateRequest::default()
        };
        let mut client =
            WatchClient::new(self.channel.clone()).max_decoding_message_size(self.message_bytes);
        let opening = OpenWatch::open(create, |mut requests| {
            self.add_metadata(requests.metadata_mut());
            requests.extensions_mut().insert(silence);
            async move { client.watch(requests).await }
        });
        self.with_timeout(opening).await
    }
}

fn late() -> Status {
    Status::deadline_exceeded("the member did not answer in time")
}
