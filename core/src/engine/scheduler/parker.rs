//! The dispatcher's mode, and how its thread or task sleeps and is woken.
//!
//! Other threads have two ways to tell it of work. [`notify`](DispatcherParker::notify) is urgent, and interrupts any sleep.
//! [`request_poll`](DispatcherParker::request_poll) is cheap: it wakes a parked dispatcher, but lets a polling one sleep on.

use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::task::Waker;
use std::time::Duration;

use crate::sync::executor::Worker;
use crate::sync::wait::{WaitCell, Waiter, Wakes, wake_before_yield};
use crate::sync::{self, AtomicU8, Mutex, Thread};

/// How the [`Dispatcher`](crate::Dispatcher) runs. The mode changes once, when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// It has not started, and may never start.
    Absent,
    /// On its own thread, which no other code can hold back.
    Thread,
    /// As a task, which any thread of its executor can hold back.
    Task,
}

/// When another thread wants the dispatcher to look for work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    AtNextPoll,
    AtOnce,
}

/// The state of the dispatcher's thread or task.
///
/// | state | meaning | left by |
/// | --- | --- | --- |
/// | `RUNNING` | it looks for work, sleeps between two polls, or has not started | the dispatcher, to `PARKED` or `REQUESTED`; a publish, to `REQUESTED`; any thread, to `NOTIFIED` |
/// | `REQUESTED` | events were left to it: it looks for work at its next poll | the dispatcher, to `RUNNING`; any thread, to `NOTIFIED` |
/// | `NOTIFIED` | it looks for work again, at once | the dispatcher, to `RUNNING` |
/// | `PARKED` | it sleeps until it is woken | a publish, to `REQUESTED`; any thread, to `NOTIFIED`; both wake it |
///
/// A thread makes its work visible, and then requests a poll or notifies. The dispatcher goes to `RUNNING`, and then
/// looks for work. No work is missed, because messages become visible, and are looked for, under the open
/// batch's lock.
#[derive(Debug)]
pub(crate) struct DispatcherParker {
    mode: AtomicU8,
    state: AtomicU8,
    /// The thread that runs the dispatcher, or that last polled its task.
    thread: Mutex<Option<Thread>>,
    /// The dispatcher's task, while it sleeps.
    task: WaitCell,
    /// Whether the dispatcher has ever woken a task. Only a hint.
    wakes_tasks: AtomicBool,
}

const RUNNING: u8 = 0;
const REQUESTED: u8 = 1;
const NOTIFIED: u8 = 2;
const PARKED: u8 = 3;

impl DispatcherParker {
    pub(crate) fn new() -> Self {
        Self {
            mode: AtomicU8::new(Mode::Absent as u8),
            state: AtomicU8::new(RUNNING),
            thread: Mutex::new(None),
            task: WaitCell::default(),
            wakes_tasks: AtomicBool::new(false),
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        match self.mode.load(SeqCst) {
            mode if mode == Mode::Thread as u8 => Mode::Thread,
            mode if mode == Mode::Task as u8 => Mode::Task,
            _ => Mode::Absent,
        }
    }

    pub(crate) fn set_mode(&self, mode: Mode) {
        self.mode.store(mode as u8, SeqCst);
    }

    /// Makes this thread the dispatcher's.
    pub(crate) fn adopt(&self) {
        *self.thread.lock() = Some(sync::current());
        self.set_mode(Mode::Thread);
    }

    /// Makes this task the dispatcher's, for one poll.
    pub(crate) fn adopt_task(&self, waker: &Waker) {
        self.task.register(Waiter::Task(waker.clone()));
        *self.thread.lock() = Some(sync::current());
        self.set_mode(Mode::Task);
    }

    /// Whether this thread runs the dispatcher.
    pub(crate) fn is_this_thread(&self) -> bool {
        let id = self.thread.lock().as_ref().map(Thread::id);
        id == Some(sync::current().id())
    }

    /// Called by the dispatcher before it wakes these waiters.
    pub(crate) fn note_wakes(&self, wakes: &Wakes) {
        if !self.wakes_tasks() && wakes.tasks() > 0 {
            self.wakes_tasks.store(true, Relaxed);
        }
    }

    pub(crate) fn wakes_tasks(&self) -> bool {
        self.wakes_tasks.load(Relaxed)
    }

    /// Called by the dispatcher before it looks for work. Returns the request since the last call.
    pub(crate) fn begin(&self) -> Option<Request> {
        match self.state.swap(RUNNING, SeqCst) {
            REQUESTED => Some(Request::AtNextPoll),
            NOTIFIED => Some(Request::AtOnce),
            _ => None,
        }
    }

    /// Marks the dispatcher as asleep, unless a request has come since [`begin`](Self::begin). Returns
    /// whether it may sleep.
    pub(crate) fn try_park(&self) -> bool {
        // Races with `mark_poll_requested` and `notify`: either this fails, or they wake the dispatcher.
        let parked = self.state.compare_exchange(RUNNING, PARKED, SeqCst, SeqCst);
        parked.is_ok()
    }

    /// Whether the dispatcher will look for work at its next poll.
    #[inline(always)]
    pub(crate) fn is_poll_requested(&self) -> bool {
        self.state.load(SeqCst) == REQUESTED
    }

    pub(crate) fn is_parked(&self) -> bool {
        self.state.load(SeqCst) == PARKED
    }

    /// Sleeps until the next request, unless one has come since [`begin`](Self::begin).
    pub(crate) fn park(&self) {
        if self.try_park() {
            while self.is_parked() {
                sync::park();
            }
        }
    }

    /// Sleeps until notified, or for `interval`.
    pub(crate) fn poll_sleep(&self, interval: Duration) {
        // It parks in both cases, because an unused wake-up would cut the next sleep short and end batching.
        let is_notified = self.state.load(SeqCst) == NOTIFIED;
        sync::park_timeout(if is_notified {
            Duration::ZERO
        } else {
            interval
        });
    }

    /// Makes the dispatcher look for work at once. Waking a sleeping thread costs the caller microseconds.
    pub(crate) fn notify(&self) {
        if self.state.load(SeqCst) != NOTIFIED {
            self.state.store(NOTIFIED, SeqCst);
            self.wake();
        }
    }

    /// Makes the dispatcher look for work at its next poll. Unless it is parked, this costs a load, and one
    /// exchange per poll.
    pub(crate) fn request_poll(&self) {
        if self.mark_poll_requested() {
            self.wake();
        }
    }

    /// Like [`request_poll`](Self::request_poll), for a task that will yield. The dispatcher's task may then run next on the same
    /// worker, and no other worker has to wake up.
    pub(crate) fn run_task_next(&self) {
        if self.mark_poll_requested() {
            wake_before_yield(self.task.take());
        }
    }

    /// Returns whether the dispatcher was parked.
    #[inline]
    fn mark_poll_requested(&self) -> bool {
        let mut state = self.state.load(SeqCst);
        while let RUNNING | PARKED = state {
            match self
                .state
                .compare_exchange(state, REQUESTED, SeqCst, SeqCst)
            {
                Ok(before) => return before == PARKED,
                Err(changed) => state = changed,
            }
        }
        false
    }

    fn wake(&self) {
        let dispatcher = match self.mode() {
            // It looks for work when it starts.
            Mode::Absent => return,
            Mode::Thread => self.thread.lock().clone().map(Waiter::Thread),
            Mode::Task => self.task.take(),
        };
        match dispatcher {
            Some(dispatcher) => dispatcher.wake(),
            // The task may wait for this worker since `run_task_next`, and this caller may block.
            None => Worker::share_woken_tasks(),
        }
    }
}
