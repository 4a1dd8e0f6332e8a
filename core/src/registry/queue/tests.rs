use std::sync::Arc;

use super::*;
use crate::change::Change;
use crate::lagged::LagReason;
use crate::log::gap::Repair;
use crate::log::segment::{Matches, Segment};

fn run(revisions: std::ops::Range<Revision>) -> Run {
    let events = revisions.clone().count() as u32;
    let changes = revisions.map(|revision| (revision, Change::put("k", "v")));
    Run::new(
        &Segment::new(0, changes.collect()),
        Matches::from(0..events),
    )
}

#[test]
fn small_neighbours_do_not_fill_the_default_bytes() {
    let (filter, overflow) = (Filter::All, Overflow::CatchUp);
    for events in [8, 32, 128, 256] {
        let queue = Queue::new(WatcherId(1), filter, false, overflow, 256, 1 << 20);
        for nth in 0..256 {
            let revisions = nth * events..(nth + 1) * events;
            let changes = revisions.map(|it| (it, Change::put("sym/12345", "12345678")));
            let run = Run::new(&Segment::new(0, changes.collect()), Matches::from(0..1));
            assert_eq!(
                queue.enqueue(run, &mut Copies::default()).queued,
                1,
                "{nth} of {events}"
            );
        }
    }
}

/// A full segment of long values, with revisions from `first` on.
fn long_segment(first: Revision) -> Segment {
    let changes = (first..first + 256).map(|it| (it, Change::put("k", vec![0; 1024])));
    Segment::new(0, changes.collect())
}

/// Queues the first three records of a segment for each watcher, and returns the runs that they hold.
fn dispatch(segment: &Segment, queues: &[Queue]) -> Vec<Run> {
    let mut copies = Copies::new(segment);
    let queue_run = |queue: &Queue| {
        queue.enqueue(Run::new(segment, Matches::from(0..3)), &mut copies);
        queue.state.lock().runs.back().unwrap().clone()
    };
    queues.iter().map(queue_run).collect()
}

fn queue(capacity: usize, bytes: usize) -> Queue {
    let (filter, overflow) = (Filter::All, Overflow::CatchUp);
    Queue::new(WatcherId(1), filter, false, overflow, capacity, bytes)
}

#[test]
fn default_queue_shares_one_full_segment() {
    let queues = [queue(256, 1 << 20)];
    for (first, is_shared) in [(1, true), (257, false)] {
        let segment = long_segment(first);
        let run = &dispatch(&segment, &queues)[0];
        assert_eq!(Arc::ptr_eq(run.records(), &segment.records), is_shared);
    }
}

#[test]
fn neighbours_share_a_copy_and_are_each_charged() {
    // The second segment would fit into the larger queues, but not into the smaller ones.
    for bytes in [512 * 1024, 64 * 1024] {
        let queues = [(); 3].map(|()| queue(256, bytes));
        dispatch(&long_segment(1), &queues);
        let runs = dispatch(&long_segment(257), &queues);
        for (queue, run) in queues.iter().zip(&runs) {
            assert!(Arc::ptr_eq(run.records(), runs[0].records()));
            assert_eq!(queue.state.lock().bytes, 6 * run.bytes_of(0));
        }
    }
}

#[test]
fn neighbours_with_other_records_get_their_own_copy() {
    let queues = [256, 256, 2, 256].map(|capacity| queue(capacity, 512 * 1024));
    queues[1].start_at(2, false);
    let runs = dispatch(&long_segment(1), &queues);
    let spans: Vec<_> = runs.iter().map(|run| run.first()..=run.last()).collect();
    assert_eq!(spans, [1..=3, 2..=3, 1..=2, 1..=3]);
}

/// One transaction that exceeds the default bytes, and a run of more than half of it.
fn large_run(revision: Revision) -> Run {
    let changes = (0..1_000).map(|_| (revision, Change::put("k", vec![0; 2_000])));
    Run::new(&Segment::new(0, changes.collect()), Matches::from(0..600))
}

#[test]
fn keeps_one_large_transaction_without_a_charge() {
    let queue = queue(10_000, 1 << 20);
    let queued = |run| queue.enqueue(run, &mut Copies::default()).queued;
    assert_eq!(queued(large_run(1)), 600);
    assert_eq!(queued(run(2..3)), 1);
    queue.take(&mut Runs::default(), None, || 2);
    assert_eq!(queued(large_run(3)), 600);
    assert_eq!(queued(run(4..5)), 1);
    assert_eq!(queued(large_run(5)), 0);
}

fn enqueue_gap(queue: &Queue, revisions: std::ops::RangeInclusive<Revision>) -> bool {
    let gap = Gap::new(revisions, LagReason::Dropped, Repair::None);
    queue.enqueue_gap(
        &gap,
        false,
        None,
        &mut Copies::default(),
        &mut Wakes::default(),
    )
}

#[test]
fn gap_releases_only_the_charged_bytes() {
    let queue = queue(10_000, 16 << 20);
    let enqueue = |run| queue.enqueue(run, &mut Copies::default());
    enqueue(large_run(1));
    enqueue_gap(&queue, 2..=2);
    enqueue(large_run(3));
    enqueue(run(4..5));
    let charged = large_run(3).bytes() + run(4..5).bytes();
    assert_eq!(queue.state.lock().bytes, charged);
    queue.take(&mut Runs::default(), None, || 4);
    assert_eq!(queue.state.lock().bytes, charged);
    // The kept run has left, so the queue keeps the next one.
    enqueue(large_run(5));
    assert_eq!(queue.state.lock().bytes, charged);
}

/// A dispatcher that found the watcher before its end may come late.
#[test]
fn clean_queue_takes_nothing_after_its_end() {
    for is_closed in [true, false] {
        let (filter, overflow) = (Filter::All, Overflow::CatchUp);
        let queue = Queue::new(WatcherId(1), filter, false, overflow, 9, usize::MAX);
        assert_eq!(queue.enqueue(run(1..3), &mut Copies::default()).queued, 2);
        let (reason, left, progress) = if is_closed {
            drop(queue.close(|| 2, None));
            (EndReason::Closed, 0, 0)
        } else {
            drop(queue.end(EndReason::ShutDown, 2));
            (EndReason::ShutDown, 2, 2)
        };
        assert_eq!(queue.enqueue(run(3..4), &mut Copies::default()).queued, 0);
        assert!(!enqueue_gap(&queue, 4..=5));
        drop(queue.end(EndReason::Failed, 2));
        assert_eq!((queue.len(), queue.end_reason()), (left, Some(reason)));
        let mut ready = Runs::default();
        if left > 0 {
            assert!(matches!(queue.take(&mut ready, None, || 2), Taken::Runs));
            ready = Runs::default();
        }
        let ended = queue.take(&mut ready, None, || 2);
        assert!(matches!(ended, Taken::Ended(end) if end == reason));
        assert_eq!((queue.len(), queue.progress(2)), (0, progress));
    }
}
