//! A source's snapshots, and the audit of its keys.

use std::time::Duration;

use kvwatch::mirror::Step;
use kvwatch::{Builder, Change, EndReason, Mirror, RecvError, Selector};
use kvwatch_etcd::record;
use kvwatch_etcd::wire::mvccpb::KeyValue;
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, Cluster, Local, patient_source};

use super::address;

/// Otherwise a backup that is restored before the hub is there leaves the mirror in another history.
#[tokio::test(flavor = "multi_thread")]
async fn ordered_a_snapshot_is_not_ahead_of_the_hub() {
    let cluster = Cluster::start(1);
    let client = Client::connect(address(&cluster.endpoints()[0])).await;
    client.put("a", "1").await.unwrap();
    let source = patient_source(cluster.endpoints()).everything();
    let (hub, handle, _driver) = source.connect().await.unwrap();
    client.put("a", "2").await.unwrap();
    let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), handle.snapshot()).unwrap();
    let loaded = driver.step_async().await.unwrap();
    assert_eq!(loaded, Step::Loaded { revision: 2 });
    assert_eq!(mirror.view().unwrap().get("a").unwrap(), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn reliable_an_audit_finds_what_etcd_did_not_send() {
    let (mut publisher, events) = Builder::new().start_revision(1).spawn().unwrap();
    let server = Local::with_hub(events).await;
    let client = server.client().await;
    let source = patient_source([format!("http://{}", server.address())]).everything();
    let source = source.audit(Duration::from_millis(50));
    let (hub, mut handle, driver) = source.connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let mut watcher = hub.watch(Selector::all()).unwrap();
    assert_eq!(client.put("a", "1").await.unwrap(), 2);
    let put = |key: &'static str, revision: i64| {
        let kv = KeyValue {
            key: key.into(),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
            ..KeyValue::default()
        };
        Change::put(key, record::encode(&kv))
    };
    publisher.publish(put("a", 2)).unwrap();
    hub.wait_for_async(2).await.unwrap();
    // Several audits find nothing.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(handle.status().resets, 0);
    // The server stores a change that it does not send.
    assert_eq!(client.put("b", "1").await.unwrap(), 3);
    assert_eq!(client.put("c", "1").await.unwrap(), 4);
    let changes = [(3, vec![]), (4, vec![put("c", 4)])];
    publisher.publish_transactions(changes).unwrap();
    let new = tokio::time::timeout(HANG, handle.hub_changed()).await;
    assert_eq!(new.expect("the audit finds it").revision(), 4);
    let revisions = [(); 2].map(|()| watcher.recv().unwrap().revision());
    assert_eq!(revisions, [2, 4]);
    let end = Err(RecvError::Closed(EndReason::SourceReset));
    assert_eq!(watcher.recv(), end);
}
