//! The members, the leader and the term that a node states.

use std::io;

use kvwatch::mirror::Snapshot;
use kvwatch::{Builder, Mirror, Selector};
use kvwatch_etcd::Etcd;
use kvwatch_etcd::wire::etcdserverpb::{Member, MemberListRequest, MoveLeaderRequest, TxnRequest};
use kvwatch_tests::{HANG, put};
use serde_json::{Value, json};
use tonic::Code;

use super::{Node, request, watch};

/// The node itself is member 1.
fn members(learner: u64) -> [Member; 3] {
    [3, 1, 2].map(|id| Member {
        id,
        name: format!("n{id}"),
        client_ur_ls: vec![format!("http://0.0.0.0:{id}")],
        is_learner: id == learner,
        ..Member::default()
    })
}

async fn status(node: &Node) -> Value {
    let (_, text) = node.etcdctl(&["endpoint", "status", "-w=json"]).await;
    text.parse::<Value>().unwrap()[0]["Status"].take()
}

#[tokio::test]
async fn only_the_own_entry_gets_the_clients_address() {
    let node = Node::start().await;
    node.etcd.set_cluster(members(3), Some(2), 7);
    assert_eq!(
        node.etcdctl(&["member", "list"]).await.1,
        "1, started, n1, http://127.0.0.1:1, http://127.0.0.1:1, false\n\
         2, started, n2, http://0.0.0.0:2, http://0.0.0.0:2, false\n\
         3, started, n3, http://0.0.0.0:3, http://0.0.0.0:3, true\n"
    );
    node.etcd.set_cluster([], None, 7);
    let list = node
        .client
        .cluster()
        .member_list(MemberListRequest {})
        .await;
    assert_eq!(list.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test]
async fn stating_no_leader_changes_only_the_status() {
    let mut node = Node::start().await;
    let mut stream = watch(&node.client.with_leader(), request("k", false)).await;
    for (leader, term) in [(Some(2), 7), (None, 8), (Some(3), 9)] {
        node.etcd.set_cluster(members(1), leader, term);
        let status = status(&node).await;
        assert_eq!(status["leader"], json!(leader));
        assert_eq!(status["errors"].is_null(), leader.is_some());
        assert_eq!(status["raftTerm"], term);
        assert_eq!(status["header"]["raft_term"], term);
        assert_eq!(status["isLearner"], true);
        assert!(node.etcdctl(&["endpoint", "health"]).await.0);
        node.publisher.publish(put("k")).unwrap();
        assert_eq!(stream.next().await.unwrap().header.unwrap().raft_term, term);
    }
    node.etcd.set_has_leader(false);
    node.etcd.set_cluster(members(1), Some(3), 9);
    assert_eq!(status(&node).await["leader"], Value::Null);
    assert_eq!(stream.next().await.unwrap_err().code(), Code::Unavailable);
}

#[tokio::test]
async fn changes_of_listed_members_are_refused() {
    let node = Node::start().await;
    node.etcd.set_cluster(members(3), Some(1), 7);
    for (command, reason) in [
        (&["member", "remove", "2"][..], "its own tools"),
        (
            &["member", "update", "2", "--peer-urls=http://127.0.0.1:1"],
            "its own tools",
        ),
        (
            &["member", "add", "n4", "--peer-urls=http://127.0.0.1:1"],
            "its own tools",
        ),
        (&["member", "promote", "3"], "its own tools"),
        (&["member", "promote", "2"], "can only promote a learner"),
        (&["member", "remove", "4"], "member not found"),
        (&["move-leader", "2"], "its own tools"),
    ] {
        let (has_succeeded, text) = node.etcdctl(command).await;
        assert!(
            !has_succeeded && text.contains(reason),
            "{command:?}: {text}"
        );
    }
}

#[tokio::test]
async fn only_a_leader_confirms_that_it_stays() {
    let node = Node::start().await;
    node.etcd.set_cluster(members(3), Some(1), 7);
    assert!(node.etcdctl(&["move-leader", "1"]).await.0);
    for (leader, has_leader) in [(Some(2), true), (None, true), (Some(1), false)] {
        node.etcd.set_cluster(members(3), leader, 7);
        node.etcd.set_has_leader(has_leader);
        for target_id in [1, 2] {
            let moved = node
                .client
                .maintenance()
                .move_leader(MoveLeaderRequest { target_id })
                .await;
            assert_eq!(moved.unwrap_err().message(), "etcdserver: not leader");
        }
    }
}

#[tokio::test]
async fn several_members_need_a_barrier_for_reads() {
    let (mut publisher, hub) = Builder::new().start_revision(1).spawn().unwrap();
    let read = |_| io::Result::Ok(Snapshot::at(1));
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
    tokio::spawn(async move { driver.run_async().await });
    mirror.wait_for_async(1).await.unwrap();
    publisher.publish(put("k")).unwrap();
    let node = Node::serve(publisher, hub, Etcd::for_mirror(mirror).build(), HANG).await;
    node.etcd.set_cluster(members(3), None, 7);
    for command in [&["get", "k"], &["endpoint", "health"]] {
        let (has_succeeded, text) = node.etcdctl(command).await;
        assert!(!has_succeeded && text.contains("read_barrier"), "{text}");
    }
    let refusal = node.client.kv().txn(TxnRequest::default()).await;
    assert_eq!(refusal.unwrap_err().code(), Code::FailedPrecondition);
    let (_, serializable) = node.etcdctl(&["get", "k", "--consistency=s"]).await;
    assert!(serializable.starts_with("k\n"), "{serializable}");

    let [_, own, _] = members(3);
    node.etcd.set_cluster([own], Some(1), 7);
    assert_eq!(node.etcdctl(&["get", "k"]).await, (true, serializable));
}

#[tokio::test]
async fn cluster_of_only_watches_needs_no_barrier() {
    let node = Node::start().await;
    node.etcd.set_cluster(members(3), Some(2), 7);
    assert!(node.etcdctl(&["endpoint", "health"]).await.0);
    let (_, refusal) = node.etcdctl(&["get", "k"]).await;
    assert!(refusal.contains("only serves watches"), "{refusal}");
}
