//! A member behind a proxy that answers, but has no quorum: it is cut off from the others.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use kvwatch_etcd::wire::etcdserverpb::{PutRequest, RangeRequest};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, Cluster, EtcdProcess, until_answered};
use tokio::time::{sleep, timeout};

use super::proxy;

/// A proxy gives each connection one of its members. With so many, both have some.
const CLIENTS: usize = 16;

/// The ids of the clusters to which the clients write, each until it is answered.
async fn written(clients: &[Client]) -> BTreeSet<u64> {
    let put = async |client: &Client| {
        let request = PutRequest {
            key: "a".into(),
            ..PutRequest::default()
        };
        loop {
            // A member without a quorum has several codes for that.
            if let Ok(answer) = client.kv().put(request.clone()).await {
                return answer.into_inner().header.unwrap().cluster_id;
            }
            sleep(Duration::from_millis(20)).await;
        }
    };
    let puts = join_all(clients.iter().map(put));
    let written = timeout(HANG, puts).await.expect("each client can write");
    written.into_iter().collect()
}

/// The two members are of different clusters, so that answers tell which one they are from.
#[tokio::test(flavor = "multi_thread")]
async fn reliable_clients_leave_a_member_while_it_has_no_quorum() {
    let mut cluster = Cluster::start(2);
    cluster.leader().await;
    cluster.kill(1);
    let etcd = EtcdProcess::start();
    let proxy = proxy(&[cluster.endpoints()[0].clone(), etcd.url()], &[]);
    let clients = join_all((0..CLIENTS).map(|_| Client::connect(proxy.address()))).await;
    let healthy = written(&clients).await;
    assert_eq!(healthy.len(), 1, "only one of them has a quorum");

    cluster.restart(1);
    while written(&clients).await.len() < 2 {}
    cluster.kill(1);
    assert_eq!(written(&clients).await, healthy);

    // Now there is no other, and some calls need no quorum.
    drop(etcd);
    let read = RangeRequest {
        key: "a".into(),
        serializable: true,
        ..RangeRequest::default()
    };
    let answer = until_answered(async || clients[0].kv().range(read.clone()).await).await;
    assert_eq!(answer.into_inner().kvs.len(), 1);
}
