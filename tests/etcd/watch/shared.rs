//! Clients with different options receive the same events, which the server encodes once for all of
//! them.

use futures::future::join_all;
use kvwatch::{Selector, WatchOptions};
use kvwatch_etcd::wire::etcdserverpb::watch_create_request::FilterType;
use kvwatch_etcd::wire::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest, request_op::Request,
};
use kvwatch_etcd::wire::mvccpb::Event;
use kvwatch_etcd::wire::mvccpb::event::EventType;
use kvwatch_etcd::{Limits, record};
use kvwatch_tests::etcd::{Client, Local, WatchStream};

use super::{revision, since};

const MESSAGE_BYTES: usize = 40_000;
/// Revisions of writes, which begin with 2.
const WRITES: i64 = 24;

/// The operations of one revision: puts of values from a few bytes to more than half a response, and
/// a delete.
fn operations(revision: i64) -> Vec<RequestOp> {
    let sizes = [10, 3000, 17_000, 500, 18_000, 0];
    let count = 1 + revision as usize % 4;
    let mut all = Vec::new();
    for nth in 0..count {
        let size = sizes[(revision as usize * 5 + nth) % sizes.len()];
        all.push(Request::RequestPut(PutRequest {
            key: format!("k{nth}").into(),
            value: format!("{revision}.{nth} {}", "v".repeat(size)).into(),
            ..PutRequest::default()
        }));
    }
    if revision % 3 == 0 {
        all.push(Request::RequestDeleteRange(DeleteRangeRequest {
            key: format!("k{count}").into(),
            range_end: "k9".into(),
            ..DeleteRangeRequest::default()
        }));
    }
    let operation = |request| RequestOp {
        request: Some(request),
    };
    all.into_iter().map(operation).collect()
}

/// The watches from `start` on, in every combination of their options.
fn watches(start: i64) -> impl Iterator<Item = WatchCreateRequest> {
    let filters = [vec![], vec![FilterType::Noput], vec![FilterType::Nodelete]];
    filters.into_iter().flat_map(move |filters| {
        (0..4).map(move |bits| WatchCreateRequest {
            prev_kv: bits & 1 != 0,
            fragment: bits & 2 != 0,
            filters: filters.iter().map(|filter| (*filter).into()).collect(),
            ..since(start)
        })
    })
}

/// What a watch is to receive of all events.
fn expected(all: &[Event], watch: &WatchCreateRequest) -> Vec<Event> {
    let is_wanted = |event: &&Event| {
        let filter = match event.r#type() {
            EventType::Put => FilterType::Noput,
            EventType::Delete => FilterType::Nodelete,
        };
        event.kv.as_ref().unwrap().mod_revision >= watch.start_revision
            && !watch.filters.contains(&filter.into())
    };
    let event = |event: &Event| Event {
        prev_kv: event.prev_kv.clone().filter(|_| watch.prev_kv),
        ..event.clone()
    };
    all.iter().filter(is_wanted).map(event).collect()
}

/// Receives as many events. A revision arrives in one response, or in fragments if the client accepts
/// them.
async fn receive(stream: &mut WatchStream, watch: &WatchCreateRequest, count: usize) -> Vec<Event> {
    let mut received: Vec<Event> = Vec::new();
    let mut is_fragment = false;
    while received.len() < count {
        let response = stream.next().await.unwrap();
        let last = |events: &[Event]| {
            events
                .last()
                .map(|last| last.kv.as_ref().unwrap().mod_revision)
        };
        assert_eq!(last(&response.events), Some(revision(&response)));
        let first = response.events[0].kv.as_ref().unwrap().mod_revision;
        assert!(
            is_fragment || last(&received) < Some(first),
            "a revision is split"
        );
        let bytes = |event: &Event| prost::Message::encoded_len(event);
        let bytes: usize = response.events.iter().map(bytes).sum();
        assert!(!watch.fragment || bytes <= MESSAGE_BYTES || response.events.len() == 1);
        is_fragment = response.fragment;
        assert!(watch.fragment || !is_fragment);
        received.extend(response.events);
    }
    assert!(!is_fragment, "the last response is a fragment");
    received
}

async fn write(client: &Client, revision: i64) {
    let txn = TxnRequest {
        success: operations(revision),
        ..TxnRequest::default()
    };
    let answer = client.kv().txn(txn).await.unwrap().into_inner();
    assert_eq!(answer.header.unwrap().revision, revision);
}

#[tokio::test]
async fn every_client_receives_the_events_that_its_options_ask_for() {
    let mut limits = Limits::default();
    limits.message_bytes = MESSAGE_BYTES;
    let local = Local::start(1000, |builder| builder.limits(limits)).await;
    let writer = local.client().await;
    let mut open = Vec::new();
    for revision in 2..WRITES + 2 {
        // Some watches are live from the start, some begin later with older events.
        if revision % 12 == 2 {
            for watch in [2, 2, revision].into_iter().flat_map(watches) {
                // Unread streams would use up the window of a connection that they share.
                let client = local.client().await;
                let mut stream = client.watch_with(watch.clone()).await.unwrap();
                assert!(stream.next().await.unwrap().created);
                open.push((stream, watch));
            }
        }
        write(&writer, revision).await;
    }
    let options = WatchOptions::new().start_revision(2).prev_value(true);
    let hub = local.hub();
    let mut watcher = hub.watch_with(Selector::all(), options).unwrap();
    // A write may be answered before its events are in the queues.
    let last = (WRITES + 1).cast_unsigned();
    hub.wait_for_async(last).await.unwrap();
    let all = watcher.try_iter();
    let all: Vec<Event> = all
        .map(|event| record::event(event.unwrap().as_ref()))
        .collect();
    let reading = open.into_iter().map(async |(mut stream, watch)| {
        let expected = expected(&all, &watch);
        assert!(!expected.is_empty());
        let received = receive(&mut stream, &watch, expected.len()).await;
        assert!(received == expected, "{watch:?}");
    });
    join_all(reading).await;
}
