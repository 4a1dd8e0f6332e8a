//! The example's three nodes, with their servers.

use std::time::Duration;

use kvwatch::{Builder, Change, Revision};
use kvwatch_examples::raft_cluster::cluster::Cluster;
use kvwatch_examples::raft_cluster::servers::Servers;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::Etcdctl;
use openraft::{ChangeMembers, Config};
use tokio::process::Command;
use tokio::time::{sleep, timeout};

pub(crate) struct Served {
    pub(crate) cluster: Cluster,
    pub(crate) servers: Servers,
}

impl Served {
    pub(crate) async fn start() -> Self {
        Self::with(Cluster::config(), Builder::new).await
    }

    pub(crate) async fn with(config: Config, engine: fn() -> Builder) -> Self {
        let cluster = Cluster::start(3, config, engine).await.unwrap();
        cluster.network.set_delay(Duration::from_millis(1));
        let servers = Servers::start(&cluster).unwrap();
        let served = Self { cluster, servers };
        let written = served.put("start").await;
        for id in 1..=3 {
            served.cluster.wait_for(id, written).await;
        }
        served
    }

    pub(crate) async fn put(&self, key: &'static str) -> Revision {
        self.cluster
            .write(vec![Change::put(key, "v")])
            .await
            .unwrap()
    }

    pub(crate) fn address(&self, id: u64) -> String {
        self.cluster
            .network
            .client_url(id)
            .unwrap()
            .replace("http://", "")
    }

    pub(crate) fn etcdctl(&self, nodes: &[u64], arguments: &[&str]) -> Command {
        let addresses = Vec::from_iter(nodes.iter().map(|&id| self.address(id)));
        let mut command = Command::from(Etcdctl::new(&addresses.join(",")).command(arguments));
        command.kill_on_drop(true);
        command
    }

    pub(crate) async fn add_learner(&mut self, id: u64) {
        self.servers.add(&mut self.cluster, id).await.unwrap();
        self.change(ChangeMembers::AddNodes([(id, ())].into()), true)
            .await;
        self.cluster.wait_for(id, self.put("added").await).await;
    }

    /// With `retains`, a removed voter stays as a learner.
    pub(crate) async fn change(&self, change: ChangeMembers<u64, ()>, retains: bool) {
        until("the members change", async || {
            let leader = self.cluster.node(self.cluster.leader().await);
            leader
                .raft
                .change_membership(change.clone(), retains)
                .await
                .is_ok()
        })
        .await;
    }
}

pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let waiting = async {
        while !condition().await {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(HANG, waiting).await.expect(what);
}
