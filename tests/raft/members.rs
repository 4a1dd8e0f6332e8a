//! What `etcdctl` learns about the example's cluster, beside each node's Raft metrics.

use openraft::ChangeMembers;
use serde_json::{Value, json};

use crate::served::{Served, until};

async fn reported(served: &Served, id: u64) -> Value {
    let ask = async |arguments| -> Value {
        let output = served.etcdctl(&[id], arguments).output().await.unwrap();
        serde_json::from_slice(&output.stdout).unwrap()
    };
    let list = ask(&["member", "list", "-w=json"]).await;
    let status = &ask(&["endpoint", "status", "-w=json"]).await[0]["Status"];
    assert_eq!(status["header"]["member_id"], id);
    let members = list["members"].as_array().unwrap().iter();
    let members = members.map(|member| {
        json!([
            member["ID"],
            member["clientURLs"][0],
            member["isLearner"] == true
        ])
    });
    json!({
        "members": Vec::from_iter(members),
        "leader": status["leader"],
        "terms": [status["raftTerm"], list["header"]["raft_term"]],
        "is_learner": status["isLearner"] == true,
    })
}

fn expected(served: &Served, id: u64) -> Value {
    let network = &served.cluster.network;
    let metrics = served.cluster.node(id).raft.metrics().borrow().clone();
    let is_learner = |id| {
        !metrics
            .membership_config
            .voter_ids()
            .any(|voter| voter == id)
    };
    let members = metrics.membership_config.nodes();
    let members = members.map(|(&id, ())| json!([id, network.client_url(id), is_learner(id)]));
    let term = metrics.last_applied.unwrap().leader_id.term;
    json!({
        "members": Vec::from_iter(members),
        "leader": metrics.current_leader.filter(|_| !network.is_cut_off(id) && !is_learner(id)),
        "terms": [term, term],
        "is_learner": is_learner(id),
    })
}

async fn until_each_reports_its_metrics(served: &Served) {
    for (id, _) in served.cluster.nodes() {
        let agrees = async || reported(served, id).await == expected(served, id);
        until("a node reports its metrics", agrees).await;
    }
}

async fn is_healthy(served: &Served) -> bool {
    let leader = served.cluster.leader().await;
    let mut health = served.etcdctl(&[leader], &["endpoint", "health", "--cluster"]);
    health.output().await.unwrap().status.success()
}

#[tokio::test]
async fn reports_follow_elections_partitions_and_a_new_member() {
    let mut served = Served::start().await;
    until_each_reports_its_metrics(&served).await;
    let old_leader = served.cluster.leader().await;
    served.cluster.network.cut_off(old_leader);
    served.add_learner(4).await;
    until_each_reports_its_metrics(&served).await;
    served
        .change(ChangeMembers::AddVoterIds([4].into()), true)
        .await;
    until_each_reports_its_metrics(&served).await;
    assert!(!is_healthy(&served).await);

    served.cluster.network.mend(old_leader);
    served
        .cluster
        .wait_for(old_leader, served.put("back").await)
        .await;
    let follower = served.cluster.leader().await % 4 + 1;
    served.cluster.network.cut_off(follower);
    until_each_reports_its_metrics(&served).await;

    served.cluster.network.mend(follower);
    until("all nodes agree", async || {
        let of_leader = expected(&served, served.cluster.leader().await);
        let reports = futures::future::join_all((1..=4).map(|id| reported(&served, id))).await;
        reports.iter().all(|report| *report == of_leader)
    })
    .await;
    until("all nodes are healthy", async || is_healthy(&served).await).await;
    served.cluster.stop().await.unwrap();
}
