//! What a source notices of a range in which nothing happens: a restored backup, a compaction, a full
//! cluster.

use kvwatch_etcd::source::SourceState;
use kvwatch_etcd::wire::etcdserverpb::CompactionRequest;
use kvwatch_tests::etcd::{Client, EtcdProcess, Etcdctl, patient_source, until_answered};
use kvwatch_tests::{HANG, eventually};

use super::{Set, restore, start};

async fn expect_reset(set: &mut Set) {
    let changed = tokio::time::timeout(HANG, set.handle.hub_changed()).await;
    assert!(changed.is_ok(), "{:?}", set.handle.status());
}

/// The new history has passed a put that it lacks, and does not touch the range.
#[tokio::test(flavor = "multi_thread")]
async fn clean_a_restored_backup_of_a_quiet_range_is_noticed() {
    let mut set = start().await;
    let backup = set.cluster.save();
    set.client.put("k/a", "lost").await.unwrap();
    set.watcher.recv_timeout(HANG).unwrap();
    restore(&mut set, &backup).await;
    set.link.cut().await;
    expect_reset(&mut set).await;
}

/// What is lost has left no trace in the keys, and a later write touches the range.
#[tokio::test(flavor = "multi_thread")]
async fn clean_a_restored_backup_that_lacks_a_put_and_its_delete_is_noticed() {
    let mut set = start().await;
    let backup = set.cluster.save();
    set.client.put("k/x", "lost").await.unwrap();
    let _deleted = Etcdctl::new(&set.cluster.endpoints()[0]).run(&["del", "k/x"]);
    set.watcher.recv_timeout(HANG).unwrap();
    set.watcher.recv_timeout(HANG).unwrap();
    restore(&mut set, &backup).await;
    set.client.put("k/c", "new").await.unwrap();
    set.link.cut().await;
    expect_reset(&mut set).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_source_is_live_after_its_last_delete_was_compacted() {
    let mut set = start().await;
    let _deleted = Etcdctl::new(&set.cluster.endpoints()[0]).run(&["del", "k/a"]);
    set.watcher.recv_timeout(HANG).unwrap();
    set.link.refuse().await;
    let revision = set.client.revision().await.unwrap();
    let compact = CompactionRequest {
        revision,
        physical: true,
    };
    set.client.kv().compact(compact).await.unwrap();
    set.link.cut().await;
    eventually("the source is live", || {
        matches!(set.handle.status().state, SourceState::Live { .. })
    });
    assert_eq!(set.handle.status().resets, 0);
}

/// Only a revision outside of the range is compacted after the last event.
#[tokio::test(flavor = "multi_thread")]
async fn reliable_a_compaction_that_removed_nothing_unseen_is_no_lag() {
    let mut set = start().await;
    set.client.put("k/a", "2").await.unwrap();
    set.watcher.recv_timeout(HANG).unwrap();
    set.link.refuse().await;
    let revision = set.client.put("outside", "1").await.unwrap();
    let compact = CompactionRequest {
        revision,
        physical: true,
    };
    set.client.kv().compact(compact).await.unwrap();
    let last = set.client.put("k/a", "3").await.unwrap();
    set.link.cut().await;
    set.hub.wait_for_async(last.cast_unsigned()).await.unwrap();
    let event = set.watcher.recv_timeout(HANG).unwrap();
    assert_eq!(event.revision(), last.cast_unsigned());
}

/// etcd then takes deletes, but not the fence.
#[tokio::test(flavor = "multi_thread")]
async fn reliable_the_watch_stays_while_etcd_has_no_room_for_the_fence() {
    let etcd = EtcdProcess::start_with_quota("4194304");
    let client = Client::connect(etcd.address()).await;
    until_answered(async || client.put("k/a", "1").await).await;
    let source = patient_source([etcd.url()]).prefix("k/").fence("k/fence");
    let (hub, handle, driver) = source.connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let mut watcher = hub.watch("k/a").unwrap();
    let large = "x".repeat(1_000_000);
    while client.put("other", &large).await.is_ok() {}

    let revision = client.revision().await.unwrap().cast_unsigned();
    let waiting = tokio::spawn(hub.wait_for_async(revision));
    let refused = r#"grpc_server_handled_total{grpc_code="ResourceExhausted",grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"}"#;
    eventually("the fence is refused", || etcd.metric(refused) > 1);
    let _deleted = Etcdctl::new(etcd.address()).run(&["del", "k/a"]);
    let event = watcher.recv_timeout(HANG).unwrap();
    assert_eq!(event.revision(), revision + 1);
    waiting.await.unwrap().unwrap();
    assert_eq!(handle.status().reconnects, 0);
}
