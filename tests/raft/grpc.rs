//! `etcdctl` on all endpoints of the example's cluster.

use std::process::Stdio;
use std::time::Duration;

use kvwatch::{Builder, Change, Revision, WatchOptions};
use kvwatch_examples::raft_cluster::cluster::Cluster;
use kvwatch_examples::raft_cluster::grpc::Servers;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::Etcdctl;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{ChildStdout, Command};
use tokio::time::{sleep, timeout};

struct Output {
    lines: Lines<BufReader<ChildStdout>>,
    revisions: Vec<Revision>,
}

impl Output {
    /// Writes, and waits until the client has printed the change.
    async fn follow_a_write(&mut self, cluster: &Cluster) {
        let written = cluster.write(vec![Change::put("k", "v")]).await.unwrap();
        while self.revisions.last() < Some(&written) {
            let line = timeout(HANG, self.lines.next_line())
                .await
                .unwrap()
                .unwrap();
            let line = line.expect("etcdctl runs");
            let response: serde_json::Value = line.parse().unwrap();
            let events = response["Events"].as_array().unwrap().iter();
            self.revisions
                .extend(events.map(|event| event["kv"]["mod_revision"].as_u64().unwrap()));
        }
    }
}

async fn node_of_client(cluster: &Cluster) -> u64 {
    loop {
        if let Some((id, _)) = cluster
            .nodes()
            .find(|(_, node)| !node.hub.watchers().is_empty())
        {
            return id;
        }
        sleep(Duration::from_millis(5)).await;
    }
}

#[tokio::test]
async fn etcdctl_gets_each_change_once() {
    let mut cluster = Cluster::start(3, Cluster::config(), Builder::new)
        .await
        .unwrap();
    let mut servers = Servers::start(&cluster).unwrap();
    let watch = ["watch", "k", "--rev=1", "--write-out=json"];
    let mut command = Command::from(Etcdctl::new(&servers.endpoints()).command(&watch));
    let mut etcdctl = command
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let lines = BufReader::new(etcdctl.stdout.take().unwrap()).lines();
    let mut output = Output {
        lines,
        revisions: Vec::new(),
    };
    output.follow_a_write(&cluster).await;

    for _ in 0..3 {
        let id = node_of_client(&cluster).await;
        cluster.network.cut_off(id);
        output.follow_a_write(&cluster).await;
        cluster.network.mend(id);
        cluster
            .wait_for(id, *output.revisions.last().unwrap())
            .await;
    }
    for id in 1..=3 {
        servers.restart(&mut cluster, id).await.unwrap();
        output.follow_a_write(&cluster).await;
    }

    cluster.wait_for(1, *output.revisions.last().unwrap()).await;
    let mut all = cluster
        .node(1)
        .hub
        .watch_with("k", WatchOptions::new().start_revision(1))
        .unwrap();
    assert_eq!(output.revisions, kvwatch_tests::ready_revisions(&mut all));
    cluster.stop().await.unwrap();
}
