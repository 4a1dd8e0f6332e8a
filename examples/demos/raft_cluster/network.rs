//! A network within the process. Its links can be cut or slowed down.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::Revision;
use openraft::error::{
    Fatal, RPCError, RaftError, RemoteError, ReplicationClosed, StreamingError, Unreachable,
};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{OptionalSend, Raft, RaftNetwork, RaftNetworkFactory, Snapshot, Vote};
use parking_lot::Mutex;

use super::state_machine::TypeConfig;
use crate::AnyError;

/// How long a node waits before it calls an unreachable node again.
const RETRY: Duration = Duration::from_millis(10);

/// The network of a cluster. Clones share it.
#[derive(Clone, Default)]
#[expect(missing_debug_implementations, reason = "Raft has none")]
pub struct Network {
    links: Arc<Mutex<Links>>,
}

#[derive(Default)]
struct Links {
    nodes: BTreeMap<u64, Raft<TypeConfig>>,
    cut_off: BTreeSet<u64>,
    client_urls: BTreeMap<u64, String>,
    delay: Duration,
}

impl Network {
    /// Connects a node, which replaces an earlier one with this number.
    pub fn connect(&self, id: u64, node: Raft<TypeConfig>) {
        self.links.lock().nodes.insert(id, node);
    }

    /// Removes a node that is going to stop.
    pub fn disconnect(&self, id: u64) {
        self.links.lock().nodes.remove(&id);
    }

    /// Cuts every link of this node. Answers that are on their way are lost.
    pub fn cut_off(&self, id: u64) {
        self.links.lock().cut_off.insert(id);
    }

    /// Mends every link of this node.
    pub fn mend(&self, id: u64) {
        self.links.lock().cut_off.remove(&id);
    }

    /// Delays each call between two nodes, as a real network does.
    pub fn set_delay(&self, delay: Duration) {
        self.links.lock().delay = delay;
    }

    /// Whether the links of this node are cut.
    #[must_use]
    pub fn is_cut_off(&self, id: u64) -> bool {
        self.links.lock().cut_off.contains(&id)
    }

    /// Announces where a node serves its clients. Across processes, keep this in openraft's `Node`.
    pub fn set_client_url(&self, id: u64, url: String) {
        self.links.lock().client_urls.insert(id, url);
    }

    /// Where a node serves its clients.
    #[must_use]
    pub fn client_url(&self, id: u64) -> Option<String> {
        self.links.lock().client_urls.get(&id).cloned()
    }

    /// Asks the leader for an index that covers every committed entry.
    ///
    /// # Errors
    /// If the link is cut, or no majority confirms that this node still leads.
    pub async fn read_index(&self, from: u64, leader: u64) -> Result<Revision, AnyError> {
        let link = Port::new(self, from).new_client(leader, &()).await;
        let index = read_index(&link.call().await?).await;
        link.target()?;
        index
    }
}

/// The leader's side of [`Network::read_index`].
async fn read_index(leader: &Raft<TypeConfig>) -> Result<Revision, AnyError> {
    let (confirmed, _applied) = leader.get_read_log_id().await?;
    // A leader that has restarted may have forgotten which of its entries are committed.
    let last = leader.metrics().borrow().last_log_index;
    Ok(last.max(confirmed.map(|entry| entry.index)).unwrap_or(0))
}

/// The network as one node uses it.
#[expect(missing_debug_implementations, reason = "Raft has none")]
pub struct Port {
    network: Network,
    id: u64,
}

impl Port {
    /// The port of the node with this number.
    #[must_use]
    pub fn new(network: &Network, id: u64) -> Self {
        let network = network.clone();
        Self { network, id }
    }
}

impl RaftNetworkFactory<TypeConfig> for Port {
    type Network = Link;

    async fn new_client(&mut self, to: u64, (): &()) -> Link {
        Link {
            network: self.network.clone(),
            from: self.id,
            to,
        }
    }
}

/// The link from one node to another.
#[expect(missing_debug_implementations, reason = "Raft has none")]
pub struct Link {
    network: Network,
    from: u64,
    to: u64,
}

impl Link {
    /// The node at the other end.
    fn target(&self) -> Result<Raft<TypeConfig>, Unreachable> {
        let links = self.network.links.lock();
        let is_cut = [self.from, self.to]
            .iter()
            .any(|id| links.cut_off.contains(id));
        let node = links.nodes.get(&self.to).filter(|_| !is_cut);
        node.cloned()
            .ok_or_else(|| Unreachable::new(&io::Error::from(io::ErrorKind::NotConnected)))
    }

    /// Carries a request to the node at the other end.
    async fn call(&self) -> Result<Raft<TypeConfig>, Unreachable> {
        let delay = self.network.links.lock().delay;
        if self.from != self.to && !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        self.target()
    }

    /// Brings an answer back, unless the link has been cut since the call.
    #[expect(clippy::result_large_err, reason = "the error is openraft's")]
    fn answer<T, E: Error>(&self, answer: Result<T, E>) -> Result<T, RPCError<u64, (), E>> {
        self.target()?;
        answer.map_err(|error| RemoteError::new(self.to, error).into())
    }
}

impl RaftNetwork<TypeConfig> for Link {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RPCError<u64, (), RaftError<u64>>> {
        let answer = self.call().await?.append_entries(request).await;
        self.answer(answer)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<u64>,
        _: RPCOption,
    ) -> Result<VoteResponse<u64>, RPCError<u64, (), RaftError<u64>>> {
        let answer = self.call().await?.vote(request).await;
        self.answer(answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote<u64>,
        snapshot: Snapshot<TypeConfig>,
        _: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<u64>, StreamingError<TypeConfig, Fatal<u64>>> {
        let answer = self
            .call()
            .await?
            .install_full_snapshot(vote, snapshot)
            .await;
        self.target()?;
        answer.map_err(|error| RemoteError::new(self.to, error).into())
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(RETRY))
    }
}
