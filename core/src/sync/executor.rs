//! All that the engine knows about async runtimes. A thread is a [`Worker`] only on tokio, and with the feature `tokio`.
//!
//! | property of tokio | consequence | remedy |
//! | --- | --- | --- |
//! | a worker keeps the task that it has woken last in its *LIFO slot*, from which no other worker steals | that task runs next at no cost, but is held back while the current one blocks | [`Worker::share_woken_tasks`], or a wake from another thread |
//! | a wake from another thread goes to the *global queue*, from which a busy worker takes about one task per 200 µs | such wakes are slow | a worker wakes in place |
//! | a worker prefers its own queue, and steals only when it is idle | a task that wakes itself can starve others | [`yield_to_others`] |

use std::future::poll_fn;
use std::task::{Poll, Waker};
use std::thread;
use std::time::Duration;

use crate::sync::{self, IN_CHECKER};
pub(crate) use imp::Worker;

/// The most waiters that a plain thread wakes beside a dispatcher, and the most empty tasks that a worker may have queued.
/// Waking a task mostly pushes it to a queue, and that of a tokio worker has this capacity.
pub(crate) const FEW_WAITERS: usize = if IN_CHECKER { 2 } else { 256 };

/// Whether a task that this thread wakes may be stuck in the LIFO slot.
pub(crate) fn may_hold_back_tasks() -> bool {
    thread_local! {
        static HAS_TOKIOS_NAME: bool = thread::current().name().is_some_and(|name| name.starts_with("tokio-"));
    }
    match imp::can_clear_lifo_slot() {
        Some(can_clear) => !can_clear,
        // Without the feature, only the thread's name reveals a worker.
        None => HAS_TOKIOS_NAME.with(|has_name| *has_name),
    }
}

/// Lets the tasks run that wait for this thread, a backlog of them for up to `limit`. `wake` ends the last yield.
///
/// tokio's `yield_now` does not serve: it leaves the task with its worker, where a blocking handler would hold it.
pub(crate) async fn yield_to_others(limit: Duration, wake: impl FnOnce(&Waker)) {
    if Worker::current().is_some() {
        let end = sync::now() + limit;
        // With siblings, the global queue is the better place: there, no blocking handler holds this task back.
        if !Worker::has_siblings() {
            yield_once(Waker::wake_by_ref).await;
        }
        // A wake from the dispatcher would put this task behind the whole backlog. Each yield moves that along.
        while Worker::has_global_backlog() {
            if sync::now() >= end {
                return;
            }
            yield_once(Waker::wake_by_ref).await;
        }
    }
    yield_once(wake).await;
}

/// False for a poll with a waker that does nothing, as in `now_or_never`: no executor would run other tasks.
pub(crate) async fn is_in_a_task() -> bool {
    poll_fn(|cx| Poll::Ready(!cx.waker().data().is_null())).await
}

/// Returns `Pending` once. `wake` must wake the task.
pub(crate) async fn yield_once(wake: impl FnOnce(&Waker)) {
    let mut wake = Some(wake);
    poll_fn(|cx| match wake.take() {
        Some(wake) => {
            wake(cx.waker());
            Poll::Pending
        }
        None => Poll::Ready(()),
    })
    .await;
}

#[cfg(feature = "tokio")]
mod imp {
    use std::cell::Cell;
    use std::pin::pin;
    use std::sync::{Arc, Weak};
    use std::task::{Context, Wake, Waker};

    use tokio::runtime::Handle;
    use tokio::task;

    use super::FEW_WAITERS;
    use crate::sync::catch_panic;

    thread_local! {
        static PROBE: Cell<Weak<Probe>> = const { Cell::new(Weak::new()) };
        /// Each empty task of this thread holds a reference until it has run.
        static EMPTY_TASKS: Arc<()> = Arc::default();
    }

    /// A waker that matters only by its lifetime.
    ///
    /// `yield_now` leaves its waker with the worker until that worker next polls for I/O: when it runs out of tasks,
    /// or after 61 of them. On other threads, such as those of `spawn_blocking`, it keeps no waker.
    struct Probe;

    impl Wake for Probe {
        fn wake(self: Arc<Self>) {}
    }

    impl Probe {
        fn leave_with_worker() -> Weak<Self> {
            let probe = Arc::new(Self);
            let weak = Arc::downgrade(&probe);
            let waker = Waker::from(probe);
            // tokio panics if the caller is itself a waker that the worker has deferred.
            catch_panic(|| _ = pin!(task::yield_now()).poll(&mut Context::from_waker(&waker)));
            weak
        }
    }

    /// A thread that runs tokio's tasks, as seen at one moment.
    #[derive(Debug)]
    pub(crate) struct Worker(Weak<Probe>);

    impl Worker {
        /// `None` if this thread runs no tasks of tokio.
        pub(crate) fn current() -> Option<Self> {
            Handle::try_current().ok()?;
            // One probe serves all callers, so a blocked worker does not collect them.
            let worker = PROBE.try_with(|shared| {
                let mut probe = shared.take();
                if probe.strong_count() == 0 {
                    probe = Probe::leave_with_worker();
                }
                shared.set(probe.clone());
                Self(probe)
            });
            worker.ok().filter(|worker| !worker.has_moved_on())
        }

        /// Whether the task that ran at that moment has certainly let other tasks run since.
        pub(crate) fn has_moved_on(&self) -> bool {
            self.0.strong_count() == 0
        }

        /// Whether this thread is one of several workers, which steal from each other when they are idle.
        pub(crate) fn has_siblings() -> bool {
            Handle::try_current().is_ok_and(|runtime| runtime.metrics().num_workers() > 1)
                && Self::current().is_some()
        }

        /// Whether the global queue of the current runtime has more than one task per worker.
        pub(super) fn has_global_backlog() -> bool {
            Handle::try_current().is_ok_and(|runtime| {
                let metrics = runtime.metrics();
                metrics.global_queue_depth() > metrics.num_workers()
            })
        }

        /// Lets other workers steal the task that this thread has woken last: an empty task takes its slot.
        pub(crate) fn share_woken_tasks() {
            if Self::has_siblings()
                && let Some(permit) = empty_task_permit()
            {
                // A spawn runs the runtime's hooks, which are user code.
                catch_panic(|| drop(task::spawn(async move { drop(permit) })));
            }
        }
    }

    /// `None` while many empty tasks wait. They would pile up for as long as no worker is free.
    fn empty_task_permit() -> Option<Arc<()>> {
        let permit = EMPTY_TASKS.try_with(Arc::clone).ok()?;
        (Arc::strong_count(&permit) <= FEW_WAITERS).then_some(permit)
    }

    /// `None` if no runtime is in sight.
    pub(super) fn can_clear_lifo_slot() -> Option<bool> {
        Handle::try_current().ok()?;
        Some(empty_task_permit().is_some())
    }
}

#[cfg(not(feature = "tokio"))]
mod imp {
    #[derive(Debug)]
    pub(crate) enum Worker {}

    impl Worker {
        pub(crate) fn current() -> Option<Self> {
            None
        }

        pub(crate) fn has_moved_on(&self) -> bool {
            match *self {}
        }

        pub(crate) fn has_siblings() -> bool {
            false
        }

        pub(super) fn has_global_backlog() -> bool {
            false
        }

        pub(crate) fn share_woken_tasks() {}
    }

    pub(super) fn can_clear_lifo_slot() -> Option<bool> {
        None
    }
}
