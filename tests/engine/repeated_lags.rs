//! A consumer that reads its store after each lag, beside a steady writer.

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

/// Returns the lags of a consumer during each of whose reads the store commits ten times.
fn lags_of_a_reader(builder: Builder) -> Vec<(u64, u64)> {
    let (mut publisher, hub, _dispatcher) = inline_engine(builder);
    let mut watcher = hub.watch("k").unwrap();
    write(&mut publisher, 300);
    let mut lags = Vec::new();
    while lags.len() < 4 {
        match watcher.try_recv() {
            Ok(_) => {}
            Err(TryRecvError::Lagged(lag)) => {
                assert_eq!(lag, removed(lag.first, lag.last));
                lags.push((lag.first, lag.last));
                write(&mut publisher, 10);
            }
            Err(_) => break,
        }
    }
    lags
}

#[test]
fn catches_up_after_two_reads() {
    assert_eq!(lags_of_a_reader(small()), [(2, 200), (201, 300)]);
}

#[test]
fn extends_no_lag_with_a_replay_source() {
    let lags = lags_of_a_reader(small().replay(CompactedLog));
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
