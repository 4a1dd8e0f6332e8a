//! Watchers and publishers in tasks, without wrappers: they keep the promises of the wrappers, and busy
//! watchers share their thread.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Waker};
use std::time::Duration;

use futures::executor::LocalPool;
use futures::future::BoxFuture;
use futures::stream::Stream;
use futures::task::LocalSpawnExt;
use futures::{FutureExt, StreamExt};
use kvwatch::{
    Builder, Dispatcher, EndReason, Lossy, PublishError, PublishErrorKind, RecvError, WatchOptions,
    Watcher,
};
use kvwatch_tests::runtimes::{self, AsyncRuntime, Direct, InTask, Runtime};
use kvwatch_tests::shared::count_polls;
use kvwatch_tests::{HANG, in_time, inline_engine, put, revisions};

use super::{cancellation, runtimes as bodies};

/// More than a task receives in a row.
const MANY: u64 = 10_000;

/// Runs the shared test bodies with a plain watcher, in the runtimes whose usual tests take a `WatchStream`.
macro_rules! direct {
    ($($name:ident = $module:ident),*) => {$(
        struct $name;

        impl Runtime for $name {
            type Stream = Direct;
            type Publisher = InTask;

            fn block_on<T: Send + 'static>(body: BoxFuture<'static, T>) -> T {
                runtimes::$name::block_on(body)
            }

            fn spawn_detached(task: BoxFuture<'static, ()>) {
                runtimes::$name::spawn_detached(task);
            }
        }

        impl AsyncRuntime for $name {}

        direct!($name, $module, cancellation: [
            reliable_next_receive_has_event_and_wake_up_when_a_receive_is_cancelled
            reliable_nothing_is_lost_when_receives_are_cancelled_under_load
            clean_stream_stays_ended_once_it_has_ended
            isolated_ten_thousand_streams_receive_on_one_runtime
            reliable_nothing_is_published_when_a_publish_is_cancelled
            reliable_nothing_is_lost_when_publishes_are_cancelled_under_load
            isolated_no_thread_is_blocked_when_a_publish_waits
            isolated_no_thread_is_blocked_when_a_shutdown_waits
            clean_waiting_publish_is_refused_when_the_engine_ends
            clean_shutdown_goes_on_when_its_future_is_dropped
        ], bodies: [
            every_promise_holds_with_a_long_and_a_short_history
            reliable_lag_comes_in_order_when_the_history_is_short
            clean_stream_just_ends_when_the_publisher_shuts_down
            clean_abnormal_end_is_an_error
            clean_waiting_receive_ends_when_the_watcher_is_closed
            reliable_every_stream_is_woken_when_streams_are_short_lived
            reliable_nothing_is_lost_when_a_watcher_moves_between_thread_and_task
            reliable_publish_waits_when_the_ingress_is_full
            clean_shutdown_returns_when_everything_is_dispatched
            bookmarkable_flush_returns_when_everything_is_dispatched
        ]);
    )*};
    ($name:ident, $module:ident, $($tests:ident: [$($body:ident)*]),*) => {
        mod $module {
            use super::*;

            $($(#[test]
            fn $body() {
                in_time(|| $name::block_on(Box::pin($tests::$body::<$name>())));
            })*)*
        }
    };
}

direct!(
    TokioCurrent = tokio_current,
    TokioMulti = tokio_multi,
    AsyncStd = async_std
);

/// An engine that has published this many revisions, and watchers that have received none.
fn ready_watchers<const N: usize>(revisions: u64) -> ([Watcher; N], Dispatcher) {
    let (mut publisher, hub, dispatcher) = inline_engine(Builder::new());
    let watchers = [(); N].map(|()| hub.watch("k").unwrap());
    for _ in 0..revisions {
        publisher.publish(put("k")).unwrap();
    }
    publisher.flush(HANG).unwrap();
    (watchers, dispatcher)
}

#[test]
fn busy_watchers_share_one_thread() {
    let (watchers, _dispatcher) = ready_watchers::<2>(MANY);
    let order = Rc::new(RefCell::new(Vec::new()));
    let mut pool = LocalPool::new();
    for (nth, mut watcher) in watchers.into_iter().enumerate() {
        let order = Rc::clone(&order);
        let receiving = async move {
            for revision in 1..=MANY {
                // Each way to receive counts.
                let event = match revision % 2 {
                    0 => watcher.recv_async().await,
                    _ => watcher.next().await.unwrap(),
                };
                assert_eq!(event.unwrap().revision(), revision);
                order.borrow_mut().push(nth);
            }
        };
        pool.spawner().spawn_local(receiving).unwrap();
    }
    pool.run();
    let order = order.borrow();
    let longest = order
        .chunk_by(|one, next| one == next)
        .map(<[_]>::len)
        .max();
    assert_eq!((order.len() as u64, longest), (2 * MANY, Some(256)));
}

#[test]
fn busy_batches_share_one_thread() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let options = WatchOptions::new().capacity(1_000);
    let mut watcher = hub.watch_with("k", options).unwrap();
    for round in 0..10 {
        for _ in 0..300 {
            publisher.publish(put("k")).unwrap();
        }
        publisher.flush(HANG).unwrap();
        let mut receive = |cx: &mut Context<'_>| {
            let polled = pin!(watcher.recv_batch_async()).poll(cx);
            polled.map(|batch| batch.unwrap().len())
        };
        let expected = if round == 0 { 1 } else { 2 };
        assert_eq!(count_polls(&mut receive), (300, expected), "round {round}");
    }
    let mut transactions = watcher.transactions();
    publisher
        .publish_transaction((0..300).map(|_| put("k")))
        .unwrap();
    publisher.publish(put("k")).unwrap();
    let mut receive = |cx: &mut Context<'_>| {
        let polled = transactions.poll_next_unpin(cx);
        polled.map(|events| events.unwrap().unwrap().len())
    };
    assert_eq!(count_polls(&mut receive), (300, 2));
    assert_eq!(count_polls(&mut receive), (1, 2));
}

#[test]
fn poll_recv_is_ready_while_events_wait() {
    let ([mut polled], _dispatcher) = ready_watchers(MANY);
    let mut cx = Context::from_waker(Waker::noop());
    // It is the turn of other tasks, and that concerns only the methods for tasks.
    for _ in 0..256 {
        polled.recv_async().now_or_never().unwrap().unwrap();
    }
    for _ in 256..MANY {
        assert!(polled.poll_recv(&mut cx).is_ready());
    }
}

/// Outside of tokio no budget applies, so only the watcher can yield.
#[test]
fn streams_of_runtimes_yield_as_watchers_do() {
    fn ready_in_a_row(mut stream: impl Stream + Unpin) -> usize {
        std::iter::from_fn(|| stream.next().now_or_never()).count()
    }
    let ([plain, for_tokio, for_async_std], _dispatcher) = ready_watchers(MANY);
    assert_eq!(ready_in_a_row(plain), 256);
    assert_eq!(
        ready_in_a_row(kvwatch::tokio::WatchStream::new(for_tokio)),
        256
    );
    assert_eq!(
        ready_in_a_row(kvwatch::async_std::WatchStream::new(for_async_std)),
        256
    );
}

#[test]
fn zero_timeout_returns_every_available_event() {
    let ([for_tokio, for_async_std], _dispatcher) = ready_watchers(MANY);
    runtimes::TokioCurrent::block_on(Box::pin(async {
        let mut stream = kvwatch::tokio::WatchStream::new(for_tokio);
        for _ in 0..MANY {
            stream.recv_timeout(Duration::ZERO).await.unwrap();
        }
    }));
    runtimes::AsyncStd::block_on(Box::pin(async {
        let mut stream = kvwatch::async_std::WatchStream::new(for_async_std);
        for _ in 0..MANY {
            stream.recv_timeout(Duration::ZERO).await.unwrap();
        }
    }));
}

#[test]
fn publishing_task_lets_its_receiver_keep_up() {
    for per_transaction in [1, 50] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().history_events(1));
        let mut watcher = hub.watch("k").unwrap();
        let publishing = async move {
            for _ in 0..100_000 / per_transaction {
                let changes = (0..per_transaction).map(|_| put("k"));
                publisher.publish_transaction_async(changes).await.unwrap();
            }
        };
        let receiving = async {
            let mut received = 0;
            while let Some(event) = watcher.next().await {
                event.unwrap();
                received += 1;
            }
            received
        };
        let both = futures::future::join(publishing, receiving);
        assert_eq!(futures::executor::block_on(both).1, 100_000);
    }
}

fn kind<T, I>(published: Result<T, kvwatch::PublishError<I>>) -> Option<PublishErrorKind> {
    published.err().map(|refused| refused.kind())
}

#[test]
fn closed_publisher_refuses_everything() {
    let closed = PublishErrorKind::Closed(EndReason::ShutDown);
    for dispatched in [true, false] {
        let builder = Builder::new().inline_dispatch(dispatched);
        let (mut publisher, hub, dispatcher) = inline_engine(builder);
        let mut watcher = hub.watch("k").unwrap();
        publisher.publish(put("k")).unwrap();
        let ended = publisher.close(Duration::ZERO);
        // Without a thread that dispatches, the shutdown waits for one.
        assert_eq!(ended.is_ok(), dispatched);
        assert_eq!(publisher.publish(put("k")).unwrap_err().kind(), closed);
        assert_eq!(publisher.try_reserve().unwrap_err().kind(), closed);
        assert_eq!(publisher.reserve().unwrap_err().kind(), closed);
        assert_eq!(publisher.lost(9).unwrap_err().kind(), closed);
        let reserving = publisher.reserve_async().now_or_never().unwrap();
        assert_eq!(reserving.unwrap_err().reason(), EndReason::ShutDown);
        // A wait for room must not reopen the publisher, for any later call.
        let (one, none) = (|| [put("k")], Vec::<(u64, Vec<kvwatch::Change>)>::new());
        let refusals = futures::executor::block_on(async {
            [
                kind(publisher.publish_async(put("k")).await),
                kind(publisher.publish_transaction_async(one()).await),
                kind(publisher.resync_async(9, one()).await),
                kind(publisher.publish_lossy(put("k"))),
                kind(publisher.publish(put("k"))),
                kind(publisher.publish_transactions_async([(9, one())]).await),
                kind(publisher.publish_transactions(none)),
            ]
        });
        assert_eq!(refusals, [Some(closed); 7]);

        let thread = std::thread::spawn(|| dispatcher.run());
        assert_eq!(publisher.close(HANG), Ok(()));
        assert_eq!(watcher.recv().unwrap().revision(), 1);
        let ended = RecvError::Closed(EndReason::ShutDown);
        assert_eq!(watcher.recv().unwrap_err(), ended);
        thread.join().unwrap();
    }
}

#[test]
fn permits_publish_what_the_wait_made_room_for() {
    let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    let (mut publisher, hub, dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch("k").unwrap();
    publisher.try_reserve().unwrap().publish(put("k")).unwrap();
    let full = |refused: PublishError<()>| matches!(refused.kind(), PublishErrorKind::Full { .. });
    assert!(full(publisher.try_reserve().unwrap_err()));
    assert!(full(publisher.reserve_timeout(Duration::ZERO).unwrap_err()));
    assert!(publisher.reserve_async().now_or_never().is_none());

    let thread = std::thread::spawn(|| dispatcher.run());
    publisher.reserve().unwrap().abort();
    let permit = publisher.reserve().unwrap();
    assert_eq!(permit.publish_transactions([(2, [put("k")])]).unwrap(), 2);
    publisher.close(HANG).unwrap();
    thread.join().unwrap();
    assert_eq!(revisions(watcher.iter().map(Result::unwrap)), [1, 2]);
}

#[test]
fn transactions_are_dropped_and_reported_without_room() {
    let builder = Builder::new().ingress_capacity(1).inline_dispatch(false);
    let (mut publisher, hub, dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch("k").unwrap();
    let permit = publisher.try_reserve().unwrap();
    permit.publish_transaction([put("k"), put("k")]).unwrap();
    let dropped = publisher.publish_transaction_lossy([put("k")]);
    assert_eq!(dropped, Ok(Lossy::Dropped(2)));
    let dropped = publisher.publish_transactions_lossy([(4, vec![put("k")]), (6, vec![])]);
    assert_eq!(dropped, Ok(Lossy::Dropped(6)));

    let thread = std::thread::spawn(|| dispatcher.run());
    let permit = publisher.reserve_timeout(HANG).unwrap();
    permit.publish_transactions([(7, [put("k")])]).unwrap();
    publisher.close(HANG).unwrap();
    thread.join().unwrap();
    let received: Vec<_> = watcher.iter().collect();
    let [
        Ok(first),
        Ok(second),
        Err(RecvError::Lagged(lagged)),
        Ok(last),
    ] = &received[..]
    else {
        panic!("{received:?}")
    };
    assert_eq!((first.revision(), second.revision()), (1, 1));
    assert_eq!((lagged.first, lagged.last, last.revision()), (2, 6, 7));
}
