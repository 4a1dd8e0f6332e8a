//! Who wakes: the thread that has dispatched, or the dispatcher?
//!
//! A caller wakes in place where it can, because that is fastest. It hands wakes over to the dispatcher if they would
//! take too much of the publisher's time, or if [its worker](crate::sync::executor) could hold a task back.

use std::task::Waker;

use super::Scheduler;
use super::parker::Mode;
use super::tuning::{CREDIT, FEW_THREADS, FEW_WAITERS, STALL};
use crate::sync;
use crate::sync::executor::{self, Worker};
use crate::sync::wait::{Waiter, Wakes};

impl Scheduler {
    /// Wakes these waiters, or hands them over if this thread could hold back a task among them. No guard may
    /// be held.
    pub(crate) fn wake(&self, wakes: &mut Wakes) {
        if wakes.tasks() > 0 && self.holds_back_tasks() {
            self.hand_over(wakes);
        }
        wakes.wake_all();
    }

    fn holds_back_tasks(&self) -> bool {
        executor::may_hold_back_tasks() && self.parker.mode() == Mode::Thread
    }

    /// Like [`wake`](Self::wake), for the publisher. It also hands over what would take too much of its time.
    #[inline]
    pub(super) fn wake_a_few(&self, wakes: &mut Wakes) {
        if wakes.is_empty() {
            return;
        }
        if wakes.len() > FEW_THREADS && self.parker.mode() != Mode::Absent {
            if !self.holds_back_tasks() {
                self.wake_briefly(wakes);
            }
            // The dispatcher wakes the rest.
            self.hand_over(wakes);
        }
        self.wake(wakes);
    }

    /// Like [`wake_a_few`](Self::wake_a_few), for a watcher.
    ///
    /// Unless it `will_wait`, the user's code for its event, the *handler*, runs next
    /// and may block. An executor may queue a woken task behind that
    /// handler, which is harmless only on a runtime's sole worker.
    pub(super) fn wake_from_receiver(&self, wakes: &mut Wakes, will_wait: bool) {
        let may_wake_tasks =
            || Worker::current().is_some() && (will_wait || !Worker::has_siblings());
        if self.parker.mode() != Mode::Thread {
            // No other thread is sure to run while the handler does.
            wakes.wake_all();
        } else if wakes.tasks() == 0 || may_wake_tasks() {
            self.wake_a_few(wakes);
        } else {
            self.hand_over(wakes);
        }
    }

    /// Wakes as many waiters as the publisher has time for. Each waker may make a system call, as that of `block_on`
    /// does.
    fn wake_briefly(&self, wakes: &mut Wakes) {
        let has_many_threads = wakes.len() - wakes.tasks() > FEW_THREADS;
        if Worker::current().is_some() {
            if has_many_threads {
                self.hand_over(&mut wakes.take_threads());
            }
            // A wake from the dispatcher's thread would reach a task late, so a worker spends longer on them.
            wakes.wake_until(sync::now() + STALL);
        } else if wakes.len() <= FEW_WAITERS && !has_many_threads {
            wakes.wake_until(sync::now() + CREDIT);
        }
    }

    pub(crate) fn wake_one(&self, waiter: Option<Waiter>) {
        let mut wakes = Wakes::default();
        wakes.push(waiter);
        self.wake(&mut wakes);
    }

    /// Wakes a task for the publisher, which calls no waker without inline dispatch.
    pub(crate) fn wake_from_publisher(&self, task: Waiter) {
        let mut wakes = Wakes::default();
        wakes.push(Some(task));
        if !self.allows_inline() {
            self.hand_over(&mut wakes);
        }
        self.wake(&mut wakes);
    }

    /// Whether every watcher is a task that waits for events, and no dispatcher's task has work. False in doubt.
    pub(super) fn are_all_tasks_waiting(&self) -> bool {
        if self.parker.mode() == Mode::Task && !self.parker.is_parked() {
            return false;
        }
        let registry = self.pipeline.registry.read();
        registry.slots() <= FEW_WAITERS
            && registry
                .watchers()
                .all(|(_, queue)| queue.has_waiting_task())
    }

    /// Wakes a task that yields, from the dispatcher's thread if other tasks could starve otherwise.
    ///
    /// A task that wakes itself may [get ahead](executor) of those that another thread has woken.
    /// Without inline dispatch, no publish may wait for the dispatcher's wakers.
    pub(super) fn wake_behind_others(&self, task: &Waker) {
        let could_starve = Worker::has_siblings() || self.parker.wakes_tasks();
        let has_other_thread = self.parker.mode() == Mode::Thread && !self.parker.is_this_thread();
        if could_starve && has_other_thread && self.allows_inline() {
            let mut wakes = Wakes::default();
            wakes.push(Some(Waiter::Task(task.clone())));
            self.hand_over(&mut wakes);
            wakes.wake_all();
        } else {
            task.wake_by_ref();
        }
    }

    /// Leaves these wakes to the dispatcher. They stay with the caller if the engine has ended.
    fn hand_over(&self, wakes: &mut Wakes) {
        if wakes.is_empty() {
            return;
        }
        self.handed_over.lock().append(wakes);
        self.parker.notify();
        if self.pipeline.ended().is_some() {
            // Races with `end`, which takes these wakes for the last time. The dispatcher may be gone.
            wakes.append(&mut self.handed_over.lock());
        }
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;
    use std::thread;

    use super::*;
    use crate::engine::Engine;
    use crate::engine::config::Config;
    use crate::sync::virtual_time;

    /// The number of these waiters that this thread hands over.
    fn handed_over(mode: Mode, count: usize, waiter: impl Fn() -> Waiter) -> usize {
        virtual_time::freeze();
        let engine = Engine::new(Config::default());
        engine.scheduler.parker.set_mode(mode);
        let mut wakes = Wakes::default();
        (0..count).for_each(|_| wakes.push(Some(waiter())));
        engine.scheduler.wake_a_few(&mut wakes);
        engine.scheduler.handed_over.lock().len()
    }

    fn task() -> Waiter {
        Waiter::Task(Waker::noop().clone())
    }

    #[test]
    fn dispatcher_hands_no_yield_to_itself() {
        let engine = Engine::new(Config::default());
        let mut wakes = Wakes::default();
        wakes.push(Some(task()));
        engine.scheduler.parker.note_wakes(&wakes);
        engine.scheduler.parker.adopt();
        engine.scheduler.wake_behind_others(Waker::noop());
        assert!(engine.scheduler.handed_over.lock().is_empty());
        thread::scope(|scope| {
            drop(scope.spawn(|| engine.scheduler.wake_behind_others(Waker::noop())));
        });
        assert_eq!(engine.scheduler.handed_over.lock().len(), 1);
    }

    #[test]
    fn wakes_two_threads_and_leaves_more() {
        assert_eq!(handed_over(Mode::Thread, 2, Waiter::this_thread), 0);
        assert_eq!(handed_over(Mode::Thread, 3, Waiter::this_thread), 3);
        assert_eq!(handed_over(Mode::Absent, 3, Waiter::this_thread), 0);
    }

    #[test]
    fn wakes_a_hundred_tasks_and_leaves_a_crowd() {
        assert_eq!(handed_over(Mode::Thread, 100, task), 0);
        assert_eq!(handed_over(Mode::Thread, 256, task), 0);
        assert_eq!(handed_over(Mode::Thread, 257, task), 257);
    }

    #[test]
    fn isolated_stops_waking_when_wakers_are_slow() {
        struct Slow;
        impl Wake for Slow {
            fn wake(self: Arc<Self>) {
                virtual_time::advance(CREDIT / 4);
            }
        }
        let slow = || Waiter::Task(Arc::new(Slow).into());
        assert_eq!(handed_over(Mode::Thread, 100, slow), 96);
        #[cfg(feature = "tokio")]
        {
            let runtime = tokio::runtime::Builder::new_current_thread().build();
            let on_worker = async { handed_over(Mode::Thread, 300, slow) };
            let woken = 300 - runtime.unwrap().block_on(on_worker);
            assert_eq!(CREDIT / 4 * woken as u32, STALL);
        }
    }
}
