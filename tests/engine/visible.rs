//! A published event is visible at once: to `try_` receives, and to a drain. No test here flushes.

use std::any::Any;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, mpsc};
use std::task::{Context, Poll, Waker};
use std::thread;

use futures::FutureExt;
use futures::executor::block_on;
use kvwatch::mirror::{Snapshot, Step};
use kvwatch::subscription::FilePositions;
use kvwatch::{
    Builder, EndReason, Hub, Mirror, Overflow, Publisher, RecvError, Revision, Selector,
    Subscription, TryRecvError, WatchOptions, Watcher, WatcherExt,
};
use kvwatch_tests::{
    CountingWaker, LookingWaker, Rng, in_time, lost, put, ready_revisions, revisions, scaled,
};

/// The kinds of dispatcher. A stalled one has started, and gets no more CPU time.
#[derive(Clone, Copy, Debug)]
enum Kind {
    StalledThread,
    StalledTask,
    Thread,
    Task,
    Absent,
}

const KINDS: [Kind; 5] = [
    Kind::StalledThread,
    Kind::StalledTask,
    Kind::Thread,
    Kind::Task,
    Kind::Absent,
];

struct Store {
    publisher: Publisher,
    hub: Hub,
    _dispatcher: Box<dyn Any>,
}

impl Store {
    fn new(builder: Builder, kind: Kind) -> Self {
        let (mut publisher, hub, dispatcher) = builder.build().unwrap();
        let dispatcher: Box<dyn Any> = match kind {
            Kind::Thread => Box::new(thread::spawn(|| dispatcher.run())),
            Kind::Task => Box::new(thread::spawn(|| block_on(dispatcher.run_async()))),
            Kind::Absent => Box::new(dispatcher),
            Kind::StalledTask => {
                let mut task = Box::pin(dispatcher.run_async());
                assert!(task.as_mut().now_or_never().is_none());
                Box::new(task)
            }
            Kind::StalledThread => {
                thread::spawn(|| dispatcher.run());
                Box::new(stall_dispatcher(&mut publisher))
            }
        };
        Self {
            publisher,
            hub,
            _dispatcher: dispatcher,
        }
    }

    /// Publishes on another thread, and joins it. The burst makes the publisher leave events in the ingress.
    fn burst(&mut self, key: &str, count: usize, last_key: &str) -> Revision {
        let publisher = &mut self.publisher;
        thread::scope(|scope| {
            scope.spawn(|| {
                for _ in 0..count {
                    publisher.publish(put(key)).unwrap();
                }
                publisher.publish(put(last_key)).unwrap();
            });
        });
        self.publisher.revision()
    }
}

/// Holds the dispatcher's thread in a waker, until the result is dropped.
fn stall_dispatcher(publisher: &mut Publisher) -> mpsc::Sender<()> {
    let (release, released) = mpsc::channel();
    let (report, is_stalled) = mpsc::channel();
    let released = Mutex::new(released);
    let own = thread::current().id();
    let (_, waker) = LookingWaker::pair(move || {
        let is_dispatcher = thread::current().id() != own;
        report.send(is_dispatcher).unwrap();
        is_dispatcher && released.lock().unwrap().recv().is_ok()
    });
    // The dispatcher gets every gap, once its thread has started.
    loop {
        let mut watcher = publisher.hub().watch("k").unwrap();
        assert!(
            watcher
                .poll_recv(&mut Context::from_waker(&waker))
                .is_pending()
        );
        publisher.lost(publisher.revision() + 1).unwrap();
        if is_stalled.recv().unwrap() {
            return release;
        }
    }
}

fn for_each_kind(test: fn(Store)) {
    for kind in KINDS {
        println!("{kind:?}");
        in_time(move || test(Store::new(Builder::new(), kind)));
    }
}

#[test]
fn visible_event_of_a_joined_thread() {
    for_each_kind(|mut store| {
        let _first = store.hub.watch("first").unwrap();
        let mut second = store.hub.watch("second").unwrap();
        let revision = store.burst("first", 500, "second");
        assert_eq!(second.try_recv().unwrap().revision(), revision);
    });
}

#[test]
fn visible_to_every_kind_of_receiver() {
    for_each_kind(|mut store| {
        let hub = store.hub.clone();
        let _busy = hub.watch("busy").unwrap();
        let watch = || hub.watch("k").unwrap();
        macro_rules! check {
            ($receiver:expr) => {
                let mut receiver = $receiver;
                store.burst("busy", 500, "k");
                assert!(receiver.try_recv().is_ok(), stringify!($receiver));
            };
        }
        check!(watch().latest());
        check!(watch().latest().keys());
        check!(watch().with_progress(u64::MAX));
        check!(watch().decoded(|_: &[u8], _: &[u8]| Some(())));
        let directory = tempfile::tempdir().unwrap();
        let positions = FilePositions::open(directory.path()).unwrap();
        check!(Subscription::open(&hub, "s", "k", WatchOptions::new(), positions).unwrap());

        let start = hub.revision();
        let read = move |_| Ok::<_, String>(Snapshot::at(start));
        let (mirror, mut driver) = Mirror::watch(&hub, "k", read).unwrap();
        driver.step().unwrap();
        let mut states = mirror.watch_state("k").unwrap();
        states.recv().unwrap();
        check!(states);
        let revision = store.burst("busy", 500, "k");
        while driver.try_step().unwrap() != Step::Idle {}
        assert_eq!(mirror.view().unwrap().revision(), revision);
    });
}

#[test]
fn visible_to_a_watch_from_a_bookmark() {
    for_each_kind(|mut store| {
        let options = WatchOptions::new().after(store.hub.bookmark());
        store.burst("k", 2, "k");
        let mut watcher = store.hub.watch_with("k", options).unwrap();
        assert_eq!(ready_revisions(&mut watcher).len(), 3);
    });
}

#[test]
fn visible_drain_delivers_exactly_the_published_events() {
    for (history, inline) in [(0, true), (0, false), (1_000, true), (1_000, false)] {
        for kind in [Kind::Thread, Kind::Task] {
            let builder = Builder::new()
                .history_events(history)
                .inline_dispatch(inline);
            let mut store = Store::new(builder, kind);
            let mut watcher = store.hub.watch("k").unwrap();
            store.burst("k", 100, "other");
            watcher.drain();
            store.burst("k", 100, "other");
            let received = revisions(watcher.iter().map(Result::unwrap));
            assert_eq!(received, Vec::from_iter(1..=100));
            assert_eq!(watcher.progress(), 101);
        }
    }
}

#[test]
fn visible_drain_needs_no_poll_of_the_task() {
    let check = |inline, kind| {
        let mut store = Store::new(Builder::new().inline_dispatch(inline), kind);
        let mut watcher = store.hub.watch("k").unwrap();
        store.burst("k", 100, "other");
        watcher.drain();
        assert_eq!(watcher.iter().count(), 100);
        let mut latest = store.hub.watch("k").unwrap().latest();
        let last = store.burst("k", 100, "other");
        latest.get_ref().drain();
        assert!(latest.iter().count() > 0);
        assert_eq!(latest.progress(), last);
    };
    in_time(move || {
        check(true, Kind::StalledTask);
        check(false, Kind::StalledTask);
        check(false, Kind::Absent);
    });
}

#[test]
fn visible_drain_ends_on_the_dispatchers_thread() {
    in_time(|| {
        let (publisher, hub) = Builder::new().inline_dispatch(false).spawn().unwrap();
        let mut trigger = hub.watch("trigger").unwrap();
        let watcher = Mutex::new(hub.watch("k").unwrap());
        let publisher = Arc::new(Mutex::new(publisher));
        let shared = Arc::clone(&publisher);
        let (report, count) = mpsc::channel();
        let (_, waker) = LookingWaker::pair(move || {
            shared.lock().unwrap().publish(put("k")).unwrap();
            let mut watcher = watcher.lock().unwrap();
            watcher.drain();
            report.send(watcher.iter().count()).unwrap();
        });
        let polled = trigger.poll_recv(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        publisher.lock().unwrap().publish(put("trigger")).unwrap();
        assert_eq!(count.recv().unwrap(), 1);
    });
}

#[test]
fn visible_drain_ends_a_blocked_receive() {
    in_time(|| {
        let mut store = Store::new(Builder::new().inline_dispatch(false), Kind::StalledTask);
        let mut watcher = store.hub.watch("k").unwrap();
        let closer = watcher.closer();
        let receiver = thread::spawn(move || watcher.iter().count());
        store.burst("k", 100, "other");
        closer.drain();
        assert_eq!(receiver.join().unwrap(), 100);
    });
}

#[test]
fn visible_drain_ends_beside_a_writer() {
    for_each_kind(|mut store| {
        let mut watcher = store.hub.watch("k").unwrap();
        let last = store.burst("k", 1_999, "k");
        watcher.drain();
        for revision in last - 1_999..=last {
            store.publisher.publish(put("k")).unwrap();
            assert_eq!(watcher.try_recv().unwrap().revision(), revision);
        }
        assert_eq!(
            watcher.try_recv(),
            Err(TryRecvError::Closed(EndReason::Closed))
        );
        assert_eq!(watcher.progress(), last);
    });
}

#[test]
fn clean_drain_frees_its_place_at_once() {
    let builder = Builder::new().max_watchers(1).inline_dispatch(false);
    let (mut publisher, hub, dispatcher) = builder.build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish(put("k")).unwrap();
    watcher.drain();
    assert!(hub.watchers().is_empty() && hub.unwatched().now_or_never().is_some());
    drop(hub.watch("k").unwrap());
    assert_eq!(watcher.try_recv(), Err(TryRecvError::Empty));
    let mut task = Box::pin(dispatcher.run_async());
    assert!(task.as_mut().now_or_never().is_none());
    assert_eq!(hub.stats().keys_watched, 0);
    assert_eq!(watcher.iter().count(), 1);
}

#[test]
fn reliable_failure_replaces_an_unfinished_drain() {
    let (mut publisher, hub, dispatcher) = Builder::new().inline_dispatch(false).build().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    publisher.publish(put("k")).unwrap();
    watcher.drain();
    drop(dispatcher);
    assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::Failed)));
    assert_eq!(watcher.progress(), 0);
}

#[test]
fn isolated_backlog_overflows_no_queue_without_a_history() {
    let mut store = Store::new(Builder::new().history_events(0), Kind::StalledTask);
    let _crowd = Vec::from_iter((0..2_000).map(|_| store.hub.watch("k").unwrap()));
    for _ in 0..500 {
        let revision = store.publisher.publish(put("k")).unwrap();
        assert!(revision - store.hub.dispatched() <= 256 / 4);
    }
}

/// The task runs after each chunk, if it was woken.
#[test]
fn isolated_stalled_dispatcher_cancels_no_fast_task() {
    for kind in [Kind::StalledThread, Kind::StalledTask] {
        let mut store = Store::new(Builder::new(), kind);
        let options = WatchOptions::new().capacity(256).overflow(Overflow::Cancel);
        let mut watcher = store.hub.watch_with("k", options).unwrap();
        // So many tasks that the publisher hands their wakes over.
        let mut crowd = [(); 300].map(|()| store.hub.watch("k").unwrap());
        let (wakes, waker) = CountingWaker::pair();
        let mut seen = None;
        for _ in 0..50 {
            for other in &mut crowd {
                while other
                    .poll_recv_batch(&mut Context::from_waker(Waker::noop()))
                    .is_ready()
                {}
            }
            while seen.replace(wakes.calls()) != Some(wakes.calls()) {
                while let Poll::Ready(received) =
                    watcher.poll_recv(&mut Context::from_waker(&waker))
                {
                    received.unwrap();
                }
            }
            store.burst("k", 99, "k");
        }
        assert_eq!(watcher.end_reason(), None);
    }
}

type Item = Result<Revision, TryRecvError>;

/// A watcher beside the plain queue that it must equal.
struct Pair {
    watcher: Watcher,
    queue: VecDeque<Item>,
    is_drained: bool,
}

impl Pair {
    /// An item without a key is a lag.
    fn offer(&mut self, (key, item): (Option<&str>, Item)) {
        if !self.is_drained && key.is_none_or(|key| self.watcher.selector().matches(key.as_bytes()))
        {
            self.queue.push_back(item);
        }
    }

    fn receive(&mut self, as_batch: bool) {
        let received = if as_batch {
            let batch = self.watcher.try_recv_batch();
            batch.map(|batch| Vec::from_iter(batch.iter().map(|event| Ok(event.revision()))))
        } else {
            self.watcher
                .try_recv()
                .map(|event| vec![Ok(event.revision())])
        };
        let nothing = if self.is_drained {
            TryRecvError::Closed(EndReason::Closed)
        } else {
            TryRecvError::Empty
        };
        for item in received.unwrap_or_else(|error| vec![Err(error)]) {
            assert_eq!(item, self.queue.pop_front().unwrap_or(Err(nothing)));
        }
    }
}

const KEYS: [&str; 4] = ["a", "ab", "b", "c"];

/// Publishes a burst, a loss or a resync. An event precedes each gap, so that no two gaps merge.
fn publish_randomly(store: &mut Store, random: &mut Rng) -> Vec<(Option<&'static str>, Item)> {
    let [key, last_key] = [(); 2].map(|()| KEYS[random.next_below(4) as usize]);
    let count = [0, 3, 60, 400][random.next_below(4) as usize];
    let last = store.burst(key, count, last_key);
    let burst = last - count as u64..last;
    let mut items = Vec::from_iter(burst.map(|revision| (Some(key), Ok(revision))));
    items.push((Some(last_key), Ok(last)));
    let lag = |heals| {
        (
            None,
            Err(TryRecvError::Lagged(lost(last + 1, last + 2, heals))),
        )
    };
    match random.next_below(8) {
        0 => {
            store.publisher.lost(last + 2).unwrap();
            items.push(lag(false));
        }
        1 => {
            store.publisher.resync(last + 3, [put(key)]).unwrap();
            items.extend([lag(true), (Some(key), Ok(last + 3))]);
        }
        _ => {}
    }
    items
}

fn compare_with_queues(mut store: Store, random: &mut Rng) {
    let mut log = Vec::new();
    let mut starts = vec![(store.hub.bookmark(), 0)];
    let mut pairs: Vec<Pair> = Vec::new();
    for _ in 0..100 {
        let nth = random.next_below(4) as usize;
        match (random.next_below(10), pairs.get_mut(nth)) {
            (0..3, _) => {
                for item in publish_randomly(&mut store, random) {
                    pairs.iter_mut().for_each(|pair| pair.offer(item));
                    log.push(item);
                }
                starts.push((store.hub.bookmark(), log.len()));
            }
            (_, None) => {
                let age = random.next_below(3) as usize;
                let (bookmark, known) = starts[(starts.len() - 1).saturating_sub(age)];
                let capacity = [1, 256][random.next_below(2) as usize];
                let options = WatchOptions::new().after(bookmark).capacity(capacity);
                let keys = Selector::prefix(KEYS[random.next_below(3) as usize]);
                let watcher = store.hub.watch_with(keys, options).unwrap();
                let mut pair = Pair {
                    watcher,
                    queue: VecDeque::new(),
                    is_drained: false,
                };
                log[known..].iter().for_each(|item| pair.offer(*item));
                pairs.push(pair);
            }
            (3, Some(pair)) if pair.is_drained => drop(pairs.swap_remove(nth)),
            (3, Some(pair)) => {
                pair.watcher.drain();
                pair.is_drained = true;
            }
            (4..7, Some(pair)) => pair.receive(random.next_below(2) == 0),
            (_, Some(pair)) => (0..=pair.queue.len()).for_each(|_| pair.receive(false)),
        }
    }
}

#[test]
fn visible_random_calls_equal_a_plain_queue() {
    for kind in KINDS {
        for seed in 0..scaled(200) {
            println!("{kind:?}, seed {seed}");
            compare_with_queues(Store::new(Builder::new(), kind), &mut Rng::new(seed));
        }
    }
}
