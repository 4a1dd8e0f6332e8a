//! etcd's API on each node, for clients in any language.

use std::collections::BTreeMap;
use std::future::pending;
use std::net::TcpListener;
use std::time::Duration;

use kvwatch::Hub;
use kvwatch_etcd::{Etcd, Identity};
use openraft::{Raft, RaftMetrics};
use tokio::task::JoinHandle;

use super::cluster::Cluster;
use super::state_machine::TypeConfig;
use crate::AnyError;

/// How long clients may take to read their last events when a node stops.
const GRACE: Duration = Duration::from_secs(10);
/// A leader whose majority has been silent for this many milliseconds may have been replaced.
const QUORUM_TIMEOUT: u64 = 1000;

/// Serves one node until its state machine ends.
async fn serve(
    raft: Raft<TypeConfig>,
    hub: Hub,
    listener: tokio::net::TcpListener,
) -> Result<(), AnyError> {
    // Clients cannot resume a watch at revision 0. If the hub ends first, `serve_on` returns at once, and reports a failure.
    _ = hub.wait_for_async(1).await;
    let mut metrics = raft.metrics();
    let mut identity = Identity::default();
    identity.member_id = metrics.borrow().id;
    let etcd = Etcd::for_hub(hub).identity(identity).build();
    let serving = etcd
        .clone()
        .serve_on(listener, async |stream| Ok(stream), pending(), GRACE);
    let reporting = async {
        metrics.mark_changed();
        while metrics.changed().await.is_ok() {
            etcd.set_has_leader(has_leader(&metrics.borrow()));
        }
        pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = reporting => {}
        served = serving => { served?; }
    }
    Ok(())
}

/// A follower that is cut off forgets its leader. A leader that is cut off still takes itself for one.
fn has_leader(metrics: &RaftMetrics<u64, ()>) -> bool {
    match metrics.current_leader {
        Some(leader) if leader == metrics.id => metrics
            .millis_since_quorum_ack
            .is_some_and(|silence| silence < QUORUM_TIMEOUT),
        leader => leader.is_some(),
    }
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
            let listener = TcpListener::bind("127.0.0.1:0")?;
            listener.set_nonblocking(true)?;
            servers.listeners.insert(id, listener);
            servers.spawn(cluster, id)?;
        }
        Ok(servers)
    }

    fn spawn(&mut self, cluster: &Cluster, id: u64) -> Result<(), AnyError> {
        let node = cluster.node(id);
        let listener = self.listeners[&id].try_clone()?.try_into()?;
        let serving = serve(node.raft.clone(), node.hub.clone(), listener);
        self.tasks.insert(id, tokio::spawn(serving));
        Ok(())
    }

    /// The addresses, as `etcdctl --endpoints` takes them.
    #[must_use]
    pub fn endpoints(&self) -> String {
        let addresses = self.listeners.values().flat_map(TcpListener::local_addr);
        Vec::from_iter(addresses.map(|address| address.to_string())).join(",")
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
