//! Who wakes: the thread that has dispatched, or the dispatcher?
//!
//! A step collects the threads and tasks to wake in a list, [`Wakes`]. The caller wakes them *in place* where it can, because
//! that is fastest. Otherwise it *hands them over*: it moves them to the dispatcher's list, and notifies the dispatcher.
//! Either way empties the caller's list, so each waiter is woken once.
//!
//! There are two reasons to hand over:
//!
//! - **Time.** Many wakes would take too much of the publisher's or a watcher's time.
//! - **Isolation.** An executor may queue a woken task behind the code that has woken it, which *holds the task back* if that
//!   code blocks. A *worker* is a thread of tokio on which the engine can prevent that: see [`executor`].
//!
//! | caller | method | hands over |
//! | --- | --- | --- |
//! | the publisher, after a step | [`after_inline_step`](Scheduler::after_inline_step) | for time and for isolation |
//! | a watcher, after a step | [`after_receiver_step`](Scheduler::after_receiver_step) | the same, and tasks that its handler could hold back |
//! | any other, such as one that closes a watcher | [`wake`](Scheduler::wake) | only for isolation |
//! | the dispatcher | none | nothing |

use std::task::Waker;

use super::Scheduler;
use super::parker::Mode;
use super::tuning::{FEW_THREADS, FEW_WAITERS, STALL, WAKING_BUDGET};
use crate::sync;
use crate::sync::executor::{self, Worker};
use crate::sync::wait::{Waiter, Wakes};

impl Scheduler {
    /// Wakes these waiters, or hands them over if this thread could hold back a task among them. No guard may
    /// be held.
    pub(crate) fn wake(&self, wakes: &mut Wakes) {
        if wakes.tasks() > 0 && self.holds_back_tasks() {
            self.hand_over(wakes);
        } else {
            wakes.wake_all();
        }
    }

    /// Like [`wake`](Self::wake), for one waiter.
    pub(crate) fn wake_one(&self, waiter: Option<Waiter>) {
        let mut wakes = Wakes::default();
        wakes.push(waiter);
        self.wake(&mut wakes);
    }

    /// Whether a task that this thread wakes could be stuck behind it, and the dispatcher's thread can help.
    fn holds_back_tasks(&self) -> bool {
        executor::may_hold_back_tasks() && self.parker.mode() == Mode::Thread
    }

    /// Wakes the waiters of a step that the publisher or a watcher has taken, as far as that thread has time.
    #[inline]
    pub(super) fn after_inline_step(&self, wakes: &mut Wakes) {
        if wakes.is_empty() {
            return;
        }
        // A few wakes cost little more than notifying the dispatcher. Without a dispatcher, nobody could take any over.
        if wakes.len() <= FEW_THREADS || self.parker.mode() == Mode::Absent {
            return self.wake(wakes);
        }
        if !self.holds_back_tasks() {
            self.spend_waking_budget(wakes);
        }
        // The dispatcher wakes the rest.
        self.hand_over(wakes);
    }

    /// Wakes the waiters of a step that a watcher has taken.
    ///
    /// Unless the watcher `will_wait`, the user's code for its event, the *handler*, runs next and may block.
    pub(super) fn after_receiver_step(&self, wakes: &mut Wakes, will_wait: bool) {
        // No other thread is sure to run while the handler does.
        if self.parker.mode() != Mode::Thread {
            return wakes.wake_all();
        }
        // A handler cannot hold back a thread.
        if wakes.tasks() == 0 {
            return self.after_inline_step(wakes);
        }
        // On a worker, tasks are safe if no handler runs next. On a runtime's sole worker, they would wait for it in any case.
        if Worker::current().is_some() && (will_wait || !Worker::has_siblings()) {
            return self.after_inline_step(wakes);
        }
        // This thread may belong to an executor that would queue the tasks behind the handler.
        self.hand_over(wakes);
    }

    /// Wakes as many waiters as this thread has time for. The others stay in `wakes`.
    fn spend_waking_budget(&self, wakes: &mut Wakes) {
        // Each thread takes a system call. So may a task, as with the waker of `block_on`, which is why the clock decides.
        let has_many_threads = wakes.len() - wakes.tasks() > FEW_THREADS;
        if Worker::current().is_some() {
            if has_many_threads {
                self.hand_over(&mut wakes.take_threads());
            }
            // A wake from the dispatcher's thread would reach a task late, so a worker spends longer on them.
            wakes.wake_until(sync::now() + STALL);
        } else if wakes.len() <= FEW_WAITERS && !has_many_threads {
            // A plain thread does not start on a crowd, for which the dispatcher should begin at once.
            wakes.wake_until(sync::now() + WAKING_BUDGET);
        }
    }

    /// Wakes the task of a pending `poll_reserve`, on behalf of the publisher.
    pub(crate) fn resume_reserving_task(&self, task: Waiter) {
        let mut wakes = Wakes::default();
        wakes.push(Some(task));
        if self.allows_inline() {
            self.wake(&mut wakes);
        } else {
            // Without inline dispatch, a publish calls no waker.
            self.hand_over(&mut wakes);
        }
    }

    /// Wakes a publishing task that yields, so that it runs after the tasks that wait.
    ///
    /// A task that wakes itself may [get ahead](executor) of tasks that another thread has woken. A wake from the
    /// dispatcher's thread puts it behind them.
    pub(super) fn requeue_yielding_task(&self, task: &Waker) {
        // Such tasks are likely only beside another worker, or if the dispatcher wakes tasks.
        let could_starve = Worker::has_siblings() || self.parker.wakes_tasks();
        let has_other_thread = self.parker.mode() == Mode::Thread && !self.parker.is_this_thread();
        // Without inline dispatch, no publish may wait for the dispatcher, which may be in a slow waker.
        if could_starve && has_other_thread && self.allows_inline() {
            let mut wakes = Wakes::default();
            wakes.push(Some(Waiter::Task(task.clone())));
            self.hand_over(&mut wakes);
        } else {
            task.wake_by_ref();
        }
    }

    /// Moves these wakes to the dispatcher. After the engine's end, this thread performs them instead.
    fn hand_over(&self, wakes: &mut Wakes) {
        if wakes.is_empty() {
            return;
        }
        self.handed_over.lock().append(wakes);
        self.parker.notify();
        if self.pipeline.ended().is_some() {
            // Races with `end`, which takes these wakes for the last time. The dispatcher may be gone.
            wakes.append(&mut self.handed_over.lock());
            wakes.wake_all();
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
        engine.scheduler.after_inline_step(&mut wakes);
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
        engine.scheduler.requeue_yielding_task(Waker::noop());
        assert!(engine.scheduler.handed_over.lock().is_empty());
        thread::scope(|scope| {
            drop(scope.spawn(|| engine.scheduler.requeue_yielding_task(Waker::noop())));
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
                virtual_time::advance(WAKING_BUDGET / 4);
            }
        }
        let slow = || Waiter::Task(Arc::new(Slow).into());
        assert_eq!(handed_over(Mode::Thread, 100, slow), 96);
        #[cfg(feature = "tokio")]
        {
            let runtime = tokio::runtime::Builder::new_current_thread().build();
            let on_worker = async { handed_over(Mode::Thread, 300, slow) };
            let woken = 300 - runtime.unwrap().block_on(on_worker);
            // The time is up after 100 wakes, and the clock is read after 96 and 128.
            assert_eq!(WAKING_BUDGET / 4 * 100, STALL);
            assert_eq!(woken, 128);
        }
    }
}
