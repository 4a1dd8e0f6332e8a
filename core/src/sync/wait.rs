//! Waiting and waking, alike for threads and tasks.
//!
//! A [`Waiter`] is a parked thread or a task's waker. It is stored under the lock of the condition
//! that it waits for, taken out under that lock, and woken only after every guard was dropped
//! ([`Wakes`]): a waker is user code and may do anything.

use std::task::Waker;
use std::time::Instant;

use crate::sync::trace::emit;
use crate::sync::unwind::catch_panic;
use crate::sync::{self, Mutex, Thread};

/// A thread or a task that waits. Each condition has at most one.
#[derive(Debug)]
pub(crate) enum Waiter {
    Thread(Thread),
    Task(Waker),
}

impl Waiter {
    pub(crate) fn this_thread() -> Self {
        Self::Thread(sync::current())
    }

    /// Wakes it. A panic of a waker is caught: it must not affect other watchers.
    pub(crate) fn wake(self) {
        match self {
            Self::Thread(thread) => thread.unpark(),
            Self::Task(waker) => {
                if catch_panic(|| waker.wake()) {
                    emit!(
                        error,
                        "a waker panicked; the watcher it belongs to may not be woken"
                    );
                }
            }
        }
    }

    /// Whether waking `self` wakes the task of this waker.
    pub(crate) fn will_wake(&self, waker: &Waker) -> bool {
        matches!(self, Self::Task(own) if own.will_wake(waker))
    }
}

/// Waiters to be woken once every guard was dropped: with [`wake_all`](Self::wake_all), or else by
/// the drop, so that none waits for ever after a panic.
#[derive(Debug, Default)]
pub(crate) struct Wakes(Vec<Waiter>);

impl Wakes {
    pub(crate) fn push(&mut self, waiter: Option<Waiter>) {
        // Not `extend`: copying an `Option` that was just written in parts, and mostly is `None`,
        // stalls the dispatcher.
        if let Some(waiter) = waiter {
            self.0.push(waiter);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of tasks among the waiters.
    pub(crate) fn tasks(&self) -> usize {
        let is_task = |waiter: &&Waiter| matches!(waiter, Waiter::Task(_));
        self.0.iter().filter(is_task).count()
    }

    pub(crate) fn append(&mut self, other: &mut Self) {
        self.0.append(&mut other.0);
    }

    /// Wakes waiters, in order, until `end`. The others stay.
    pub(crate) fn wake_until(&mut self, end: Instant) {
        let in_time = self.0.extract_if(.., |_| sync::now() < end);
        in_time.for_each(Waiter::wake);
    }

    pub(crate) fn wake_all(&mut self) {
        for waiter in self.0.drain(..) {
            waiter.wake();
        }
    }
}

impl Drop for Wakes {
    fn drop(&mut self) {
        self.wake_all();
    }
}

/// One waiter at a time, under a lock of its own.
#[derive(Debug, Default)]
pub(crate) struct WaitCell(Mutex<Option<Waiter>>);

impl WaitCell {
    /// Registers a waiter. Check the condition again afterwards, and park only then.
    pub(crate) fn register(&self, waiter: Waiter) {
        let old = self.0.lock().replace(waiter);
        drop(old);
    }

    pub(crate) fn take(&self) -> Option<Waiter> {
        self.0.lock().take()
    }
}
