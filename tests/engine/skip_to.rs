//! Continuing after a read of the store, with `Watcher::skip_to`.

use kvwatch::{Builder, EndReason, LagReason, Publisher, Revision, TryRecvError, WatchOptions};
use kvwatch_tests::Received::{End, Event, Lag};
use kvwatch_tests::{HANG, inline_engine, lost, put, received};

fn write(publisher: &mut Publisher, revisions: impl IntoIterator<Item = Revision>, key: &str) {
    for revision in revisions {
        let changes = [put(key), put(key)];
        publisher
            .publish_transactions([(revision, changes)])
            .unwrap();
    }
}

#[test]
fn skips_the_events_and_lags_of_the_read() {
    for capacity in [1, 256] {
        let builder = Builder::new().last_commit(0).queue_capacity(capacity);
        let (mut publisher, hub, _dispatcher) = inline_engine(builder);
        let mut watcher = hub.watch("k").unwrap();
        write(&mut publisher, [1, 2, 5], "k");
        publisher.resync(8, [put("k")]).unwrap();
        write(&mut publisher, [9], "k");
        assert_eq!(watcher.recv().unwrap().revision(), 1);
        watcher.skip_to(8);
        assert_eq!(watcher.bookmark().revision, 8);
        assert_eq!(received(&mut watcher), [Event(9), Event(9)]);
        assert_eq!(hub.stats().lagged, 0);
    }
}

/// The read comes from the leader, while the watcher is on a follower at 8, which then installs a snapshot at 40.
#[test]
fn lag_around_the_read_does_not_heal() {
    for is_queued in [false, true] {
        for (read, expected) in [
            (8, lost(9, 39, true)),
            (9, lost(10, 40, false)),
            (39, lost(40, 40, false)),
        ] {
            let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(8));
            let mut watcher = hub.watch("k").unwrap();
            if is_queued {
                publisher.resync(40, [put("k")]).unwrap();
            }
            watcher.skip_to(read);
            assert_eq!(watcher.bookmark().revision, read);
            if !is_queued {
                publisher.resync(40, [put("k")]).unwrap();
            }
            assert_eq!(watcher.try_recv(), Err(TryRecvError::Lagged(expected)));
            let difference = Vec::from_iter(expected.heals.then_some(Event(40)));
            assert_eq!(received(&mut watcher), difference);
        }
    }
}

#[test]
fn read_within_a_reported_healing_lag_is_stale() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(8));
    let mut watcher = hub.watch("k").unwrap();
    publisher.resync(40, [put("k")]).unwrap();
    watcher.try_recv().unwrap_err();
    watcher.skip_to(39);
    assert_eq!(watcher.bookmark().revision, 39);
    assert_eq!(received(&mut watcher), [Lag(40, 40)]);
}

#[test]
fn stale_read_causes_a_lag_until_it_is_current() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(0));
    let mut watcher = hub.watch("k").unwrap();
    write(&mut publisher, 1..=2, "k");
    // Half of transaction 2 is delivered.
    assert_eq!(watcher.try_iter().take(3).count(), 3);
    write(&mut publisher, [3], "k");
    drop(publisher);
    for read in [0, 1] {
        watcher.skip_to(read);
        assert_eq!(watcher.bookmark().revision, read);
        let Err(TryRecvError::Lagged(lag)) = watcher.try_recv() else {
            panic!("a read at {read} is stale");
        };
        let expected = (read + 1, 2, LagReason::StaleRead, false);
        assert_eq!((lag.first, lag.last, lag.reason, lag.heals), expected);
    }
    watcher.skip_to(2);
    let expected = [Event(3), Event(3), End(EndReason::ShutDown)];
    assert_eq!(received(&mut watcher), expected);
}

#[test]
fn stale_reads_hide_no_close_or_reset() {
    for reason in [EndReason::Closed, EndReason::SourceReset] {
        let (publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(8));
        let mut watcher = hub.watch("k").unwrap();
        if reason == EndReason::Closed {
            watcher.closer().close();
        } else {
            publisher.reset(HANG).unwrap();
        }
        watcher.skip_to(3);
        assert_eq!(received(&mut watcher), [End(reason)]);
        assert_eq!(watcher.bookmark().revision, 3);
    }
}

#[test]
fn close_stops_stale_reads_after_a_shutdown() {
    let (publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(8));
    let mut watcher = hub.watch("k").unwrap();
    drop(publisher);
    watcher.closer().close();
    watcher.skip_to(3);
    assert!(matches!(received(&mut watcher)[..], [End(_)]));
}

#[test]
fn read_before_the_start_is_stale() {
    let (_publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(8));
    let mut watcher = hub.watch("k").unwrap();
    watcher.skip_to(5);
    assert_eq!(received(&mut watcher), [Lag(6, 8)]);
}

#[test]
fn writes_during_the_read_do_not_make_it_stale() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(0));
    let mut watcher = hub.watch("k").unwrap();
    write(&mut publisher, 1..=5, "other");
    write(&mut publisher, [6], "k");
    assert_eq!(watcher.progress(), 5);
    watcher.skip_to(2);
    assert_eq!(received(&mut watcher), [Event(6), Event(6)]);
}

#[test]
fn store_that_counts_differently_skips_nothing() {
    for published_before in [0, 1] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let mut watcher = hub.watch("k").unwrap();
        for _ in 0..published_before {
            publisher.publish(put("k")).unwrap();
        }
        watcher.skip_to(1000);
        assert_eq!(watcher.bookmark().revision, 0);
        for _ in published_before..2 {
            publisher.publish(put("k")).unwrap();
        }
        assert_eq!(received(&mut watcher), [Event(1), Event(2)]);
    }
}

#[test]
fn first_publish_can_prove_a_read_ahead() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().start_revision(8));
    let mut watcher = hub.watch("k").unwrap();
    watcher.skip_to(20);
    publisher.resync(40, [put("k")]).unwrap();
    assert_eq!(received(&mut watcher), [Lag(21, 40)]);
}

#[test]
fn drain_ends_below_a_read_that_is_ahead() {
    for start in [1, 4] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().last_commit(0));
        write(&mut publisher, 1..=3, "k");
        let options = WatchOptions::new().start_revision(start);
        let mut watcher = hub.watch_with("k", options).unwrap();
        write(&mut publisher, [4], "k");
        watcher.drain();
        write(&mut publisher, 5..=6, "k");
        watcher.skip_to(5);
        assert_eq!(received(&mut watcher), [End(EndReason::Closed)]);
        assert_eq!(watcher.bookmark().revision, 5);
    }
}

#[test]
fn one_stall_costs_one_read() {
    let builder = Builder::new().last_commit(0).history_events(100);
    let (mut publisher, hub, _dispatcher) = inline_engine(builder.queue_capacity(2));
    let mut watcher = hub.watch("k").unwrap();
    write(&mut publisher, 1..=200, "k");
    watcher
        .try_iter()
        .find(Result::is_err)
        .unwrap()
        .unwrap_err();
    // These writes evict the events at which the lag has left the watcher.
    write(&mut publisher, 201..=220, "k");
    watcher.skip_to(200);
    let expected = (201..=220).flat_map(|revision| [Event(revision); 2]);
    assert_eq!(received(&mut watcher), Vec::from_iter(expected));
}

#[test]
fn largest_number_does_not_overflow() {
    let builder = Builder::new().last_commit(0).queue_capacity(1);
    let (mut publisher, hub, _dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch("k").unwrap();
    write(&mut publisher, [1, 2, 5], "k");
    watcher.skip_to(Revision::MAX);
    assert_eq!(received(&mut watcher), []);
    write(&mut publisher, [6, 9], "k");
    assert_eq!(received(&mut watcher), []);
}
