//! The dispatcher as a task, in each runtime.

use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use kvwatch::{Builder, EndReason, RecvError, Selector, Watcher, WatcherExt};
use kvwatch_tests::runtimes::Runtime;
use kvwatch_tests::{CountingWaker, HANG, eventually, in_every_runtime, put, ready_revisions};

in_every_runtime![reliable_every_event_arrives_when_the_dispatcher_is_a_task];

async fn reliable_every_event_arrives_when_the_dispatcher_is_a_task<Rt: Runtime>() {
    const EVENTS: u64 = 20_000;
    for inline in [true, false] {
        let builder = Builder::new().inline_dispatch(inline).ingress_capacity(64);
        let (mut publisher, hub, dispatcher) = builder.build().unwrap();
        let dispatching = Rt::spawn(dispatcher.run_async());
        let mut watcher = hub.watch(Selector::all()).unwrap();
        let publishing = Rt::spawn(async move {
            for _ in 0..EVENTS {
                publisher.publish_async(put("k")).await.unwrap();
            }
            publisher.close_async().await
        });
        let mut next = 1;
        while let Some(event) = futures::StreamExt::next(&mut watcher).await {
            assert_eq!(event.unwrap().revision(), next);
            next += 1;
        }
        assert_eq!(next, EVENTS + 1);
        publishing.await.unwrap();
        dispatching.await;
    }
}

/// A large transaction, or a loss, takes several polls. What is published between them must not wait for
/// a later wake-up.
#[test]
fn reliable_what_is_published_while_the_task_works_is_dispatched() {
    for inline in [true, false] {
        for published_at in 1..=4 {
            let builder = Builder::new().inline_dispatch(inline);
            let (mut publisher, hub, dispatcher) = builder.build().unwrap();
            let _watcher = hub.watch("k").unwrap();
            let (woken, waker) = CountingWaker::pair();
            let mut cx = Context::from_waker(&waker);
            let mut task = pin!(dispatcher.run_async());
            assert!(task.as_mut().poll(&mut cx).is_pending());
            publisher.publish_transaction(vec![put("k"); 700]).unwrap();
            publisher.lost(9).unwrap();
            publisher.publish(put("k")).unwrap();
            let (mut polls, mut seen) = (0, 0);
            // As an executor does.
            while polls < published_at || woken.calls() != seen {
                seen = woken.calls();
                assert!(task.as_mut().poll(&mut cx).is_pending());
                polls += 1;
                if polls == published_at {
                    publisher.publish(put("k")).unwrap();
                }
            }
            assert_eq!(hub.dispatched(), 11, "{inline} {published_at}");
        }
    }
}

fn end(watcher: &mut Watcher) -> Option<EndReason> {
    match watcher.poll_recv(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(Err(RecvError::Closed(reason))) => Some(reason),
        _ => None,
    }
}

/// With more than 256 tasks to wake, a publishing thread leaves that to the dispatcher.
#[test]
fn reliable_watchers_are_woken_when_the_task_is_dropped_before_it_wakes_them() {
    let (mut publisher, hub, dispatcher) = Builder::new().build().unwrap();
    let mut task = Box::pin(dispatcher.run_async());
    assert!(futures::FutureExt::now_or_never(task.as_mut()).is_none());
    let (woken, waker) = CountingWaker::pair();
    let mut watchers = [(); 257].map(|()| hub.watch("k").unwrap());
    for watcher in &mut watchers {
        let polled = watcher.poll_recv(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
    }
    publisher.publish(put("k")).unwrap();
    assert_eq!(woken.calls(), 0, "the wakes are handed over");
    drop(task);
    assert_eq!(woken.calls(), 257);
    for watcher in &mut watchers {
        assert_eq!(watcher.try_recv().unwrap().revision(), 1);
        assert_eq!(end(watcher), Some(EndReason::Failed));
    }
}

#[::tokio::test]
async fn clean_watchers_end_when_the_task_is_dropped() {
    for polls in 0..2 {
        let (_publisher, hub, dispatcher) = Builder::new().build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let mut task = Box::pin(dispatcher.run_async());
        for _ in 0..polls {
            assert!(futures::poll!(task.as_mut()).is_pending());
        }
        assert_eq!(end(&mut watcher), None);
        drop(task);
        assert_eq!(end(&mut watcher), Some(EndReason::Failed));
    }
}

#[::tokio::test]
async fn clean_everything_is_dispatched_when_the_task_is_dropped_after_the_publisher() {
    for (inline, polls) in [(true, 1), (false, 0), (false, 1)] {
        let builder = Builder::new().inline_dispatch(inline);
        let (mut publisher, hub, dispatcher) = builder.build().unwrap();
        let mut watcher = hub.watch("k").unwrap();
        let mut task = Box::pin(dispatcher.run_async());
        for _ in 0..polls {
            assert!(futures::poll!(task.as_mut()).is_pending());
        }
        for _ in 0..100 {
            publisher.publish(put("k")).unwrap();
        }
        drop(publisher);
        drop(task);
        assert!(ready_revisions(&mut watcher).into_iter().eq(1..=100));
        assert_eq!(end(&mut watcher), Some(EndReason::ShutDown));
    }
}

/// A thread that waits for its own task would wait for ever.
#[::tokio::test]
async fn clean_flush_and_shutdown_return_on_the_thread_that_polls_the_task() {
    let (mut publisher, hub, dispatcher) = Builder::new().build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    let mut task = Box::pin(dispatcher.run_async());
    assert!(futures::poll!(task.as_mut()).is_pending());
    for _ in 0..100 {
        publisher.publish(put("k")).unwrap();
    }
    publisher.flush(Duration::ZERO).unwrap();
    assert_eq!(watcher.len(), 100);
    publisher.publish(put("k")).unwrap();
    publisher.close(Duration::ZERO).unwrap();
    assert!(ready_revisions(&mut watcher).into_iter().eq(1..=101));
    assert_eq!(end(&mut watcher), Some(EndReason::ShutDown));
    assert!(futures::poll!(task.as_mut()).is_ready());
}

/// An async publish leaves the dispatcher's task with its worker.
#[::tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn blocking_calls_free_the_dispatchers_task() {
    let (mut publisher, hub, dispatcher) = Builder::new().inline_dispatch(false).build().unwrap();
    ::tokio::spawn(dispatcher.run_async());
    let blocking = ::tokio::spawn(async move {
        for call in (0..4).cycle().take(40) {
            let mut watcher = hub.watch("k").unwrap();
            publisher.publish_async(put("k")).await.unwrap();
            match call {
                0 => publisher.flush(HANG).unwrap(),
                1 => drop(watcher.recv_timeout(HANG).unwrap()),
                2 => drop(watcher.latest().recv_timeout(HANG).unwrap()),
                _ => {
                    publisher.reserve_async().await.unwrap().abort();
                    let revision = publisher.publish(put("k")).unwrap();
                    eventually("it is dispatched", || hub.dispatched() == revision);
                }
            }
        }
    });
    blocking.await.unwrap();
}
