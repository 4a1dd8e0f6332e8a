//! A task that blocks its thread delays no other watcher, on any executor.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use ::tokio::runtime;
use futures::channel::oneshot;
use kvwatch::mirror::Snapshot;
use kvwatch::{Builder, EndReason, Hub, Mirror, Publisher, RecvError, Selector};
use kvwatch_tests::{HANG, put};

/// Longer than a publishing task may hold back the tasks that it has woken.
const COMMIT: Duration = Duration::from_millis(5);

type Task = Pin<Box<dyn Future<Output = ()> + Send>>;

/// An executor with its own threads, which end when it is dropped.
struct Executor(Box<dyn Fn(Task)>);

impl Executor {
    fn tokio(workers: usize) -> Self {
        Self::of(runtime::Builder::new_multi_thread().worker_threads(workers))
    }

    /// The engine cannot tell these workers from other threads.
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
fn commits_block(executor: &Executor) {
    for (mut publisher, hub) in [spawned(), executor.engine()] {
        let first = executor.await_event(&hub, "k");
        let apply = async move {
            publisher.publish_async(put("k")).await.unwrap();
            thread::sleep(COMMIT);
            publisher.publish_async(put("k")).await.unwrap();
            publisher
        };
        assert_eq!(executor.block_after(apply, first), Ok(1));
    }
}

#[test]
fn event_arrives_within_one_commit_on_tokio() {
    for workers in [1, 4] {
        commits_block(&Executor::tokio(workers));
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
fn publishing_task_that_never_yields_delays_nobody() {
    let (executor, (mut publisher, hub)) = (Executor::tokio(4), spawned());
    let event = executor.await_event(&hub, "k");
    let publish = async move { (publisher.publish(put("k")), publisher) };
    assert_eq!(executor.block_after(publish, event), Ok(1));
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
