//! Watches from around the revision at which etcd was compacted.

use kvwatch_etcd::wire::etcdserverpb::{CompactionRequest, WatchCreateRequest, WatchResponse};
use kvwatch_tests::etcd::{Client, Cluster};

use super::super::source::address;
use super::proxy;

const COMPACTED: i64 = 39;

/// The first response with events, or the end of the watch.
async fn first_response(client: &Client, start_revision: i64) -> WatchResponse {
    let request = WatchCreateRequest {
        key: "a".into(),
        start_revision,
        ..WatchCreateRequest::default()
    };
    let mut watch = client.watch_with(request).await.unwrap();
    loop {
        let response = watch.next().await.unwrap();
        if response.canceled || !response.events.is_empty() {
            return response;
        }
    }
}

fn first_revision(response: &WatchResponse) -> Option<i64> {
    let event = response.events.first()?;
    Some(event.kv.as_ref()?.mod_revision)
}

#[tokio::test]
async fn serves_the_revision_that_a_refusal_names() {
    for cluster in Cluster::of_each_version() {
        let direct = Client::connect(address(&cluster.endpoints()[0])).await;
        while direct.put("a", "1").await.unwrap() < COMPACTED + 10 {}
        let compaction = CompactionRequest {
            revision: COMPACTED,
            physical: true,
        };
        direct.kv().compact(compaction).await.unwrap();
        let proxy = proxy(&cluster.endpoints(), &[]);
        let client = Client::connect(proxy.address()).await;

        let refused = first_response(&client, 5).await;
        let named = refused.compact_revision;
        assert!(refused.canceled && named >= COMPACTED, "{refused:?}");
        for start in [COMPACTED, named] {
            assert_eq!(
                first_revision(&first_response(&direct, start).await),
                Some(start)
            );
            let served = first_response(&client, start).await;
            assert_eq!(first_revision(&served), Some(start), "{served:?}");
        }
    }
}
