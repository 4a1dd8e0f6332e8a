//! Publishing in a task: which thread wakes the watchers, and which publishes yield.
//!
//! `core/src/engine/scheduler/yielding/worker_tests.rs` tests the decisions that depend on the clock or on the schedule.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Wake, Waker};
use std::thread::{self, ThreadId};
use std::time::Duration;

use ::tokio::runtime::{self, Handle, Runtime};
use ::tokio::{task, time};
use futures::executor::block_on;
use kvwatch::source::Sink;
use kvwatch::{Builder, Hub, Publisher, Watcher};
use kvwatch_tests::{CountingWaker, eventually, put};

/// Longer than a publishing task may hold its thread.
const PAUSE: Duration = Duration::from_millis(3);

fn workers(count: usize) -> Runtime {
    let mut builder = runtime::Builder::new_multi_thread();
    builder.worker_threads(count).enable_time().build().unwrap()
}

fn runtimes() -> [Runtime; 2] {
    let current = runtime::Builder::new_current_thread().enable_time().build();
    [current.unwrap(), workers(1)]
}

fn in_task<T: Send + 'static>(
    runtime: &Runtime,
    task: impl Future<Output = T> + Send + 'static,
) -> T {
    runtime.block_on(runtime.spawn(task)).unwrap()
}

fn waiting(hub: &Hub, waker: &Waker) -> Watcher {
    let mut watcher = hub.watch("k").unwrap();
    assert!(
        watcher
            .poll_recv(&mut Context::from_waker(waker))
            .is_pending()
    );
    watcher
}

/// Starts tasks that receive every event, and returns once they wait.
async fn start_watchers(hub: &Hub, count: usize) {
    for _ in 0..count {
        let mut watcher = hub.watch("k").unwrap();
        task::spawn(async move { while watcher.recv_async().await.is_ok() {} });
        task::yield_now().await;
    }
}

/// Publishes, and returns whether that took more than one poll.
async fn suspends(publisher: &mut Publisher, key: &'static str) -> bool {
    let mut publish = pin!(publisher.publish_async(put(key)));
    let mut polls = 0;
    let counted = poll_fn(|cx| {
        polls += 1;
        publish.as_mut().poll(cx)
    });
    counted.await.unwrap();
    polls > 1
}

#[derive(Default)]
struct WokenBy(OnceLock<ThreadId>);

impl Wake for WokenBy {
    fn wake(self: Arc<Self>) {
        _ = self.0.set(thread::current().id());
    }
}

/// Whether a publish on this thread wakes a watcher itself.
fn wakes_in_place() -> bool {
    let (mut publisher, hub) = Builder::new().spawn().unwrap();
    let woken = Arc::new(WokenBy::default());
    let _watcher = waiting(&hub, &Arc::clone(&woken).into());
    publisher.publish(put("k")).unwrap();
    *woken.0.wait() == thread::current().id()
}

/// Without the feature `tokio`, the engine sees every worker like this.
#[test]
fn unknown_worker_leaves_tasks_to_the_dispatcher() {
    let worker = thread::Builder::new().name("tokio-rt-worker".to_owned());
    assert!(!worker.spawn(wakes_in_place).unwrap().join().unwrap());
}

#[test]
fn publisher_that_awaits_never_suspends() {
    for runtime in runtimes() {
        in_task(&runtime, async {
            let (mut publisher, hub) = Builder::new().spawn().unwrap();
            let _stuck = hub.watch("k").unwrap();
            start_watchers(&hub, 1_000).await;
            for key in ["k", "other"].repeat(70) {
                assert!(!suspends(&mut publisher, key).await);
                time::sleep(PAUSE).await;
            }
        });
    }
}

#[test]
fn publisher_that_holds_its_worker_yields() {
    for runtime in runtimes() {
        in_task(&runtime, async {
            let (mut publisher, _hub) = Builder::new().spawn().unwrap();
            assert!(!suspends(&mut publisher, "k").await);
            for _ in 0..2 {
                thread::sleep(PAUSE);
                assert!(suspends(&mut publisher, "k").await);
            }
            let mut has_yielded = false;
            for _ in 0..=128 {
                has_yielded |= suspends(&mut publisher, "k").await;
            }
            assert!(has_yielded);
        });
    }
}

#[test]
fn elsewhere_publisher_yields_unless_its_watchers_ran() {
    let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let mut watcher = waiting(&hub, Waker::noop());
    let mut poll = || watcher.poll_recv(&mut Context::from_waker(Waker::noop()));
    let mut suspends_later = |key| {
        thread::sleep(PAUSE);
        block_on(suspends(&mut publisher, key))
    };
    for _ in 0..10 {
        assert!(!suspends_later("k"));
        assert!(poll().is_ready() && poll().is_pending());
    }
    assert!(!suspends_later("other"));
    assert!(suspends_later("k"), "no watcher was woken");
    assert!(poll().is_ready());
    assert!(suspends_later("k"), "the handler has not finished");
}

#[test]
fn executor_within_a_task_can_publish() {
    in_task(&workers(2), async {
        let (mut publisher, _hub) = Builder::new().spawn().unwrap();
        for revision in 1..=3 {
            assert_eq!(
                block_on(publisher.publish_async(put("k"))).unwrap(),
                revision
            );
            thread::sleep(PAUSE);
        }
    });
}

#[test]
fn blocked_runtime_collects_few_empty_tasks() {
    let runtime = workers(2);
    let is_blocked = Arc::new(AtomicBool::new(false));
    let (release, released) = std::sync::mpsc::channel::<()>();
    let blocks = Arc::clone(&is_blocked);
    runtime.spawn(async move {
        blocks.store(true, SeqCst);
        released.recv()
    });
    eventually("one worker is blocked", || is_blocked.load(SeqCst));
    in_task(&runtime, async move {
        let (mut publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        for _ in 0..2_000 {
            let _watcher = waiting(&hub, Waker::noop());
            publisher.publish(put("k")).unwrap();
        }
        assert!(Handle::current().metrics().num_alive_tasks() < 300);
        drop(release);
    });
}

#[test]
fn runtime_that_shuts_down_still_wakes() {
    let runtime = workers(2);
    let (publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    let (woken, waker) = CountingWaker::pair();
    let _watcher = waiting(&hub, &waker);
    runtime.spawn(async move {
        let _publisher = publisher;
        std::future::pending::<()>().await;
    });
    drop(runtime);
    assert_eq!(woken.calls(), 1);
}

#[test]
fn panicking_status_waker_harms_only_its_owner() {
    struct Panics;
    impl Wake for Panics {
        fn wake(self: Arc<Self>) {
            panic!("on purpose");
        }
    }
    let mut sink = Sink::new(Builder::new().spawn().unwrap().0);
    let source = sink.source();
    let before = source.status();
    let (woken, waker) = CountingWaker::pair();
    let _waits = [Arc::new(Panics).into(), waker].map(|waker| {
        let mut wait = Box::pin(source.status_after_async(&before));
        assert!(
            wait.as_mut()
                .poll(&mut Context::from_waker(&waker))
                .is_pending()
        );
        wait
    });
    sink.live();
    assert_eq!(woken.calls(), 1);
    assert!(source.status().is_live());
}
