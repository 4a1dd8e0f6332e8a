//! Builds the services, to be mounted into a tonic server.

use std::error::Error;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::Hub;
use kvwatch::source::Source;

use super::barrier::{Barrier, ReadIndex};
use super::context::{Bounds, History};
use super::etcd::{Etcd, Serves};
use super::followed::Followed;
use super::leader::Leader;
use super::node::Node;
use super::stop::Stop;
use super::users::{LoginSettings, SignedTokens, User, Users};
use super::watch::WatchServer;
use crate::clock::clock_start;
use crate::identity::Identity;
use crate::limits::Limits;
use crate::store::Store;
use crate::wire::etcdserverpb::auth_server::AuthServer;
use crate::wire::etcdserverpb::cluster_server::ClusterServer;
use crate::wire::etcdserverpb::kv_server::KvServer;
use crate::wire::etcdserverpb::lease_server::LeaseServer;
use crate::wire::etcdserverpb::maintenance_server::MaintenanceServer;

/// The default of [`EtcdBuilder::progress_interval`].
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// The options of the services: from [`Etcd::builder`].
///
/// ```
/// use std::time::Duration;
/// use kvwatch_etcd::{Etcd, User};
///
/// # fn example(hub: kvwatch::Hub, store: std::sync::Arc<impl kvwatch_etcd::Store>) {
/// let etcd = Etcd::builder(hub, store)
///     .user(User::new("root", "secret").allow_all())
///     .progress_interval(Duration::from_secs(60))
///     .build();
/// # }
/// ```
#[must_use]
pub struct EtcdBuilder<S> {
    hub: Hub,
    /// Provides the hubs after this one.
    pub(crate) source: Option<Source>,
    store: Arc<S>,
    pub(crate) serves: Serves,
    identity: Identity,
    limits: Limits,
    users: Vec<User>,
    logins: LoginSettings,
    progress_interval: Duration,
    barrier: Option<Barrier>,
}

impl<S: Store> EtcdBuilder<S> {
    /// Sets the identity that clients see. Default: [`Identity::default`].
    ///
    /// ```
    /// use kvwatch_etcd::{Etcd, Identity};
    ///
    /// # use std::sync::Arc;
    /// # fn example(hub: kvwatch::Hub, store: Arc<impl kvwatch_etcd::Store>, stored_id: u64) {
    /// let mut identity = Identity::default();
    /// // Chosen at random when the store was created. Clients notice a store that was replaced.
    /// identity.cluster_id = stored_id;
    /// let etcd = Etcd::builder(hub, store).identity(identity).build();
    /// # }
    /// ```
    pub fn identity(mut self, identity: Identity) -> Self {
        self.identity = identity;
        self
    }

    /// Sets the limits for clients. Default: [`Limits::default`].
    ///
    /// ```
    /// use kvwatch_etcd::wire::etcdserverpb::{PutRequest, kv_client::KvClient};
    /// use kvwatch_etcd::{Etcd, Limits, RequestError};
    /// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
    /// # struct NoStore;
    /// # impl Store for NoStore {
    /// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
    /// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> { unreachable!() }
    /// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> { unreachable!() }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
    /// # let store = std::sync::Arc::new(NoStore);
    ///
    /// let mut limits = Limits::default();
    /// limits.message_bytes = 1024;
    /// let etcd = Etcd::builder(hub, store).limits(limits).build();
    ///
    /// let value = vec![0; 2000].into();
    /// let put = PutRequest { key: "a".into(), value, ..PutRequest::default() };
    /// let refused = KvClient::new(etcd.kv()).put(put).await.unwrap_err();
    /// assert_eq!(refused.message(), RequestError::RequestTooLarge.message());
    /// # Ok(())
    /// # }
    /// ```
    pub fn limits(mut self, limits: Limits) -> Self {
        self.limits = limits;
        self
    }

    /// Adds a user, or replaces the one of the same name. Default: no users, and every client may do
    /// everything until one of them enables logins.
    ///
    /// Once there is a user, clients must log in through [`Etcd::auth`]. Clients can neither change these users
    /// nor disable logins. Those with the rights of [`User::allow_all`] can add further users to the store.
    ///
    /// ```
    /// use kvwatch_etcd::{Access, Etcd, KeyRange, User};
    ///
    /// # fn example(hub: kvwatch::Hub, store: std::sync::Arc<impl kvwatch_etcd::Store>) {
    /// let mut builder = Etcd::builder(hub, store);
    /// // Each team has a part of the keys.
    /// for (team, password) in [("billing", "secret"), ("search", "other secret")] {
    ///     let keys = KeyRange::prefix(format!("{team}/"));
    ///     let user = User::new(team, password).allow(Access::Read, keys.clone());
    ///     builder = builder.user(user.allow(Access::Write, keys));
    /// }
    /// let etcd = builder.build();
    /// # }
    /// ```
    pub fn user(mut self, user: User) -> Self {
        self.users.push(user);
        self
    }

    /// Sets how long a token is valid after its last use. Default: 5 minutes.
    ///
    /// ```
    /// use std::time::Duration;
    /// use kvwatch_etcd::Etcd;
    ///
    /// # fn example(hub: kvwatch::Hub, store: std::sync::Arc<impl kvwatch_etcd::Store>) {
    /// let etcd = Etcd::builder(hub, store).token_lifetime(Duration::from_secs(3600)).build();
    /// # }
    /// ```
    pub fn token_lifetime(mut self, lifetime: Duration) -> Self {
        self.logins.token_lifetime = lifetime;
        self
    }

    /// Sets the cost of the bcrypt hashes that are made for new passwords, from 4 to 31. Each step doubles the
    /// time of a login. Default: 10, which takes about 50 ms.
    ///
    /// ```
    /// # fn example(hub: kvwatch::Hub, store: std::sync::Arc<impl kvwatch_etcd::Store>) {
    /// let etcd = kvwatch_etcd::Etcd::builder(hub, store).password_cost(12).build();
    /// # }
    /// ```
    pub fn password_cost(mut self, cost: u32) -> Self {
        self.logins.password_cost = cost.clamp(4, 31);
        self
    }

    /// Issues tokens with a signature, which other servers can check. Default: random tokens, which a new start
    /// of the server ends.
    ///
    /// A signed token is valid until it expires, whatever happens to the user's password. After a change of
    /// users, roles or permissions it no longer allows access to keys, and clients log in again.
    ///
    /// ```
    /// use std::sync::Arc;
    /// use kvwatch_etcd::{Etcd, SignedTokens, Store};
    ///
    /// # fn example(hub: kvwatch::Hub, store: Arc<impl Store>, json_web_tokens: Arc<dyn SignedTokens>) {
    /// let etcd = Etcd::builder(hub, store).signed_tokens(json_web_tokens).build();
    /// # }
    /// ```
    pub fn signed_tokens(mut self, tokens: Arc<dyn SignedTokens>) -> Self {
        self.logins.signed = Some(tokens);
        self
    }

    /// Sets how often a quiet watch that requests progress is notified. At least 1 ms. Default: 10 minutes.
    ///
    /// A client that loses its connection resumes after the last revision that it was told. Choose an
    /// interval that is shorter than the time for which the store keeps its history. Up to a tenth is added
    /// at random, so that streams do not all wake at once.
    ///
    /// ```
    /// use std::time::Duration;
    /// use kvwatch_etcd::Etcd;
    ///
    /// # fn example(hub: kvwatch::Hub, store: std::sync::Arc<impl kvwatch_etcd::Store>) {
    /// // The store keeps the changes of the last 5 minutes.
    /// let etcd = Etcd::builder(hub, store).progress_interval(Duration::from_secs(60)).build();
    /// # }
    /// ```
    pub fn progress_interval(mut self, interval: Duration) -> Self {
        self.progress_interval = interval.max(Duration::from_millis(1));
        self
    }

    /// Makes reads on a node of a cluster linearizable. Default: none, so a node that [lists several members](Etcd::set_cluster)
    /// serves only serializable reads.
    ///
    /// The future of `barrier` returns the [`Revision`](kvwatch::Revision) of the cluster's last commit, as of the call or
    /// later. With Raft, that is the leader's read index. The service then waits until the hub has reached that revision. A
    /// future may return `()` instead, if it has itself waited until this node has applied and published those commits.
    ///
    /// | request | waits for a barrier |
    /// | --- | --- |
    /// | `Range`, `RangeStream` | once, unless it is `serializable` |
    /// | a transaction that only reads | once, unless it has ranges, and all are `serializable` |
    /// | `LeaseTimeToLive`, `LeaseLeases` | once |
    /// | locks and elections | for each of their reads |
    /// | a read of keys that the user may not read | never |
    /// | watches, writes, `MemberList`, `Status` | never |
    ///
    /// The client gets UNAVAILABLE if the future fails, if it and the wait for the hub take longer than `timeout`, or if the node
    /// [loses its leader](Etcd::set_has_leader). The future's error goes to the log. Choose a timeout that leaves clients time to
    /// try another node: `etcdctl` gives up after 5 s.
    ///
    /// [`Etcd::serve`] and [`Etcd::serve_on`] also await one barrier before they accept clients, so that a restarted node
    /// sends no old changes as new events. In your own tonic server, await one yourself.
    ///
    /// While four barriers run, further requests share the next one. It begins when one of the four ends, or after a sixteenth of
    /// `timeout`. The future is dropped when its last request ends, so it must be cancel safe.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// # async fn read_index_of_leader() -> std::io::Result<u64> { Ok(1) }
    /// # fn example(mirror: kvwatch::Mirror) {
    /// let barrier = || async { Ok(read_index_of_leader().await?) };
    /// let etcd = kvwatch_etcd::Etcd::for_mirror(mirror).read_barrier(Duration::from_secs(2), barrier).build();
    /// # }
    /// ```
    #[expect(private_bounds, reason = "the docs name both types")]
    pub fn read_barrier<F, R: ReadIndex>(
        mut self,
        timeout: Duration,
        barrier: impl Fn() -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<R, Box<dyn Error + Send + Sync>>> + Send + 'static,
    {
        let first_hub = self.hub.clone();
        let source = self.source.clone();
        self.barrier = Some(Barrier::new(timeout, move || {
            let hub = (source.as_ref()).map_or_else(|| first_hub.clone(), Source::hub);
            let index = barrier();
            Box::pin(async move {
                let revision = index.await?.revision();
                Ok(hub.wait_for_async(revision).await?)
            })
        }));
        self
    }

    /// Builds the services. Starts no task and no thread.
    #[must_use]
    pub fn build(self) -> Etcd<S> {
        let users = Users::new(Arc::clone(&self.store), self.users, self.logins);
        let node = Node::new(self.identity);
        let mut history = History::new(self.hub, Arc::clone(&node));
        // A source's watches use the histories of `Followed`, which have no such start.
        history.clock_start = clock_start(&history.hub);
        Etcd {
            followed: (self.source).map(|source| Followed::new(source, move || Arc::clone(&node))),
            store: self.store,
            serves: self.serves,
            history,
            bounds: Bounds::new(self.limits, self.progress_interval),
            users: Arc::new(users),
            leader: Leader::default(),
            barrier: self.barrier.map(Arc::new),
            stop: Stop::default(),
        }
    }
}

impl<S> fmt::Debug for EtcdBuilder<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EtcdBuilder")
            .field("identity", &self.identity)
            .field("limits", &self.limits)
            .field("users", &self.users)
            .field("progress_interval", &self.progress_interval)
            .finish_non_exhaustive()
    }
}

impl<S: Store> Etcd<S> {
    /// Services over a hub and the store that publishes to it.
    ///
    /// The hub's builder must have got a [`last_commit`](kvwatch::Builder::last_commit) or a `start_revision`. The hub must also be above
    /// revision 0. Otherwise [`serve`](Self::serve) fails, and the services refuse watches.
    ///
    /// ```
    /// use std::sync::Arc;
    /// use kvwatch::Builder;
    /// use kvwatch_etcd::Etcd;
    /// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
    /// # struct MyStore(kvwatch::Publisher);
    /// # impl Store for MyStore {
    /// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
    /// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> { unreachable!() }
    /// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> { unreachable!() }
    /// # }
    ///
    /// # let stored_revision = None;
    /// // Clients expect an empty store to be at revision 1.
    /// let last_commit = stored_revision.unwrap_or(1);
    /// let (publisher, hub) = Builder::new().last_commit(last_commit).spawn()?;
    /// let store = Arc::new(MyStore(publisher));
    /// let etcd = Etcd::builder(hub, store).build();
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn builder(hub: Hub, store: Arc<S>) -> EtcdBuilder<S> {
        EtcdBuilder {
            hub,
            source: None,
            store,
            serves: Serves::Writes,
            identity: Identity::default(),
            limits: Limits::default(),
            users: Vec::new(),
            logins: LoginSettings::default(),
            progress_interval: PROGRESS_INTERVAL,
            barrier: None,
        }
    }

    /// `etcdserverpb.KV`: Range, RangeStream, Put, DeleteRange, Txn, Compact.
    ///
    /// As every service, it can have an interceptor:
    ///
    /// ```no_run
    /// use tonic::service::interceptor::InterceptedService;
    /// use tonic::transport::Server;
    /// use tonic::{Request, Status};
    ///
    /// # use kvwatch_etcd::{Etcd, Store};
    /// # async fn example(etcd: Etcd<impl Store>) -> Result<(), Box<dyn std::error::Error>> {
    /// let has_key = |request: Request<()>| match request.metadata().get("api-key") {
    ///     Some(key) if key == "secret" => Ok(request),
    ///     _ => Err(Status::unauthenticated("the api-key is missing or wrong")),
    /// };
    /// // Every client can watch. Reading and writing needs the key.
    /// Server::builder()
    ///     .layer(etcd.layer())
    ///     .add_service(InterceptedService::new(etcd.kv(), has_key))
    ///     .add_service(etcd.watch())
    ///     .serve("127.0.0.1:2379".parse()?)
    ///     .await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn kv(&self) -> KvServer<Self> {
        KvServer::new(self.clone()).max_decoding_message_size(self.bounds.limits.decoded_bytes())
    }

    /// `etcdserverpb.Watch`. Each watch on a stream is one watcher of the hub.
    ///
    /// ```
    /// use kvwatch::{Builder, Change};
    /// use kvwatch_etcd::wire::etcdserverpb::watch_client::WatchClient;
    /// use kvwatch_etcd::wire::mvccpb::KeyValue;
    /// use kvwatch_etcd::{Etcd, record};
    /// # use std::{pin::Pin, task::{Context, Poll}};
    /// # use kvwatch_etcd::wire::etcdserverpb::watch_request::RequestUnion;
    /// # use kvwatch_etcd::wire::etcdserverpb::{WatchCreateRequest, WatchRequest};
    /// # struct One(Option<WatchRequest>);
    /// # impl futures_core::Stream for One {
    /// #     type Item = WatchRequest;
    /// #     fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
    /// #         Poll::Ready(self.0.take())
    /// #     }
    /// # }
    /// # fn watch_key(key: &'static str) -> One {
    /// #     let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
    /// #     One(Some(WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }))
    /// # }
    /// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
    /// # struct NoStore;
    /// # impl Store for NoStore {
    /// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
    /// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> { unreachable!() }
    /// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> { unreachable!() }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (mut publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
    /// # let store = std::sync::Arc::new(NoStore);
    ///
    /// let etcd = Etcd::builder(hub, store).build();
    /// let mut client = WatchClient::new(etcd.watch());
    /// let mut responses = client.watch(watch_key("app/port")).await?.into_inner();
    /// assert!(responses.message().await?.unwrap().created);
    ///
    /// // The store publishes a change, and the client receives it.
    /// let kv = KeyValue { key: "app/port".into(), value: "80".into(), ..KeyValue::default() };
    /// publisher.publish(Change::put("app/port", record::encode(&kv)))?;
    /// let response = responses.message().await?.unwrap();
    /// assert_eq!(response.events[0].kv, Some(kv));
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn watch(&self) -> WatchServer<S> {
        WatchServer::new(self.clone())
    }

    /// `etcdserverpb.Lease`: LeaseGrant, LeaseRevoke, LeaseKeepAlive, LeaseTimeToLive, LeaseLeases.
    ///
    /// The times are those of [`Store::leases`]. A store without leases does not need this service.
    ///
    /// ```
    /// use kvwatch_etcd::wire::etcdserverpb::{LeaseTimeToLiveRequest, lease_client::LeaseClient};
    /// use kvwatch_etcd::{Etcd, Leases};
    /// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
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
    /// let request = LeaseTimeToLiveRequest { id: 7, keys: false };
    /// let answer = LeaseClient::new(etcd.lease()).lease_time_to_live(request).await?;
    /// assert_eq!(answer.get_ref().granted_ttl, 60);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn lease(&self) -> LeaseServer<Self> {
        LeaseServer::new(self.clone()).max_decoding_message_size(self.bounds.limits.decoded_bytes())
    }

    /// `etcdserverpb.Maintenance`: Status, and Alarm GET, which lists none.
    ///
    /// Status reports [`Store::size`] and [`Store::errors`]:
    ///
    /// ```
    /// use kvwatch_etcd::wire::etcdserverpb::{StatusRequest, maintenance_client::MaintenanceClient};
    ///
    /// # use kvwatch_etcd::{Etcd, Store};
    /// # async fn example(etcd: Etcd<impl Store>) -> Result<(), tonic::Status> {
    /// let mut client = MaintenanceClient::new(etcd.maintenance());
    /// let status = client.status(StatusRequest {}).await?.into_inner();
    /// println!("{} of {} bytes are in use", status.db_size_in_use, status.db_size);
    /// for error in status.errors {
    ///     println!("{error}");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn maintenance(&self) -> MaintenanceServer<Self> {
        MaintenanceServer::new(self.clone())
            .max_decoding_message_size(self.bounds.limits.decoded_bytes())
    }

    /// `etcdserverpb.Cluster`: MemberList, which lists this server, or the members from [`set_cluster`](Self::set_cluster).
    ///
    /// Some clients then connect to the member's [`client_urls`](Identity::client_urls):
    ///
    /// ```
    /// use kvwatch_etcd::wire::etcdserverpb::{MemberListRequest, cluster_client::ClusterClient};
    /// use kvwatch_etcd::{Etcd, Identity};
    /// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
    /// # struct NoStore;
    /// # impl Store for NoStore {
    /// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
    /// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> { unreachable!() }
    /// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> { unreachable!() }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
    /// # let store = std::sync::Arc::new(NoStore);
    ///
    /// let mut identity = Identity::default();
    /// identity.client_urls = vec!["http://store.example:2379".to_owned()];
    /// let etcd = Etcd::builder(hub, store).identity(identity).build();
    ///
    /// let mut client = ClusterClient::new(etcd.cluster());
    /// let answer = client.member_list(MemberListRequest::default()).await?.into_inner();
    /// assert_eq!(answer.members[0].client_ur_ls, ["http://store.example:2379"]);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn cluster(&self) -> ClusterServer<Self> {
        ClusterServer::new(self.clone())
            .max_decoding_message_size(self.bounds.limits.decoded_bytes())
    }

    /// `etcdserverpb.Auth`: logins, and the users, roles and permissions of the store. A store without
    /// [system records](Store::system_records) has only the users of [`EtcdBuilder::user`].
    ///
    /// ```
    /// use kvwatch_etcd::wire::etcdserverpb::auth_client::AuthClient;
    /// use kvwatch_etcd::wire::etcdserverpb::{AuthenticateRequest, StatusRequest};
    /// use kvwatch_etcd::wire::etcdserverpb::maintenance_client::MaintenanceClient;
    /// use kvwatch_etcd::{Etcd, RequestError, User};
    /// # use kvwatch_etcd::{Answer, Operation, Query, Store, StoreError};
    /// # struct NoStore;
    /// # impl Store for NoStore {
    /// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
    /// #     async fn read(&self, _: Query) -> Result<Answer, StoreError> { unreachable!() }
    /// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> { unreachable!() }
    /// # }
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
    /// # let store = std::sync::Arc::new(NoStore);
    ///
    /// let etcd = Etcd::builder(hub, store).user(User::new("anna", "secret")).build();
    /// let mut client = MaintenanceClient::new(etcd.maintenance());
    /// let refused = client.status(StatusRequest {}).await.unwrap_err();
    /// assert_eq!(refused.message(), RequestError::UserEmpty.message());
    ///
    /// let login = AuthenticateRequest { name: "anna".to_owned(), password: "secret".to_owned() };
    /// let answer = AuthClient::new(etcd.auth()).authenticate(login).await?;
    ///
    /// // Clients send the token with every call.
    /// let mut request = tonic::Request::new(StatusRequest {});
    /// request.metadata_mut().insert("token", answer.get_ref().token.parse()?);
    /// client.status(request).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn auth(&self) -> AuthServer<Self> {
        AuthServer::new(self.clone()).max_decoding_message_size(self.bounds.limits.decoded_bytes())
    }
}
