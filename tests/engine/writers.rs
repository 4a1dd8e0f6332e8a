//! Watches that leave out the changes of a writer.

use std::sync::{Arc, Mutex};
use std::task::{Context, Wake, Waker};
use std::thread;

use kvwatch::{
    Builder, Event, PublishErrorKind, Replay, ReplayError, ReplayRequest, Replayed, Revision,
    TryRecvError, WatchOptions, Watcher, Writer,
};
use kvwatch_tests::{HANG, Rng, in_time, inline_engine, put, ready_revisions, revisions};

fn not_by(writer: &Writer) -> WatchOptions {
    WatchOptions::new().not_by(writer)
}

/// Receives while the publish that wakes it is under way.
struct ReceivesInPublish {
    watcher: Mutex<Watcher>,
    received: Mutex<Vec<Result<Event, TryRecvError>>>,
}

impl Wake for ReceivesInPublish {
    fn wake(self: Arc<Self>) {
        let received = self.watcher.lock().unwrap().try_recv();
        self.received.lock().unwrap().push(received);
    }
}

#[test]
fn own_change_is_left_out_before_publish_returns() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let me = Writer::new();
    let receiving = Arc::new(ReceivesInPublish {
        watcher: Mutex::new(hub.watch_with("k", not_by(&me)).unwrap()),
        received: Mutex::default(),
    });
    let waker = Waker::from(Arc::clone(&receiving));
    let wait_and_take = || {
        let received = std::mem::take(&mut *receiving.received.lock().unwrap());
        let mut watcher = receiving.watcher.lock().unwrap();
        let waits = watcher.poll_recv(&mut Context::from_waker(&waker));
        assert!(waits.is_pending());
        received
    };
    wait_and_take();
    publisher.by(&me).publish(put("k")).unwrap();
    assert_eq!(wait_and_take(), [Err(TryRecvError::Empty)]);
    publisher.publish(put("k")).unwrap();
    let received = wait_and_take();
    let [Ok(event)] = &received[..] else {
        panic!("{received:?}")
    };
    assert_eq!(event.revision(), 2);
}

#[test]
fn others_are_received_live_from_the_history_and_in_batches() {
    let mut rng = Rng::new(7);
    for capacity in [1, 4, 10_000] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let me = Writer::new();
        let watch = || {
            let options = not_by(&me).capacity(capacity);
            hub.watch_with("k", options).unwrap()
        };
        let (mut events, mut batches) = (watch(), watch());
        let (mut by_event, mut by_batch, mut others) = (Vec::new(), Vec::new(), Vec::new());
        for _ in 0..3_000 {
            let changes = (0..rng.next_below(4)).map(|_| put("k"));
            let changes: Vec<_> = changes.collect();
            let count = changes.len();
            if rng.next_below(2) == 0 {
                publisher.by(&me).publish_transaction(changes).unwrap();
            } else {
                let revision = publisher.publish_transaction(changes).unwrap();
                others.extend(std::iter::repeat_n(revision, count));
            }
            if rng.next_below(10) == 0 {
                by_event.extend(ready_revisions(&mut events));
                while let Ok(batch) = batches.try_recv_batch() {
                    by_batch.extend(batch.iter().map(|event| event.revision()));
                }
            }
        }
        publisher.close(HANG).unwrap();
        by_event.extend(revisions(events.iter().map(Result::unwrap)));
        by_batch.extend(revisions(batches.iter().map(Result::unwrap)));
        assert_eq!(by_event, others, "capacity {capacity}");
        assert_eq!(by_batch, others, "capacity {capacity}");
    }
}

#[test]
fn writers_on_threads_get_each_others_changes() {
    const WRITES: usize = 5_000;
    in_time(|| {
        let (publisher, hub) = Builder::new().spawn().unwrap();
        let publisher = Mutex::new(publisher);
        let writers = [Writer::new(), Writer::new()];
        let watchers = writers
            .each_ref()
            .map(|writer| hub.watch_with("k", not_by(writer)).unwrap());
        let write = |writer: &Writer| -> Vec<Revision> {
            let publish = |_| {
                let mut publisher = publisher.lock().unwrap();
                publisher.by(writer).publish(put("k")).unwrap()
            };
            (0..WRITES).map(publish).collect()
        };
        let receive = |mut watcher: Watcher| revisions(watcher.iter().map(Result::unwrap));
        thread::scope(|scope| {
            let writing = writers.each_ref().map(|one| scope.spawn(|| write(one)));
            let receiving = watchers.map(|watcher| scope.spawn(move || receive(watcher)));
            let written = writing.map(|thread| thread.join().unwrap());
            publisher.lock().unwrap().close(HANG).unwrap();
            let [of_second, of_first] = receiving.map(|thread| thread.join().unwrap());
            assert_eq!([of_first, of_second], written);
        });
    });
}

#[test]
fn changes_of_others_stay_when_a_writer_publishes_nothing() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let me = Writer::new();
    let mut watcher = hub.watch_with("k", not_by(&me)).unwrap();
    publisher.by(&me).publish(put("k")).unwrap();
    publisher.publish(put("k")).unwrap();
    // Nothing is called, and something is refused.
    drop(publisher.by(&me));
    let refused = publisher.by(&me).publish_transactions([(1, [put("k")])]);
    let kind = refused.unwrap_err().kind();
    assert!(matches!(kind, PublishErrorKind::Revision { .. }));
    publisher.publish_transactions([(3, [put("k")])]).unwrap();
    assert_eq!(ready_revisions(&mut watcher), [2, 3]);
    let again = watcher.options().start_revision(1);
    let mut again = hub.watch_with("k", again).unwrap();
    assert_eq!(ready_revisions(&mut again), [2, 3]);
}

/// It holds the changes of everybody since the last revision.
#[test]
fn difference_of_a_resync_is_received_by_its_writer() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let me = Writer::new();
    let mut watcher = hub.watch_with("k", not_by(&me)).unwrap();
    publisher.by(&me).resync(9, [put("k")]).unwrap();
    assert!(matches!(watcher.try_recv(), Err(TryRecvError::Lagged(lag)) if lag.heals));
    assert_eq!(ready_revisions(&mut watcher), [9]);
}

#[test]
fn resync_to_the_next_revision_is_received() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let me = Writer::new();
    let mut watcher = hub.watch_with("k", not_by(&me)).unwrap();
    let mut mine = publisher.by(&me);
    mine.resync(1, [put("k")]).unwrap();
    mine.publish(put("k")).unwrap();
    assert_eq!(ready_revisions(&mut watcher), [1]);
}

/// A store's log with a change in every revision.
struct EveryRevision;

impl Replay for EveryRevision {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        Ok(Replayed {
            transactions: vec![(request.from, vec![put("k")])],
            upto: request.from,
        })
    }
}

#[test]
fn revisions_that_a_writer_passes_over_are_received() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().replay(EveryRevision));
    let me = Writer::new();
    let mut watcher = hub.watch_with("k", not_by(&me)).unwrap();
    drop(publisher.publish_transactions_async([(1, [put("k")])]));
    let mut mine = publisher.by(&me);
    mine.publish_transactions([(2, [put("k")])]).unwrap();
    mine.lost(4).unwrap();
    mine.publish_transactions([(5, [put("k")])]).unwrap();
    assert_eq!(ready_revisions(&mut watcher), [1, 3, 4]);
}

#[test]
fn writer_hides_nothing_of_another_engine() {
    let me = Writer::new();
    let (mut earlier, _hub, _dispatcher) = inline_engine(Builder::new().epoch(1));
    earlier.by(&me).publish(put("k")).unwrap();
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().epoch(2));
    let mut watcher = hub.watch_with("k", not_by(&me)).unwrap();
    publisher.publish(put("k")).unwrap();
    publisher.by(&me).publish(put("k")).unwrap();
    assert_eq!(ready_revisions(&mut watcher), [1]);
}
