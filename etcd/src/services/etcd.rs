//! The state and helpers that all services share.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use kvwatch::{Revision, Watcher};
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tonic::metadata::MetadataMap;
use tonic::{Response, Status};

use super::barrier::Barrier;
use super::context::{Bounds, History};
use super::followed::Followed;
use super::leader::{Leader, REQUIRES_LEADER};
use super::stop::Stop;
use super::users::{Caller, Token, Users};
use crate::error::{RequestError, StoreError};
use crate::refusal::Refusal;
use crate::rules::{Answer, AnswerPermit, Operation, Purpose, Query, Reply};
use crate::store::Store;
use crate::wire::etcdserverpb::{Member, ResponseHeader};

/// The services of etcd's API over one hub and one store.
///
/// Cloning is cheap, and clones share everything, including the counts of open watches and the tokens of
/// logged-in users. Watches that read from the store, and large answers, use tokio's threads for blocking
/// work.
///
/// - A slow client delays nobody else. Its stream pauses, and continues from the history and the store's log
///   when the client reads again. If its next revision is compacted by then, the watch is cancelled with the
///   compacted revision. [`Limits::waiting_bytes`](crate::Limits::waiting_bytes) bounds the memory for it.
/// - When a connection closes, its streams and watches are freed. To notice clients that vanish without
///   closing it, set `http2_keepalive_interval` on tonic's server.
/// - When the engine or the store is closed, watch streams deliver everything that was published, and end
///   with UNAVAILABLE. Calls get the same status, which clients treat as a restart of the server.
///
/// The [crate's documentation](crate) mounts the services into a server. A client in the same process can
/// also call them directly, for example in a test:
///
/// ```
/// use kvwatch_etcd::Etcd;
/// use kvwatch_etcd::wire::etcdserverpb::{RangeRequest, kv_client::KvClient};
/// # use kvwatch::Revision;
/// # use kvwatch_etcd::wire::mvccpb::KeyValue;
/// # use kvwatch_etcd::{Answer, KeyRange, Operation, Query, ReadTransaction, Store, StoreError};
/// # use kvwatch_etcd::Visitor;
/// # struct OneKey;
/// # impl ReadTransaction for OneKey {
/// #     fn revision(&self) -> Revision { 1 }
/// #     fn scan(&self, _: &KeyRange, _: Revision, visit: Visitor<'_>) -> Result<(), StoreError> {
/// #         let kv = KeyValue { key: "app/port".into(), value: "80".into(), ..KeyValue::default() };
/// #         let _ = visit(kv);
/// #         Ok(())
/// #     }
/// # }
/// # impl Store for OneKey {
/// #     fn event(&self, event: kvwatch::EventRef<'_>) -> kvwatch_etcd::wire::mvccpb::Event { kvwatch_etcd::record::event(event) }
/// #     async fn read(&self, query: Query) -> Result<Answer, StoreError> { query.run(self) }
/// #     async fn write(&self, _: Operation) -> Result<Answer, StoreError> { unreachable!() }
/// # }
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (_publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
/// # let store = std::sync::Arc::new(OneKey);
///
/// let etcd = Etcd::builder(hub, store).build();
/// let mut client = KvClient::new(etcd.kv());
/// let read = RangeRequest { key: "app/port".into(), ..RangeRequest::default() };
/// let answer = client.range(read).await?.into_inner();
/// assert_eq!(answer.kvs[0].value, "80");
/// # Ok(())
/// # }
/// ```
pub struct Etcd<S> {
    pub(crate) store: Arc<S>,
    pub(crate) serves: Serves,
    /// The first history. With a source, [`current`](Self::current) may be a later one.
    pub(crate) history: History,
    pub(crate) followed: Option<Arc<Followed>>,
    pub(crate) bounds: Bounds,
    pub(crate) users: Arc<Users>,
    pub(crate) leader: Leader,
    pub(crate) barrier: Option<Arc<Barrier>>,
    pub(crate) stop: Stop,
}

/// The most that a server's store supports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Serves {
    Watches,
    Reads,
    Writes,
}

impl<S> Clone for Etcd<S> {
    fn clone(&self) -> Self {
        Self {
            store: Arc::clone(&self.store),
            serves: self.serves,
            history: self.history.clone(),
            followed: self.followed.clone(),
            bounds: self.bounds.clone(),
            users: Arc::clone(&self.users),
            leader: self.leader.clone(),
            barrier: self.barrier.clone(),
            stop: self.stop.clone(),
        }
    }
}

impl<S: Store> Etcd<S> {
    /// Reports whether this node of a cluster is in contact with a leader. Default: `true`. Clones share the setting.
    ///
    /// A node without a leader may miss changes, so it sends its clients to other nodes:
    ///
    /// | without a leader | result |
    /// | --- | --- |
    /// | a watch stream that requires a leader, as `etcdctl`'s does | ends with UNAVAILABLE. The Go client resumes on its next endpoint |
    /// | a new stream of that kind | the same. A client that keeps coming back for 5 s gets [`RequestError::NoLeader`], which ends the Go client's watch |
    /// | other watch streams, and observers of elections | stay open |
    /// | reads that are not `serializable`, transactions that only read, and other requests that require a leader | fail with [`RequestError::NoLeader`] |
    /// | `Maintenance.Status` | reports no leader, and that error |
    /// | `grpc.health.v1` | reports NOT_SERVING |
    ///
    /// `false` acts at once, so **do not report an election.** It would move the watches of all healthy nodes, and a watch of a
    /// quiet key may be too old to resume. Wait for three election timeouts, as etcd does.
    ///
    /// Report `false` on a learner too, because it starts no election, and may never notice that it is cut off.
    ///
    /// ```
    /// use std::time::Duration;
    /// use kvwatch_etcd::{Etcd, Store};
    /// use tokio::{sync::Notify, time::timeout};
    ///
    /// /// A voter notifies `contact` each time it hears from its leader, and a leader each time it hears from a majority.
    /// async fn report(etcd: Etcd<impl Store>, contact: &Notify, election_timeout: Duration) {
    ///     etcd.set_has_leader(false);
    ///     loop {
    ///         let heard = timeout(3 * election_timeout, contact.notified()).await;
    ///         etcd.set_has_leader(heard.is_ok());
    ///     }
    /// }
    /// ```
    pub fn set_has_leader(&self, has_leader: bool) {
        self.leader.set(has_leader);
    }

    /// States the members of this node's cluster, the ID of its leader, and the Raft term. Call it before you serve, and after each
    /// change. Default: the node leads a cluster of one. Clones share the setting.
    ///
    /// `MemberList`, `Status` and all headers report these values. Requests that would change them stay refused.
    ///
    /// - With several members, linearizable reads need a [`read_barrier`](crate::EtcdBuilder::read_barrier). Without one, they
    ///   fail with FAILED_PRECONDITION.
    /// - Include this node, under its [`member_id`](crate::Identity::member_id). Only in that entry does the client's address of the
    ///   node replace `0.0.0.0`, so give the other members URLs that clients can reach.
    /// - Give each member a name, and an ID above 0. Clients skip a member without a name, and take leader 0 for none.
    /// - Peer URLs default to the client URLs. Without any member, `MemberList` fails with UNAVAILABLE.
    /// - A `leader` of `None` ends no stream and refuses no read. [`set_has_leader(false)`](Self::set_has_leader) does, and also
    ///   overrides a stated leader.
    /// - Pass the term of the last applied entry, as etcd does. A node that is cut off keeps raising its own term, and would
    ///   look newer than the healthy ones.
    ///
    /// ```
    /// use kvwatch_etcd::wire::etcdserverpb::Member;
    ///
    /// # let (_publisher, hub) = kvwatch::Builder::new().start_revision(1).spawn()?;
    /// # let etcd = kvwatch_etcd::Etcd::for_hub(hub).build();
    /// let members = [1, 2, 3].map(|id| Member {
    ///     id,
    ///     name: format!("node-{id}"),
    ///     client_ur_ls: vec![format!("http://node-{id}.example:2379")],
    ///     ..Member::default()
    /// });
    /// etcd.set_cluster(members, Some(2), 7);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn set_cluster(
        &self,
        members: impl IntoIterator<Item = Member>,
        leader: Option<u64>,
        term: u64,
    ) {
        let members = members.into_iter().collect();
        self.history.node.set_membership(members, leader, term);
    }

    /// Calls `observe` for each new watch, for the page of `kvwatch-server`. Only the first call has an effect.
    #[doc(hidden)]
    pub fn on_watch(&self, observe: impl Fn(&Watcher, Option<SocketAddr>) + Send + Sync + 'static) {
        let _later = self.bounds.observer.0.set(Box::new(observe));
    }

    pub(crate) fn current(&self) -> History {
        let followed = self.followed.as_ref();
        followed.map_or_else(|| self.history.clone(), |followed| followed.history())
    }

    /// Checks that clients can rely on the hub's revisions to resume their watches.
    pub(crate) fn check_revisions(&self) -> Result<(), Refusal> {
        // A source's first hub decides, because a restart begins with that hub.
        let hub = &self.history.hub;
        if !hub.has_start_revision() {
            return Err(Refusal::StartsOver);
        }
        // Watches wait for revision 1. Here it would have to come from a client, which may be waiting for its watch.
        if self.serves == Serves::Writes && hub.revision() == 0 {
            return Err(Refusal::AtRevisionZero);
        }
        Ok(())
    }

    /// A complete header with the hub's current revision.
    ///
    /// Clients watch from a header's revision, so it must not be ahead of the response's contents. Call this
    /// before reading them, or use [`header_at`](Self::header_at).
    pub(crate) fn header(&self) -> Option<ResponseHeader> {
        self.current().header()
    }

    /// A complete header for contents that were read at `revision`.
    pub(crate) fn header_at(&self, revision: Revision) -> Option<ResponseHeader> {
        self.history.node.header(revision)
    }

    /// Completes a header that has only a revision.
    pub(crate) fn fill_header(&self, header: &mut Option<ResponseHeader>) {
        self.history.fill_header(header);
    }

    /// Admits a request, and returns its user.
    pub(crate) fn caller(&self, metadata: &MetadataMap) -> Result<Caller, Status> {
        if metadata.contains_key(REQUIRES_LEADER) {
            self.leader.require()?;
        }
        Ok(self.users.caller(&Token::of(metadata))?)
    }

    /// Counts the answer to a call that is not a transaction.
    pub(crate) fn answer_permit(&self, purpose: Purpose) -> Arc<AnswerPermit> {
        AnswerPermit::of_call(&self.bounds.quota.answers, &self.bounds.limits, purpose)
    }

    pub(crate) async fn read(&self, query: Query) -> Result<Reply, Status> {
        reply(self.store.read(query).await)
    }

    /// Whether this node serves reads, and other members may have writes that it lacks.
    fn may_lag(&self) -> bool {
        self.serves != Serves::Watches && self.history.node.membership().members.len() > 1
    }

    /// Waits for the node's barrier. Fails if the node needs one, and has none.
    pub(crate) async fn wait_until_current(&self) -> Result<(), Status> {
        match &self.barrier {
            // Boxed, so that the future of a read stays small on a server without a barrier.
            Some(barrier) => Box::pin(barrier.wait(&self.leader)).await,
            None if self.may_lag() => Err(Refusal::NoBarrier.into()),
            None => Ok(()),
        }
    }

    /// Like [`read_waiting`](Self::read_waiting), for a request's first read of keys, which may need the barrier.
    pub(crate) async fn read_current(
        &self,
        answer: &Arc<AnswerPermit>,
        query: impl Fn(&Self, Arc<AnswerPermit>) -> Result<Query, Status> + Send + Sync + 'static,
    ) -> Result<Reply, Status> {
        let is_in_cluster = self.barrier.is_some() || self.may_lag();
        // Building the query checks the permissions, so a refused request costs the cluster nothing.
        if is_in_cluster && !query(self, Arc::clone(answer))?.is_serializable() {
            self.wait_until_current().await?;
        }
        self.read_waiting(answer, query).await
    }

    /// Reads, and waits while other answers leave too little for this one.
    ///
    /// `query` runs before each attempt, so that it can check a permission that has changed during the wait.
    pub(crate) async fn read_waiting(
        &self,
        answer: &Arc<AnswerPermit>,
        query: impl Fn(&Self, Arc<AnswerPermit>) -> Result<Query, Status> + Send + Sync + 'static,
    ) -> Result<Reply, Status> {
        if let Some(reply) = self.try_read(query(self, Arc::clone(answer))?).await? {
            return Ok(reply);
        }
        // A caller in the same process may use another executor, but the wait needs tokio's timers.
        if Handle::try_current().is_err() {
            answer.release();
            return Err(RequestError::TooManyRequests.into());
        }
        let etcd = self.clone();
        let answer = Arc::clone(answer);
        // Others wait behind this read, so it must move even if its stream's client has stalled, and nobody polls it.
        let mut task = JoinSet::new();
        task.spawn(async move {
            let attempts = async {
                loop {
                    answer.wait().await?;
                    if let Some(reply) = etcd.try_read(query(&etcd, Arc::clone(&answer))?).await? {
                        return Ok(reply);
                    }
                }
            };
            attempts.await.inspect_err(|_| answer.release())
        });
        let joined = task.join_next().await.and_then(Result::ok);
        joined.unwrap_or_else(|| Err(Status::internal("kvwatch: the read has failed")))
    }

    /// Returns `None` if the answer does not fit.
    async fn try_read(&self, query: Query) -> Result<Option<Reply>, Status> {
        if !query.may_be_stale() {
            self.leader.require()?;
        }
        match self.store.read(query).await?.0 {
            Err(RequestError::TooManyRequests) => Ok(None),
            reply => Ok(Some(reply?)),
        }
    }

    pub(crate) async fn write(&self, operation: Operation) -> Result<Reply, Status> {
        reply(self.store.write(operation).await)
    }
}

fn reply(answered: Result<Answer, StoreError>) -> Result<Reply, Status> {
    Ok(answered?.0?)
}

impl<S> fmt::Debug for Etcd<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Etcd")
            .field("history", &self.history)
            .field("bounds", &self.bounds)
            .field("users", &self.users)
            .finish_non_exhaustive()
    }
}

/// An answer whose bytes are counted until the client has received it: the [layer](super::layer::BoundsLayer)
/// takes the permit over.
pub(crate) fn with_permit<T>(answer: T, permit: Option<Arc<AnswerPermit>>) -> Response<T> {
    let mut response = Response::new(answer);
    if let Some(permit) = permit {
        response.extensions_mut().insert(permit);
    }
    response
}

/// The status for a store that returned the answer of another call.
pub(crate) fn unexpected_reply(reply: &Reply) -> Status {
    tracing::error!(?reply, "the store gave an answer to another call");
    Status::internal("kvwatch: the store gave an answer to another call")
}
