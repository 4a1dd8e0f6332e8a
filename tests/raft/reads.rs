//! Histories of one key: writes through Raft, and reads over gRPC on all nodes.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::future::join_all;
use kvwatch::Change;
use kvwatch_etcd::wire::etcdserverpb::RangeRequest;
use kvwatch_tests::etcd::Client;
use openraft::ChangeMembers;
use openraft::storage::RaftLogStorage as _;
use todc_utils::specifications::register::RegisterOperation::{self, Read, Write};
use todc_utils::specifications::register::RegisterSpecification;
use todc_utils::{Action, History, WGLChecker};
use tokio::time::timeout;
use tonic::Code;

use crate::served::{Served, until};

/// The end of a write without a response, which may take effect at any later time.
const OPEN: usize = usize::MAX;

#[derive(Default)]
struct Recorder {
    /// Serializable reads skip the barrier.
    serializable: bool,
    clock: Cell<usize>,
    /// Each with its start and its end. A write's value is its start, and 0 is the missing key.
    operations: RefCell<Vec<(usize, usize, RegisterOperation<usize>)>>,
}

impl Recorder {
    fn tick(&self) -> usize {
        self.clock.update(|time| time + 1);
        self.clock.get()
    }

    /// Sends a new value once. Returns whether the node confirmed it.
    async fn write(&self, served: &Served, id: u64) -> bool {
        let start = self.tick();
        let changes = vec![Change::put("k", start.to_string())];
        let writing = served.cluster.node(id).raft.client_write(changes);
        let is_confirmed = matches!(
            timeout(Duration::from_millis(300), writing).await,
            Ok(Ok(_))
        );
        let end = if is_confirmed { self.tick() } else { OPEN };
        self.operations
            .borrow_mut()
            .push((start, end, Write(start)));
        is_confirmed
    }

    /// Returns whether the node served the read.
    async fn read(&self, client: &Client) -> bool {
        let request = RangeRequest {
            key: "k".into(),
            serializable: self.serializable,
            ..RangeRequest::default()
        };
        let start = self.tick();
        let found = match client.kv().range(request).await {
            Ok(response) => response.into_inner().kvs.pop(),
            Err(refusal) => {
                assert_eq!(refusal.code(), Code::Unavailable, "{refusal}");
                return false;
            }
        };
        let value = found.map_or(0, |kv| str::from_utf8(&kv.value).unwrap().parse().unwrap());
        self.operations
            .borrow_mut()
            .push((start, self.tick(), Read(Some(value))));
        true
    }

    /// Reads on all nodes during and after each write, until every connected node has served ten such rounds.
    async fn work(&self, served: &Served) {
        let mut clients = Vec::new();
        for (id, _) in served.cluster.nodes() {
            clients.push((id, Client::connect(&served.address(id)).await));
        }
        let read_all = async || {
            let read = async |(id, client): &(u64, Client)| {
                self.read(client).await || served.cluster.network.is_cut_off(*id)
            };
            !join_all(clients.iter().map(read)).await.contains(&false)
        };
        for _ in 0..10 {
            until("the connected nodes serve reads", async || {
                let leader = served.cluster.leader().await;
                let (is_confirmed, _) = tokio::join!(self.write(served, leader), read_all());
                read_all().await && is_confirmed
            })
            .await;
        }
    }

    fn is_linearizable(&self) -> bool {
        let operations = self.operations.borrow();
        let was_read = |value| {
            operations
                .iter()
                .any(|(.., operation)| matches!(operation, Read(Some(read)) if *read == value))
        };
        let mut actions = Vec::new();
        for (process, &(start, end, operation)) in operations.iter().enumerate() {
            // An open write that nobody has read always fits at the very end, but would double the search.
            if end != OPEN || was_read(start) {
                actions.push((start, (process, Action::Call(operation))));
                actions.push((end, (process, Action::Response(operation))));
            }
        }
        actions.sort_by_key(|(time, _)| *time);
        let history =
            History::from_actions(actions.into_iter().map(|(_, action)| action).collect());
        println!("{} operations", operations.len());
        WGLChecker::<RegisterSpecification<usize>>::is_linearizable(history)
    }
}

async fn record(serializable: bool) -> Recorder {
    let recorder = Recorder {
        serializable,
        ..Recorder::default()
    };
    let mut served = Served::start().await;
    for round in 0..4 {
        if round == 2 {
            served.add_learner(4).await;
            served
                .change(ChangeMembers::AddVoterIds([4].into()), true)
                .await;
        }
        recorder.work(&served).await;
        let leader = served.cluster.leader().await;
        let victim = if round % 2 == 0 {
            leader
        } else {
            leader % 3 + 1
        };
        served.cluster.network.cut_off(victim);
        recorder.write(&served, leader).await;
        recorder.work(&served).await;
        if round == 1 {
            // The victim then needs a snapshot.
            served
                .cluster
                .compact(served.cluster.leader().await)
                .await
                .unwrap();
        }
        served.cluster.network.mend(victim);
        recorder.work(&served).await;
        let leader = served.cluster.leader().await;
        served
            .servers
            .restart(&mut served.cluster, leader)
            .await
            .unwrap();
    }
    recorder.work(&served).await;
    for id in 1..=4 {
        // This node misses a write, but keeps its leader.
        let client = Client::connect(&served.address(id)).await;
        served.cluster.network.cut_off(id);
        recorder.write(&served, served.cluster.leader().await).await;
        served.cluster.network.mend(id);
        recorder.read(&client).await;
    }
    served.cluster.stop().await.unwrap();
    recorder
}

#[tokio::test]
async fn default_reads_are_linearizable() {
    assert!(record(false).await.is_linearizable());
}

#[tokio::test]
async fn serializable_reads_are_not_linearizable() {
    assert!(!record(true).await.is_linearizable());
}

#[tokio::test]
async fn read_index_covers_commits_that_a_restart_forgot() {
    let mut served = Served::start().await;
    served.cluster.network.set_delay(Duration::ZERO);
    let mut written = 0;
    for _ in 0..1500 {
        written = served.put("k").await;
    }
    let cluster = &mut served.cluster;
    let leader = cluster.leader().await;
    // openraft's log stores need not keep this.
    cluster
        .node(leader)
        .log
        .clone()
        .save_committed(None)
        .await
        .unwrap();
    cluster.restart(leader).await.unwrap();
    let mut index = cluster.network.read_index(leader, leader).await;
    while index.is_err() {
        index = cluster
            .network
            .read_index(leader, cluster.leader().await)
            .await;
    }
    assert!(index.unwrap() >= written);
    served.cluster.stop().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn many_readers_see_the_last_write() {
    let served = Served::start().await;
    let follower = served.cluster.leader().await % 3 + 1;
    let client = Client::connect(&served.address(follower)).await;
    for key in ["a", "b", "c"] {
        served.put(key).await;
        let request = RangeRequest {
            key: key.into(),
            ..RangeRequest::default()
        };
        // A busy machine may cause an election, which refuses reads.
        let read = async || match client.kv().range(request.clone()).await {
            Ok(response) => {
                assert_eq!(response.get_ref().kvs.len(), 1, "the read is stale");
                true
            }
            Err(_) => false,
        };
        join_all((0..100).map(|_| until("a read is served", read))).await;
    }
    served.cluster.stop().await.unwrap();
}
