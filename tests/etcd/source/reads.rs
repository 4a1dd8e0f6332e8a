//! What a source reads of etcd's keys, and how much at a time.

use kvwatch::{Selector, WatchOptions};
use kvwatch_etcd::source::{SourceCache, SourceHandle, SourceState};
use kvwatch_etcd::wire::etcdserverpb::{CompactionRequest, RangeRequest};
use kvwatch_tests::etcd::{Client, Cluster, patient_source};
use kvwatch_tests::link::Link;
use kvwatch_tests::{HANG, eventually};
use tokio::time::timeout;

use super::address;
use super::relay::{Answers, Relay};

const MIB: usize = 1024 * 1024;

#[tokio::test(flavor = "multi_thread")]
async fn reads_values_that_fill_several_messages() {
    for cluster in Cluster::of_each_version() {
        let client = Client::connect(address(&cluster.endpoints()[0])).await;
        let large = "x".repeat(MIB);
        for key in ["k/a", "k/b", "k/c", "k/d", "k/e"] {
            client.put(key, &large).await.unwrap();
        }
        client.put("k/f", "small").await.unwrap();
        let source = patient_source(cluster.endpoints()).prefix("k/");
        let source = source.cache(SourceCache::Values).message_bytes(4 * MIB);
        let (hub, source, driver) = source.connect().await.unwrap();
        let _driving = tokio::spawn(driver.run());
        let (mirror, driver) = source.mirror(Selector::all()).unwrap();
        let _mirroring = tokio::spawn(driver.run());
        let view = timeout(HANG, mirror.mirror().wait_for_async(hub.revision())).await;
        let view = view.expect("it is read").unwrap();
        assert_eq!(view.get("k/e").unwrap().len(), large.len());
        assert_eq!(view.get("k/f").unwrap(), "small");
    }
}

fn become_live(source: &SourceHandle) {
    eventually("the source is live", || {
        matches!(source.status().state, SourceState::Live { .. })
    });
}

/// Up to version 3.6 a member reads every key and value of the range for such a request.
fn reads_whole_range(request: &RangeRequest) -> bool {
    let has_bounds = request.min_mod_revision != 0
        || request.max_mod_revision != 0
        || request.min_create_revision != 0
        || request.max_create_revision != 0;
    let is_sorted = request.sort_order != 0 || request.sort_target != 0;
    let is_unbounded = request.limit == 0 && !request.count_only;
    !request.range_end.is_empty() && (has_bounds || is_sorted || is_unbounded)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_request_reads_the_whole_range() {
    for cluster in Cluster::of_each_version() {
        let client = Client::connect(address(&cluster.endpoints()[0])).await;
        for key in 0..50 {
            client.put(&format!("k/{key}"), "1").await.unwrap();
        }
        let relay = Relay::to(&cluster.endpoints()[0], Answers::Etcd).await;
        for cache in [SourceCache::Nothing, SourceCache::Keys, SourceCache::Values] {
            let mut link = Link::to(address(&relay.url())).await;
            let source = || patient_source([link.url()]).prefix("k/").cache(cache);
            let (hub, handle, driver) = source().connect().await.unwrap();
            let driving = tokio::spawn(driver.run());
            become_live(&handle);
            let written = client.put("k/7", "2").await.unwrap().cast_unsigned();
            hub.wait_for_async(written).await.unwrap();
            let resumed = source();
            // The last event is compacted, so the source must prove the history by reads.
            link.refuse().await;
            client.put("outside", "1").await.unwrap();
            let revision = client.put("outside", "2").await.unwrap();
            let compact = CompactionRequest {
                revision,
                physical: true,
            };
            client.kv().compact(compact).await.unwrap();
            link.cut().await;
            let written = client.put("k/8", "3").await.unwrap().cast_unsigned();
            hub.wait_for_async(written).await.unwrap();
            let last = hub.watch(Selector::all()).unwrap().bookmark();
            let cursor = handle.cursor().unwrap();
            handle.close();
            driving.await.unwrap();

            let resumed = resumed.resume(cursor, [last]).connect().await.unwrap();
            let after = WatchOptions::new().after(last);
            let _watcher = resumed.0.watch_with(Selector::all(), after).unwrap();
            let requests = relay.take_ranges();
            let whole: Vec<_> = requests.iter().filter(|it| reads_whole_range(it)).collect();
            assert!(whole.is_empty(), "{cache:?}: {whole:#?}");
            assert!(!requests.is_empty());
        }
    }
}
