//! The accounts of events and bytes: of a watcher's queue, and of the history beside gaps and
//! compactions.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Barrier};
use std::task::{Context, Wake, Waker};

use bytes::Bytes;
use kvwatch::{
    Builder, Change, Hub, Overflow, PrevValue, Publisher, RecvError, Revision, Selector,
    WatchError, WatchOptions,
};
use kvwatch_tests::{HANG, Rng, dropped, in_time, inline_engine, next_put, put, ready_revisions};

fn sized(key: &str, bytes: usize) -> Change {
    Change::put(key.to_owned(), vec![7; bytes])
}

fn from(start: Revision) -> WatchOptions {
    WatchOptions::new().start_revision(start)
}

/// A queue that has been emptied has all of its room again, in events and in bytes.
#[test]
fn isolated_watcher_that_keeps_up_never_falls_behind() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let by_events = WatchOptions::new().capacity(3);
    let by_bytes = WatchOptions::new().capacity_bytes(10_000);
    let mut watchers = [by_events, by_bytes].map(|options| hub.watch_with("k", options).unwrap());
    for round in 1..=20 {
        for _ in 0..3 {
            publisher.publish(sized("k", 3_000)).unwrap();
        }
        for watcher in &mut watchers {
            assert_eq!(watcher.len(), 3, "in round {round}");
            // One by one: the rest is at hand until it is received.
            watcher.try_recv().unwrap();
            assert_eq!(watcher.len(), 2, "in round {round}");
            assert_eq!(ready_revisions(watcher), [round * 3 - 1, round * 3]);
            assert_eq!(watcher.len(), 0, "in round {round}");
        }
    }
    let stats = hub.stats();
    assert_eq!((stats.fell_behind, stats.queued_events), (0, 120));
}

/// An event copied out of a large transaction takes the room of its own bytes, not of the whole
/// transaction.
#[test]
fn isolated_queue_counts_the_bytes_of_copied_events_only() {
    let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
    let options = WatchOptions::new().capacity_bytes(10_000);
    let mut watcher = hub.watch_with("k", options).unwrap();
    for _ in 0..2 {
        let others = |count| (0..count).map(|_| sized("other", 1_000));
        for _ in 0..20 {
            let changes = others(50).chain([sized("k", 1_000)]).chain(others(50));
            publisher.publish_transaction(changes).unwrap();
        }
        // As many as fit with what the engine needs for each.
        assert!((8..10).contains(&watcher.len()), "{}", watcher.len());
        assert_eq!(ready_revisions(&mut watcher).len(), 20);
    }
}

/// Without a history, a paused watcher has only its queue. The values of other keys must not fill it.
#[test]
fn isolated_queue_keeps_its_capacity_beside_unwatched_values() {
    for overflow in [Overflow::CatchUp, Overflow::Cancel] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new().history_events(0));
        let options = WatchOptions::new().capacity(5_000).overflow(overflow);
        let mut watcher = hub.watch_with("k", options).unwrap();
        for _ in 0..5_000 {
            let others = ["a", "b", "c"].map(|key| sized(key, 4_096));
            let changes = others.into_iter().chain([put("k")]);
            publisher.publish_transaction(changes).unwrap();
        }
        assert_eq!(watcher.len(), 5_000);
        assert_eq!(ready_revisions(&mut watcher), Vec::from_iter(1..=5_000));
    }
}

/// What lies before the start of a watch takes no room in its queue.
#[test]
fn isolated_queue_counts_nothing_below_a_start_in_the_future() {
    for (capacity, at_hand, behind) in [(4, 4, 0), (3, 3, 1), (1, 1, 1)] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let mut watcher = hub.watch_with("k", from(5).capacity(capacity)).unwrap();
        let entries = (1..=8).map(|revision| (revision, [put("k")]));
        publisher.publish_transactions(entries).unwrap();
        assert_eq!((watcher.len(), watcher.progress()), (at_hand, 4));
        let stats = hub.stats();
        assert_eq!(stats.fell_behind, behind, "capacity {capacity}");
        assert_eq!(stats.queued_events as usize, at_hand);
        assert_eq!(ready_revisions(&mut watcher), [5, 6, 7, 8]);
    }
}

/// A queue takes whole revisions up to its capacity, also where one message brings several.
#[test]
fn atomic_queue_is_filled_up_to_the_last_whole_revision_that_fits() {
    for (capacity, at_hand) in [(2, 2), (3, 2), (4, 4), (5, 4), (6, 6), (7, 6), (8, 8)] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let options = WatchOptions::new().capacity(capacity);
        let mut watcher = hub.watch_with("k", options).unwrap();
        let entries = |first| (first..first + 2).map(|revision| (revision, [put("k"), put("k")]));
        publisher.publish_transactions(entries(1)).unwrap();
        publisher.publish_transactions(entries(3)).unwrap();
        assert_eq!(watcher.len(), at_hand, "capacity {capacity}");
        assert_eq!(ready_revisions(&mut watcher), [1, 1, 2, 2, 3, 3, 4, 4]);
    }
}

/// Keys and values of up to 512 bytes are copied, and the store's memory is free again. Longer ones are
/// shared, also where an event is copied out of its transaction.
#[test]
fn isolated_long_values_are_never_copied() {
    for (bytes, is_shared) in [(512, false), (513, true), (5_000, true)] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let options = WatchOptions::new().capacity_bytes(10_000).prev_value(true);
        let mut watcher = hub.watch_with("k", options).unwrap();
        let [value, prev] = [1, 2].map(|byte| Bytes::from(vec![byte; bytes]));
        let change = || {
            let prev = PrevValue::Value(prev.clone());
            Change::put("k", value.clone()).with_prev_value(prev)
        };
        publisher.publish(change()).unwrap();
        let others = (0..100).map(|_| sized("other", 1_000));
        publisher
            .publish_transaction(others.chain([change()]))
            .unwrap();
        let mut replay = hub.watch_with("k", from(1).prev_value(true)).unwrap();
        for watcher in [&mut watcher, &mut replay] {
            for _ in 0..2 {
                let event = watcher.try_recv().unwrap();
                let is_same = |one: &[u8], two: &Bytes| {
                    assert_eq!(one, two);
                    one.as_ptr() == two.as_ptr()
                };
                assert_eq!(is_same(event.value().unwrap(), &value), is_shared);
                let PrevValue::Value(received) = event.prev_value() else {
                    panic!("{event:?}");
                };
                assert_eq!(is_same(received, &prev), is_shared, "{bytes} bytes");
            }
        }
    }
}

/// A watcher that reads on takes a bounded part of the history at a time, however much one message
/// has brought.
#[test]
fn isolated_large_message_is_read_in_steps_of_bounded_events_and_bytes() {
    // Transactions, bytes of a value, and the most events at hand.
    for (count, bytes, most) in [(5_000, 10, 256), (100, 100_000, 4)] {
        let (mut publisher, hub, _dispatcher) = inline_engine(Builder::new());
        let options = WatchOptions::new().capacity(1);
        let mut watcher = hub.watch_with("k", options).unwrap();
        let entries = (1..=count).map(|revision| (revision, [sized("k", bytes)]));
        publisher.publish_transactions(entries).unwrap();
        for revision in 1..=count {
            assert_eq!(watcher.try_recv().unwrap().revision(), revision);
            assert!(watcher.len() < most, "{} are at hand", watcher.len());
        }
        assert_eq!(watcher.progress(), count);
    }
}

/// A waker that holds up the dispatcher until the test goes on.
struct Gate(Barrier);

impl Wake for Gate {
    fn wake(self: Arc<Self>) {
        self.0.wait();
        self.0.wait();
    }
}

/// An engine whose every event is recorded, with gaps where the test wants them.
struct Recorded {
    publisher: Publisher,
    hub: Hub,
    gate: Arc<Gate>,
    /// The number and the bytes of each revision's events.
    sizes: BTreeMap<Revision, (usize, usize)>,
    gaps: Vec<RangeInclusive<Revision>>,
    /// The bytes that each event takes beside its key and value.
    overhead: usize,
    max_events: usize,
    max_bytes: usize,
    oldest: Revision,
}

impl Recorded {
    fn new(max_events: usize, max_bytes: usize) -> Self {
        let builder = Builder::new().inline_dispatch(false).ingress_capacity(1);
        let builder = builder.history_events(max_events).history_bytes(max_bytes);
        let (publisher, hub) = builder.spawn().unwrap();
        let mut recorded = Self {
            publisher,
            hub,
            gate: Arc::new(Gate(Barrier::new(2))),
            sizes: BTreeMap::new(),
            gaps: Vec::new(),
            overhead: 0,
            max_events,
            max_bytes,
            oldest: 1,
        };
        recorded.publish(&[vec![0]]);
        recorded.publisher.flush(HANG).unwrap();
        recorded.overhead = recorded.hub.stats().history.bytes - 1;
        recorded.sizes.insert(1, (1, recorded.overhead + 1));
        recorded
    }

    /// Publishes transactions of values of these sizes as one message.
    fn publish(&mut self, transactions: &[Vec<usize>]) {
        let entries = (self.publisher.revision() + 1..).zip(transactions);
        let entries: Vec<_> = entries
            .map(|(revision, values)| {
                let bytes = values.iter().map(|bytes| self.overhead + 1 + bytes).sum();
                self.sizes.insert(revision, (values.len(), bytes));
                (revision, values.iter().map(|&bytes| sized("k", bytes)))
            })
            .collect();
        self.publisher.publish_transactions(entries).unwrap();
    }

    /// Has `count` events dropped, while the dispatcher is held up and the ingress is full.
    fn lose(&mut self, count: u64) {
        let waker = Waker::from(Arc::clone(&self.gate));
        let mut gated = self.hub.watch("gate").unwrap();
        let polled = gated.poll_recv(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        let entry = next_put(&self.publisher, "gate");
        let first = self.publisher.publish_transactions(entry).unwrap();
        self.gate.0.wait();
        for _ in 0..=count {
            let entry = next_put(&self.publisher, "k");
            self.publisher.publish_transactions_lossy(entry).unwrap();
        }
        self.gate.0.wait();
        let bytes = self.overhead + 1;
        self.sizes.insert(first, (1, bytes + "gate".len()));
        self.sizes.insert(first + 1, (1, bytes + 1));
        self.gaps.push(first + 2..=first + 1 + count);
    }

    fn compact(&mut self, revision: Revision) {
        self.publisher.compact(revision).unwrap();
        self.oldest = self.oldest.max(self.oldest_start(revision));
    }

    /// The oldest revision from this one on that a watch can start from: no watch starts within a gap.
    fn oldest_start(&self, start: Revision) -> Revision {
        let within = |gap: &&RangeInclusive<Revision>| *gap.start() < start && gap.contains(&start);
        let start = match self.gaps.iter().find(within) {
            Some(gap) => gap.end() + 1,
            None => start,
        };
        start.max(self.oldest)
    }

    /// Moves `oldest` up until the history is within its bounds, or only the newest transaction is
    /// left. Returns the events and bytes that it holds.
    fn shrink(&mut self) -> (usize, usize) {
        loop {
            let held = self.sizes.range(self.oldest..);
            let (events, bytes) = held.clone().fold((0, 0), |(events, bytes), (_, size)| {
                (events + size.0, bytes + size.1)
            });
            if events <= self.max_events && bytes <= self.max_bytes {
                return (events, bytes);
            }
            let first = held.map(|(revision, _)| *revision).min().unwrap();
            if self.sizes.range(first..).count() == 1 {
                self.oldest = first;
                return (events, bytes);
            }
            self.oldest = first + 1;
        }
    }

    /// What a watch from `start` receives.
    fn expected(&self, mut start: Revision) -> Vec<Result<Revision, RecvError>> {
        let last = self.publisher.revision();
        let mut items = Vec::new();
        while start <= last {
            let gap = self.gaps.iter().find(|gap| gap.contains(&start));
            let end = gap.map_or(start, |gap| *gap.end());
            match gap {
                Some(_) => items.push(Err(RecvError::Lagged(dropped(start, end)))),
                None => items.extend((0..self.sizes[&start].0).map(|_| Ok(start))),
            }
            start = end + 1;
        }
        items
    }

    /// Checks the accounts of the history, and the watch from every revision.
    fn check(&mut self) {
        self.publisher.flush(HANG).unwrap();
        let (events, bytes) = self.shrink();
        let history = self.hub.stats().history;
        assert_eq!((history.events, history.oldest), (events, self.oldest));
        assert_eq!(history.bytes, bytes);
        for start in 1..=self.publisher.revision() + 1 {
            let oldest = self.oldest_start(start);
            match self.hub.watch_with(Selector::all(), from(start)) {
                Ok(mut watcher) => {
                    assert!(
                        start >= oldest,
                        "{start} is held, but the oldest is {oldest}"
                    );
                    let items = watcher.try_iter();
                    let items: Vec<_> = items.map(|item| item.map(|e| e.revision())).collect();
                    assert_eq!(items, self.expected(start), "from {start}");
                }
                Err(refused) => {
                    let requested = start;
                    assert_eq!(refused, WatchError::Compacted { requested, oldest });
                    assert!(start < oldest, "the oldest is refused");
                }
            }
        }
    }
}

#[test]
fn resumable_watch_from_every_revision_is_exact_beside_gaps_and_compactions() {
    for seed in 0..12 {
        in_time(move || {
            let mut rng = Rng::new(seed);
            let max_events = 1 + rng.next_below(60) as usize;
            let max_bytes = [1_000, 4_000, usize::MAX][rng.next_below(3) as usize];
            println!("seed {seed}: {max_events} events, {max_bytes} bytes");
            let mut recorded = Recorded::new(max_events, max_bytes);
            for _ in 0..25 {
                match rng.next_below(6) {
                    0 => recorded.lose(1 + rng.next_below(4)),
                    1 => {
                        let span = recorded.publisher.revision() + 2 - recorded.oldest;
                        let revision = recorded.oldest + rng.next_below(span);
                        recorded.compact(revision);
                    }
                    _ => {
                        let mut transaction = |_| {
                            let count = 1 + rng.next_below(3);
                            let sizes = (0..count).map(|_| rng.next_below(200) as usize);
                            sizes.collect()
                        };
                        let transactions: Vec<_> = (0..5).map(&mut transaction).collect();
                        recorded.publish(&transactions);
                    }
                }
                recorded.check();
            }
        });
    }
}
