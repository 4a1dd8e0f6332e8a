//! A consumer that pauses after each lag, to log it or to read its store, beside a steady writer.

use kvwatch::{Builder, Publisher, TryRecvError};
use kvwatch_tests::Received::{Event, Lag};
use kvwatch_tests::{HANG, inline_engine, put, received, removed};

use crate::doubt::CompactedLog;

fn small() -> Builder {
    Builder::new().history_events(100).queue_capacity(1)
}

fn write(publisher: &mut Publisher, count: usize) {
    for _ in 0..count {
        publisher.publish(put("k")).unwrap();
    }
    publisher.flush(HANG).unwrap();
}

/// Returns the first four lags of a consumer. `pauses` has the number of commits during its pause after each lag.
fn lags(builder: Builder, pauses: [usize; 4]) -> Vec<(u64, u64)> {
    let (mut publisher, hub, _dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch("k").unwrap();
    write(&mut publisher, 300);
    let mut lags = Vec::new();
    while lags.len() < 4 {
        match watcher.try_recv() {
            Ok(_) => {}
            Err(TryRecvError::Lagged(lag)) => {
                assert_eq!(lag, removed(lag.first, lag.last));
                write(&mut publisher, pauses[lags.len()]);
                lags.push((lag.first, lag.last));
            }
            Err(_) => break,
        }
    }
    lags
}

#[test]
fn catches_up_after_two_reads() {
    assert_eq!(lags(small(), [10; 4]), [(2, 200), (201, 230)]);
}

#[test]
fn slower_reads_cost_a_third_one() {
    let lags = lags(small(), [5, 20, 30, 30]);
    assert_eq!(lags, [(2, 200), (201, 215), (216, 265)]);
}

#[test]
fn lag_ends_within_the_previous_read() {
    assert_eq!(lags(small(), [40; 4]), [(2, 200), (201, 300)]);
}

#[test]
fn logging_a_lag_costs_few_events() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().queue_capacity(1));
    let mut watcher = hub.watch("k").unwrap();
    write(&mut publisher, 1 + 100 + 65_536);
    let mut missed = 0;
    loop {
        match watcher.try_recv() {
            Ok(_) => {}
            Err(TryRecvError::Lagged(lag)) => {
                missed += lag.last - lag.first + 1;
                write(&mut publisher, 1);
            }
            Err(_) => break,
        }
    }
    assert_eq!(missed, 103);
}

/// The commits that the consumer has kept pace with are no part of a pause.
#[test]
fn progress_between_lags_shortens_the_second() {
    let builder = Builder::new().history_events(10_000).queue_capacity(1);
    let (mut publisher, hub, _dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch("k").unwrap();
    write(&mut publisher, 10_100);
    assert_eq!(watcher.try_recv().unwrap().revision(), 1);
    assert_eq!(
        watcher.try_recv(),
        Err(TryRecvError::Lagged(removed(2, 100)))
    );
    let mut last = 0;
    while last < 2_000 {
        last = watcher.try_recv_batch().unwrap().last_revision();
    }
    write(&mut publisher, last as usize - 100 + 1);
    assert_eq!(received(&mut watcher)[0], Lag(last + 1, last + 3));
}

#[test]
fn extends_no_lag_with_a_replay_source() {
    let lags = lags(small().replay(CompactedLog), [10; 4]);
    assert_eq!(lags, [(2, 200), (201, 210), (211, 220), (221, 230)]);
}

#[test]
fn later_lag_costs_only_the_evicted_events() {
    let (mut publisher, hub, _dispatcher) = inline_engine(small());
    let mut watcher = hub.watch("k").unwrap();
    for start in [0, 150] {
        write(&mut publisher, 150);
        let first = [
            Event(start + 1),
            Lag(start + 2, start + 50),
            Event(start + 51),
        ];
        assert_eq!(received(&mut watcher)[..3], first);
    }
}

#[test]
fn extends_no_lag_for_lost_revisions() {
    let (mut publisher, hub, _dispatcher) = inline_engine(small());
    let mut watcher = hub.watch("k").unwrap();
    write(&mut publisher, 150);
    publisher.lost(151).unwrap();
    write(&mut publisher, 1);
    assert!(received(&mut watcher).ends_with(&[Event(150), Lag(151, 151), Event(152)]));
}
