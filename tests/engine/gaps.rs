//! What the store cannot publish: lost revisions, jumps of its state, its replacement; and
//! bookmarks, which tell the lives of a store apart.

use std::future::Future;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use futures::executor::block_on;
use kvwatch::{
    Bookmark, Builder, Change, EndReason, Filter, Hub, Lossy, PublishErrorKind, RecvError, Replay,
    ReplayError, ReplayRequest, Replayed, Revision, Selector, TryRecvError, WaitError, WatchError,
    WatchOptions, Watcher,
};
use kvwatch_tests::{
    CountingWaker, HANG, dropped, eventually, inline_engine, join_in_time, lost, put,
    ready_revisions, removed,
};

fn from(revision: Revision) -> WatchOptions {
    WatchOptions::new().start_revision(revision)
}

/// The next lag, which must be there.
fn lag(watcher: &mut Watcher) -> kvwatch::Lagged {
    match watcher.try_recv() {
        Err(TryRecvError::Lagged(lagged)) => lagged,
        other => panic!("{other:?} instead of a lag"),
    }
}

#[test]
fn reliable_lost_revisions_are_named_to_live_and_later_watchers() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut live = hub.watch("k").unwrap();
    let mut other = hub.watch("other").unwrap();
    publisher.publish(put("k")).unwrap();
    publisher.lost(5).unwrap();
    publisher.lost(3).unwrap();
    assert_eq!(
        publisher.revision(),
        5,
        "what was published or lost is not lost again"
    );
    publisher.publish(put("k")).unwrap();
    let mut late = hub.watch_with("k", from(1)).unwrap();
    for watcher in [&mut live, &mut late] {
        assert_eq!(watcher.try_recv().unwrap().revision(), 1);
        assert_eq!(lag(watcher), lost(2, 5, false));
        assert_eq!(ready_revisions(watcher), [6]);
    }
    // A lag has no key.
    assert_eq!(lag(&mut other), lost(2, 5, false));
    assert_eq!(ready_revisions(&mut other), [0; 0]);
    // Only the late one has been behind.
    let stats = hub.stats();
    assert_eq!((stats.fell_behind, stats.caught_up), (0, 1));
    let refused = publisher.lost(u64::MAX).unwrap_err();
    assert_eq!(refused.into_input(), u64::MAX);
}

#[test]
fn resumable_no_watch_starts_within_a_gap() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    publisher.publish(put("k")).unwrap();
    publisher.lost(5).unwrap();
    publisher.resync(9, [put("k")]).unwrap();
    publisher.publish(put("k")).unwrap();
    let refused = |start| match hub.watch_with("k", from(start)) {
        Err(WatchError::Compacted { requested, oldest }) if requested == start => oldest,
        other => panic!("{other:?} from {start}"),
    };
    assert_eq!([3, 4, 5].map(refused), [6; 3]);
    assert_eq!([7, 8, 9].map(refused), [10; 3]);
    // Right before a gap the state is known.
    assert_eq!(
        lag(&mut hub.watch_with("k", from(2)).unwrap()),
        lost(2, 5, false)
    );
    let mut whole = hub.watch_with("k", from(6)).unwrap();
    assert_eq!(lag(&mut whole), lost(6, 8, true));
    assert_eq!(ready_revisions(&mut whole), [9, 10]);
}

#[test]
fn reliable_resync_heals_every_watcher_that_stands_before_it() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut idle = hub.watch(Selector::prefix("a")).unwrap();
    let mut queued = hub.watch("a1").unwrap();
    let mut future = hub.watch_with("a1", from(20)).unwrap();
    let mut later = hub.watch_with("a1", from(33)).unwrap();
    publisher.publish(put("a1")).unwrap();
    assert_eq!(ready_revisions(&mut idle), [1]);
    let mut behind = hub.watch_with("a1", from(1)).unwrap();
    let difference = [Change::delete("a1"), put("a2"), put("b")];
    assert_eq!(publisher.resync(32, difference).unwrap(), 32);
    publisher.publish(put("a1")).unwrap();

    assert_eq!(lag(&mut idle), lost(2, 31, true));
    assert_eq!(idle.progress(), 31, "the difference is still to come");
    let batch = idle.try_recv_batch().unwrap();
    assert_eq!((batch.len(), batch.last_revision()), (2, 32));
    drop(batch);
    assert_eq!(ready_revisions(&mut idle), [33]);
    for watcher in [&mut queued, &mut behind] {
        assert_eq!(watcher.try_recv().unwrap().revision(), 1);
        assert_eq!(lag(watcher), lost(2, 31, true));
        assert_eq!(ready_revisions(watcher), [32, 33]);
    }
    // It has no state that the difference could change.
    assert_eq!(lag(&mut future), lost(20, 32, false));
    assert_eq!(ready_revisions(&mut future), [33]);
    assert_eq!(ready_revisions(&mut later), [33]);
}

/// The leader's key was deleted and put again during the jump, so the difference has only a put.
#[test]
fn reliable_filtered_lag_does_not_heal() {
    for filter in [Filter::Deletes, Filter::Puts] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let watch = |filter| hub.watch_with("leader", from(1).filter(filter)).unwrap();
        let mut live = watch(filter);
        let mut unfiltered = watch(Filter::All);
        publisher.resync(9, [put("leader")]).unwrap();
        let both = [Change::delete("leader"), put("leader")];
        publisher.publish_transaction(both).unwrap();
        let mut resumed = watch(filter);
        for watcher in [&mut live, &mut resumed] {
            assert_eq!(lag(watcher), lost(1, 9, false));
            assert_eq!(watcher.bookmark().revision, 9);
            assert_eq!(ready_revisions(watcher), [10]);
        }
        assert_eq!(lag(&mut unfiltered), lost(1, 8, true));
    }
}

#[test]
fn reliable_resync_does_not_heal_where_more_was_lost() {
    // The history has moved past it.
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().history_events(2));
    publisher.resync(5, [put("k")]).unwrap();
    let mut watcher = hub.watch_with("k", from(1)).unwrap();
    publisher.publish(put("k")).unwrap();
    publisher.publish(put("k")).unwrap();
    assert_eq!(lag(&mut watcher), removed(1, 5));
    assert_eq!(ready_revisions(&mut watcher), [6, 7]);
    // There is no history.
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().history_events(0));
    let mut watcher = hub.watch("k").unwrap();
    publisher.resync(5, [put("k")]).unwrap();
    publisher.publish(put("k")).unwrap();
    assert_eq!(lag(&mut watcher), lost(1, 5, false));
    // A lossy publish has dropped what is right before.
    let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    let (mut publisher, hub, dispatcher) = builder.build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish(put("k")).unwrap();
    publisher.publish_lossy(put("k")).unwrap();
    assert!(
        publisher
            .resync_async(9, [put("k")])
            .now_or_never()
            .is_none()
    );
    assert_eq!(publisher.revision(), 2);
    let dispatching = thread::spawn(|| dispatcher.run());
    publisher.resync(9, [put("k")]).unwrap();
    publisher.close(HANG).unwrap();
    join_in_time(dispatching);
    assert_eq!(watcher.recv().unwrap().revision(), 1);
    // The dispatcher may have taken the first gap by itself.
    match watcher.recv() {
        Err(RecvError::Lagged(lagged)) if lagged.last == 9 => assert_eq!(lagged, dropped(2, 9)),
        first => {
            assert_eq!(first, Err(RecvError::Lagged(dropped(2, 2))));
            assert_eq!(watcher.recv(), Err(RecvError::Lagged(lost(3, 8, true))));
            assert_eq!(watcher.recv().unwrap().revision(), 9);
        }
    }
}

#[test]
fn resync_to_the_next_revision_is_an_ordinary_transaction() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap();
    publisher.resync(1, [put("k")]).unwrap();
    assert_eq!(ready_revisions(&mut watcher), [1]);
    let back = publisher.resync(1, [put("k")]).unwrap_err();
    assert_eq!(
        back.kind(),
        PublishErrorKind::Revision { given: 1, last: 1 }
    );
    publisher.resync(4, []).unwrap();
    assert_eq!(lag(&mut watcher), lost(2, 3, true));
    assert_eq!(
        (watcher.progress(), watcher.try_recv()),
        (4, Err(TryRecvError::Empty))
    );
}

#[test]
fn reliable_refused_revisions_are_told_when_the_store_goes_on_without_them() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().sparse_revisions(true));
    let mut watcher = hub.watch("k").unwrap();
    let entry = |revision| (revision, vec![put("k")]);
    let refused = publisher
        .publish_transactions([entry(0), entry(1), entry(2)])
        .unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("the first that can be published is 1")
    );
    // Published in another form, nothing is missing.
    publisher
        .publish_transactions([entry(1), entry(2)])
        .unwrap();
    assert_eq!(ready_revisions(&mut watcher), [1, 2]);
    let refused = publisher
        .publish_transactions([entry(3), entry(5), entry(4)])
        .unwrap_err();
    assert_eq!(refused.into_input().len(), 3);
    let hole = publisher
        .publish_transactions([entry(3), entry(5)])
        .unwrap_err();
    assert_eq!(hole.kind(), PublishErrorKind::PassedOver { revision: 4 });
    assert!(
        hole.to_string()
            .contains("revision 4 was refused or cancelled")
    );
    publisher.publish_transactions([entry(3)]).unwrap();
    publisher.publish_transactions([entry(7)]).unwrap();
    assert_eq!(watcher.try_recv().unwrap().revision(), 3);
    assert_eq!(lag(&mut watcher), lost(4, 6, false));
    assert_eq!(ready_revisions(&mut watcher), [7]);
    // A sparse store may skip numbers that it never handed in.
    publisher
        .publish_transactions([entry(10), entry(12)])
        .unwrap();
    assert_eq!(ready_revisions(&mut watcher), [10, 12]);
}

/// The store's own state has the change that was not published, so the difference lacks it.
#[test]
fn reliable_a_jump_does_not_heal_what_a_cancelled_publish_left_out() {
    for revision in [2, 3, 9] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let mut watcher = hub.watch(Selector::all()).unwrap();
        drop(publisher.publish_transactions_async([(1, [put("a")])]));
        publisher.resync(revision, [put("b")]).unwrap();
        assert_eq!(lag(&mut watcher), lost(1, revision, false));
    }
}

#[test]
fn ordered_a_jump_does_not_go_back_to_a_cancelled_publish_whose_revision_was_used() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch(Selector::all()).unwrap();
    drop(publisher.publish_transactions_async([(1, [put("a")])]));
    for revision in 1..=3 {
        publisher
            .publish_transactions([(revision, [put("a")])])
            .unwrap();
    }
    assert_eq!(ready_revisions(&mut watcher), [1, 2, 3]);
    publisher.resync(9, [put("b")]).unwrap();
    assert_eq!(lag(&mut watcher), lost(4, 8, true));
    assert_eq!(ready_revisions(&mut watcher), [9]);
}

#[test]
fn reliable_cancelled_revisions_are_told_when_later_ones_are_dropped() {
    let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    let (mut publisher, hub, dispatcher) = builder.build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish(put("k")).unwrap();
    let entry = |revision| [(revision, vec![put("k")])];
    for _ in 0..2 {
        let waiting = publisher.publish_transactions_async(entry(2));
        assert!(waiting.now_or_never().is_none());
    }
    let outcome = publisher.publish_transactions_lossy([(3, [])]).unwrap();
    assert_eq!(outcome, Lossy::Dropped(3));
    // So is a jump that the store gives up.
    assert!(
        publisher
            .resync_async(5, [put("k")])
            .now_or_never()
            .is_none()
    );
    let dispatching = thread::spawn(|| dispatcher.run());
    publisher.publish_transactions(entry(7)).unwrap();
    publisher.close(HANG).unwrap();
    join_in_time(dispatching);
    assert_eq!(watcher.recv().unwrap().revision(), 1);
    // The dispatcher may have taken the first gap by itself.
    match watcher.recv() {
        Err(RecvError::Lagged(lagged)) if lagged.last == 6 => assert_eq!(lagged, dropped(2, 6)),
        first => {
            assert_eq!(first, Err(RecvError::Lagged(dropped(2, 3))));
            assert_eq!(watcher.recv(), Err(RecvError::Lagged(lost(4, 6, false))));
        }
    }
    assert_eq!(watcher.recv().unwrap().revision(), 7);
}

#[test]
fn reliable_revisions_are_told_when_their_publish_is_dropped_before_it_begins() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap();
    let entry = |revision| [(revision, [put("k")])];
    drop(publisher.publish_transactions_async(entry(1)));
    assert_eq!(
        block_on(publisher.publish_transactions_async(entry(2))),
        Ok(2)
    );
    drop(publisher.resync_async(5, [put("k")]));
    assert_eq!(
        block_on(publisher.publish_transactions_async(entry(6))),
        Ok(6)
    );
    for (lagged, next) in [(lost(1, 1, false), 2), (lost(3, 5, false), 6)] {
        assert_eq!(lag(&mut watcher), lagged);
        assert_eq!(watcher.try_recv().unwrap().revision(), next);
    }
}

#[test]
fn reliable_revisions_are_told_when_their_publish_is_dropped_by_a_panic() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap();
    let panicked = catch_unwind(AssertUnwindSafe(|| {
        let _pending = publisher.publish_transactions_async([(1, [put("k")])]);
        panic!("expected");
    }));
    assert!(panicked.is_err());
    assert_eq!(
        block_on(publisher.publish_transactions_async([(2, [put("k")])])),
        Ok(2)
    );
    assert_eq!(lag(&mut watcher), lost(1, 1, false));
}

#[test]
fn reliable_refused_revisions_are_told_though_no_watcher_wants_what_follows() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap();
    drop(
        publisher
            .publish_transactions([(1, [put("k")]), (1, [put("k")])])
            .unwrap_err(),
    );
    publisher
        .publish_transactions([(2, [put("other")])])
        .unwrap();
    assert_eq!(lag(&mut watcher), lost(1, 1, false));
}

/// A store's log that keeps everything, whose reads can be held up.
#[derive(Clone, Default)]
struct Log(Arc<LogState>);

#[derive(Default)]
struct LogState {
    reads: AtomicU64,
    is_slow: AtomicBool,
}

impl Replay for Log {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        self.0.reads.fetch_add(1, Ordering::SeqCst);
        while self.0.is_slow.load(Ordering::SeqCst) {
            thread::yield_now();
        }
        Ok(Replayed {
            transactions: vec![(request.from, vec![put("k")])],
            upto: request.from,
        })
    }
}

#[test]
fn reliable_replay_source_serves_lost_revisions_and_no_jump() {
    let log = Log::default();
    let builder = Builder::new().replay(log.clone());
    let (mut publisher, hub, _dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch("k").unwrap();
    publisher.lost(2).unwrap();
    assert_eq!(ready_revisions(&mut watcher), [1, 2]);
    assert!(hub.watch_with("k", from(2)).is_ok());
    let reads = log.0.reads.load(Ordering::SeqCst);
    publisher.resync(9, [put("k")]).unwrap();
    assert_eq!(lag(&mut watcher), lost(3, 8, true));
    assert_eq!(ready_revisions(&mut watcher), [9]);
    assert!(hub.watch_with("k", from(5)).is_err());
    assert_eq!(log.0.reads.load(Ordering::SeqCst), reads);
}

#[test]
fn clean_reset_ends_watchers_behind_what_was_published_and_stops_the_replay() {
    let log = Log::default();
    let builder = Builder::new().history_events(1).replay(log.clone());
    let (mut publisher, hub) = builder.spawn().unwrap();
    let mut live = hub.watch("k").unwrap();
    for _ in 0..3 {
        publisher.publish(put("k")).unwrap();
    }
    publisher.flush(HANG).unwrap();
    log.0.is_slow.store(true, Ordering::SeqCst);
    let mut reading = hub.watch_with("k", from(1)).unwrap();
    let mut below = hub.watch_with("k", from(1)).unwrap();
    let read = thread::spawn(move || {
        let first = reading.recv();
        (first, reading)
    });
    eventually("a read is under way", || {
        log.0.reads.load(Ordering::SeqCst) == 1
    });
    let resetting = thread::spawn(move || publisher.reset(HANG));
    eventually("the source is closed", || {
        hub.watch_with("k", from(1)).is_err()
    });
    assert_eq!(lag(&mut below), removed(1, 2));
    assert!(!resetting.is_finished(), "the store is still read");
    log.0.is_slow.store(false, Ordering::SeqCst);
    join_in_time(resetting).unwrap();
    assert_eq!(log.0.reads.load(Ordering::SeqCst), 1);

    let end = Err(RecvError::Closed(EndReason::SourceReset));
    assert_eq!(below.recv().unwrap().revision(), 3);
    assert_eq!(below.recv(), end);
    assert_eq!(
        below.iter().next(),
        Some(end.clone()),
        "it is no normal end"
    );
    let (first, mut reading) = join_in_time(read);
    assert_eq!(first.unwrap().revision(), 1);
    assert_eq!(reading.recv(), Err(RecvError::Lagged(removed(2, 2))));
    assert_eq!(
        [1, 2, 3].map(|_| live.recv().unwrap().revision()),
        [1, 2, 3]
    );
    assert_eq!(live.recv(), end);
    let refused = hub.watch("k").unwrap_err();
    assert_eq!(refused, WatchError::Closed(EndReason::SourceReset));
    let waited = hub.wait_for(9, HANG);
    assert_eq!(
        waited,
        Err(WaitError::Closed {
            wanted: 9,
            reason: EndReason::SourceReset,
        })
    );
}

/// Without a dispatcher's thread, the thread that resets ends the engine, or the one that still reads.
#[test]
fn clean_reset_returns_in_time_while_the_store_is_still_read() {
    for is_task in [false, true] {
        let log = Log::default();
        let builder = Builder::new().start_revision(3).replay(log.clone());
        let (publisher, hub, dispatcher) = builder.build().unwrap();
        let mut task = pin!(dispatcher.run_async());
        let mut cx = Context::from_waker(Waker::noop());
        if is_task {
            assert!(task.as_mut().poll(&mut cx).is_pending());
        }
        log.0.is_slow.store(true, Ordering::SeqCst);
        let mut watcher = hub.watch_with("k", from(1)).unwrap();
        let reading = thread::spawn(move || watcher.recv());
        eventually("a read is under way", || {
            log.0.reads.load(Ordering::SeqCst) == 1
        });
        let reset = publisher.reset(Duration::from_millis(1));
        assert!(matches!(reset, Err(WaitError::Timeout { .. })));
        if is_task {
            assert!(task.as_mut().poll(&mut cx).is_pending());
        }
        log.0.is_slow.store(false, Ordering::SeqCst);
        assert_eq!(join_in_time(reading).unwrap().revision(), 1);
        if is_task {
            assert!(task.as_mut().poll(&mut cx).is_ready());
        }
        let reason = EndReason::SourceReset;
        assert_eq!(hub.watch("k").unwrap_err(), WatchError::Closed(reason));
    }
}

/// Two replicas, of which one has missed revisions 2 to 4 and jumps to 5.
#[test]
fn resumable_bookmark_stays_before_a_lag_until_it_is_healed() {
    let replica = || inline_engine(Builder::new().epoch(1));
    let (mut publisher, hub, _dispatcher) = replica();
    let (mut other, other_hub, _other_dispatcher) = replica();
    publisher.publish(put("k")).unwrap();
    for _ in 0..5 {
        other.publish(put("k")).unwrap();
    }
    let mut watcher = hub.watch("k").unwrap();
    publisher.resync(5, [put("k")]).unwrap();
    assert_eq!(lag(&mut watcher), lost(2, 4, true));
    let bookmark = watcher.bookmark();
    assert_eq!(bookmark.revision, 1);
    let resumed = |hub: &Hub| hub.watch_with("k", WatchOptions::new().after(bookmark));
    assert_eq!(lag(&mut resumed(&hub).unwrap()), lost(2, 4, true));
    let mut elsewhere = resumed(&other_hub).unwrap();
    assert_eq!(ready_revisions(&mut elsewhere), [2, 3, 4, 5]);

    assert_eq!(ready_revisions(&mut watcher), [5]);
    assert_eq!(watcher.bookmark().revision, 5);
}

#[test]
fn resumable_bookmark_is_refused_by_another_life_of_the_store() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().epoch(7));
    let mut watcher = hub.watch(Selector::all()).unwrap();
    publisher.publish_transaction([put("a"), put("b")]).unwrap();
    publisher.publish(put("a")).unwrap();
    assert_eq!(
        watcher.bookmark(),
        Bookmark {
            epoch: 7,
            revision: 0
        }
    );
    let event = watcher.try_recv().unwrap();
    assert_eq!(
        event.transaction_bookmark(),
        Bookmark {
            epoch: 7,
            revision: 1
        }
    );
    assert_eq!(
        watcher.bookmark().revision,
        0,
        "half of the transaction is to come"
    );
    watcher.try_recv().unwrap();
    let bookmark = watcher.bookmark();
    assert_eq!(bookmark, event.transaction_bookmark());
    let mut resumed = hub
        .watch_with("a", WatchOptions::new().after(bookmark))
        .unwrap();
    assert_eq!(ready_revisions(&mut resumed), [2]);

    let (_publisher, restored, _dispatcher) = inline_engine(Builder::new());
    assert_ne!(restored.epoch(), hub.epoch());
    let refused = restored.watch_with("a", WatchOptions::new().after(bookmark));
    let current = restored.epoch();
    assert_eq!(
        refused.unwrap_err(),
        WatchError::OtherEpoch {
            requested: 7,
            current
        }
    );
    let (_publisher, third, _dispatcher) = inline_engine(Builder::new());
    assert_ne!(
        third.epoch(),
        restored.epoch(),
        "each engine has its own by default"
    );
}

#[test]
fn bookmarkable_publisher_learns_which_revision_is_waited_for() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let (woken, waker) = CountingWaker::pair();
    let mut cx = Context::from_waker(&waker);
    assert_eq!(publisher.poll_wanted(&mut cx, 3), Poll::Pending);
    // A progress that is asked for, a wait that is over, and one up to 3 do not count.
    let mut watcher = hub.watch("k").unwrap();
    let _ = watcher.progress();
    assert!(hub.wait_for(3, std::time::Duration::ZERO).is_err());
    let mut low = pin!(hub.wait_for_async(3));
    assert!(
        low.as_mut()
            .poll(&mut Context::from_waker(std::task::Waker::noop()))
            .is_pending()
    );
    assert_eq!(
        (woken.calls(), publisher.poll_wanted(&mut cx, 3)),
        (0, Poll::Pending)
    );
    let mut high = pin!(hub.wait_for_async(9));
    assert!(
        high.as_mut()
            .poll(&mut Context::from_waker(std::task::Waker::noop()))
            .is_pending()
    );
    assert_eq!(woken.calls(), 1);
    assert_eq!(publisher.poll_wanted(&mut cx, 3), Poll::Ready(Ok(9)));
    assert_eq!(publisher.poll_wanted(&mut cx, 0), Poll::Ready(Ok(3)));
    assert_eq!(publisher.poll_wanted(&mut cx, 9), Poll::Pending);
    publisher.lost(9).unwrap();
    assert!(high.as_mut().poll(&mut cx).is_ready());
    drop(_dispatcher);
    assert!(matches!(
        publisher.poll_wanted(&mut cx, 0),
        Poll::Ready(Err(EndReason::Failed))
    ));
    let _ = watcher.try_recv();
}

#[test]
fn isolated_gap_makes_no_watcher_need_the_history() {
    let (mut publisher, hub, _dispatcher) = Builder::new().history_events(10).build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish(Change::put("k", "before")).unwrap();
    publisher.lost(5).unwrap();
    publisher.publish(Change::put("k", "after")).unwrap();
    for _ in 0..2_000 {
        publisher.publish(Change::put("other", "v")).unwrap();
    }
    assert_eq!(watcher.recv().unwrap().revision(), 1);
    assert_eq!(watcher.bookmark().revision, 1);
    let Err(RecvError::Lagged(lagged)) = watcher.recv() else {
        panic!("the gap comes between the events");
    };
    assert_eq!((lagged.first, lagged.last), (2, 5));
    assert_eq!(watcher.recv().unwrap().revision(), 6);
}
