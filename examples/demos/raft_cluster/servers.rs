//! The harness that gives each node of the demo a port and a server.

use std::collections::BTreeMap;
use std::net::TcpListener;

use kvwatch::Selector;
use tokio::task::JoinHandle;

use super::cluster::Cluster;
use super::grpc::serve;
use crate::AnyError;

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
