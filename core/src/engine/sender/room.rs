//! Reserving room in the ingress, and waiting for it.

use std::sync::Arc;
use std::task::{Context, Poll};

use super::{Sender, WaitPolicy};
use crate::end::EndReason;
use crate::engine::scheduler::blocking::Awaited;
use crate::engine::scheduler::tuning::CREDIT;
use crate::error::PublishErrorKind;
use crate::sync;
use crate::sync::wait::{Waiter, Wakes};

impl Sender {
    /// Makes sure that there is room for one message.
    #[inline(always)]
    pub(crate) fn reserve(&mut self, wait: WaitPolicy) -> Result<(), PublishErrorKind> {
        if let Some(reason) = self.engine.pipeline().ended() {
            return Err(PublishErrorKind::Closed(reason));
        }
        if self.room.is_empty() {
            self.refill()?;
        }
        if self.room.is_empty() {
            self.make_room(wait)?;
        }
        Ok(())
    }

    /// Looks for room that was made. There is none for a publisher that was closed.
    #[inline(never)]
    fn refill(&mut self) -> Result<(), PublishErrorKind> {
        if let Some(reason) = self.stopped() {
            return Err(PublishErrorKind::Closed(reason));
        }
        self.room = self.engine.pipeline().ingress.room();
        if !self.room.is_empty() {
            self.wake_pending_poll();
        }
        Ok(())
    }

    /// Wakes the task of a pending `poll_reserve`, before another call takes the room or the place of its
    /// waker. The task could otherwise sleep for ever.
    fn wake_pending_poll(&self) {
        let engine = &*self.engine;
        let Some(task @ Waiter::Task(_)) = engine.pipeline().ingress.take_waiter() else {
            return;
        };
        let mut wakes = Wakes::default();
        wakes.push(Some(task));
        if !engine.scheduler.may_dispatch() {
            engine.scheduler.hand_over(&mut wakes);
        }
        engine.scheduler.wake(&mut wakes);
    }

    #[cold]
    fn make_room(&mut self, wait: WaitPolicy) -> Result<(), PublishErrorKind> {
        let full = PublishErrorKind::Full {
            capacity: self.engine.pipeline().ingress.capacity(),
            capacity_bytes: self.engine.pipeline().ingress.capacity_bytes(),
        };
        let deadline = match wait {
            WaitPolicy::Try | WaitPolicy::Awaited => {
                // A stuck holder must not make this call fail.
                if self.engine.scheduler.baton.is_stream() {
                    self.dispatch_or_rest(0, false, wait);
                }
                self.engine.scheduler.wake_dispatcher();
                self.refill()?;
                return if self.room.is_empty() {
                    Err(full)
                } else {
                    Ok(())
                };
            }
            WaitPolicy::Until(deadline) => Some(deadline),
            WaitPolicy::Block => None,
        };
        self.wake_pending_poll();
        let engine = Arc::clone(&self.engine);
        let may_dispatch = engine.scheduler.may_dispatch();
        if may_dispatch {
            if self.has_holder(0, false) && self.spin_for_room() {
                return self.refill();
            }
            self.dispatch_now();
        }
        // Only this thread could make room, once it has returned to the dispatcher.
        let is_stuck = !may_dispatch && engine.scheduler.parker.is_this_thread();
        let check = || match self.check_room(Waiter::this_thread) {
            Ok(true) => Some(Ok(())),
            Ok(false) => is_stuck.then_some(Err(PublishErrorKind::OnDispatcher)),
            Err(reason) => Some(Err(PublishErrorKind::Closed(reason))),
        };
        let outcome = engine.scheduler.block(Awaited::Dispatch, deadline, check);
        engine.pipeline().ingress.stop_waiting();
        outcome.unwrap_or(Err(full))
    }

    /// Gives other threads a moment to make room. Returns whether they have.
    ///
    /// In a stream, a receiver dispatches and has the queues in its cache. A dispatch by the publisher would
    /// move them to another core.
    fn spin_for_room(&self) -> bool {
        let has_room = || !self.engine.pipeline().ingress.room().is_empty();
        let spin = |_turn| sync::spin_until(sync::now() + CREDIT, has_room);
        self.engine.scheduler.spinners.begin().is_some_and(spin)
    }

    /// Checks for room, registers a waiter, and checks again.
    fn check_room(&mut self, waiter: impl FnOnce() -> Waiter) -> Result<bool, EndReason> {
        // Publishing trusts `room`, so a closed sender must never get any.
        if let Some(reason) = self.stopped() {
            return Err(reason);
        }
        let ingress = &self.engine.pipeline().ingress;
        if self.room.is_empty() {
            self.room = ingress.room();
        }
        if self.room.is_empty() {
            ingress.wait_for_room(waiter());
            self.engine.scheduler.wake_dispatcher();
            self.room = ingress.room();
        }
        match self.stopped() {
            Some(reason) => Err(reason),
            None => Ok(!self.room.is_empty()),
        }
    }

    /// Ready once there is room for a message.
    pub(crate) fn poll_room(&mut self, cx: &Context<'_>) -> Poll<Result<(), EndReason>> {
        match self.check_room(|| Waiter::Task(cx.waker().clone())) {
            Ok(true) => Poll::Ready(Ok(())),
            Ok(false) => Poll::Pending,
            Err(reason) => Poll::Ready(Err(reason)),
        }
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::task::Waker;
    use std::thread;
    use std::time::Duration;

    use super::*;
    use crate::woken::Woken;
    use crate::{Builder, Change};

    /// An executor may queue a woken task on the thread that wakes it, where no other thread takes it.
    #[test]
    fn blocked_publisher_needs_no_poll_of_the_task() {
        let (mut publisher, hub, _dispatcher) = Builder::new().ingress_capacity(4).build().unwrap();
        let _watcher = hub.watch("k").unwrap();
        let cx = Context::from_waker(Waker::noop());
        assert!(hub.engine.scheduler.poll_dispatcher(&cx).is_pending());
        // Another thread is at the end of a step.
        let dispatching = hub.engine.pipeline().dispatch.lock();
        while publisher.try_publish(Change::put("k", "v")).is_ok() {}
        thread::scope(|scope| {
            let publishing = scope.spawn(|| publisher.publish(Change::put("k", "v")));
            // By now the other thread has most likely found the lock taken.
            thread::sleep(Duration::from_millis(20));
            drop(dispatching);
            publishing.join().unwrap().unwrap();
        });
    }

    #[test]
    fn publish_that_finds_room_wakes_a_pending_poll() {
        let builder = Builder::new().inline_dispatch(false).ingress_capacity(1);
        let (mut publisher, hub, _dispatcher) = builder.build().unwrap();
        publisher.publish(Change::put("k", "v")).unwrap();
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let polled = publisher.poll_reserve(&mut Context::from_waker(&waker));
        assert!(polled.is_pending());
        // A step has taken the batch, and has not yet checked for a waiter.
        hub.engine.pipeline().ingress.receive().unwrap();
        publisher.try_publish(Change::put("k", "v")).unwrap();
        assert!(!woken.is_set(), "inline dispatch is off");
        let cx = Context::from_waker(Waker::noop());
        assert!(hub.engine.scheduler.poll_dispatcher(&cx).is_pending());
        assert!(woken.is_set());
    }

    /// The dispatcher's thread may be stuck in a waker.
    #[test]
    fn stream_needs_no_running_dispatcher() {
        let builder = Builder::new().ingress_capacity(64);
        let (mut publisher, hub, _dispatcher) = builder.build().unwrap();
        let _watcher = hub.watch("k").unwrap();
        thread::scope(|scope| drop(scope.spawn(|| hub.engine.scheduler.parker.adopt())));
        for _ in 0..10_000 {
            let published =
                publisher.publish_timeout(Change::put("k", "v"), Duration::from_secs(60));
            published.unwrap();
        }
    }
}
