//! `Hub::wait_for_change`, on a thread and in a task.

use std::future::{pending, ready};
use std::pin::pin;
use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use futures::FutureExt;
use futures::executor::block_on;
use kvwatch::{Bookmark, Builder, Change, EndReason, Hub, Publisher, Selector, WatchError};
use kvwatch_tests::{CountingWaker, HANG, eventually, inline_engine, put};

/// Whether the key has changed, and the next bookmark.
type Outcome = Result<(bool, Bookmark), WatchError>;

fn wait_on_thread(hub: &Hub, after: Bookmark, timeout: Duration) -> Outcome {
    let waited = hub.wait_for_change("key", after, timeout)?;
    Ok((waited.changed, waited.bookmark))
}

async fn wait_in_task(hub: &Hub, after: Bookmark, timer: impl Future) -> Outcome {
    let waited = hub.wait_for_change_async("key", after, timer).await?;
    Ok((waited.changed, waited.bookmark))
}

/// Waits in both ways, with a timeout that has already expired.
fn check(hub: &Hub, after: Bookmark) -> Outcome {
    let outcome = wait_on_thread(hub, after, Duration::ZERO);
    assert_eq!(block_on(wait_in_task(hub, after, ready(()))), outcome);
    outcome
}

/// Both calls report a change without their timeout, and the call after them waits again.
fn assert_changed_once(hub: &Hub, after: Bookmark) {
    let newest = hub.bookmark();
    assert_eq!(check(hub, after), Ok((true, newest)));
    assert_eq!(wait_on_thread(hub, after, HANG), Ok((true, newest)));
    let outcome = block_on(wait_in_task(hub, after, pending::<()>()));
    assert_eq!(outcome, Ok((true, newest)));
    assert_eq!(check(hub, newest), Ok((false, newest)));
}

/// Acts while a thread and a task wait, and returns their common outcome.
fn while_waiting(hub: &Hub, act: impl FnOnce()) -> Outcome {
    let after = hub.bookmark();
    thread::scope(|scope| {
        let thread = scope.spawn(|| wait_on_thread(hub, after, HANG));
        let task = scope.spawn(|| block_on(wait_in_task(hub, after, pending::<()>())));
        eventually("both wait", || hub.stats().watchers.total == 2);
        act();
        let outcome = thread.join().unwrap();
        assert_eq!(task.join().unwrap(), outcome);
        outcome
    })
}

fn write_other_keys(publisher: &mut Publisher, writes: u64) {
    for _ in 0..writes {
        publisher.publish(put("other")).unwrap();
    }
}

#[test]
fn earlier_change_returns_the_newest_bookmark() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let before = hub.bookmark();
    write_other_keys(&mut publisher, 20_000);
    publisher.publish(put("key")).unwrap();
    publisher.publish(Change::delete("key")).unwrap();
    write_other_keys(&mut publisher, 5);
    assert_changed_once(&hub, before);
}

#[test]
fn change_or_lag_ends_a_running_wait() {
    let acts: [fn(&mut Publisher); 3] = [
        |publisher| _ = publisher.publish(put("key")).unwrap(),
        |publisher| publisher.lost(9).unwrap(),
        |publisher| _ = publisher.resync(9, []).unwrap(),
    ];
    for act in acts {
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let before = hub.bookmark();
        let outcome = while_waiting(&hub, || act(&mut publisher));
        assert_eq!(outcome, Ok((true, hub.bookmark())));
        assert_changed_once(&hub, before);
    }
}

#[test]
fn unusable_bookmark_counts_as_one_change() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let compacted = hub.bookmark();
    write_other_keys(&mut publisher, 5);
    publisher.compact(6).unwrap();
    assert_changed_once(&hub, compacted);

    let (_publisher, other_epoch) = Builder::new().spawn().unwrap();
    assert_changed_once(&other_epoch, hub.bookmark());

    let restored = Builder::new().start_revision(2).continues(hub.lineage());
    let (_publisher, rolled_back) = restored.spawn().unwrap();
    assert_changed_once(&rolled_back, hub.bookmark());
}

#[test]
fn bookmark_ahead_waits_for_a_later_change() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let at = |revision| Bookmark {
        revision,
        ..hub.bookmark()
    };
    let mut waiting = pin!(wait_in_task(&hub, at(5), pending::<()>()));
    assert_eq!(waiting.as_mut().now_or_never(), None);
    publisher.publish(put("key")).unwrap();
    publisher.lost(4).unwrap();
    assert_eq!(check(&hub, at(5)), Ok((false, at(5))));
    publisher.publish(put("key")).unwrap();
    publisher.publish(put("other")).unwrap();
    publisher.flush(HANG).unwrap();
    assert_eq!(waiting.as_mut().now_or_never(), None);
    publisher.publish(put("key")).unwrap();
    assert_eq!(block_on(waiting), Ok((true, at(7))));
}

#[test]
fn writes_to_other_keys_wake_no_waiter() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let (wakes, waker) = CountingWaker::pair();
    let mut cx = Context::from_waker(&waker);
    let wait = |_| Box::pin(wait_in_task(&hub, hub.bookmark(), pending::<()>()));
    let mut waiters = Vec::from_iter((0..1_000).map(wait));
    for waiter in &mut waiters {
        assert_eq!(waiter.poll_unpin(&mut cx), Poll::Pending);
    }
    write_other_keys(&mut publisher, 70_000);
    publisher.flush(HANG).unwrap();
    assert_eq!(wakes.calls(), 0);
    for waiter in &mut waiters {
        assert_eq!(waiter.poll_unpin(&mut cx), Poll::Pending);
    }
    drop(waiters);
    assert_eq!(hub.stats().watchers.total, 0);
}

#[test]
fn timeout_returns_a_bookmark_within_the_history() {
    for history in [0, 100] {
        let (mut publisher, hub) = Builder::new().history_events(history).spawn().unwrap();
        let (expire, timer) = futures::channel::oneshot::channel();
        let mut waiting = pin!(wait_in_task(&hub, hub.bookmark(), timer));
        assert_eq!(waiting.as_mut().now_or_never(), None);
        write_other_keys(&mut publisher, 5_000);
        expire.send(()).unwrap();
        assert_eq!(block_on(waiting), Ok((false, hub.bookmark())), "{history}");
        assert_eq!(check(&hub, hub.bookmark()), Ok((false, hub.bookmark())));
    }
}

#[test]
fn timeout_never_skips_an_undispatched_change() {
    let builder = Builder::new().inline_dispatch(false);
    let (mut publisher, hub, _stalled_dispatcher) = inline_engine(builder);
    let before = hub.bookmark();
    publisher.publish(put("key")).unwrap();
    let (changed, bookmark) = check(&hub, before).unwrap();
    assert!(changed || bookmark == before);
}

#[test]
fn end_of_the_engine_is_an_error() {
    let (publisher, hub) = Builder::new().spawn().unwrap();
    let closed = Err(WatchError::Closed(EndReason::ShutDown));
    assert_eq!(while_waiting(&hub, || drop(publisher)), closed);
    block_on(hub.ended());
    assert_eq!(check(&hub, hub.bookmark()), closed);
    assert_eq!(check(&hub, "5eed-1".parse().unwrap()), closed);
}

#[test]
fn invalid_selector_is_an_error() {
    let (_publisher, hub) = Builder::new().spawn().unwrap();
    let refused = hub.wait_for_change(Selector::range("b".."a"), hub.bookmark(), HANG);
    assert!(matches!(refused, Err(WatchError::EmptyRange { .. })));
}
