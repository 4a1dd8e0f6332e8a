//! Watches of a hub that has started at the clock, and of hubs that only look like one.

use std::future::pending;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use kvwatch::mirror::{Snapshot, SnapshotRequest};
use kvwatch::{Builder, Hub, Mirror, Publisher, Revision, Selector};
use kvwatch_etcd::wire::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvwatch_etcd::{Etcd, EtcdBuilder, Store, clock_revision};
use kvwatch_tests::etcd::WatchStream;
use kvwatch_tests::{eventually, put};

use crate::own_server::{WithWrites, for_source, serve, sink};

/// Two seconds of the clock.
const AHEAD: Revision = 2_000_000;

fn at_clock() -> Builder {
    Builder::new().start_revision(clock_revision().unwrap())
}

/// Returns a watch of the key `k` that the server has confirmed, and the revision of that confirmation.
async fn watch(etcd: EtcdBuilder<impl Store>, start: Revision) -> (WatchStream, Revision) {
    let (client, _serving) = serve(etcd, pending()).await;
    let request = WatchCreateRequest {
        key: "k".into(),
        start_revision: start.cast_signed(),
        ..WatchCreateRequest::default()
    };
    let mut stream = client.watch_with(request).await.unwrap();
    let created = stream.next().await.unwrap();
    assert!(created.created && !created.canceled, "{created:?}");
    (stream, created.header.unwrap().revision.cast_unsigned())
}

/// Publishes a change at `revision` and no gap before it, and returns the next response of the watch.
async fn respond(
    mut stream: WatchStream,
    publisher: &mut Publisher,
    revision: Revision,
) -> WatchResponse {
    let next = publisher.revision() + 1;
    let empty = (next < revision).then_some((next, None));
    let entries = empty.into_iter().chain([(revision, Some(put("k")))]);
    publisher.publish_transactions(entries).unwrap();
    stream.next().await.unwrap()
}

#[track_caller]
fn assert_has_event(response: &WatchResponse, revision: Revision) {
    let kv = response.events.first().and_then(|event| event.kv.as_ref());
    let found = kv.map(|kv| kv.mod_revision.cast_unsigned());
    assert_eq!(found, Some(revision), "{response:?}");
}

#[tokio::test]
async fn watch_from_a_later_run_is_compacted() {
    for has_mirror in [false, true] {
        for ahead in [2, AHEAD] {
            let (mut publisher, hub) = at_clock().spawn().unwrap();
            let now = publisher.publish(put("k")).unwrap();
            let read = |request: SnapshotRequest| io::Result::Ok(Snapshot::at(request.at_least()));
            let (mirror, _driver) = Mirror::watch(&hub, Selector::all(), read).unwrap();
            let etcd = if has_mirror {
                Etcd::for_mirror(mirror)
            } else {
                Etcd::for_hub(hub)
            };
            let (stream, _) = watch(etcd, now + ahead).await;
            let response = respond(stream, &mut publisher, now + ahead).await;
            assert!(response.canceled, "{response:?}");
            assert_eq!(response.compact_revision.cast_unsigned(), now);
        }
    }
}

#[tokio::test]
async fn watch_may_start_at_the_next_revision() {
    let (mut publisher, hub) = at_clock().spawn().unwrap();
    let next = hub.revision() + 1;
    let (stream, _) = watch(Etcd::for_hub(hub), next).await;
    assert_has_event(&respond(stream, &mut publisher, next).await, next);
}

#[tokio::test]
async fn future_watch_waits_on_other_hubs() {
    let clock = clock_revision().unwrap();
    let timestamp = UNIX_EPOCH.elapsed().unwrap().as_nanos() as Revision;
    let builders = [
        // Raft nodes that are behind. The second cluster has begun at the clock, long ago.
        Builder::new().epoch(1).start_revision(8),
        Builder::new().epoch(1).start_revision(clock - 1000 * AHEAD),
        // Stores of timestamps.
        (Builder::new().sparse_revisions(true)).start_revision(timestamp),
        at_clock().sparse_revisions(true),
    ];
    for builder in builders {
        let (mut publisher, hub) = builder.spawn().unwrap();
        let start = hub.revision() + AHEAD;
        let (stream, _) = watch(Etcd::for_hub(hub), start).await;
        assert_has_event(&respond(stream, &mut publisher, start).await, start);
    }
}

#[tokio::test]
async fn future_watch_of_an_own_store_is_compacted() {
    let (mut publisher, hub) = at_clock().spawn().unwrap();
    let start = hub.revision() + AHEAD;
    let (stream, _) = watch(Etcd::builder(hub, Arc::new(WithWrites)), start).await;
    assert!(respond(stream, &mut publisher, start).await.canceled);
}

#[tokio::test]
async fn future_watch_waits_on_an_own_store_with_revisions() {
    let (mut publisher, hub) = Builder::new().start_revision(8).spawn().unwrap();
    let (stream, _) = watch(Etcd::builder(hub, Arc::new(WithWrites)), 20).await;
    assert_has_event(&respond(stream, &mut publisher, 20).await, 20);
}

/// Watches from `start` as a client that resumes `skip` revisions after each compacted one. Returns the watch and the
/// number of refusals.
async fn resume(hub: &Hub, mut start: Revision, skip: Revision) -> (WatchStream, usize) {
    for refusals in 0..5 {
        let (mut stream, _) = watch(Etcd::for_hub(hub.clone()), start).await;
        // The response to this request follows a refusal.
        stream.progress();
        let compacted = stream.next().await.unwrap().compact_revision;
        if compacted == 0 {
            return (stream, refusals);
        }
        start = compacted.cast_unsigned() + skip;
    }
    panic!("the client is refused again and again");
}

#[tokio::test]
async fn client_of_another_run_is_refused_once() {
    for history in [0, 100] {
        for skip in [0, 1] {
            for offset in [-1000, 1000] {
                let (mut publisher, hub) = at_clock().history_events(history).spawn().unwrap();
                let start = hub.revision().saturating_add_signed(offset);
                let (stream, refusals) = resume(&hub, start, skip).await;
                assert_eq!(refusals, 1);
                let next = hub.revision() + 1;
                assert_has_event(&respond(stream, &mut publisher, next).await, next);
            }
        }
    }
}

#[tokio::test]
async fn client_resumes_after_writes_without_a_history() {
    for skip in [0, 1] {
        for offset in [-1000, 1000] {
            let (mut publisher, hub) = at_clock().history_events(0).spawn().unwrap();
            let now = publisher.publish(put("k")).unwrap();
            hub.wait_for_async(now).await.unwrap();
            let (stream, _) = resume(&hub, now.saturating_add_signed(offset), skip).await;
            assert_has_event(&respond(stream, &mut publisher, now + 1).await, now + 1);
        }
    }
}

#[tokio::test]
async fn future_watch_waits_on_a_source() {
    let mut sink = sink(at_clock());
    let start = sink.source().hub().revision() + AHEAD;
    let (mut stream, _) = watch(for_source(&sink.source()), start).await;
    let update = kvwatch::source::Update::Transactions(vec![(start, vec![put("k")])]);
    sink.apply(update).unwrap();
    assert_has_event(&stream.next().await.unwrap(), start);
}

/// etcd's Go client resumes at the revision of its confirmation.
#[tokio::test]
async fn watch_resumes_before_the_first_publish() {
    let (mut publisher, hub) = at_clock().spawn().unwrap();
    let (dropped, confirmed) = watch(Etcd::for_hub(hub.clone()), 0).await;
    drop(dropped);
    let missed = publisher.publish(put("k")).unwrap();
    let (mut stream, _) = watch(Etcd::for_hub(hub), confirmed).await;
    assert_has_event(&stream.next().await.unwrap(), missed);
}

/// The client may lack the changes of that commit.
#[tokio::test]
async fn last_commit_is_compacted_after_a_restart() {
    let (mut first_run, _hub) = at_clock().spawn().unwrap();
    // Other tests read the clock too, and must not get this commit's number.
    let last_commit = first_run.revision() + 1000 * AHEAD;
    let commit = [(last_commit, [put("k")])];
    first_run.publish_transactions(commit).unwrap();
    for last_commit in [7, last_commit] {
        let (_publisher, hub) = Builder::new().start_revision(last_commit).spawn().unwrap();
        let (mut stream, _) = watch(Etcd::for_hub(hub), last_commit).await;
        let compacted = stream.next().await.unwrap().compact_revision;
        assert_eq!(compacted.cast_unsigned(), last_commit + 1);
    }
}

#[test]
fn restart_is_above_a_fast_run() {
    let (mut publisher, _hub) = at_clock().spawn().unwrap();
    let started = Instant::now();
    let entries = (publisher.revision() + 1..).map(|revision| (revision, None));
    let last = publisher.publish_transactions(entries.take(200_000));
    eventually("the run has lasted as long as 200,000 commits may", || {
        started.elapsed() > Duration::from_millis(250)
    });
    assert!(clock_revision().unwrap() > last.unwrap());
}
