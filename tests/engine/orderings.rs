//! Orderings between two threads that meet, on real processors.
//!
//! Each side writes, and then reads what the other writes. If a store may pass a later load, neither
//! sees the other, once in many thousand rounds. loom takes a SeqCst access for a weaker one, so it
//! cannot judge these.

use std::hint;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use kvwatch::{Builder, Hub};
use kvwatch_tests::{HANG, Rng, eventually, join_in_time, put, rounds};

/// Runs `meet` in another thread while this one publishes, once in each round. The two begin within
/// a microsecond.
fn publish_while(builder: Builder, mut meet: impl FnMut(&Hub, u64) + Send + 'static) {
    let (mut publisher, hub) = builder.spawn().unwrap();
    // The round that begins, and the last one that ended there. 0 ends the other thread.
    let begun = Arc::new(AtomicU64::new(u64::MAX));
    let ended = Arc::new(AtomicU64::new(0));
    let (begins, ends) = (Arc::clone(&begun), Arc::clone(&ended));
    let other = thread::spawn(move || {
        for round in 1.. {
            loop {
                match begins.load(Ordering::SeqCst) {
                    0 => return,
                    begun if begun == round => break,
                    _ => hint::spin_loop(),
                }
            }
            meet(&hub, round);
            ends.store(round, Ordering::SeqCst);
        }
    });
    let mut rng = Rng::new(21);
    for round in rounds() {
        begun.store(round, Ordering::SeqCst);
        // From nothing to half a microsecond.
        for step in 0..rng.next_below(1_000) {
            hint::black_box(step);
        }
        assert_eq!(publisher.publish(put("k")).unwrap(), round);
        eventually("the round ends", || {
            ended.load(Ordering::SeqCst) == round || other.is_finished()
        });
        if other.is_finished() {
            break;
        }
    }
    begun.store(0, Ordering::SeqCst);
    join_in_time(other);
}

#[test]
fn exact_start_holds_when_a_watch_and_a_publish_meet() {
    publish_while(Builder::new(), |hub, revision| {
        let mut watcher = hub.watch("k").unwrap();
        if watcher.start_revision() <= revision {
            hub.wait_for(revision, HANG).unwrap();
            let event = watcher.try_recv().expect("the publisher saw the interest");
            assert_eq!(event.revision(), revision);
        }
    });
}

#[test]
fn bookmarkable_wait_ends_when_it_meets_a_publish_that_no_watcher_wants() {
    for history in [0, 100] {
        let builder = Builder::new().history_events(history);
        publish_while(builder, |hub, revision| {
            hub.wait_for(revision, HANG).expect("the wait was seen");
        });
    }
}
