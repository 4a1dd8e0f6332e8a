//! Progress that is delivered in its place.

use kvwatch::progress::EventOrProgress::{self, Event, Progress};
use kvwatch::{Builder, Change, Revision, Selector, TryRecvError, WatchOptions, WatcherExt};
use kvwatch_tests::shared::count_polls;
use kvwatch_tests::{inline_engine, put};

/// The revision, negative for progress.
fn place(received: EventOrProgress) -> i64 {
    match received {
        Event(event) => event.revision() as i64,
        Progress(bookmark) => -(bookmark.revision as i64),
    }
}

#[test]
fn ordered_quiet_watcher_is_told_of_every_commit_that_does_not_concern_it() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut each = hub.watch("k").unwrap().with_progress(1);
    let mut third = hub.watch("k").unwrap().with_progress(3);
    let mut seen = [Vec::new(), Vec::new()];
    for key in ["k", "o", "o", "k", "o", "o", "o", "o", "k"] {
        publisher.publish(put(key)).unwrap();
        for (watcher, seen) in [&mut each, &mut third].into_iter().zip(&mut seen) {
            while let Ok(received) = watcher.try_recv() {
                seen.push(place(received));
            }
        }
    }
    assert_eq!(seen[0], [1, -2, -3, 4, -5, -6, -7, -8, 9]);
    assert_eq!(seen[1], [1, 4, -7, 9]);
}

#[test]
fn bookmarkable_progress_stays_before_a_jump_until_its_difference_came() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap().with_progress(1);
    publisher.publish(put("other")).unwrap();
    publisher.resync(9, [Change::delete("other")]).unwrap();
    let mut last: Revision = 0;
    let error = loop {
        match watcher.try_recv() {
            Ok(Progress(bookmark)) => last = bookmark.revision,
            Ok(Event(event)) => panic!("{event:?}"),
            Err(TryRecvError::Lagged(lagged)) => assert!(lagged.heals && last < lagged.first),
            Err(error) => break error,
        }
    };
    assert_eq!((error, last), (TryRecvError::Empty, 9));
}

#[test]
fn isolated_poll_reads_one_step_of_the_history() {
    const STEPS: u64 = 100;
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let _keeps_everything = hub.watch(Selector::all()).unwrap();
    for _ in 0..STEPS {
        let others = (0..256).map(|_| put("other"));
        publisher.publish_transaction(others).unwrap();
    }
    let from_the_start = WatchOptions::new().start_revision(1);
    let watcher = hub.watch_with("k", from_the_start).unwrap();
    let mut progress = watcher.with_progress(STEPS);
    let (received, polls) = count_polls(|cx| progress.poll_recv(cx));
    assert_eq!(place(received.unwrap()), -(STEPS as i64));
    assert!(polls as u64 > STEPS / 8, "{polls} polls");
}

#[test]
fn quiet_watcher_reports_progress_by_time() {
    use std::future::{pending, ready};
    use std::time::Duration;

    use futures::executor::block_on;

    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let mut watcher = hub.watch("k").unwrap().with_progress(u64::MAX);
    publisher.publish(put("k")).unwrap();
    publisher.publish(put("other")).unwrap();
    publisher.flush(kvwatch_tests::HANG).unwrap();
    // An event comes first, although the time is over.
    let event = block_on(watcher.recv_or_progress_async(ready(())));
    assert!(matches!(event, Ok(EventOrProgress::Event(_))), "{event:?}");
    let progress = Ok(EventOrProgress::Progress(hub.bookmark()));
    assert_eq!(watcher.recv_or_progress(Duration::ZERO), progress);
    assert_eq!(
        block_on(watcher.recv_or_progress_async(ready(()))),
        progress
    );
    drop(publisher);
    assert!(block_on(watcher.recv_or_progress_async(pending::<()>())).is_err());
    assert!(watcher.recv_or_progress(Duration::MAX).is_err());
}
