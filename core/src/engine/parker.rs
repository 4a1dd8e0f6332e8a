//! How the dispatcher's thread, or its task, sleeps and is woken.

use std::sync::atomic::Ordering::SeqCst;
use std::task::Waker;
use std::time::Duration;

use crate::sync::wait::{WaitCell, Waiter};
use crate::sync::{self, AtomicBool, AtomicU8, Mutex, Thread};

/// The state of the dispatcher's thread, or of its task.
///
/// | state | meaning | left by |
/// | --- | --- | --- |
/// | `ABSENT` | no thread runs the dispatcher yet | the dispatcher, or `Builder::spawn`, to `RUNNING`, when it starts |
/// | `RUNNING` | it looks for work, or sleeps between two polls | the dispatcher, to `PARKED`; a publish, to `ASKED`; any thread, to `NOTIFIED` |
/// | `ASKED` | events were left to it: it looks for work at its next poll | the dispatcher, to `RUNNING`; any thread, to `NOTIFIED` |
/// | `NOTIFIED` | it looks for work again, at once | the dispatcher, to `RUNNING` |
/// | `PARKED` | it sleeps until it is woken | a publish, to `ASKED`; any thread, to `NOTIFIED`; both wake it |
///
/// A thread with work makes the work visible first and asks or notifies then. The dispatcher goes
/// to `RUNNING` first and looks for work then. So no work is missed: messages become visible, and
/// are looked for, under the open batch's lock. A revision published without a message is looked
/// for only if a thread waits for it: see `Engine::wait_for_claimed`.
#[derive(Debug)]
pub(crate) struct DispatcherParker {
    state: AtomicU8,
    /// The thread that runs the dispatcher, or ran its task last, once there is one.
    thread: Mutex<Option<Thread>>,
    /// The dispatcher's task, while it sleeps.
    task: WaitCell,
    /// Whether that thread may be [blocked](Self::mark_blocked).
    is_blocked: AtomicBool,
    /// Whether the dispatcher runs as a task.
    is_task: AtomicBool,
}

const ABSENT: u8 = 0;
const RUNNING: u8 = 1;
const PARKED: u8 = 2;
const NOTIFIED: u8 = 3;
const ASKED: u8 = 4;

impl DispatcherParker {
    pub(crate) fn new() -> Self {
        Self {
            state: AtomicU8::new(ABSENT),
            thread: Mutex::new(None),
            task: WaitCell::default(),
            is_blocked: AtomicBool::new(false),
            is_task: AtomicBool::new(false),
        }
    }

    /// Makes this thread the dispatcher's.
    pub(crate) fn adopt(&self) {
        *self.thread.lock() = Some(sync::current());
        self.begin();
    }

    /// Makes this task the dispatcher's, for one poll.
    pub(crate) fn adopt_task(&self, waker: &Waker) {
        self.is_task.store(true, SeqCst);
        self.task.register(Waiter::Task(waker.clone()));
        *self.thread.lock() = Some(sync::current());
    }

    /// Lets the dispatcher's task sleep until it is notified. Returns false if that has happened since
    /// [`begin`](Self::begin).
    pub(crate) fn park_task(&self) -> bool {
        let parked = self.state.compare_exchange(RUNNING, PARKED, SeqCst, SeqCst);
        parked.is_ok()
    }

    /// Called by the dispatcher before it looks for work. Returns whether events were left to it since
    /// the last call.
    pub(crate) fn begin(&self) -> bool {
        self.state.swap(RUNNING, SeqCst) == ASKED
    }

    /// Sleeps until asked or notified, unless that has happened since [`begin`](Self::begin).
    pub(crate) fn park(&self) {
        let parked = self.state.compare_exchange(RUNNING, PARKED, SeqCst, SeqCst);
        if parked.is_ok() {
            while self.state.load(SeqCst) == PARKED {
                sync::park();
            }
        }
    }

    /// Sleeps until notified, or for `interval`.
    pub(crate) fn poll_sleep(&self, interval: Duration) {
        if self.state.load(SeqCst) != NOTIFIED {
            sync::park_timeout(interval);
        }
    }

    /// Makes the dispatcher look for work again, at once. A dispatcher that no thread runs yet
    /// looks when it starts. Waking a sleeping thread costs the caller microseconds.
    pub(crate) fn notify(&self) {
        // `ABSENT` must stay: the state must not say that a dispatcher runs. One that starts now
        // looks for work after this load.
        match self.state.load(SeqCst) {
            NOTIFIED if self.is_blocked.load(SeqCst) && !self.is_this_thread() => self.unblock(),
            NOTIFIED | ABSENT => {}
            _ => {
                self.state.store(NOTIFIED, SeqCst);
                self.wake();
            }
        }
    }

    /// Makes the next [`ask`](Self::ask), or [`notify`](Self::notify) of another thread, wake the
    /// dispatcher's thread, which is about to block and dispatches in the dispatcher's place. That thread
    /// calls it after its own `notify`, and before it looks for work.
    pub(crate) fn mark_blocked(&self) {
        self.is_blocked.store(true, SeqCst);
    }

    #[cold]
    fn unblock(&self) {
        self.is_blocked.store(false, SeqCst);
        self.unpark();
    }

    /// Like [`notify`](Self::notify), for work that a blocked thread may wait for. That thread may be the
    /// one that polls the dispatcher's task, so it is woken too. The dispatcher must not be absent.
    pub(crate) fn rouse(&self) {
        self.state.store(NOTIFIED, SeqCst);
        if let Some(task) = self.task.take() {
            task.wake();
        }
        self.unpark();
    }

    /// Leaves work to the dispatcher, which looks for it soon. Wakes it only if it is parked or blocked;
    /// otherwise this is a load, and once per poll an exchange.
    pub(crate) fn ask(&self) {
        let mut state = self.state.load(SeqCst);
        while let RUNNING | PARKED = state {
            match self.state.compare_exchange(state, ASKED, SeqCst, SeqCst) {
                Ok(PARKED) => return self.wake(),
                Ok(_) => return,
                Err(changed) => state = changed,
            }
        }
        if state == NOTIFIED && self.is_blocked.load(SeqCst) {
            self.unblock();
        }
    }

    fn wake(&self) {
        match self.task.take() {
            Some(task) => task.wake(),
            None => self.unpark(),
        }
    }

    fn unpark(&self) {
        let thread = self.thread.lock().clone();
        if let Some(thread) = thread {
            thread.unpark();
        }
    }

    /// Whether this thread runs the dispatcher.
    pub(crate) fn is_this_thread(&self) -> bool {
        let thread = self.thread.lock();
        let id = thread.as_ref().map(Thread::id);
        id == Some(sync::current().id())
    }

    /// Whether the dispatcher may not run while this thread blocks. That holds for every thread if the
    /// dispatcher is a task: tokio queues a task on the worker that wakes it, where no other takes it.
    pub(crate) fn may_need_this_thread(&self) -> bool {
        self.is_task() || self.is_this_thread()
    }

    pub(crate) fn is_task(&self) -> bool {
        self.is_task.load(SeqCst)
    }

    /// Whether the dispatcher will look for work without being woken.
    pub(crate) fn is_awake(&self) -> bool {
        !matches!(self.state.load(SeqCst), PARKED | ABSENT)
    }

    /// Whether no thread runs the dispatcher yet.
    pub(crate) fn is_absent(&self) -> bool {
        self.state.load(SeqCst) == ABSENT
    }
}
