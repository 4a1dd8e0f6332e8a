//! A task that blocks its thread delays no other watcher, on any executor.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::task::{Context, Wake, Waker};
use std::thread;
use std::time::{Duration, Instant};

use ::tokio::runtime;
use futures::FutureExt;
use futures::channel::oneshot;
use kvwatch::mirror::Snapshot;
use kvwatch::source::Sink;
use kvwatch::{Builder, EndReason, Hub, Mirror, Publisher, RecvError, Selector, WatcherExt};
use kvwatch_tests::{CountingWaker, HANG, put};

/// Longer than a publishing task may hold back the tasks that it has woken.
const COMMIT: Duration = Duration::from_millis(5);

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// An executor with its own threads, which end when it is dropped.
struct Executor(Box<dyn Fn(Task)>);

impl Executor {
    fn tokio(workers: usize) -> Self {
        Self::of(runtime::Builder::new_multi_thread().worker_threads(workers))
    }

    /// The names of these workers do not show that they are tokio's.
    fn renamed_tokio(workers: usize) -> Self {
        let mut builder = runtime::Builder::new_multi_thread();
        Self::of(builder.worker_threads(workers).thread_name("worker"))
    }

    fn of(builder: &mut runtime::Builder) -> Self {
        let runtime = builder.build().unwrap();
        Self(Box::new(move |task| drop(runtime.spawn(task))))
    }

    fn tokio_current() -> Self {
        let runtime = runtime::Builder::new_current_thread().build().unwrap();
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel::<()>());
        thread::spawn(move || runtime.block_on(stopped));
        Self(Box::new(move |task| {
            let _keeps_running = &stop;
            drop(handle.spawn(task));
        }))
    }

    fn smol(threads: usize) -> Self {
        let executor = Arc::new(smol::Executor::new());
        let (stop, stopped) = smol::channel::bounded::<()>(1);
        for _ in 0..threads {
            let (executor, stopped) = (Arc::clone(&executor), stopped.clone());
            thread::spawn(move || smol::block_on(executor.run(stopped.recv())));
        }
        Self(Box::new(move |task| {
            let _keeps_running = &stop;
            executor.spawn(task).detach();
        }))
    }

    /// Starts a task. The receiver gets its output.
    fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Receiver<T> {
        let (done, output) = mpsc::channel();
        self.0(Box::pin(async move { drop(done.send(task.await)) }));
        output
    }

    /// Like [`spawn`](Self::spawn), but returns once the task waits.
    fn spawn_waiting<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Receiver<T> {
        let (polled, has_polled) = mpsc::channel();
        let output = self.spawn(async move {
            let mut task = pin!(task);
            poll_fn(|cx| (task.as_mut().poll(cx), polled.send(())).0).await
        });
        wait(&has_polled);
        output
    }

    /// Runs `act` in a task, which then blocks its thread until `awaited` has an output.
    fn block_after<T: Send + 'static>(
        &self,
        act: impl Future<Output: Send> + Send + 'static,
        awaited: Receiver<T>,
    ) -> T {
        let blocking = self.spawn(async move {
            let _kept = act.await;
            awaited.recv_timeout(HANG)
        });
        blocking.recv().unwrap().expect("the other task runs")
    }

    /// An engine whose dispatcher is a task of this executor.
    fn engine(&self) -> (Publisher, Hub) {
        let (publisher, hub, dispatcher) = Builder::new().build().unwrap();
        self.spawn_waiting(dispatcher.run_async());
        (publisher, hub)
    }

    /// Starts a task that waits for the next event of a key, and returns its revision.
    fn await_event(&self, hub: &Hub, key: &'static str) -> Receiver<Result<u64, RecvError>> {
        let mut watcher = hub.watch(key).unwrap();
        self.spawn_waiting(async move { Ok(watcher.recv_async().await?.revision()) })
    }
}

fn wait<T>(output: &Receiver<T>) -> T {
    output.recv_timeout(HANG).expect("the task runs")
}

fn spawned() -> (Publisher, Hub) {
    Builder::new().spawn().unwrap()
}

/// A burst makes the publisher leave its last events, which the first watcher's poll may then dispatch.
fn handler_blocks(executor: &Executor, (mut publisher, hub): (Publisher, Hub)) {
    for _ in 0..300 {
        let flag = executor.await_event(&hub, "flag");
        let mut jobs = hub.watch(Selector::prefix("job/")).unwrap();
        let handled = executor.spawn_waiting(async move {
            while jobs.recv_async().await.unwrap().key() != "job/last" {}
            flag.recv_timeout(HANG)
        });
        for key in [&["job/some"; 30][..], &["job/last", "flag"]].concat() {
            publisher.publish(put(key)).unwrap();
        }
        let flag = handled.recv().unwrap().expect("the other watcher runs");
        assert_eq!(flag, Ok(publisher.revision()));
    }
}

#[test]
fn blocked_handler_delays_no_watcher_on_tokio() {
    handler_blocks(&Executor::tokio(4), spawned());
    handler_blocks(&Executor::renamed_tokio(4), spawned());
}

#[test]
fn blocked_handler_delays_no_watcher_on_smol() {
    handler_blocks(&Executor::smol(4), spawned());
}

#[test]
fn blocked_handler_delays_no_dispatcher_task() {
    for executor in [Executor::tokio(4), Executor::smol(4)] {
        handler_blocks(&executor, executor.engine());
    }
}

/// The second commit ends only when the watcher has the event of the first one.
fn second_commit_blocks(executor: &Executor, (mut publisher, hub): (Publisher, Hub)) {
    let first = executor.await_event(&hub, "k");
    let apply = async move {
        publisher.publish_async(put("k")).await.unwrap();
        thread::sleep(COMMIT);
        publisher.publish_async(put("k")).await.unwrap();
        publisher
    };
    assert_eq!(executor.block_after(apply, first), Ok(1));
}

fn commits_block(executor: &Executor) {
    let (publisher, hub, _dispatcher) = Builder::new().build().unwrap();
    second_commit_blocks(executor, (publisher, hub));
    second_commit_blocks(executor, executor.engine());
    commits_let_watcher_run(executor, Builder::new());
}

/// Wakes a task, and then reports that.
struct ReportingWaker {
    task: Waker,
    woken: mpsc::Sender<()>,
}

impl Wake for ReportingWaker {
    fn wake(self: Arc<Self>) {
        self.task.wake_by_ref();
        _ = self.woken.send(());
    }
}

fn commits_let_watcher_run(executor: &Executor, builder: Builder) {
    let (mut publisher, hub) = builder.spawn().unwrap();
    let mut watcher = hub.watch("k").unwrap();
    let (woken, is_woken) = mpsc::channel();
    let first = executor.spawn_waiting(poll_fn(move |cx| {
        let waker = Waker::from(Arc::new(ReportingWaker {
            task: cx.waker().clone(),
            woken: woken.clone(),
        }));
        let polled = watcher.poll_recv(&mut Context::from_waker(&waker));
        polled.map_ok(|event| event.revision())
    }));
    let apply = executor.spawn(async move {
        publisher.publish_async(put("k")).await.unwrap();
        // The commits count only once the watcher is ready to run, however late the dispatcher is.
        wait(&is_woken);
        commit_until_received(publisher, first).await
    });
    assert!(wait(&apply), "the watcher runs between commits");
}

/// Commits until the watcher has the first event. tokio's global queue may delay that by some commits,
/// but the yield after 128 events must not be needed.
async fn commit_until_received(
    mut publisher: Publisher,
    first: Receiver<Result<u64, RecvError>>,
) -> bool {
    for _ in 0..100 {
        let start = Instant::now();
        publisher.publish_async(put("k")).await.unwrap();
        publisher.flush(HANG).unwrap();
        if first.try_recv() == Ok(Ok(1)) {
            return true;
        }
        // A slow pause earns the publisher a turn of the same length, which the commit must outlast.
        thread::sleep(COMMIT + start.elapsed());
    }
    // Another thread may still run the watcher. This thread yields no more.
    first.recv_timeout(HANG) == Ok(Ok(1))
}

#[test]
fn commits_starve_no_task_that_another_thread_wakes() {
    for executor in [
        Executor::tokio(1),
        Executor::tokio_current(),
        Executor::smol(1),
    ] {
        for inline in [true, false] {
            commits_let_watcher_run(&executor, Builder::new().inline_dispatch(inline));
        }
    }
}

/// A worker steals from a blocked one only when it has no task of its own.
#[test]
fn busy_publisher_lets_its_worker_steal() {
    let (executor, (mut publisher, hub)) = (Executor::tokio(2), spawned());
    let (mut handler, mut other) = (hub.watch("k").unwrap(), hub.watch("k").unwrap());
    let (release, released) = mpsc::channel::<()>();
    let (received, has_received) = mpsc::channel();
    executor.spawn_waiting(async move {
        drop(handler.recv_async().await);
        released.recv()
    });
    executor.spawn_waiting(async move {
        while other.recv_async().await.is_ok() && other.progress() < 1_000 {}
        received.send(())
    });
    let flood = executor.spawn(async move {
        let end = Instant::now() + HANG;
        while has_received.try_recv().is_err() && Instant::now() < end {
            publisher.publish_async(put("k")).await.unwrap();
        }
        Instant::now() < end
    });
    assert!(flood.recv().unwrap(), "the other watcher runs");
    drop(release);
}

#[test]
fn commits_starve_no_dispatcher_task() {
    let executor = Executor::tokio(4);
    let (publisher, hub, dispatcher) = Builder::new().inline_dispatch(false).build().unwrap();
    executor.spawn_waiting(dispatcher.run_async());
    second_commit_blocks(&executor, (publisher, hub));
}

#[test]
fn event_arrives_within_one_commit_on_tokio() {
    commits_block(&Executor::tokio(4));
    for workers in [1, 4] {
        commits_block(&Executor::renamed_tokio(workers));
    }
    commits_block(&Executor::tokio_current());
}

#[test]
fn event_arrives_within_one_commit_on_smol() {
    for threads in [1, 4] {
        commits_block(&Executor::smol(threads));
    }
}

#[test]
fn commits_starve_no_handler_that_awaits() {
    let (executor, (publisher, hub)) = (Executor::tokio_current(), spawned());
    let (mut watcher, reached) = (hub.watch("k").unwrap(), hub.wait_for_async(5));
    let handled = executor.spawn_waiting(async move {
        let first = watcher.recv_async().await?.revision();
        ::tokio::task::yield_now().await;
        reached.await.unwrap();
        Ok(first)
    });
    assert!(wait(
        &executor.spawn(commit_until_received(publisher, handled))
    ));
}

#[test]
fn commits_starve_no_task_that_never_ran() {
    let (executor, (publisher, hub)) = (Executor::tokio(2), spawned());
    let mut watcher = hub.watch("k").unwrap();
    let apply = executor.spawn(async move {
        let (received, first) = mpsc::channel();
        let receive = async move { Ok(watcher.recv_async().await?.revision()) };
        ::tokio::spawn(receive.map(move |revision| received.send(revision)));
        commit_until_received(publisher, first).await
    });
    assert!(wait(&apply));
}

#[test]
fn publish_that_is_polled_once_never_pauses() {
    let (mut publisher, _hub) = spawned();
    for _ in 0..3 {
        assert!(publisher.publish_async(put("k")).now_or_never().is_some());
        thread::sleep(COMMIT);
    }
}

#[test]
fn publishing_task_that_never_yields_delays_nobody() {
    for executor in [Executor::tokio(4), Executor::renamed_tokio(4)] {
        let (mut publisher, hub) = spawned();
        let event = executor.await_event(&hub, "k");
        let publish = async move { (publisher.publish(put("k")), publisher) };
        assert_eq!(executor.block_after(publish, event), Ok(1));

        let (mut publisher, hub) = spawned();
        let event = executor.await_event(&hub, "k");
        let publish = async move { (publisher.publish_async(put("k")).await, publisher) };
        assert_eq!(executor.block_after(publish, event), Ok(1));
    }
}

#[test]
fn blocked_follower_delays_no_status() {
    let executor = Executor::renamed_tokio(4);
    let mut sink = Sink::new(spawned().0);
    let source = sink.source();
    let before = source.status();
    let status = executor.spawn_waiting(async move { source.status_after_async(&before).await });
    let follow = async move {
        sink.live();
        sink
    };
    assert!(executor.block_after(follow, status).is_live());
}

#[test]
fn closing_task_that_blocks_delays_nobody() {
    let (executor, (_publisher, hub)) = (Executor::tokio(4), spawned());
    let mut watcher = hub.watch("k").unwrap();
    let closer = watcher.closer();
    let end = executor.spawn_waiting(async move { watcher.recv_async().await });
    let end = executor.block_after(async move { closer.close() }, end);
    assert_eq!(end, Err(RecvError::Closed(EndReason::Closed)));

    let last = hub.watch("k").unwrap();
    let unwatched = executor.spawn_waiting(hub.unwatched());
    executor.block_after(async move { drop(last) }, unwatched);
}

#[test]
fn blocked_reader_delays_no_mirror() {
    let (executor, (mut publisher, hub)) = (Executor::tokio(4), spawned());
    let read = |_| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, "k", read).unwrap();
    executor.spawn_waiting(async move { driver.run_async().await });
    // No event wakes the driver for this revision: the reader does.
    let revision = publisher.publish(put("other")).unwrap();
    let reading = executor.spawn(async move { mirror.wait_for(revision, HANG) });
    assert_eq!(reading.recv().unwrap().unwrap().revision(), revision);
}

#[test]
fn blocked_mirror_driver_delays_no_reader() {
    let (executor, (_publisher, hub)) = (Executor::tokio(4), spawned());
    let read = |_| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, "k", read).unwrap();
    let view = executor.spawn_waiting(async move { mirror.wait_for_async(0).await });
    let step = async move { (driver.step_async().await, driver) };
    assert_eq!(executor.block_after(step, view).unwrap().revision(), 0);
}

#[test]
fn task_that_closes_a_mirror_may_block() {
    let (executor, (_publisher, hub)) = (Executor::tokio(4), spawned());
    let read = |_| Ok::<_, String>(Snapshot::at(0));
    let (_mirror, mut driver) = Mirror::watch(&hub, "k", read).unwrap();
    let closer = driver.closer();
    let end = executor.spawn_waiting(async move { driver.run_async().await.ok() });
    let end = executor.block_after(async move { closer.close() }, end);
    assert_eq!(end, Some(EndReason::Closed));
}

#[test]
fn threads_need_no_poll_of_the_dispatcher_task() {
    let (mut publisher, hub, dispatcher) = Builder::new().build().unwrap();
    let mut dispatcher = pin!(dispatcher.run_async());
    let (woken, waker) = CountingWaker::pair();
    let mut cx = Context::from_waker(&waker);
    assert!(
        dispatcher
            .as_mut()
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );

    let read = |_| Ok::<_, String>(Snapshot::at(0));
    let (mirror, mut driver) = Mirror::watch(&hub, "other", read).unwrap();
    let mut readers: Vec<_> = (0..300).map(|_| mirror.wait_for_async(0)).collect();
    assert!(
        readers
            .iter_mut()
            .all(|it| it.poll_unpin(&mut cx).is_pending())
    );
    driver.step().unwrap();
    assert_eq!(woken.calls(), 300);

    let mut latest = hub.watch("k").unwrap().latest();
    for _ in 0..200 {
        publisher.publish(put("k")).unwrap();
    }
    let received = std::iter::from_fn(|| latest.try_recv().ok());
    assert_eq!(received.count(), 1);
    assert_eq!(hub.dispatched(), 200);
}
