//! What the clients of a proxy see when a backup of etcd is restored. Those of etcd itself wait in
//! silence.

use std::time::Duration;

use kvwatch_etcd::wire::etcdserverpb::{TxnRequest, WatchCreateRequest};
use kvwatch_tests::etcd::{Client, Cluster, put_in_txn, until_answered};

use super::proxy;
use crate::source::address;

fn watch(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key: "a".into(),
        start_revision,
        ..WatchCreateRequest::default()
    }
}

/// So many that the proxy reads them for a while before the new history is there.
const KEYS: usize = 30_000;

#[tokio::test]
async fn clean_a_watch_that_is_created_during_a_reset_waits_for_the_new_history() {
    let mut cluster = Cluster::start(1);
    let direct = Client::connect(address(&cluster.endpoints()[0])).await;
    for first in (0..KEYS).step_by(100) {
        let put = |key: usize| put_in_txn(format!("k/{key}"), "");
        let txn = TxnRequest {
            success: (first..first + 100).map(put).collect(),
            ..TxnRequest::default()
        };
        direct.kv().txn(txn).await.unwrap();
    }
    let backup = cluster.save();
    let proxy = proxy(&cluster.endpoints(), &[]);
    let client = Client::connect(proxy.address()).await;
    let mut open = client.watch_with(watch(0)).await.unwrap();
    assert!(open.next().await.unwrap().created);
    direct.put("a", "lost").await.unwrap();
    assert_eq!(open.next().await.unwrap().events.len(), 1);
    cluster.restore(&backup);
    // While it starts, nobody can say whether a watch is permitted.
    let _revision = until_answered(async || client.revision().await).await;

    // On the stream of the old watch, until that is told.
    loop {
        open.create(watch(0));
        let answer = open.next().await.unwrap();
        if answer.canceled {
            assert!(answer.compact_revision > 0, "{answer:?}");
            break;
        }
        assert!(answer.created, "{answer:?}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    // The last one is created behind the end of the old ones.
    while !open.next().await.unwrap().created {}
    // The stream has sent a revision that the new history does not have yet.
    open.progress();
    open.create(watch(0));
    while !open.next().await.unwrap().created {}
}

#[tokio::test]
async fn clean_clients_of_a_restored_backup_are_told_to_read_again() {
    let mut cluster = Cluster::start(1);
    let proxy = proxy(&cluster.endpoints(), &["--exact-start"]);
    let client = Client::connect(proxy.address()).await;
    client.put("a", "1").await.unwrap();
    let backup = cluster.save();
    let mut open = client.watch_with(watch(0)).await.unwrap();
    assert!(open.next().await.unwrap().created);
    let mut last = 0;
    for value in 0..20 {
        last = client.put("a", &value.to_string()).await.unwrap();
        assert_eq!(open.next().await.unwrap().events.len(), 1);
    }
    cluster.restore(&backup);

    let end = open.next().await.unwrap();
    assert!(end.canceled && end.compact_revision > 0, "{end:?}");
    // Calls have their own connection to etcd, which may return after that of the watches.
    let _revision = until_answered(async || client.revision().await).await;
    // A client that was away comes back with a revision that this history does not have yet.
    let mut late = client.watch_with(watch(last + 1)).await.unwrap();
    assert!(late.next().await.unwrap().created);
    let end = late.next().await.unwrap();
    assert!(end.canceled && end.compact_revision > 0, "{end:?}");
    // It reads again, and watches from there.
    let read = client.revision().await.unwrap();
    assert!(read < last, "{read}");
    let mut next = client.watch_with(watch(read + 1)).await.unwrap();
    assert!(next.next().await.unwrap().created);
    let written = client.put("a", "new").await.unwrap();
    let event = next.next().await.unwrap().events.remove(0);
    assert_eq!(event.kv.unwrap().mod_revision, written);
}
