//! Progress: which watches are told of it, when, and how often.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kvwatch::{Builder, Replay, ReplayError, ReplayRequest, Replayed, Revision};
use kvwatch_etcd::wire::etcdserverpb::WatchCreateRequest;
use kvwatch_tests::etcd::{Client, Local, PausedClock, WatchStream};
use tonic::transport::Endpoint;

use super::{created, events, from, is_progress, local, revision, since};

/// The longest time between two notifications: ten minutes, and up to a tenth at random.
const INTERVAL: Duration = Duration::from_secs(660);

/// A watch that is to be notified of progress.
fn notified(key: &'static str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.into(),
        progress_notify: true,
        ..WatchCreateRequest::default()
    }
}

/// Opens a stream with these watches, whose ids count from 0.
async fn open<const N: usize>(client: &Client, watches: [WatchCreateRequest; N]) -> WatchStream {
    let mut watches = watches.into_iter();
    let mut stream = client.watch_with(watches.next().unwrap()).await.unwrap();
    assert!(stream.next().await.unwrap().created);
    for watch in watches {
        created(&mut stream, watch).await;
    }
    stream
}

/// Requires that the next responses tell of this progress: ids and revisions, in any order.
async fn assert_progress<const N: usize>(stream: &mut WatchStream, mut expected: [(i64, i64); N]) {
    for told in 0..N {
        let response = stream.next().await.unwrap();
        assert!(is_progress(&response), "{response:?}");
        let progress = (response.watch_id, revision(&response));
        let rest = expected[told..].iter().position(|due| *due == progress);
        let due = rest.unwrap_or_else(|| panic!("{progress:?} is not in {expected:?}"));
        expected.swap(told, told + due);
    }
}

/// Requires that the stream has nothing more to send. Whatever was due is sent between the answers
/// to two requests.
async fn assert_quiet(stream: &mut WatchStream) {
    let watch = created(stream, from("")).await.watch_id;
    stream.cancel(watch);
    let response = stream.next().await.unwrap();
    assert!(response.canceled, "{response:?}");
}

/// As a client watches that has just read its keys.
#[tokio::test]
async fn bookmarkable_a_watch_from_the_next_revision_gets_progress_before_any_write() {
    let (_local, client) = local().await;
    client.put("a", "1").await.unwrap();
    let mut stream = open(&client, [since(3)]).await;
    stream.progress();
    assert_progress(&mut stream, [(-1, 2)]).await;
}

#[tokio::test]
async fn only_quiet_watches_are_notified_and_once_in_an_interval() {
    let (_local, client) = local().await;
    let mut stream = open(&client, [notified("a"), notified("b"), from("b")]).await;
    let clock = PausedClock::new();
    client.put("a", "1").await.unwrap();
    assert_eq!(events(&mut stream, 1).await, [2]);
    // The shortest interval has not passed.
    clock.advance(Duration::from_secs(599)).await;
    assert_quiet(&mut stream).await;
    clock.advance(INTERVAL - Duration::from_secs(599)).await;
    assert_progress(&mut stream, [(1, 2)]).await;
    assert_quiet(&mut stream).await;
    // The event belongs to the interval before.
    for _ in 0..3 {
        clock.advance(INTERVAL).await;
        assert_progress(&mut stream, [(0, 2), (1, 2)]).await;
        assert_quiet(&mut stream).await;
    }
    client.put("aa", "no watch has it").await.unwrap();
    stream.cancel(0);
    assert!(stream.next().await.unwrap().canceled);
    clock.advance(INTERVAL).await;
    assert_progress(&mut stream, [(1, 3)]).await;
    assert_quiet(&mut stream).await;
}

#[tokio::test]
async fn the_interval_begins_with_the_first_watch_that_wants_notifications() {
    let (_local, client) = local().await;
    let mut stream = open(&client, [from(""), notified("a")]).await;
    let clock = PausedClock::new();
    clock.advance(Duration::from_secs(500)).await;
    stream.cancel(1);
    assert!(stream.next().await.unwrap().canceled);
    assert_eq!(created(&mut stream, notified("a")).await.watch_id, 2);
    clock.advance(Duration::from_secs(500)).await;
    assert_quiet(&mut stream).await;
    clock.advance(INTERVAL - Duration::from_secs(500)).await;
    assert_progress(&mut stream, [(2, 1)]).await;
}

/// Some clients write as soon as the stream is open, and expect the watch to see it.
#[tokio::test]
async fn a_stream_opens_once_its_first_request_is_handled() {
    let (_local, client) = local().await;
    // No time passes after which the stream would open in any case.
    let _clock = PausedClock::new();
    let mut stream = client.watch_with(from("")).await.unwrap();
    client.put("a", "1").await.unwrap();
    assert!(stream.next().await.unwrap().created);
    assert_eq!(events(&mut stream, 1).await, [2]);
}

#[tokio::test]
async fn a_request_for_progress_has_one_answer_for_all_watches() {
    let (_local, client) = local().await;
    let mut stream = open(&client, [from("a"), notified("b"), notified("c")]).await;
    for last in 1..4 {
        stream.progress();
        assert_progress(&mut stream, [(-1, last)]).await;
        assert_quiet(&mut stream).await;
        client.put("", "").await.unwrap_err();
        client.put("\0", "no watch has it").await.unwrap();
    }
}

#[tokio::test]
async fn requested_progress_waits_for_events_that_are_still_to_be_sent() {
    let (local, writer) = local().await;
    // The client takes a part of the first event until it reads.
    let small = |endpoint: Endpoint| endpoint.initial_stream_window_size(1000);
    let client = Client::connect_with(local.address(), small).await;
    let mut stream = open(&client, [from("a")]).await;
    let value = "v".repeat(40_000);
    for _ in 0..3 {
        writer.put("a", &value).await.unwrap();
    }
    stream.progress();
    // The answers to later calls are behind the arrival of the request.
    for _ in 0..3 {
        client.revision().await.unwrap();
    }
    assert_eq!(events(&mut stream, 3).await, [2, 3, 4]);
    assert_progress(&mut stream, [(-1, 4)]).await;
}

/// A log that is read for as long as it is told, and has nothing.
struct Endless(Arc<AtomicBool>);

impl Replay for Endless {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        let is_endless = self.0.load(Ordering::SeqCst);
        Ok(Replayed {
            transactions: Vec::new(),
            upto: if is_endless { request.from } else { request.to },
        })
    }
}

#[tokio::test]
async fn a_watch_that_is_behind_or_starts_in_the_future_has_no_progress_and_hides_no_others() {
    const LAST: i64 = 1 << 40;
    let is_endless = Arc::new(AtomicBool::new(true));
    let log = Endless(Arc::clone(&is_endless));
    let engine = Builder::new().start_revision(LAST.cast_unsigned());
    let (_publisher, hub) = engine.replay(log).spawn().unwrap();
    let local = Local::with_hub(hub).await;
    let client = local.client().await;
    let behind = WatchCreateRequest {
        progress_notify: true,
        ..since(1)
    };
    let future = WatchCreateRequest {
        progress_notify: true,
        ..since(LAST + 2)
    };
    let mut stream = open(&client, [behind, notified("a"), future, notified("b")]).await;
    let clock = PausedClock::new();
    for _ in 0..2 {
        stream.progress();
        assert_progress(&mut stream, [(1, LAST), (3, LAST)]).await;
        clock.advance(INTERVAL).await;
        assert_progress(&mut stream, [(1, LAST), (3, LAST)]).await;
        assert_quiet(&mut stream).await;
    }
    stream.cancel(2);
    assert!(stream.next().await.unwrap().canceled);
    is_endless.store(false, Ordering::SeqCst);
    // Once the first watch has read its log, one answer is enough.
    loop {
        stream.progress();
        let response = stream.next().await.unwrap();
        assert!(is_progress(&response) && revision(&response) == LAST);
        if response.watch_id == -1 {
            break;
        }
        assert_eq!(response.watch_id, 1);
        assert_progress(&mut stream, [(3, LAST)]).await;
    }
    assert_quiet(&mut stream).await;
}
