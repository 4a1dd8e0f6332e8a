//! Watches whose client reads too late: the store has compacted what they miss.

use kvwatch_etcd::wire::etcdserverpb::CompactionRequest;
use kvwatch_tests::etcd::Local;

use super::{created, events, from, revision, since};

const EVENTS: i64 = 100;
/// All events together are more than a client that does not read is sent.
const BYTES: usize = 128 * 1024;

#[tokio::test]
async fn a_watch_that_lags_is_cancelled_with_the_revision_it_can_start_at() {
    let local = Local::start(10, |builder| builder).await;
    let (client, slow_client) = (local.client().await, local.client().await);
    let mut stream = slow_client.watch_with(from("a")).await.unwrap();
    assert!(stream.next().await.unwrap().created);
    // Another watch of the stream misses nothing.
    created(&mut stream, from("z")).await;
    let value = "v".repeat(BYTES);
    for _ in 0..EVENTS {
        client.put("a", &value).await.unwrap();
    }
    // The last event remains.
    let compaction = CompactionRequest {
        revision: EVENTS + 1,
        physical: true,
    };
    client.kv().compact(compaction).await.unwrap();
    let mut due = 2;
    let canceled = loop {
        let response = stream.next().await.unwrap();
        assert_eq!(response.watch_id, 0);
        if response.canceled {
            break response;
        }
        for event in response.events {
            assert_eq!(event.kv.unwrap().mod_revision, due);
            due += 1;
        }
    };
    assert!(due <= EVENTS + 1, "the watch missed nothing");
    assert_eq!(canceled.compact_revision, EVENTS + 1);
    assert!(canceled.events.is_empty() && canceled.cancel_reason.is_empty());
    assert_eq!(revision(&canceled), 0);
    created(&mut stream, since(canceled.compact_revision)).await;
    assert_eq!(events(&mut stream, 1).await, [EVENTS + 1]);
    client.put("z", "1").await.unwrap();
    let both = [EVENTS + 2, EVENTS + 2];
    assert_eq!(events(&mut stream, 2).await, both);
}
