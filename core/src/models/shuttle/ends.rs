//! Random schedules around the end of an engine.

use std::task::{Context, Waker};
use std::time::Duration;

use ::shuttle::sync::Arc as CheckedArc;
use ::shuttle::sync::atomic::{AtomicBool, Ordering};
use ::shuttle::thread;

use super::{Receiving, check, publish, receive_all};
use crate::{
    Builder, Change, EndReason, RecvError, Replay, ReplayError, ReplayRequest, Replayed, Revision,
    TryRecvError, WaitError, WatchOptions,
};

/// A store's log, which must not be read once the store was restored.
struct Restored(CheckedArc<AtomicBool>);

impl Replay for Restored {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        thread::yield_now();
        assert!(!self.0.load(Ordering::SeqCst), "the restored store is read");
        Ok(Replayed {
            transactions: vec![(request.from, vec![Change::put("k", "v")])],
            upto: request.from,
        })
    }
}

/// What becomes of the dispatcher while the engine ends.
#[derive(Clone, Copy, PartialEq)]
enum Dispatcher {
    Runs,
    NeverRuns,
    IsDropped,
}

#[test]
fn clean_nothing_is_replayed_once_a_reset_has_ended() {
    check(|| reset_while_a_watcher_replays(Dispatcher::Runs));
    check(|| reset_while_a_watcher_replays(Dispatcher::NeverRuns));
    check(|| reset_while_a_watcher_replays(Dispatcher::IsDropped));
}

fn reset_while_a_watcher_replays(fate: Dispatcher) {
    let restored = CheckedArc::new(AtomicBool::new(false));
    let builder = Builder::new().replay(Restored(CheckedArc::clone(&restored)));
    let inline = fate != Dispatcher::Runs;
    let builder = builder.history_events(1).inline_dispatch(inline);
    let (mut publisher, hub, dispatcher) = builder.build().unwrap();
    if fate == Dispatcher::IsDropped {
        // As if it had run before.
        hub.engine.scheduler.expect_thread();
    }
    let mut idle = Some(dispatcher);
    let running = idle.take_if(|_| fate == Dispatcher::Runs);
    let running = running.map(|dispatcher| thread::spawn(|| dispatcher.run()));
    publish(&mut publisher, 3);
    let waiting = hub.clone();
    let watcher = thread::spawn(move || {
        let options = WatchOptions::new().start_revision(1);
        let Ok(mut watcher) = hub.watch_with("k", options) else {
            return;
        };
        loop {
            if let Err(RecvError::Closed(reason)) = watcher.recv() {
                return assert_eq!(reason, EndReason::SourceReset);
            }
        }
    });
    publisher.start_reset();
    drop(idle.take_if(|_| fate == Dispatcher::IsDropped));
    let ended = ::shuttle::future::block_on(waiting.wait_for_async(Revision::MAX));
    assert_eq!(
        ended,
        Err(WaitError::Closed {
            wanted: Revision::MAX,
            reason: EndReason::SourceReset,
        })
    );
    restored.store(true, Ordering::SeqCst);
    watcher.join().unwrap();
    if let Some(running) = running {
        running.join().unwrap();
    }
}

/// With more than two watchers to wake, the publisher leaves that to the dispatcher.
#[test]
fn reliable_every_watcher_is_woken_when_the_dispatcher_is_dropped() {
    check(|| {
        let (mut publisher, hub, dispatcher) = Builder::new().build().unwrap();
        let watchers = [(); 3].map(|()| {
            let watcher = hub.watch("k").unwrap();
            thread::spawn(|| { watcher }.iter().count())
        });
        let dispatching = thread::spawn(|| {
            let mut task = Box::pin(dispatcher.run_async());
            let mut cx = Context::from_waker(Waker::noop());
            assert!(task.as_mut().poll(&mut cx).is_pending());
        });
        let published = publisher.publish(Change::put("k", "v")).is_ok();
        dispatching.join().unwrap();
        for watcher in watchers {
            // The end is an item too.
            assert!(watcher.join().unwrap() <= 1 + usize::from(published));
        }
    });
}

#[test]
fn reliable_everything_arrives_when_the_dispatcher_is_dropped_after_the_publisher() {
    for inline in [true, false] {
        check(move || {
            let builder = Builder::new().inline_dispatch(inline);
            let (mut publisher, hub, dispatcher) = builder.build().unwrap();
            let watcher = hub.watch("k").unwrap();
            let watcher = thread::spawn(|| receive_all(watcher, Receiving::Blocking));
            let mut task = Box::pin(dispatcher.run_async());
            let mut cx = Context::from_waker(Waker::noop());
            assert!(task.as_mut().poll(&mut cx).is_pending());
            publish(&mut publisher, 3);
            drop(publisher);
            drop(task);
            assert_eq!(watcher.join().unwrap(), 4);
        });
    }
}

#[test]
fn reliable_cancelled_publish_shows_after_the_last_event() {
    for inline in [true, false] {
        check(move || {
            let builder = Builder::new().inline_dispatch(inline);
            let (mut publisher, hub, dispatcher) = builder.build().unwrap();
            let dispatcher = thread::spawn(|| dispatcher.run());
            let mut watcher = hub.watch("k").unwrap();
            let watcher = thread::spawn(move || {
                let items = watcher
                    .iter()
                    .map(|item| item.map(|event| event.revision()));
                let end = RecvError::Closed(EndReason::Unpublished);
                assert_eq!(Vec::from_iter(items), [Ok(1), Ok(2), Err(end)]);
                assert_eq!(watcher.progress(), 2);
            });
            publish(&mut publisher, 2);
            drop(publisher.publish_transactions_async([(3, [Change::put("k", "v")])]));
            drop(publisher);
            watcher.join().unwrap();
            dispatcher.join().unwrap();
        });
    }
}

#[test]
fn reliable_dropped_permit_and_jump_are_lags_in_order() {
    for inline in [true, false] {
        check(move || {
            let builder = Builder::new().inline_dispatch(inline);
            let (mut publisher, hub, dispatcher) = builder.build().unwrap();
            let dispatcher = thread::spawn(|| dispatcher.run());
            let mut watcher = hub.watch("k").unwrap();
            let watcher = thread::spawn(move || {
                let items = watcher.iter().map(|item| match item {
                    Ok(event) => Ok(event.revision()),
                    Err(RecvError::Lagged(lag)) => Err(Some((lag.first, lag.last))),
                    Err(RecvError::Closed(_)) => Err(None),
                });
                let lag = |first, last| Err(Some((first, last)));
                let expected = [Ok(1), lag(2, 2), Ok(3), lag(4, 8), Ok(9), Err(None)];
                assert_eq!(Vec::from_iter(items), expected);
            });
            let put = || Change::put("k", "v");
            publisher.publish(put()).unwrap();
            drop(publisher.reserve().unwrap());
            publisher.publish(put()).unwrap();
            publisher.publish_transactions([(9, [put()])]).unwrap();
            drop(publisher.reserve().unwrap());
            drop(publisher);
            watcher.join().unwrap();
            dispatcher.join().unwrap();
        });
    }
}

#[test]
fn clean_every_watcher_has_ended_when_the_wait_for_the_end_returns() {
    check(|| {
        let (publisher, hub, dispatcher) = Builder::new().build().unwrap();
        let dispatcher = thread::spawn(|| dispatcher.run());
        let mut watcher = hub.watch("k").unwrap();
        let waiting = hub.clone();
        let waiting = thread::spawn(move || {
            let ended = ::shuttle::future::block_on(waiting.wait_for_async(Revision::MAX));
            ended.unwrap_err();
            assert_eq!(waiting.stats().watchers.total, 0);
            waiting.watch("k").unwrap_err();
        });
        drop(publisher);
        waiting.join().unwrap();
        let ended = TryRecvError::Closed(EndReason::ShutDown);
        assert_eq!(watcher.try_recv(), Err(ended));
        dispatcher.join().unwrap();
    });
}

#[test]
fn bookmarkable_progress_is_exact_when_the_dispatcher_fails_while_another_thread_dispatches() {
    check(|| {
        let (mut publisher, hub, dispatcher) = Builder::new().build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let dispatching = thread::spawn(move || hub.wait_for(9, Duration::ZERO));
        let failing = thread::spawn(|| drop(dispatcher));
        for _ in 0..3 {
            if publisher.publish(Change::put("k", "v")).is_err() {
                break;
            }
        }
        failing.join().unwrap();
        dispatching.join().unwrap().unwrap_err();
        let mut received = 0;
        while let Ok(event) = watcher.recv() {
            received = event.revision();
        }
        assert_eq!(watcher.progress(), received);
    });
}
