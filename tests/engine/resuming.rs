//! A crowd that resumes from the store's log at once, and a log that is unavailable for a while.

use std::cell::Cell;
use std::future::poll_fn;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use futures::executor::block_on;
use kvwatch::tokio::{Paced, Turn};
use kvwatch::{
    Builder, Change, Hub, PrevValue, Publisher, RecvError, RecvTimeoutError, Replay, ReplayError,
    ReplayJob, ReplayRequest, Replayed, Revision, Selector, TryRecvError, WatchOptions, Watcher,
};
use kvwatch_tests::{
    CountingWaker, HANG, eventually, in_time, ready_revisions, removed, replay_failed,
};

const KEYS: u64 = 1_000;

fn key(number: u64) -> String {
    format!("{:03}", number % KEYS)
}

/// A log in which revision `n` changes `width` keys from key `n` on.
#[derive(Default)]
struct Log {
    width: u64,
    value_bytes: usize,
    /// The most revisions that one read looks at.
    scan: u64,
    /// A revision that only readers of other keys can pass.
    damaged: Revision,
    is_unavailable: AtomicBool,
    reads: AtomicUsize,
    events: AtomicUsize,
    threads: Mutex<Vec<ThreadId>>,
}

fn narrow() -> Log {
    Log {
        width: 1,
        scan: 4_096,
        ..Log::default()
    }
}

struct Source(Arc<Log>);

impl Replay for Source {
    fn oldest(&self) -> Revision {
        1
    }

    fn read(&self, request: ReplayRequest<'_>) -> Result<Replayed, ReplayError> {
        let log = &self.0;
        log.reads.fetch_add(1, SeqCst);
        log.threads.lock().unwrap().push(thread::current().id());
        if log.is_unavailable.load(SeqCst) {
            return Err(ReplayError::Unavailable("too many open files".into()));
        }
        let (mut read, mut events) = (Replayed::default(), 0);
        for revision in (request.from..=request.to).take(log.scan as usize) {
            let keys = (revision..revision + log.width).map(key);
            let keys = keys.filter(|key| request.selector.matches(key.as_bytes()));
            let prev = [PrevValue::Unavailable, PrevValue::Absent];
            let prev = &prev[usize::from(request.prev_values)];
            let put =
                |key| Change::put(key, vec![0; log.value_bytes]).with_prev_value(prev.clone());
            let changes = Vec::from_iter(keys.map(put));
            if revision == log.damaged && !changes.is_empty() {
                if revision > request.from {
                    break;
                }
                let oldest = revision + 1;
                return Err(ReplayError::Compacted { oldest });
            }
            (read.upto, events) = (revision, events + changes.len());
            read.transactions.push((revision, changes));
            if events >= request.max_events || events * log.value_bytes >= request.max_bytes {
                break;
            }
        }
        log.events.fetch_add(events, SeqCst);
        Ok(read)
    }
}

fn start(log: Log, last: Revision) -> (Publisher, Hub, Arc<Log>) {
    let log = Arc::new(log);
    let builder = Builder::new().start_revision(last);
    let (publisher, hub) = builder.replay(Source(log.clone())).spawn().unwrap();
    (publisher, hub, log)
}

fn resume(hub: &Hub, keys: impl Into<Selector>) -> Watcher {
    let options = WatchOptions::new().start_revision(1);
    hub.watch_with(keys, options).unwrap()
}

/// Receives as a server does, until the watcher has passed `last`.
async fn serve(watcher: &mut Watcher, last: Revision) -> Vec<(Revision, bool)> {
    let (mut events, mut paced) = (Vec::new(), Paced::default());
    let poll = |cx: &mut Context<'_>| {
        while let Poll::Ready(ready) = paced.poll_ready(watcher, cx) {
            ready.unwrap();
            let event = watcher.try_recv().unwrap();
            events.push((event.revision(), event.prev_value() == PrevValue::Absent));
        }
        match watcher.progress() >= last {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    };
    tokio::time::timeout(HANG, poll_fn(poll)).await.unwrap();
    events
}

#[test]
fn watchers_of_different_keys_read_the_log_once() {
    let (_publisher, hub, log) = start(narrow(), 20_000);
    let mut crowd = Vec::from_iter((1..=300).map(|number| resume(&hub, key(number))));
    for round in 0..20 {
        for (number, watcher) in (1..).zip(&mut crowd) {
            let revision = watcher.try_recv().unwrap().revision();
            assert_eq!(revision, round * KEYS + number);
        }
    }
    let reads = log.reads.load(SeqCst);
    assert!(reads <= 2 * 5, "{reads}");
}

#[test]
fn a_lone_watcher_reads_only_its_keys() {
    let (_publisher, hub, log) = start(narrow(), 20_000);
    assert_eq!(ready_revisions(&mut resume(&hub, "007")).len(), 20);
    assert_eq!(log.events.load(SeqCst), 20);
}

#[test]
fn a_few_watchers_keep_using_an_index() {
    let indexed = Log {
        scan: u64::MAX,
        ..narrow()
    };
    let (_publisher, hub, log) = start(indexed, 100_000);
    let mut few = Vec::from_iter((1..=5).map(|number| resume(&hub, key(number))));
    few.iter_mut().for_each(|it| _ = it.try_recv().unwrap());
    assert_eq!(log.events.load(SeqCst), 5 * 100);
}

#[test]
fn overlapping_ranges_share_a_large_transaction() {
    let wide = Log {
        width: KEYS,
        value_bytes: 100_000,
        ..narrow()
    };
    let (_publisher, hub, log) = start(wide, 1);
    let range = |number| resume(&hub, Selector::from_key(key(number)));
    let mut crowd = Vec::from_iter((0..50).map(range));
    crowd.iter_mut().for_each(|it| _ = it.try_recv().unwrap());
    assert_eq!(log.reads.load(SeqCst), 2, "for the first, and for all");
}

#[test]
fn damage_to_other_keys_causes_no_lag() {
    let damaged = Log {
        damaged: 5,
        ..narrow()
    };
    let (_publisher, hub, _log) = start(damaged, 2_000);
    let [mut hit, mut other] = ["005", "006"].map(|key| resume(&hub, key));
    assert_eq!(hit.try_recv(), Err(TryRecvError::Lagged(removed(5, 5))));
    assert_eq!(ready_revisions(&mut other), [6, 1_006]);
}

/// Runs the jobs of a crowd by hand, so that no scheduler decides what they read. The log is larger than the steps
/// that are kept, and the watchers start all over it.
#[test]
fn scattered_tasks_move_through_a_long_log_together() {
    static JOBS: Mutex<Vec<ReplayJob>> = Mutex::new(Vec::new());
    /// Lets a watcher ask for its next step as soon as it has the last.
    struct Eager(Mutex<Vec<Watcher>>, AtomicUsize);
    impl Wake for Eager {
        fn wake(self: Arc<Self>) {
            self.1.fetch_add(1, SeqCst);
            // A watcher also wakes itself, in the middle of its poll.
            let Ok(mut crowd) = self.0.try_lock() else {
                return;
            };
            let waker = Waker::from(Arc::clone(&self));
            let mut cx = Context::from_waker(&waker);
            for watcher in &mut *crowd {
                let mut wakes = 0;
                while wakes != self.1.load(SeqCst) {
                    wakes = self.1.load(SeqCst);
                    let spawn = |job| JOBS.lock().unwrap().push(job);
                    while watcher.poll_ready_with(&mut cx, spawn).is_ready() {
                        watcher.try_recv().unwrap();
                    }
                }
            }
        }
    }
    let long = Log {
        value_bytes: 100_000,
        ..narrow()
    };
    let (_publisher, hub, log) = start(long, 10_000);
    let watch = |number: u64| {
        let options = WatchOptions::new().start_revision(1 + number * 7_919 % 10_000);
        hub.watch_with(Selector::prefix(&key(10 * number)[..2]), options)
    };
    let crowd = Arc::new(Eager(
        Mutex::new((0..100).flat_map(watch).collect()),
        0.into(),
    ));
    Arc::clone(&crowd).wake();
    let job = JOBS.lock().unwrap().pop().unwrap();
    drop(job.run());
    let crowd = std::mem::take(&mut *crowd.0.lock().unwrap());
    assert!(crowd.iter().all(|watcher| watcher.progress() == 10_000));
    let events = log.events.load(SeqCst);
    assert!(events < 2 * 10_000, "{events}");
}

thread_local! {
    static JOB: Cell<Option<ReplayJob>> = const { Cell::new(None) };
}

/// The batches of a task, and then its error if it gets one. The jobs run between its polls.
fn batches(watcher: &mut Watcher, last: Revision) -> Vec<Result<Vec<Revision>, RecvError>> {
    let (mut batches, mut cx) = (Vec::new(), Context::from_waker(Waker::noop()));
    while watcher.progress() < last {
        match watcher.poll_ready_with(&mut cx, |job| JOB.set(Some(job))) {
            Poll::Ready(ready) => batches.push(ready.map(|()| {
                let batch = watcher.recv_batch().unwrap();
                batch.iter().map(|event| event.revision()).collect()
            })),
            Poll::Pending => drop(JOB.take().map(ReplayJob::run)),
        }
    }
    batches
}

/// Keeps the reads shared, as the rest of a crowd would.
fn others(hub: &Hub) -> Vec<Watcher> {
    let other = |number| {
        let mut watcher = resume(hub, key(number));
        watcher.try_recv().unwrap();
        watcher
    };
    (1..=20).map(other).collect()
}

#[test]
fn few_events_of_many_steps_arrive_together() {
    let (_publisher, hub, _log) = start(narrow(), 40_000);
    let _others = others(&hub);
    let expected = Vec::from_iter((0..40).map(|round| round * KEYS + 500));
    let from_job = batches(&mut resume(&hub, "500"), 40_000);
    assert!(from_job.len() <= 2, "{from_job:?}");
    let from_recent_steps = batches(&mut resume(&hub, "500"), 40_000);
    assert_eq!(from_recent_steps, [Ok(expected.clone())]);
    assert!(from_job.into_iter().flatten().flatten().eq(expected));
}

#[test]
fn gathered_events_precede_a_lag() {
    let damaged = Log {
        damaged: 30_500,
        ..narrow()
    };
    let (_publisher, hub, _log) = start(damaged, 40_000);
    let _others = others(&hub);
    let received = batches(&mut resume(&hub, "500"), 40_000);
    let lag = Err(RecvError::Lagged(removed(30_500, 30_500)));
    let sides = received.split(|it| *it == lag);
    let sides = sides.map(|side| side.iter().flatten().flatten().count());
    assert_eq!(Vec::from_iter(sides), [30, 9]);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_task_gets_its_own_events_and_values() {
    let three = Log {
        width: 3,
        scan: 300,
        ..Log::default()
    };
    let (_publisher, hub, _log) = start(three, 3_000);
    let mut random = fastrand::Rng::with_seed(1);
    let client = |_| {
        let (first, with_prev, number) = (random.u64(1..3_000), random.bool(), random.u64(..990));
        let keys = match random.u8(..3) {
            0 => Selector::exact(key(number % 5)),
            1 => Selector::prefix(&key(number)[..2]),
            _ => Selector::range(key(number)..key(number + 7)),
        };
        let options = WatchOptions::new().start_revision(first);
        let mut watcher = hub
            .watch_with(&keys, options.prev_value(with_prev))
            .unwrap();
        tokio::spawn(async move {
            let changes = (first..=3_000).flat_map(|it| [(it, it), (it, it + 1), (it, it + 2)]);
            let own = changes.filter(|(_, number)| keys.matches(key(*number).as_bytes()));
            let expected = Vec::from_iter(own.map(|(revision, _)| (revision, with_prev)));
            assert_eq!(serve(&mut watcher, 3_000).await, expected);
        })
    };
    for client in Vec::from_iter((0..300).map(client)) {
        client.await.unwrap();
    }
}

#[tokio::test]
async fn only_large_backlogs_wait_behind_a_crowd() {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let many = (0..2_000).map(|number| Change::put(format!("many/{number}"), ""));
    publisher.publish_transaction(many).unwrap();
    publisher.publish(Change::put("one", "")).unwrap();
    publisher.flush(HANG).unwrap();
    let (mut crowd, mut cx) = (Turn::default(), Context::from_waker(Waker::noop()));
    while crowd.poll(&cx).is_ready() {}
    let mut is_ready = |start| {
        let options = WatchOptions::new().start_revision(start);
        let mut watcher = hub.watch_with(Selector::all(), options).unwrap();
        Paced::default()
            .poll_ready(&mut watcher, &mut cx)
            .is_ready()
    };
    assert_eq!([is_ready(2), is_ready(1)], [true, false]);
}

#[tokio::test]
async fn another_thread_reads_after_a_dropped_job() {
    let (_publisher, hub, log) = start(narrow(), 1_000);
    let mut watcher = resume(&hub, "001");
    let mut cx = Context::from_waker(Waker::noop());
    assert!(watcher.poll_ready_with(&mut cx, drop).is_pending());
    assert_eq!(serve(&mut watcher, 1_000).await, [(1, false)]);
    assert!(
        !log.threads
            .lock()
            .unwrap()
            .contains(&thread::current().id())
    );
}

#[test]
fn reliable_watchers_wait_for_an_unavailable_log() {
    let receives: [fn(Watcher) -> Revision; 2] = [
        |mut watcher| watcher.recv().unwrap().revision(),
        |mut watcher| block_on(watcher.recv_async()).unwrap().revision(),
    ];
    for receive in receives {
        let (_publisher, hub, log) = start(narrow(), 1_000);
        log.is_unavailable.store(true, SeqCst);
        let mut watcher = resume(&hub, "001");
        assert_eq!(watcher.try_recv(), Err(TryRecvError::Empty));
        let waited = watcher.recv_timeout(Duration::from_millis(5));
        assert_eq!(
            (waited, watcher.progress()),
            (Err(RecvTimeoutError::Timeout), 0)
        );
        let receiving = thread::spawn(move || receive(watcher));
        eventually("it tries again", || log.reads.load(SeqCst) > 10);
        log.is_unavailable.store(false, SeqCst);
        assert_eq!(in_time(|| receiving.join().unwrap()), 1);
        assert_eq!(hub.stats().lagged, 0);
    }
}

#[test]
fn waiting_tasks_do_not_poll_an_unavailable_log() {
    let (_publisher, hub, log) = start(narrow(), 1_000);
    log.is_unavailable.store(true, SeqCst);
    let (mut watcher, mut polls, start) = (resume(&hub, "001"), 0, Instant::now());
    block_on(poll_fn(|cx| {
        polls += 1;
        log.is_unavailable.store(log.reads.load(SeqCst) < 5, SeqCst);
        watcher.poll_ready(cx)
    }))
    .unwrap();
    assert!(polls <= 3 + 2 * start.elapsed().as_millis() / 20, "{polls}");
}

#[test]
fn clean_close_wakes_a_task_that_waits_for_the_log() {
    let (_publisher, hub, _log) = start(narrow(), 1_000);
    let (mut watcher, (calls, waker)) = (resume(&hub, "001"), CountingWaker::pair());
    let mut cx = Context::from_waker(&waker);
    assert!(
        watcher
            .poll_ready_with(&mut cx, std::mem::forget)
            .is_pending()
    );
    watcher.closer().close();
    assert_eq!(calls.calls(), 1);
}

#[test]
fn a_watcher_goes_live_with_its_last_step() {
    let (_publisher, hub, log) = start(narrow(), 1_000);
    let mut watcher = resume(&hub, "001");
    watcher.try_recv().unwrap();
    assert!(!watcher.is_behind());
    resume(&hub, "001").try_recv().unwrap();
    assert_eq!(log.reads.load(SeqCst), 2, "the step is freed");
}

#[test]
fn clean_shutdown_waits_briefly_for_an_unavailable_log() {
    let (mut publisher, hub, log) = start(narrow(), 1_000);
    log.is_unavailable.store(true, SeqCst);
    let [mut early, mut late] = ["001", "002"].map(|key| resume(&hub, key));
    publisher.close(HANG).unwrap();
    assert_eq!(early.try_recv(), Err(TryRecvError::Empty));
    assert_eq!(late.recv(), Err(RecvError::Lagged(replay_failed(1, 1_000))));
    log.is_unavailable.store(false, SeqCst);
    assert_eq!(early.recv().unwrap().revision(), 1);
}
