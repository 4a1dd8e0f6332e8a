//! Values that do not fit into a message of the source.

use std::time::Duration;

use kvwatch::{LagReason, RecvTimeoutError, Selector, Watcher};
use kvwatch_etcd::source::{EtcdSource, SourceCache, SyncError, ValueTooLarge};
use kvwatch_tests::HANG;
use kvwatch_tests::etcd::{Client, Cluster, patient_source};
use tokio::time::timeout;

use super::address;

const MIB: usize = 1024 * 1024;

/// A source of `k/` for messages of 1 MiB.
fn small_source(cluster: &Cluster) -> EtcdSource {
    let source = patient_source(cluster.endpoints()).prefix("k/");
    let source = source.backoff(Duration::ZERO, Duration::ZERO);
    source.message_bytes(MIB)
}

/// A value of 2 MiB.
async fn put_large(client: &Client, key: &str) -> Named {
    let revision = client.put(key, &"x".repeat(2 * MIB)).await.unwrap();
    (key.to_owned(), revision.cast_unsigned(), MIB)
}

/// A key, its revision, and the limit.
type Named = (String, u64, usize);

fn named(error: &ValueTooLarge) -> Named {
    let key = String::from_utf8(error.key.to_vec()).unwrap();
    (key, error.revision, error.limit)
}

fn receive(watcher: &mut Watcher, revision: i64) {
    let event = watcher.recv_timeout(HANG).unwrap();
    assert_eq!(event.revision(), revision.cast_unsigned());
}

#[tokio::test(flavor = "multi_thread")]
async fn reliable_the_watch_goes_on_after_a_value_that_is_too_large() {
    let cluster = Cluster::start(1);
    let client = Client::connect(address(&cluster.endpoints()[0])).await;
    for cache in [SourceCache::Nothing, SourceCache::Keys, SourceCache::Values] {
        client.put("k/small", "1").await.unwrap();
        let source = small_source(&cluster).cache(cache);
        let (hub, source, driver) = source.connect().await.unwrap();
        let _driving = tokio::spawn(driver.run());
        let mut watcher = hub.watch(Selector::all()).unwrap();
        receive(&mut watcher, client.put("k/small", "2").await.unwrap());
        let large = put_large(&client, "k/large").await;
        let Err(RecvTimeoutError::Lagged(missed)) = watcher.recv_timeout(HANG) else {
            panic!("it does not fit");
        };
        let lag = (missed.first, missed.last, missed.reason, missed.heals);
        assert_eq!(lag, (large.1, large.1, LagReason::Lost, false), "{cache:?}");
        let left_out = source.status().left_out;
        assert_eq!(left_out.iter().map(named).collect::<Vec<_>>(), [large]);
        let error = left_out[0].to_string();
        assert!(error.contains("raise EtcdSource::message_bytes"), "{error}");

        receive(&mut watcher, client.put("k/small", "3").await.unwrap());
        receive(&mut watcher, client.put("k/large", "fits").await.unwrap());
        assert_eq!(source.status().left_out, []);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn names_a_value_that_a_mirror_cannot_read() {
    let cluster = Cluster::start(1);
    let client = Client::connect(address(&cluster.endpoints()[0])).await;
    let large = put_large(&client, "k/large").await;
    client.put("k/small", "1").await.unwrap();
    for cache in [SourceCache::Keys, SourceCache::Values] {
        // The source itself needs no such value.
        let (_hub, source, driver) = small_source(&cluster).cache(cache).connect().await.unwrap();
        let _driving = tokio::spawn(driver.run());
        let (all, driver) = source.mirror(Selector::all()).unwrap();
        let _mirroring = tokio::spawn(driver.run());
        let (small, driver) = source.mirror("k/small").unwrap();
        let _mirroring = tokio::spawn(driver.run());

        let view = timeout(HANG, small.sync()).await.expect("it is read");
        assert_eq!(view.unwrap().get("k/small").unwrap(), "1");
        let refused = timeout(HANG, all.sync()).await.expect("it ends");
        let Err(SyncError::ValueTooLarge(error)) = refused else {
            panic!("it does not fit");
        };
        assert_eq!(named(&error), large);
    }
    let (_hub, source, driver) = small_source(&cluster).connect().await.unwrap();
    let _driving = tokio::spawn(driver.run());
    let (all, driver) = source.mirror(Selector::all()).unwrap();
    let _mirroring = tokio::spawn(driver.run());
    timeout(HANG, all.sync())
        .await
        .expect("it ends")
        .unwrap_err();
    client.put("k/large", "fits").await.unwrap();
    let view = timeout(HANG, all.sync()).await.expect("it is read");
    assert_eq!(view.unwrap().get("k/large").unwrap(), "fits");
}
