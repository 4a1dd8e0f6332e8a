//! Waiting and waking, alike for threads and tasks.
//!
//! A [`Waiter`] is a parked thread or a task's waker. It is stored under the lock of the condition
//! that it waits for, taken out under that lock, and woken only after every guard was dropped
//! ([`Wakes`]): a waker is user code and may do anything.

use std::task::Waker;
use std::time::{Duration, Instant};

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

/// Parks this thread until it is woken or the deadline has passed; may return early without a
/// reason. Returns whether time is left.
pub(crate) fn park_until(deadline: Option<Instant>) -> bool {
    let Some(deadline) = deadline else {
        sync::park();
        return true;
    };
    match deadline.checked_duration_since(Instant::now()) {
        Some(left) if !left.is_zero() => {
            sync::park_timeout(left);
            true
        }
        _ => false,
    }
}

/// Waking a thread takes a system call. With more threads than this, it is cheaper to wake one thread
/// that wakes the others.
const CHEAP_THREADS: usize = 2;
/// Waking a task mostly pushes it to a queue.
const CHEAP_TASKS: usize = if sync::IN_CHECKER { 2 } else { 256 };
/// The time in which a few system calls wake an executor's threads.
const FIRST_WAKES: Duration = Duration::from_micros(8);
/// If wakers take longer than this on average, each of them wakes a thread, as in `block_on`.
const CHEAP_WAKE: Duration = Duration::from_nanos(500);
/// The most wakes between two reads of the clock. All of them may be slow.
const WAKES_PER_CHECK: usize = 16;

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

    pub(crate) fn append(&mut self, other: &mut Self) {
        self.0.append(&mut other.0);
    }

    /// Wakes waiters for as long as that costs little. Returns whether none is left.
    pub(crate) fn wake_while_cheap(&mut self) -> bool {
        if self.0.len() <= CHEAP_THREADS {
            self.wake_all();
            return true;
        }
        let is_thread = |waiter: &&Waiter| matches!(waiter, Waiter::Thread(_));
        if self.0.len() > CHEAP_TASKS || self.0.iter().filter(is_thread).count() > CHEAP_THREADS {
            return false;
        }
        let (mut end, mut next) = (sync::now() + FIRST_WAKES, CHEAP_THREADS);
        while !self.0.is_empty() && sync::now() <= end {
            let count = next.min(self.0.len());
            self.0.drain(..count).for_each(Waiter::wake);
            end += CHEAP_WAKE * count as u32;
            next = WAKES_PER_CHECK.min(2 * next);
        }
        self.0.is_empty()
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

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;
    use std::thread;

    use super::*;

    fn wakes(count: usize, waiter: impl Fn() -> Waiter) -> Wakes {
        Wakes((0..count).map(|_| waiter()).collect())
    }

    #[test]
    fn wakes_two_threads_and_leaves_more() {
        assert!(wakes(2, Waiter::this_thread).wake_while_cheap());
        let mut three = wakes(3, Waiter::this_thread);
        assert!(!three.wake_while_cheap());
        assert_eq!(three.len(), 3);
    }

    #[test]
    fn wakes_a_hundred_tasks_and_leaves_a_crowd() {
        let task = || Waiter::Task(Waker::noop().clone());
        // A thread that is interrupted leaves the rest, so it tries again.
        assert!((0..10_000).any(|_| wakes(100, task).wake_while_cheap()));
        assert!(!wakes(CHEAP_TASKS + 1, task).wake_while_cheap());
    }

    #[test]
    fn isolated_stops_waking_when_wakers_are_slow() {
        struct Slow;
        impl Wake for Slow {
            fn wake(self: Arc<Self>) {
                thread::sleep(FIRST_WAKES);
            }
        }
        let mut slow = wakes(100, || Waiter::Task(Arc::new(Slow).into()));
        assert!(!slow.wake_while_cheap());
        assert!(slow.len() >= 98);
        // Quick wakers before them earn no long run of slow ones.
        for _ in 0..20 {
            let mut mixed = wakes(62, || Waiter::Task(Waker::noop().clone()));
            mixed.append(&mut wakes(64, || Waiter::Task(Arc::new(Slow).into())));
            assert!(!mixed.wake_while_cheap());
            assert!(mixed.len() >= 64 - 16);
            mixed.0.clear();
        }
    }
}
