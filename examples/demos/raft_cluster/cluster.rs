//! A cluster of nodes in one process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::{Builder, Change, Hub, Mirror, Revision, Selector};
use openraft::error::{ClientWriteError, RaftError};
use openraft::{Config, LogId, Raft, ServerState, SnapshotPolicy};
use tokio::time::{sleep, timeout};

use super::log::Log;
use super::network::{Network, Port};
use super::state_machine::{SnapshotFile, StateMachine, Store, TypeConfig};
use crate::AnyError;

/// How long to wait before looking again.
const PAUSE: Duration = Duration::from_millis(5);
/// How long a leader may take for a write. One that has lost its majority never answers.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Makes the options of a node's watch engine.
type WatchOptions = Box<dyn Fn() -> Builder + Send + Sync>;

/// One node.
#[expect(missing_debug_implementations, reason = "Raft has none")]
pub struct Node {
    /// The running node.
    pub raft: Raft<TypeConfig>,
    /// Its state.
    pub store: Store,
    /// Where its watchers are registered.
    pub hub: Hub,
    /// Its log, which outlives it.
    pub log: Log,
    file: SnapshotFile,
}

impl Node {
    /// Starts a mirror that runs until this node stops.
    ///
    /// # Errors
    /// If the node has stopped.
    pub fn mirror(&self, keys: Selector) -> Result<Mirror, AnyError> {
        let store = self.store.clone();
        let read = move |request| store.read(request);
        let (mirror, mut driver) = Mirror::watch(&self.hub, keys, read)?;
        tokio::spawn(async move { driver.run_async().await });
        Ok(mirror)
    }

    /// The last entry that this node has applied.
    #[must_use]
    pub fn last_applied(&self) -> Option<LogId<u64>> {
        self.raft.metrics().borrow().last_applied
    }
}

/// The nodes, with the numbers from 1 on.
#[expect(missing_debug_implementations, reason = "Raft has none")]
pub struct Cluster {
    config: Arc<Config>,
    watch: WatchOptions,
    /// The links between the nodes.
    pub network: Network,
    nodes: BTreeMap<u64, Node>,
}

impl Cluster {
    /// The configuration of a cluster that takes snapshots and purges its log when it is told to.
    #[must_use]
    pub fn config() -> Config {
        Config {
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: 0,
            // A follower gets a snapshot only if the leader's log lacks what the follower needs.
            replication_lag_threshold: u64::MAX,
            ..Config::default()
        }
    }

    /// Starts this many nodes with empty logs, each with a watch engine of these options.
    ///
    /// # Errors
    /// If a node cannot be started.
    pub async fn start(
        nodes: u64,
        config: Config,
        watch: impl Fn() -> Builder + Send + Sync + 'static,
    ) -> Result<Self, AnyError> {
        let mut cluster = Self {
            config: Arc::new(config.validate()?),
            watch: Box::new(watch),
            network: Network::default(),
            nodes: BTreeMap::new(),
        };
        for id in 1..=nodes {
            cluster.start_empty_node(id).await?;
        }
        let members: BTreeMap<u64, ()> = (1..=nodes).map(|id| (id, ())).collect();
        cluster.node(1).raft.initialize(members).await?;
        Ok(cluster)
    }

    /// Starts a node with an empty log. It joins when the leader adds it.
    ///
    /// # Errors
    /// If the node cannot be started.
    pub async fn start_empty_node(&mut self, id: u64) -> Result<(), AnyError> {
        let file = SnapshotFile::default();
        self.start_node(id, Log::new(file.clone()), file).await
    }

    /// Starts a node from its log and its snapshot.
    async fn start_node(&mut self, id: u64, log: Log, file: SnapshotFile) -> Result<(), AnyError> {
        let (machine, store, hub) = StateMachine::open(file.clone(), (self.watch)())?;
        let (config, port) = (Arc::clone(&self.config), Port::new(&self.network, id));
        let raft = Raft::new(id, config, port, log.clone(), machine).await?;
        self.network.connect(id, raft.clone());
        let node = Node {
            raft,
            store,
            hub,
            log,
            file,
        };
        self.nodes.insert(id, node);
        Ok(())
    }

    /// The node with this number.
    ///
    /// # Panics
    /// If there is none.
    #[must_use]
    pub fn node(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }

    /// All nodes, in the order of their numbers.
    pub fn nodes(&self) -> impl Iterator<Item = (u64, &Node)> {
        self.nodes.iter().map(|(id, node)| (*id, node))
    }

    /// Waits until a node leads that is not cut off, and returns its number.
    pub async fn leader(&self) -> u64 {
        loop {
            let leaders = self.nodes().filter_map(|(id, node)| {
                let metrics = node.raft.metrics();
                let metrics = metrics.borrow();
                let leads = metrics.state == ServerState::Leader && !self.network.is_cut_off(id);
                leads.then_some((metrics.current_term, id))
            });
            // A former leader that was cut off learns of the new one only once its links are mended.
            if let Some((_, id)) = leaders.max() {
                return id;
            }
            sleep(PAUSE).await;
        }
    }

    /// Writes these changes as one entry. Returns its index once the leader has applied it. If the
    /// leader changes meanwhile, the changes may be applied twice.
    ///
    /// # Errors
    /// If the leader has stopped.
    pub async fn write(&self, changes: Vec<Change>) -> Result<Revision, AnyError> {
        loop {
            let leader = self.node(self.leader().await);
            match timeout(TIMEOUT, leader.raft.client_write(changes.clone())).await {
                Ok(Ok(written)) => return Ok(written.log_id.index),
                Err(_) | Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                    sleep(PAUSE).await;
                }
                Ok(Err(error)) => return Err(error.into()),
            }
        }
    }

    /// Takes snapshots of a node's state until its log has none of the entries that it has applied.
    ///
    /// # Errors
    /// If the node has stopped.
    pub async fn compact(&self, id: u64) -> Result<(), AnyError> {
        let node = self.node(id);
        let applied = node.last_applied();
        // A leader keeps entries that it is sending. If it loses its office meanwhile, it purges them
        // only after the next snapshot.
        while node.raft.metrics().borrow().purged < applied {
            node.raft.trigger().snapshot().await?;
            sleep(PAUSE).await;
        }
        Ok(())
    }

    /// Waits until a node has applied the entry with this index.
    pub async fn wait_for(&self, id: u64, index: Revision) {
        while self
            .node(id)
            .last_applied()
            .is_none_or(|applied| applied.index < index)
        {
            sleep(PAUSE).await;
        }
    }

    /// Stops a node, and starts it again from its log and its snapshot. Its watchers end.
    ///
    /// # Errors
    /// If the node cannot be started.
    pub async fn restart(&mut self, id: u64) -> Result<(), AnyError> {
        let (log, file) = {
            let node = self.node(id);
            (node.log.clone(), node.file.clone())
        };
        self.stop_node(id).await?;
        self.start_node(id, log, file).await
    }

    async fn stop_node(&self, id: u64) -> Result<(), AnyError> {
        self.network.disconnect(id);
        let node = self.node(id);
        node.raft.shutdown().await?;
        // No event has this revision: the wait ends when the state machine is dropped.
        let _ = node.hub.wait_for_async(Revision::MAX).await;
        Ok(())
    }

    /// Stops all nodes. Their watchers receive what was published, and then their end.
    ///
    /// # Errors
    /// If a node has panicked.
    pub async fn stop(self) -> Result<(), AnyError> {
        for (id, _) in self.nodes() {
            self.stop_node(id).await?;
        }
        Ok(())
    }
}
