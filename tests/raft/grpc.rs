//! `etcdctl watch` on the example's cluster.

use std::process::Stdio;

use kvwatch::{Builder, Change, Revision, WatchOptions};
use kvwatch_etcd::wire::etcdserverpb::WatchCreateRequest;
use kvwatch_examples::raft_cluster::cluster::Cluster;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::Client;
use openraft::{ChangeMembers, Config};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use crate::served::{Served, until};

/// A watch of the key `k`.
struct Watch {
    _etcdctl: Child,
    lines: Lines<BufReader<ChildStdout>>,
    revisions: Vec<Revision>,
}

impl Watch {
    async fn start(served: &Served, nodes: &[u64]) -> Self {
        let mut command = served.etcdctl(nodes, &["watch", "k", "--rev=1", "--write-out=json"]);
        let mut etcdctl = command.stdout(Stdio::piped()).spawn().unwrap();
        let mut watch = Self {
            lines: BufReader::new(etcdctl.stdout.take().unwrap()).lines(),
            _etcdctl: etcdctl,
            revisions: Vec::new(),
        };
        watch.follow_a_write(served).await;
        watch
    }

    /// Writes, and waits until the client has printed the change. Returns the node that sent it.
    async fn follow_a_write(&mut self, served: &Served) -> u64 {
        let written = served.put("k").await;
        loop {
            let line = timeout(HANG, self.lines.next_line())
                .await
                .unwrap()
                .unwrap();
            let response: serde_json::Value = line.expect("etcdctl runs").parse().unwrap();
            let events = response["Events"].as_array().unwrap().iter();
            self.revisions
                .extend(events.map(|event| event["kv"]["mod_revision"].as_u64().unwrap()));
            if self.revisions.last() >= Some(&written) {
                return response["Header"]["member_id"].as_u64().unwrap();
            }
        }
    }

    async fn assert_complete(&self, cluster: &Cluster) {
        let id = cluster.leader().await;
        cluster.wait_for(id, *self.revisions.last().unwrap()).await;
        let options = WatchOptions::new().start_revision(1);
        let mut all = cluster.node(id).hub.watch_with("k", options).unwrap();
        assert_eq!(self.revisions, kvwatch_tests::ready_revisions(&mut all));
    }
}

#[tokio::test]
async fn etcdctl_gets_each_change_once() {
    let mut served = Served::start().await;
    let mut watch = Watch::start(&served, &[1, 2, 3]).await;
    for _ in 0..3 {
        let id = watch.follow_a_write(&served).await;
        served.cluster.network.cut_off(id);
        watch.follow_a_write(&served).await;
        served.cluster.network.mend(id);
        served
            .cluster
            .wait_for(id, *watch.revisions.last().unwrap())
            .await;
    }
    for id in 1..=3 {
        served
            .servers
            .restart(&mut served.cluster, id)
            .await
            .unwrap();
        watch.follow_a_write(&served).await;
    }
    watch.assert_complete(&served.cluster).await;
    served.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn quiet_watches_survive_an_election() {
    // Long timeouts leave a busy machine time for the election.
    let config = Config {
        election_timeout_min: 500,
        election_timeout_max: 3000,
        ..Cluster::config()
    };
    let served = Served::with(config, || Builder::new().history_events(100)).await;
    let leader = served.cluster.leader().await;
    let healthy = Vec::from_iter((1..=3).filter(|id| *id != leader));
    let mut watches = Vec::new();
    for id in healthy.repeat(3) {
        watches.push(Watch::start(&served, &[id]).await);
    }
    // These push the watches' last revision out of the history, so none could resume.
    for _ in 0..20 {
        let others = vec![Change::put("other", "v"); 50];
        served.cluster.write(others).await.unwrap();
    }
    served.cluster.network.cut_off(leader);
    // The first vote is lost, so a node stays without a leader until the next one.
    served.cluster.network.cut_off(healthy[0]);
    let has_no_leader = |&id| {
        served
            .cluster
            .node(id)
            .raft
            .metrics()
            .borrow()
            .current_leader
            .is_none()
    };
    until("an election begins", async || {
        healthy.iter().any(has_no_leader)
    })
    .await;
    served.cluster.network.mend(healthy[0]);
    for watch in &mut watches {
        watch.follow_a_write(&served).await;
    }
    served.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn client_leaves_a_node_whose_raft_stands_still() {
    let served = Served::start().await;
    let mut watch = Watch::start(&served, &[1, 2, 3]).await;
    let id = watch.follow_a_write(&served).await;
    served.cluster.node(id).raft.runtime_config().tick(false);
    served.cluster.network.cut_off(id);
    assert_ne!(watch.follow_a_write(&served).await, id);
    served.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn client_leaves_a_node_that_no_longer_votes() {
    for stays_as_learner in [true, false] {
        let served = Served::start().await;
        let mut watch = Watch::start(&served, &[1, 2, 3]).await;
        let id = watch.follow_a_write(&served).await;
        served
            .change(ChangeMembers::RemoveVoters([id].into()), stays_as_learner)
            .await;
        if stays_as_learner {
            served
                .cluster
                .wait_for(id, served.put("demoted").await)
                .await;
            served.cluster.network.cut_off(id);
        }
        until("the client moves", async || {
            watch.follow_a_write(&served).await != id
        })
        .await;
        watch.assert_complete(&served.cluster).await;
        served.cluster.stop().await.unwrap();
    }
}

#[tokio::test]
async fn learner_serves_only_after_its_promotion() {
    let mut served = Served::start().await;
    served.add_learner(4).await;
    let succeeds = async |arguments| {
        served
            .etcdctl(&[4], arguments)
            .output()
            .await
            .unwrap()
            .status
            .success()
    };
    assert!(succeeds(&["get", "k", "--consistency=s"]).await);
    assert!(!succeeds(&["endpoint", "health"]).await);
    let mut watch = Watch::start(&served, &[4, 1]).await;
    assert_eq!(watch.follow_a_write(&served).await, 1);

    served
        .change(ChangeMembers::AddVoterIds([4].into()), true)
        .await;
    until("it is healthy", async || {
        succeeds(&["endpoint", "health"]).await
    })
    .await;
    assert!(!succeeds(&["put", "k", "v"]).await);
    Watch::start(&served, &[4]).await;
    served.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn quiet_watch_learns_its_position_before_any_crash() {
    let served = Served::start().await;
    let request = WatchCreateRequest {
        key: "quiet".into(),
        progress_notify: true,
        ..WatchCreateRequest::default()
    };
    let client = Client::connect(&served.address(1)).await;
    let mut stream = client.watch_with(request).await.unwrap();
    assert!(stream.next().await.unwrap().created);
    let written = served.put("other").await.cast_signed();
    until("progress arrives", async || {
        stream.next().await.unwrap().header.unwrap().revision >= written
    })
    .await;
    served.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn stop_waits_for_a_slow_watcher() {
    let served = Served::start().await;
    let request = WatchCreateRequest {
        key: "k".into(),
        ..WatchCreateRequest::default()
    };
    let client = Client::connect(&served.address(1)).await;
    let mut stream = client.watch_with(request).await.unwrap();
    assert!(stream.next().await.unwrap().created);
    // More than a connection buffers.
    let flood = vec![Change::put("k", vec![0; 1 << 19])];
    let mut written = 0;
    for _ in 0..20 {
        written = served.cluster.write(flood.clone()).await.unwrap();
    }
    served.cluster.wait_for(1, written).await;
    let hub = served.cluster.node(3).hub.clone();
    let stopping = tokio::spawn(served.servers.stop(served.cluster));
    hub.ended().await;

    let mut received = 0;
    while let Ok(response) = stream.next().await {
        assert!(received > 0 || !stopping.is_finished());
        received = response
            .events
            .last()
            .unwrap()
            .kv
            .as_ref()
            .unwrap()
            .mod_revision;
    }
    assert_eq!(received, written.cast_signed());
    stopping.await.unwrap().unwrap();
}

fn from_now_on(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.into(),
        ..WatchCreateRequest::default()
    }
}

/// Restarts a follower that has missed a write and is still cut off. Returns it, and the missed revision.
async fn restart_behind(served: &mut Served) -> (u64, Revision) {
    let follower = served.cluster.leader().await % 3 + 1;
    served.cluster.network.cut_off(follower);
    let missed = served.put("k").await;
    let Served { cluster, servers } = served;
    servers.restart(cluster, follower).await.unwrap();
    (follower, missed)
}

#[tokio::test]
async fn restarted_node_serves_once_it_has_caught_up() {
    let mut served = Served::start().await;
    let (follower, missed) = restart_behind(&mut served).await;
    let address = served.address(follower);
    let watching = async {
        let client = Client::connect(&address).await;
        let mut stream = client.watch_with(from_now_on("k")).await.unwrap();
        stream.next().await.unwrap().header.unwrap().revision
    };
    let mending = async {
        // These writes leave a node that serves too early the time to respond.
        for _ in 0..50 {
            served.put("other").await;
        }
        served.cluster.network.mend(follower);
    };
    let (start, ()) = tokio::join!(watching, mending);
    assert!(start >= missed.cast_signed(), "{start} is before {missed}");

    // A later watch needs no leader.
    served.cluster.network.cut_off(follower);
    let client = Client::connect(&address).await;
    let mut stream = client.watch_with(from_now_on("k")).await.unwrap();
    assert!(stream.next().await.unwrap().created);
    served.cluster.stop().await.unwrap();
}

#[tokio::test]
async fn node_stops_before_it_has_caught_up() {
    let mut served = Served::start().await;
    restart_behind(&mut served).await;
    let stopping = served.servers.stop(served.cluster);
    timeout(HANG, stopping).await.unwrap().unwrap();
}

#[tokio::test]
async fn delete_of_a_missing_key_is_no_event() {
    let served = Served::start().await;
    let hub = served.cluster.node(1).hub.clone();
    let mut watcher = hub.watch("missing").unwrap();
    let delete = vec![Change::delete("missing")];
    let index = served.cluster.write(delete).await.unwrap();
    timeout(HANG, hub.wait_for_async(index))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(watcher.try_recv(), Err(kvwatch::TryRecvError::Empty));
    served.cluster.stop().await.unwrap();
}
