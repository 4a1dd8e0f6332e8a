//! Many writes at a time, what a compaction leaves of them, and which cluster has them.

use futures::future::join_all;
use kvwatch_etcd::wire::etcdserverpb::{CompactionRequest, MemberListRequest, TxnRequest};
use kvwatch_tests::etcd::{Client, Local, ServerProcess, put_in_txn};

#[tokio::test]
async fn writes_that_wait_together_are_all_done_and_in_order() {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    let value = "v".repeat(10_000);
    let puts = (0..300).map(async |_| client.put("a", &value).await.unwrap());
    let mut revisions = join_all(puts).await;
    revisions.sort_unstable();
    assert!(revisions.into_iter().eq(2..302));
}

/// Removing them takes more than one step, and no write helps.
#[tokio::test]
async fn a_physical_compaction_is_answered_once_all_old_versions_are_removed() {
    let local = Local::start(1000, |builder| builder).await;
    let client = local.client().await;
    let put = |nth: usize| put_in_txn(format!("{nth}"), "");
    for _ in 0..40 {
        let txn = TxnRequest {
            success: (0..128).map(put).collect(),
            ..TxnRequest::default()
        };
        client.kv().txn(txn).await.unwrap();
    }
    let compaction = CompactionRequest {
        revision: 41,
        physical: true,
    };
    client.kv().compact(compaction).await.unwrap();
    drop(client);
    let folder = local.stop().await;
    let scrubbed = kvwatch_server::scrub(folder.path()).unwrap();
    assert_eq!((scrubbed.versions, scrubbed.damaged), (128, 0));
}

async fn cluster(server: &ServerProcess) -> u64 {
    let client = Client::connect(server.address()).await;
    let members = client.cluster().member_list(MemberListRequest {}).await;
    members.unwrap().into_inner().header.unwrap().cluster_id
}

/// Clients take a server with another id for another store.
#[tokio::test]
async fn a_store_keeps_the_id_of_its_cluster() {
    let start = || ServerProcess::start(env!("CARGO_BIN_EXE_server"), &[]);
    let (mut server, other) = (start(), start());
    let id = cluster(&server).await;
    assert_ne!(id, cluster(&other).await);
    server.kill();
    server.restart();
    assert_eq!(cluster(&server).await, id);
}
