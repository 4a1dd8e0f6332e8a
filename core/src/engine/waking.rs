//! The choice of the thread that calls a waker.
//!
//! A tokio worker runs a task that it has woken only after its current task yields, and no other worker
//! can take that task. A wake inside one task can thus make another wait for as long as the first one blocks.
//! The dispatcher's thread runs no tasks, so other threads hand such wakes over to it.

use std::task::Waker;
use std::thread;

use crate::engine::Engine;
use crate::engine::parker::Mode;
use crate::engine::tuning::{CREDIT, FEW_THREADS, FEW_WAITERS};
use crate::sync;
use crate::sync::wait::{Waiter, Wakes};

/// Whether tokio has started this thread. Only its name shows that, because the engine does not depend on tokio.
fn is_tokio_thread() -> bool {
    thread_local! {
        static IS_TOKIO: bool = thread::current().name().is_some_and(|it| it.starts_with("tokio-"));
    }
    IS_TOKIO.with(|is_tokio| *is_tokio)
}

impl Engine {
    /// Wakes these waiters, or hands them over if this thread could hold back a task among them. No guard may
    /// be held.
    pub(crate) fn wake(&self, wakes: &mut Wakes) {
        if wakes.tasks() > 0 && self.holds_back_tasks() {
            self.hand_over(wakes);
        }
        wakes.wake_all();
    }

    fn holds_back_tasks(&self) -> bool {
        is_tokio_thread() && self.parker.mode() == Mode::Thread
    }

    /// Like [`wake`](Self::wake), for the publisher. It also hands over what would take too much of its time.
    pub(crate) fn wake_a_few(&self, wakes: &mut Wakes) {
        if wakes.len() > FEW_THREADS && self.parker.mode() != Mode::Absent {
            let are_few = wakes.len() <= FEW_WAITERS && wakes.len() - wakes.tasks() <= FEW_THREADS;
            if are_few && !self.holds_back_tasks() {
                // Each of these wakers may wake a thread, as those of `block_on` do.
                wakes.wake_until(sync::now() + CREDIT);
            }
            self.hand_over(wakes);
        }
        self.wake(wakes);
    }

    pub(crate) fn wake_one(&self, waiter: Option<Waiter>) {
        let mut wakes = Wakes::default();
        wakes.push(waiter);
        self.wake(&mut wakes);
    }

    /// Wakes a task that yields, in the way in which the other tasks are woken.
    ///
    /// tokio prefers a task that has woken itself to those that another thread has woken, and its worker then
    /// steals from no blocked one. Without inline dispatch, no publish may wait for the dispatcher's wakers.
    pub(crate) fn wake_behind_others(&self, task: &Waker) {
        let mut wakes = Wakes::default();
        wakes.push(Some(Waiter::Task(task.clone())));
        let is_remote = self.hints.dispatcher_wakes_tasks() && self.parker.mode() == Mode::Thread;
        if is_remote && self.may_dispatch() && !self.parker.is_this_thread() {
            self.hand_over(&mut wakes);
        }
        wakes.wake_all();
    }

    /// Leaves these wakes to the dispatcher. They stay with the caller if the engine has ended.
    pub(crate) fn hand_over(&self, wakes: &mut Wakes) {
        if wakes.is_empty() {
            return;
        }
        self.handed_over.lock().append(wakes);
        self.parker.notify();
        if self.ended().is_some() {
            // The dispatcher may be gone.
            wakes.append(&mut self.handed_over.lock());
        }
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;

    use super::*;
    use crate::engine::config::Config;

    /// The number of these waiters that this thread hands over.
    fn handed_over(mode: Mode, count: usize, waiter: impl Fn() -> Waiter) -> usize {
        let engine = Engine::new(Config::default());
        engine.parker.set_mode(mode);
        let mut wakes = Wakes::default();
        (0..count).for_each(|_| wakes.push(Some(waiter())));
        engine.wake_a_few(&mut wakes);
        engine.handed_over.lock().len()
    }

    fn task() -> Waiter {
        Waiter::Task(Waker::noop().clone())
    }

    #[test]
    fn dispatcher_hands_no_yield_to_itself() {
        let (engine, mut wakes) = (Engine::new(Config::default()), Wakes::default());
        wakes.push(Some(task()));
        engine.hints.note_wakes(&wakes);
        engine.parker.adopt();
        engine.wake_behind_others(Waker::noop());
        assert!(engine.handed_over.lock().is_empty());
        thread::scope(|scope| drop(scope.spawn(|| engine.wake_behind_others(Waker::noop()))));
        assert_eq!(engine.handed_over.lock().len(), 1);
    }

    #[test]
    fn wakes_two_threads_and_leaves_more() {
        assert_eq!(handed_over(Mode::Thread, 2, Waiter::this_thread), 0);
        assert_eq!(handed_over(Mode::Thread, 3, Waiter::this_thread), 3);
        assert_eq!(handed_over(Mode::Absent, 3, Waiter::this_thread), 0);
    }

    #[test]
    fn wakes_a_hundred_tasks_and_leaves_a_crowd() {
        // A thread that is interrupted leaves the rest, so it tries again.
        assert!((0..10_000).any(|_| handed_over(Mode::Thread, 100, task) == 0));
        assert_eq!(handed_over(Mode::Thread, 257, task), 257);
    }

    #[test]
    fn isolated_stops_waking_when_wakers_are_slow() {
        struct Slow;
        impl Wake for Slow {
            fn wake(self: Arc<Self>) {
                thread::sleep(CREDIT);
            }
        }
        let slow = || Waiter::Task(Arc::new(Slow).into());
        assert!(handed_over(Mode::Thread, 100, slow) >= 99);
    }
}
