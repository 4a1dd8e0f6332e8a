//! etcd's API on each node, for clients in any language.

use std::future::pending;
use std::time::Duration;

use kvwatch::{Mirror, Revision};
use kvwatch_etcd::wire::etcdserverpb::Member;
use kvwatch_etcd::{Etcd, HubStore, Identity};
use openraft::{Raft, RaftMetrics};
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

use super::network::Network;
use super::state_machine::TypeConfig;
use crate::AnyError;

/// How long clients may take to read their last events when a node stops.
const GRACE: Duration = Duration::from_secs(10);
/// How long a read waits for its node to catch up. `etcdctl` then has 3 s left to try another node.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that crashes sends no last progress. The other nodes' history must cover this time.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Serves one node from when it has caught up until its state machine ends. The mirror has all of its keys.
pub(super) async fn serve(
    raft: Raft<TypeConfig>,
    network: Network,
    mirror: Mirror,
    listener: TcpListener,
) -> Result<(), AnyError> {
    let mut identity = Identity::default();
    identity.member_id = raft.metrics().borrow().id;
    let barrier = {
        let raft = raft.clone();
        let network = network.clone();
        move || ask_leader(raft.clone(), network.clone())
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

/// Returns the index of the last entry that the cluster has committed by now.
async fn ask_leader(raft: Raft<TypeConfig>, network: Network) -> Result<Revision, AnyError> {
    let id = raft.metrics().borrow().id;
    // Ask again during an election. The barrier's timeout ends this loop.
    loop {
        if let Some(leader) = raft.current_leader().await
            && let Ok(index) = network.read_index(id, leader).await
        {
            return Ok(index);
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
