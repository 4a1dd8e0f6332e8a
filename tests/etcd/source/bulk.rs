//! Many keys and many events, at a cost that etcd can bear.

use std::ops::Range;

use kvwatch::{PrevValue, Selector, WatchOptions};
use kvwatch_etcd::wire::etcdserverpb::{DeleteRangeRequest, TxnRequest};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, EtcdProcess, patient_source, put_in_txn};
use tokio::time::timeout;

fn key(number: usize) -> String {
    format!("k/{number:05}")
}

/// Puts these keys in transactions of 50.
async fn put_all(client: &Client, keys: Range<usize>, value: &'static str) {
    for first in keys.step_by(50) {
        let puts = (first..first + 50).map(|number| put_in_txn(key(number), value));
        let transaction = TxnRequest {
            success: puts.collect(),
            ..TxnRequest::default()
        };
        client.kv().txn(transaction).await.unwrap();
    }
}

/// The number of requests of a method of `KV` that etcd has received.
fn requests(etcd: &EtcdProcess, method: &str) -> u64 {
    let labels = r#"grpc_service="etcdserverpb.KV",grpc_type="unary""#;
    etcd.metric(&format!(
        r#"grpc_server_started_total{{grpc_method="{method}",{labels}}}"#
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn resumes_with_one_list_of_the_keys() {
    let etcd = EtcdProcess::start();
    let client = Client::connect(etcd.address()).await;
    put_all(&client, 0..12_000, "1").await;
    client.put(&key(0), "2").await.unwrap();
    let options = || patient_source([etcd.url()]).prefix("k/");
    let (hub, source, driver) = options().connect().await.unwrap();
    let one_list = requests(&etcd, "Range");
    let driving = tokio::spawn(driver.run());
    let (mirror, driver) = source.mirror(Selector::all()).unwrap();
    tokio::spawn(driver.run());
    let view = timeout(HANG, mirror.sync()).await.unwrap().unwrap();
    assert_eq!(view.len(), 12_000);
    let mut watcher = hub.watch(Selector::all()).unwrap();
    client.put(&key(1), "2").await.unwrap();
    watcher.recv_timeout(HANG).unwrap();
    let (bookmark, cursor) = (watcher.bookmark(), source.cursor().unwrap());
    source.close();
    driving.await.unwrap();

    client.put(&key(2), "2").await.unwrap();
    let before = requests(&etcd, "Range");
    let resumed = options().resume(cursor, [bookmark]);
    let (hub, _source, driver) = resumed.connect().await.unwrap();
    // The proof counts the keys, and reads the last one.
    assert!(requests(&etcd, "Range") - before <= one_list + 2);
    tokio::spawn(driver.run());
    let after = WatchOptions::new().after(bookmark);
    let mut watcher = hub.watch_with(Selector::all(), after).unwrap();
    let event = watcher.recv_timeout(HANG).unwrap();
    assert_eq!(event.key().to_string(), key(2));
}

/// etcd 3.4 would copy its write buffer for each previous value.
#[tokio::test(flavor = "multi_thread")]
async fn reads_previous_values_of_bulk_writes_in_batches() {
    let etcd = EtcdProcess::start_with("http", &["--max-txn-ops", "50"]);
    let client = Client::connect(etcd.address()).await;
    let source = patient_source([etcd.url()]).prefix("k/").prev_value(true);
    let (hub, source, driver) = source.connect().await.unwrap();
    tokio::spawn(driver.run());
    let options = WatchOptions::new().prev_value(true);
    let mut watcher = hub.watch_with(Selector::all(), options).unwrap();
    let mut expect = |keys: Range<usize>, prev: PrevValue| {
        for number in keys {
            let event = watcher.recv_timeout(HANG).unwrap();
            assert_eq!(event.key().to_string(), key(number));
            assert_eq!(event.to_change().prev_value(), &prev);
        }
    };
    put_all(&client, 0..200, "1").await;
    expect(0..200, PrevValue::Absent);
    put_all(&client, 0..200, "2").await;
    let delete = DeleteRangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        ..DeleteRangeRequest::default()
    };
    client.kv().delete_range(delete).await.unwrap();
    expect(0..200, PrevValue::Value("1".into()));
    expect(0..200, PrevValue::Value("2".into()));
    let reads = requests(&etcd, "Txn") - 8;
    assert!((1..50).contains(&reads), "{reads}");
    let status = source.status();
    assert_eq!((status.reconnects, status.resyncs), (0, 0));
}
