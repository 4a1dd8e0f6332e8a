//! etcd's API on each node, for clients in any language.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::TcpListener;
use std::time::Duration;

use kvwatch::{Hub, Mirror, Selector};
use kvwatch_etcd::wire::etcdserverpb::Member;
use kvwatch_etcd::{Etcd, HubStore, Identity};
use openraft::{Raft, RaftMetrics};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::cluster::Cluster;
use super::network::Network;
use super::state_machine::TypeConfig;
use crate::AnyError;

/// How long clients may take to read their last events when a node stops.
const GRACE: Duration = Duration::from_secs(10);
/// How long a read waits for its node to catch up. `etcdctl` then has 3 s left to try another node.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that crashes sends no last progress. The other nodes' history must cover this time.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Serves one node until its state machine ends. The mirror has all of its keys.
async fn serve(
    raft: Raft<TypeConfig>,
    network: Network,
    mirror: Mirror,
    listener: tokio::net::TcpListener,
) -> Result<(), AnyError> {
    let hub = mirror.hub();
    // Clients cannot resume a watch at revision 0. If the hub ends first, `serve_on` returns at once, and reports a failure.
    _ = hub.wait_for_async(1).await;
    let mut identity = Identity::default();
    identity.member_id = raft.metrics().borrow().id;
    let barrier = {
        let raft = raft.clone();
        let network = network.clone();
        move || catch_up(raft.clone(), network.clone(), hub.clone())
    };
    let etcd = Etcd::for_mirror(mirror)
        .identity(identity)
        .progress_interval(PROGRESS_INTERVAL)
        .read_barrier(READ_TIMEOUT, barrier)
        .build();
    let serving = etcd
        .clone()
        .serve_on(listener, async |stream| Ok(stream), pending(), GRACE);
    let reporting = async {
        tokio::join!(
            report_members(&etcd, &raft, &network),
            report_contact(&etcd, &raft)
        );
    };
    tokio::select! {
        // The first reports must precede the first request.
        biased;
        () = reporting => {}
        served = serving => { served?; }
    }
    Ok(())
}

/// Waits until this node has published every entry that the cluster has committed by now.
async fn catch_up(raft: Raft<TypeConfig>, network: Network, hub: Hub) -> Result<(), AnyError> {
    let id = raft.metrics().borrow().id;
    // Ask again during an election. The barrier's timeout ends this loop.
    loop {
        if let Some(leader) = raft.current_leader().await
            && let Ok(index) = network.read_index(id, leader).await
        {
            hub.wait_for_async(index).await?;
            return Ok(());
        }
        sleep(Duration::from_millis(raft.config().heartbeat_interval)).await;
    }
}

/// States the members, the leader and the term, until Raft stops.
async fn report_members(etcd: &Etcd<HubStore>, raft: &Raft<TypeConfig>, network: &Network) {
    let mut changes = raft.metrics();
    loop {
        let metrics = changes.borrow_and_update().clone();
        let membership = metrics.membership_config.membership();
        let members = membership.nodes().map(|(&id, ())| Member {
            id,
            name: format!("node-{id}"),
            client_ur_ls: Vec::from_iter(network.client_url(id)),
            is_learner: membership.learner_ids().any(|learner| learner == id),
            ..Member::default()
        });
        let term = metrics.last_applied.map_or(0, |entry| entry.leader_id.term);
        etcd.set_cluster(members, metrics.current_leader, term);
        if changes.changed().await.is_err() {
            return;
        }
    }
}

/// Sends clients away while this node has not heard from its cluster. It never returns.
async fn report_contact(etcd: &Etcd<HubStore>, raft: &Raft<TypeConfig>) {
    let election_timeout = Duration::from_millis(raft.config().election_timeout_max);
    let mut metrics = raft.metrics();
    etcd.set_has_leader(is_in_contact(&metrics.borrow(), election_timeout));
    loop {
        // Only new metrics count. Raft renews them at each tick, unless it has stopped or hangs on its disk.
        let contact = async {
            while metrics.changed().await.is_ok() {
                if is_in_contact(&metrics.borrow(), election_timeout) {
                    return;
                }
            }
            pending::<()>().await;
        };
        // An election is no outage. Like etcd, wait for its result before clients have to move.
        etcd.set_has_leader(timeout(3 * election_timeout, contact).await.is_ok());
    }
}

fn is_in_contact(metrics: &RaftMetrics<u64, ()>, election_timeout: Duration) -> bool {
    // A learner starts no election, so it never forgets its leader. etcd's learners serve no watches either.
    if metrics.state.is_learner() {
        return false;
    }
    // A leader that is cut off still takes itself for one.
    if metrics.current_leader == Some(metrics.id) {
        let silence = metrics.millis_since_quorum_ack.map(Duration::from_millis);
        return silence.is_some_and(|silence| silence < election_timeout);
    }
    metrics.current_leader.is_some()
}

/// The servers of a cluster.
#[derive(Debug)]
pub struct Servers {
    /// They stay open, so that a node keeps its port across a restart.
    listeners: BTreeMap<u64, TcpListener>,
    tasks: BTreeMap<u64, JoinHandle<Result<(), AnyError>>>,
}

impl Servers {
    /// Serves each node on a free port.
    ///
    /// # Errors
    /// If it cannot listen.
    pub fn start(cluster: &Cluster) -> Result<Self, AnyError> {
        let mut servers = Self {
            listeners: BTreeMap::new(),
            tasks: BTreeMap::new(),
        };
        for (id, _) in cluster.nodes() {
            servers.listen(cluster, id)?;
        }
        for (id, _) in cluster.nodes() {
            servers.spawn(cluster, id)?;
        }
        Ok(servers)
    }

    /// Starts a further node and its server. It joins when the leader adds it.
    ///
    /// # Errors
    /// If either cannot be started.
    pub async fn add(&mut self, cluster: &mut Cluster, id: u64) -> Result<(), AnyError> {
        cluster.start_empty_node(id).await?;
        self.listen(cluster, id)?;
        self.spawn(cluster, id)
    }

    fn listen(&mut self, cluster: &Cluster, id: u64) -> Result<(), AnyError> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let url = format!("http://{}", listener.local_addr()?);
        cluster.network.set_client_url(id, url);
        self.listeners.insert(id, listener);
        Ok(())
    }

    fn spawn(&mut self, cluster: &Cluster, id: u64) -> Result<(), AnyError> {
        let node = cluster.node(id);
        let listener = self.listeners[&id].try_clone()?.try_into()?;
        let mirror = node.mirror(Selector::all())?;
        let serving = serve(node.raft.clone(), cluster.network.clone(), mirror, listener);
        self.tasks.insert(id, tokio::spawn(serving));
        Ok(())
    }

    /// The addresses, as `etcdctl --endpoints` takes them.
    #[must_use]
    pub fn endpoints(&self) -> String {
        let addresses = self.listeners.values().flat_map(TcpListener::local_addr);
        Vec::from_iter(addresses.map(|address| address.to_string())).join(",")
    }

    /// Stops all nodes, and waits until their clients have read their last events, or the grace period is over.
    ///
    /// # Errors
    /// If a node or a server has failed.
    pub async fn stop(self, cluster: Cluster) -> Result<(), AnyError> {
        drop(self.listeners);
        cluster.stop().await?;
        for task in self.tasks.into_values() {
            task.await??;
        }
        Ok(())
    }

    /// Restarts a node and its server.
    ///
    /// # Errors
    /// If either has failed.
    pub async fn restart(&mut self, cluster: &mut Cluster, id: u64) -> Result<(), AnyError> {
        cluster.restart(id).await?;
        if let Some(task) = self.tasks.remove(&id) {
            task.await??;
        }
        self.spawn(cluster, id)
    }
}
