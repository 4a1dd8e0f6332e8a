//! A follower that is killed while it installs a snapshot.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use kvwatch::{Builder, Change};
use kvwatch_examples::raft_cluster::cluster::Cluster;
use kvwatch_examples::raft_cluster::log::Log;
use kvwatch_examples::raft_cluster::network::{Network, Port};
use kvwatch_examples::raft_cluster::state_machine::{
    SnapshotBuilder, SnapshotFile, State, StateMachine, TypeConfig,
};
use kvwatch_tests::{HANG, in_time};
use openraft::storage::{RaftLogStorage, RaftStateMachine};
use openraft::{Entry, LogId, Raft, Snapshot, SnapshotMeta, StorageError, StoredMembership, Vote};
use tokio::runtime;
use tokio::time::timeout;

type Stored<T> = Result<T, StorageError<u64>>;

/// A state machine whose install never ends.
struct Stalled(StateMachine);

impl RaftStateMachine<TypeConfig> for Stalled {
    type SnapshotBuilder = SnapshotBuilder;

    async fn install_snapshot(&mut self, _: &SnapshotMeta<u64, ()>, _: Box<State>) -> Stored<()> {
        pending().await
    }

    async fn applied_state(&mut self) -> Stored<(Option<LogId<u64>>, StoredMembership<u64, ()>)> {
        self.0.applied_state().await
    }

    async fn apply<I>(&mut self, entries: I) -> Stored<Vec<()>>
    where
        I: IntoIterator<Item = Entry<TypeConfig>> + Send,
        I::IntoIter: Send,
    {
        self.0.apply(entries).await
    }

    async fn begin_receiving_snapshot(&mut self) -> Stored<Box<State>> {
        self.0.begin_receiving_snapshot().await
    }

    async fn get_current_snapshot(&mut self) -> Stored<Option<Snapshot<TypeConfig>>> {
        self.0.get_current_snapshot().await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.0.get_snapshot_builder().await
    }
}

/// Runs a process. Its tasks are killed when `main` ends.
fn run<T>(main: impl Future<Output = T>) -> T {
    let mut runtime = runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(main)
}

async fn snapshot_of_a_leader() -> (Vote<u64>, Snapshot<TypeConfig>) {
    let cluster = Cluster::start(1, Cluster::config(), Builder::new);
    let cluster = cluster.await.unwrap();
    let index = cluster.write(vec![Change::put("a", "1")]).await.unwrap();
    cluster.wait_for(1, index).await;
    cluster.compact(1).await.unwrap();
    let leader = &cluster.node(1).raft;
    let snapshot = leader.get_snapshot().await.unwrap().unwrap();
    let vote = leader.metrics().borrow().vote;
    (vote, snapshot)
}

async fn start(log: &Log, machine: impl RaftStateMachine<TypeConfig>) -> Raft<TypeConfig> {
    let config = Arc::new(Cluster::config());
    let port = Port::new(&Network::default(), 2);
    let started = Raft::new(2, config, port, log.clone(), machine);
    started.await.unwrap()
}

#[test]
fn follower_restarts_after_a_kill_during_install() {
    in_time(|| {
        let (vote, snapshot) = run(snapshot_of_a_leader());
        let file = SnapshotFile::default();
        let mut log = Log::new(file.clone());
        let open = || StateMachine::open(file.clone(), Builder::new()).unwrap();
        run(async {
            let raft = start(&log, Stalled(open().0)).await;
            let install = raft.install_full_snapshot(vote, snapshot.clone());
            // The paused clock advances only when openraft has done all that it can.
            assert!(timeout(Duration::from_secs(1), install).await.is_err());
        });
        run(async {
            let (machine, store, _hub) = open();
            let raft = start(&log, machine).await;
            let last = snapshot.meta.last_log_id;
            raft.install_full_snapshot(vote, snapshot).await.unwrap();
            assert_eq!(store.state().data[&b"a"[..]], "1");
            raft.wait(Some(HANG)).purged(last, "purged").await.unwrap();
            assert_eq!(log.get_log_state().await.unwrap().last_purged_log_id, last);
        });
    });
}
