//! A publishing task on tokio's workers, in virtual time. Each test decides when the dispatcher's thread runs.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, mpsc};
use std::task::Context;
use std::thread;

use tokio::runtime::{self, Handle, Runtime};
use tokio::task;

use super::*;
use crate::engine::Engine;
use crate::engine::deferred::Deferred;
use crate::engine::scheduler::parker::Mode;
use crate::sync::virtual_time;
use crate::tests::Woken;
use crate::{Builder, Change, Dispatcher, Hub, Publisher};

const HANG: Duration = Duration::from_secs(60);

fn workers(count: usize) -> Runtime {
    let mut builder = runtime::Builder::new_multi_thread();
    builder.worker_threads(count).build().unwrap()
}

fn current_thread() -> Runtime {
    runtime::Builder::new_current_thread().build().unwrap()
}

fn in_task(runtime: Runtime, task: impl Future<Output = ()> + Send + 'static) {
    runtime.block_on(runtime.spawn(task)).unwrap();
}

/// Runs one step of the dispatcher on another thread, and waits for it.
fn step_dispatcher(engine: &Engine) {
    thread::scope(|scope| {
        drop(scope.spawn(|| engine.scheduler.dispatcher_step(&mut Deferred::default())));
    });
}

struct Store {
    publisher: Publisher,
    hub: Hub,
    _dispatcher: Dispatcher,
}

impl Store {
    fn new() -> Self {
        virtual_time::freeze();
        let (publisher, hub, _dispatcher) = Builder::new().build().unwrap();
        hub.engine.scheduler.parker.set_mode(Mode::Thread);
        Self {
            publisher,
            hub,
            _dispatcher,
        }
    }

    /// Lets the dispatcher wake tasks whose handlers each take `work`. Returns the count of finished handlers.
    async fn wake_remotely(&mut self, tasks: usize, work: Duration) -> Arc<AtomicUsize> {
        let handled = Arc::new(AtomicUsize::new(0));
        for _ in 0..tasks {
            let mut watcher = self.hub.watch("k").unwrap();
            let queue = Arc::clone(&watcher.closer.queue);
            let handled = Arc::clone(&handled);
            task::spawn(async move {
                watcher.recv_async().await.unwrap();
                virtual_time::advance(work);
                handled.fetch_add(1, SeqCst);
            });
            while !queue.has_waiting_task() {
                task::yield_now().await;
            }
        }
        let dispatching = self.hub.engine.pipeline().dispatch.lock();
        self.publisher.publish(Change::put("k", "v")).unwrap();
        drop(dispatching);
        step_dispatcher(&self.hub.engine);
        assert_eq!(Handle::current().metrics().global_queue_depth(), tasks);
        handled
    }

    /// Publishes before and after a commit that takes a whole turn.
    async fn commit(&mut self) {
        let change = || Change::put("other", "v");
        self.publisher.publish_async(change()).await.unwrap();
        virtual_time::advance(STALL);
        self.publisher.publish_async(change()).await.unwrap();
    }

    /// Commits on a lone worker. The dispatcher runs after each poll that has handed a wake over.
    async fn commit_beside_dispatcher(&mut self) {
        let engine = Arc::clone(&self.hub.engine);
        let mut commit = pin!(self.commit());
        poll_fn(|cx| {
            let polled = commit.as_mut().poll(cx);
            if !engine.scheduler.handed_over.lock().is_empty() {
                // tokio would treat a wake during this poll as the task's own.
                let engine = Arc::clone(&engine);
                task::spawn(async move { step_dispatcher(&engine) });
            }
            polled
        })
        .await;
    }
}

#[test]
fn worker_wakes_tasks_in_place() {
    for runtime in [current_thread(), workers(1), workers(2)] {
        in_task(runtime, async {
            for count in [1, 200, 300] {
                let mut store = Store::new();
                let waiting = Vec::from_iter((0..count).map(|_| {
                    let mut watcher = store.hub.watch("k").unwrap();
                    let woken = Arc::new(Woken::default());
                    let waker = Waker::from(Arc::clone(&woken));
                    let polled = watcher.poll_recv(&mut Context::from_waker(&waker));
                    assert!(polled.is_pending());
                    (watcher, woken)
                }));
                store.publisher.publish(Change::put("k", "v")).unwrap();
                let woken = waiting.iter().filter(|(_, woken)| woken.is_set());
                assert_eq!(woken.count(), count);
            }
        });
    }
}

/// tokio prefers a task that has woken itself to those that the dispatcher has woken.
#[test]
fn commits_starve_no_crowd() {
    for count in [1, 1_000] {
        for runtime in [current_thread(), workers(1)] {
            in_task(runtime, async move {
                let mut store = Store::new();
                let handled = store.wake_remotely(count, Duration::ZERO).await;
                store.commit_beside_dispatcher().await;
                assert_eq!(handled.load(SeqCst), count);
            });
        }
    }
}

#[test]
fn blocking_publisher_waits_behind_no_crowd() {
    for runtime in [current_thread(), workers(1)] {
        in_task(runtime, async {
            let mut store = Store::new();
            let handled = store.wake_remotely(1_000, STALL / 10).await;
            store.commit_beside_dispatcher().await;
            assert_eq!(handled.load(SeqCst), 10);
        });
    }
}

/// Gives the other one of two workers a task that is always ready, so that it steals no more.
fn occupy_sibling() {
    let (started, has_started) = mpsc::channel();
    task::spawn(async move {
        started.send(()).unwrap();
        loop {
            thread::yield_now();
            yield_once(Waker::wake_by_ref).await;
        }
    });
    Worker::share_woken_tasks();
    has_started.recv_timeout(HANG).unwrap();
}

#[test]
fn blocked_handler_holds_no_yielding_publisher() {
    let runtime = workers(2);
    let (_release, released) = mpsc::channel::<()>();
    let (moved, has_moved) = mpsc::channel();
    runtime.spawn(async move {
        occupy_sibling();
        let mut store = Store::new();
        let engine = Arc::clone(&store.hub.engine);
        // Like a wake, a spawn queues the handler on this worker. It starts once the publisher's poll has returned.
        task::spawn(async move {
            step_dispatcher(&engine);
            released.recv()
        });
        let first_worker = thread::current().id();
        store.commit().await;
        moved.send(thread::current().id() != first_worker)
    });
    assert_eq!(has_moved.recv_timeout(HANG), Ok(true));
}
