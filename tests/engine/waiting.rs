//! Waiting costs nothing: no future wakes itself without progress, and no gap sends a crowd to the history.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::task::Context;
use std::thread;

use futures::StreamExt;
use futures::future::{join, pending, poll_fn};
use kvwatch::mirror::Snapshot;
use kvwatch::source::Sink;
use kvwatch::subscription::FilePositions;
use kvwatch::{
    Builder, EndReason, Hub, Mirror, Overflow, Publisher, Replay, ReplayError, ReplayRequest,
    Replayed, Revision, Selector, Subscription, TryRecvError, WatchOptions, Watcher, WatcherExt,
};
use kvwatch_tests::{LookingWaker, eventually, inline_engine, lost, put, ready_revisions};

/// A log with a put of "k" at each revision. It is unavailable from this revision on.
struct Log(Revision);

impl Replay for Log {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        if request.from >= self.0 {
            return Err(ReplayError::Unavailable("locked".into()));
        }
        Ok(Replayed {
            transactions: vec![(request.from, vec![put("k")])],
            upto: request.from,
        })
    }
}

/// Polls a future for as long as it wakes itself, and returns whether it has completed. Timed retries come from
/// another thread.
#[track_caller]
fn comes_to_rest(future: impl Future) -> bool {
    let own = thread::current().id();
    let wakes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&wakes);
    let count = move || counted.fetch_add(usize::from(thread::current().id() == own), SeqCst);
    let (_, waker) = LookingWaker::pair(count);
    let mut future = pin!(future);
    for _ in 0..20 {
        let is_ready = future
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_ready();
        if is_ready || wakes.swap(0, SeqCst) == 0 {
            return is_ready;
        }
    }
    panic!("it keeps waking itself");
}

/// Checks a wait in the dispatcher's own task: on an idle engine, and before a gap whose log is unavailable.
#[track_caller]
fn check(wait: impl AsyncFn(Hub, Watcher)) {
    for (inline, lost) in [(true, 0), (false, 0), (true, 5), (false, 5)] {
        let builder = Builder::new().inline_dispatch(inline).replay(Log(1));
        let (mut publisher, hub, dispatcher) = builder.build().unwrap();
        let watcher = hub.watch("k").unwrap();
        publisher.lost(lost).unwrap();
        publisher.publish(put("other")).unwrap();
        let waiting = async {
            wait(hub, watcher).await;
            panic!("nothing ends this wait");
        };
        assert!(!comes_to_rest(join(dispatcher.run_async(), waiting)));
    }
}

#[test]
fn waits_of_a_hub_come_to_rest() {
    check(async |hub, _| _ = hub.wait_for_async(9).await);
    check(async |hub, _| _ = hub.ended().await);
    check(async |hub, _watcher| hub.unwatched().await);
}

#[test]
fn receivers_come_to_rest() {
    check(async |_, mut watcher| _ = watcher.recv_async().await);
    check(async |_, mut watcher| _ = watcher.recv_batch_async().await);
    check(async |_, mut watcher| _ = watcher.next().await);
    check(async |_, watcher| _ = watcher.transactions().next().await);
    check(async |_, watcher| _ = watcher.latest().keys().next().await);
    check(async |_, watcher| _ = watcher.decoded(|_: &[u8], _: &[u8]| Some(())).next().await);
    check(async |_, watcher| {
        let (sender, _receiver) = flume::bounded(1);
        _ = kvwatch::flume::forward_async(watcher, sender).await;
    });
    check(async |hub, _| {
        let directory = tempfile::tempdir().unwrap();
        let positions = FilePositions::open(directory.path()).unwrap();
        let options = WatchOptions::new().start_revision(1);
        let opened = Subscription::open(&hub, "s", "k", options, positions);
        _ = opened.unwrap().next().await;
    });
}

#[test]
fn progress_watcher_comes_to_rest() {
    check(async |_, watcher| {
        let mut watcher = watcher.with_progress(u64::MAX);
        _ = watcher.recv_or_progress_async(pending::<()>()).await;
    });
    check(async |_, watcher| _ = watcher.with_progress(10).next().await);
}

#[test]
fn mirror_comes_to_rest() {
    check(async |hub, _| {
        let read = |_| Ok::<_, String>(Snapshot::at(0));
        let (mirror, mut driver) = Mirror::watch(&hub, "k", read).unwrap();
        let states = mirror.watch_state("k").unwrap();
        _ = futures::join!(driver.run_async(), mirror.wait_for_async(9), states.count());
    });
}

#[test]
fn publisher_and_source_come_to_rest() {
    let builder = Builder::new().inline_dispatch(false).ingress_capacity(1);
    let (mut publisher, _hub, _dispatcher) = builder.build().unwrap();
    assert!(comes_to_rest(publisher.publish_async(put("k"))));
    assert!(!comes_to_rest(publisher.publish_async(put("k"))));
    let sink = Sink::new(publisher);
    let source = sink.source();
    assert!(!comes_to_rest(source.status_after_async(&source.status())));
}

#[test]
fn latest_delivers_while_the_log_is_unavailable() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().replay(Log(2)));
    let mut latest = hub.watch("k").unwrap().latest();
    publisher.lost(5).unwrap();
    assert!(comes_to_rest(latest.recv_async()));
}

#[test]
fn try_recv_before_a_poll_comes_to_rest() {
    check(async |_, watcher| {
        let mut latest = watcher.latest();
        let receive = poll_fn(|cx| {
            assert!(latest.try_recv().is_err());
            let polled = latest.poll_recv(cx);
            assert!(latest.try_recv().is_err());
            polled
        });
        drop(receive.await);
    });
}

/// A [`Log`] whose outage moves.
struct Recovering(Arc<AtomicUsize>);

impl Replay for Recovering {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        Log(self.0.load(SeqCst) as Revision).read(request)
    }
}

#[test]
fn try_recv_after_an_outage_wakes_the_task() {
    let unavailable_from = Arc::new(AtomicUsize::new(1));
    let log = Recovering(Arc::clone(&unavailable_from));
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().replay(log));
    // The background job serves this watcher first, and so holds no reference to the other's request.
    let mut first = hub.watch("k").unwrap();
    let mut watcher = hub.watch("k").unwrap().with_progress(u64::MAX);
    publisher.lost(20).unwrap();
    assert!(!comes_to_rest(first.recv_async()));
    let wakes = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&wakes);
    let (_, waker) = LookingWaker::pair(move || counted.fetch_add(1, SeqCst));
    loop {
        let polled = watcher.poll_recv(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        if wakes.swap(0, SeqCst) == 0 {
            break;
        }
    }

    unavailable_from.store(usize::MAX, SeqCst);
    watcher.try_recv().unwrap();
    eventually("the wake for the next event", || wakes.load(SeqCst) > 0);
}

#[test]
fn visible_to_an_adapter_right_after_an_outage() {
    let unavailable_from = Arc::new(AtomicUsize::new(1));
    let log = Recovering(Arc::clone(&unavailable_from));
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().replay(log));
    let mut watcher = hub.watch("k").unwrap().with_progress(u64::MAX);
    publisher.lost(20).unwrap();
    for _ in 0..20 {
        assert!(matches!(watcher.try_recv(), Err(TryRecvError::Empty)));
        unavailable_from.fetch_add(1, SeqCst);
        watcher.try_recv().unwrap();
    }
}

/// What a watcher of "k" gets from `gaps` and one later put, once the history has long moved on. Both kinds of
/// overflow get the same.
fn after_eviction(
    builder: Builder,
    gaps: fn(&mut Publisher),
) -> Vec<Result<Revision, TryRecvError>> {
    let (mut publisher, hub, _dispatcher) = inline_engine(builder.history_events(10));
    let watch = |overflow| hub.watch_with("k", WatchOptions::new().overflow(overflow));
    let watchers = [Overflow::CatchUp, Overflow::Cancel].map(watch);
    gaps(&mut publisher);
    publisher.publish(put("k")).unwrap();
    for _ in 0..100 {
        publisher.publish(put("other")).unwrap();
    }
    let [first, second] = watchers.map(|watcher| {
        let mut watcher = watcher.unwrap();
        Vec::from_iter(watcher.try_iter().map(|item| Ok(item?.revision())))
    });
    assert_eq!(hub.stats().fell_behind, 0);
    assert_eq!(first, second);
    first
}

fn lag(first: Revision, last: Revision, heals: bool) -> Result<Revision, TryRecvError> {
    Err(TryRecvError::Lagged(lost(first, last, heals)))
}

#[test]
fn isolated_several_gaps_need_no_history() {
    let received = after_eviction(Builder::new(), |publisher| {
        publisher.lost(2).unwrap();
        publisher.publish(put("other")).unwrap();
        publisher.lost(5).unwrap();
    });
    assert_eq!(received, [lag(1, 2, false), lag(4, 5, false), Ok(6)]);
}

#[test]
fn isolated_resync_heals_without_the_history() {
    let received = after_eviction(Builder::new(), |publisher| {
        publisher.resync(3, [put("k"), put("other")]).unwrap();
        publisher.resync(6, [put("other")]).unwrap();
    });
    assert_eq!(received, [lag(1, 2, true), Ok(3), lag(4, 5, true), Ok(7)]);
}

#[test]
fn isolated_lost_keys_need_no_history() {
    let received = after_eviction(Builder::new(), |publisher| {
        publisher
            .publish_incomplete(1, [put("k")], Selector::all())
            .unwrap();
    });
    assert_eq!(received, [lag(1, 1, false), Ok(2)]);
}

#[test]
fn isolated_replay_reads_only_the_gap() {
    let builder = Builder::new().replay(Log(4));
    let received = after_eviction(builder, |publisher| publisher.lost(3).unwrap());
    assert_eq!(received, [Ok(1), Ok(2), Ok(3), Ok(4)]);
}

#[test]
fn isolated_queue_holds_a_bounded_number_of_gaps() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().queue_capacity(4));
    let mut watcher = hub.watch("k").unwrap();
    for nth in 1..=10 {
        publisher.resync(2 * nth, []).unwrap();
        assert_eq!(hub.stats().fell_behind, u64::from(nth > 4));
    }
    assert_eq!(watcher.try_iter().count(), 10);
}

#[test]
fn cancel_spares_a_watcher_until_it_recovers() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let options = WatchOptions::new().capacity(2).overflow(Overflow::Cancel);
    let mut watcher = hub.watch_with("k", options).unwrap();
    publisher.lost(1).unwrap();
    publisher.publish(put("k")).unwrap();
    assert_eq!(
        watcher.try_recv().map(|event| event.revision()),
        lag(1, 1, false)
    );
    let mut burst = || (0..5).for_each(|_| _ = publisher.publish(put("k")).unwrap());
    burst();
    assert_eq!(ready_revisions(&mut watcher), [2, 3, 4, 5, 6, 7]);
    burst();
    assert_eq!(watcher.end_reason(), Some(EndReason::Overflow));
}
