//! Dispatching by a watcher that has run out of events, above all by the holder of the [baton](super::baton).

use std::time::{Duration, Instant};

use super::Scheduler;
use crate::change::Revision;
use crate::engine::deferred::Deferred;
use crate::engine::scheduler::StepOutcome;
use crate::engine::scheduler::parker::Mode;
use crate::engine::scheduler::tuning::{GATHER, WAKE, gather_after};
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;
use crate::sync;

impl Scheduler {
    /// Dispatches one segment for any watcher that has run out of events, if that stalls no publisher: a full batch,
    /// or what this thread has published. Returns whether it did.
    pub(crate) fn dispatch_for_receiver(&self) -> bool {
        if !self.baton.is_stream() {
            return false;
        }
        // Beside a dispatcher's task, no thread could take over the wakes.
        let may_help = || self.parker.mode() == Mode::Thread && self.pipeline.ingress.has_batch();
        if self.baton.is_stream_of_this_thread() || may_help() {
            return self.dispatch_left(None);
        }
        false
    }

    /// Whether another thread leaves its events to this watcher.
    pub(crate) fn relies_on(&self, watcher: Slot) -> bool {
        self.baton.is_stream()
            && self.baton.is_held_by(watcher)
            && !self.baton.is_stream_of_this_thread()
            && !self.parker.is_parked()
    }

    /// Takes one step for a watcher that needs this published revision to be dispatched. Returns whether it did.
    pub(crate) fn step_towards(&self, revision: Revision) -> bool {
        if self.pipeline.revisions.dispatched() >= revision {
            return false;
        }
        let mut deferred = Deferred::default();
        let outcome = self.locked_step(&mut deferred);
        self.wake_from_receiver(&mut deferred.wakes, false);
        deferred.run(&self.pipeline.ingress);
        // A step is idle if another thread was faster, or if the engine has ended.
        outcome != StepOutcome::Idle
    }

    /// Takes one step for a draining watcher whose thread has registered as its waiter. Returns whether it did.
    ///
    /// Only a dispatcher with a thread of its own is sure to run while another thread blocks.
    pub(crate) fn advance_drain(&self, queue: &Queue) -> bool {
        if self.parker.mode() == Mode::Thread && !self.parker.is_this_thread() {
            return false;
        }
        queue
            .draining_up_to()
            .is_some_and(|last| self.step_towards(last))
    }

    /// Fetches the next events for the holder, or else gives up its baton. Returns whether its queue has news.
    ///
    /// Every watcher calls this before it waits.
    pub(crate) fn fetch_or_release(
        &self,
        watcher: Slot,
        queue: &Queue,
        max_spin: Duration,
    ) -> bool {
        if !self.relies_on(watcher) {
            self.baton.release(watcher);
            return false;
        }
        if !max_spin.is_zero()
            && let Some(_turn) = self.spinners.begin()
        {
            let start = sync::now();
            let gathered = self.baton.next_fetch().min(start + max_spin);
            self.gather_until(gathered);
            let end = gathered.max(start + max_spin.min(WAKE));
            if self.fetch_until(end, watcher, queue) {
                return true;
            }
            if !self.baton.is_held_by(watcher) {
                return false;
            }
        }
        self.baton.release(watcher);
        // The publisher may have left events until it saw the release.
        self.dispatch_left(None) && !queue.is_idle()
    }

    /// Lets the open batch grow until `end`, until it is full, or until the publisher pauses.
    fn gather_until(&self, end: Instant) {
        let mut seen = 0;
        loop {
            // Each check of the revision takes a cache line from the publisher.
            let check = end.min(sync::now() + GATHER);
            if sync::spin_until(check, || self.pipeline.ingress.has_batch()) || check == end {
                return;
            }
            let published = self.pipeline.revisions.published();
            if published == seen {
                return;
            }
            seen = published;
        }
    }

    /// Dispatches events as they come, until `end` or until the baton moves on. Returns whether the queue has news.
    fn fetch_until(&self, end: Instant, watcher: Slot, queue: &Queue) -> bool {
        loop {
            self.dispatch_left(Some(queue));
            // Read before the queue, which then has everything up to this revision.
            let dispatched = self.pipeline.revisions.dispatched();
            if !queue.is_idle() {
                return true;
            }
            if !self.baton.is_held_by(watcher) {
                return false;
            }
            if !sync::spin_until(end, || self.pipeline.revisions.published() > dispatched) {
                return false;
            }
        }
    }

    /// Dispatches one segment of what the publisher has left, unless another thread dispatches. Returns
    /// whether it did. A caller that passes its queue will wait if that stays idle.
    fn dispatch_left(&self, awaited: Option<&Queue>) -> bool {
        if self.pipeline.revisions.published() <= self.pipeline.revisions.dispatched() {
            return false;
        }
        if !self.may_dispatch() {
            self.parker.notify();
            return false;
        }
        let mut deferred = Deferred::default();
        let before = self.pipeline.counters.dispatched_events.get();
        let outcome = self.try_step(&mut deferred);
        if outcome.is_none_or(|outcome| outcome == StepOutcome::Idle) {
            return false;
        }
        let events = self.pipeline.counters.dispatched_events.get() - before;
        self.baton
            .set_next_fetch(sync::now() + gather_after(events as usize));
        if !deferred.wakes.is_empty() {
            let will_wait = awaited.is_some_and(Queue::is_idle);
            self.wake_from_receiver(&mut deferred.wakes, will_wait);
        }
        deferred.run(&self.pipeline.ingress);
        true
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    //! The decisions of the publisher and the holder in virtual time, beside a dispatcher that never polls.

    use std::sync::Arc;
    use std::task::{Context, Waker};
    use std::{iter, thread};

    use super::*;
    use crate::engine::scheduler::tuning::CREDIT;
    use crate::sync::virtual_time;
    use crate::woken::Woken;
    use crate::{Builder, Change, Dispatcher, Hub, Overflow, Publisher, WatchOptions, Watcher};

    struct Store {
        publisher: Publisher,
        hub: Hub,
        _dispatcher: Dispatcher,
    }

    impl Store {
        fn new(builder: Builder, mode: Mode) -> Self {
            virtual_time::freeze();
            let (publisher, hub, _dispatcher) = builder.build().unwrap();
            hub.engine.scheduler.parker.set_mode(mode);
            Self {
                publisher,
                hub,
                _dispatcher,
            }
        }

        /// A store in a stream, and the holder, which watches "k" and has received everything.
        fn streaming() -> (Self, Watcher) {
            let mut store = Self::new(Builder::new(), Mode::Thread);
            let holder = store.start_stream();
            (store, holder)
        }

        fn start_stream(&mut self) -> Watcher {
            let mut holder = self.hub.watch("k").unwrap();
            self.hub.engine.scheduler.baton.mark_left();
            assert!(self.dispatches("k"));
            holder.try_recv().unwrap();
            self.move_publisher();
            holder
        }

        /// Lets the stream come from another thread.
        fn move_publisher(&self) {
            thread::scope(|scope| {
                drop(scope.spawn(|| self.hub.engine.scheduler.baton.mark_left()))
            });
        }

        /// Publishes with time to spare. Returns whether the publisher has dispatched.
        fn dispatches(&mut self, key: &'static str) -> bool {
            virtual_time::advance(WAKE);
            self.dispatches_in_burst(key)
        }

        fn dispatches_in_burst(&mut self, key: &'static str) -> bool {
            let revision = self.publisher.publish(Change::put(key, "v")).unwrap();
            self.hub.engine.pipeline().revisions.dispatched() == revision
        }
    }

    /// Polls a watcher without events. Returns whether it has yielded, and how long it has spun.
    fn poll_idle(watcher: &mut Watcher) -> (bool, Duration) {
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let start = sync::now();
        assert!(
            watcher
                .poll_recv(&mut Context::from_waker(&waker))
                .is_pending()
        );
        (woken.is_set(), sync::now() - start)
    }

    #[test]
    fn publisher_only_appends_while_holder_is_awake() {
        let (mut store, mut holder) = Store::streaming();
        assert!((0..100).all(|_| !store.dispatches("k")));
        store.move_publisher();
        assert_eq!(holder.try_iter().count(), 100);
        virtual_time::advance(CREDIT);
        assert!(holder.try_recv().is_err());
        assert!(store.dispatches("k"), "the holder has run out of events");
    }

    #[test]
    fn visible_holder_lets_no_event_gather() {
        let (mut store, mut holder) = Store::streaming();
        for _ in 0..3 {
            assert!(!store.dispatches_in_burst("k"));
            store.move_publisher();
            holder.try_recv().unwrap();
        }
    }

    #[test]
    fn isolated_late_wake_cancels_no_watcher() {
        let (mut store, _stuck) = Store::streaming();
        let options = WatchOptions::new().overflow(Overflow::Cancel);
        let mut watcher = store.hub.watch_with("other", options).unwrap();
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        let polled = watcher.poll_recv(&mut Context::from_waker(&waker));
        assert!(polled.is_pending() && !store.dispatches_in_burst("other"));
        // The dispatcher takes the waker, and loses its core.
        let mut late = Deferred::default();
        store.hub.engine.scheduler.locked_step(&mut late);
        for _ in 0..100 {
            store.dispatches_in_burst("other");
        }
        assert!(woken.is_set());
    }

    #[test]
    fn isolated_stuck_holder_overruns_no_history() {
        let mut store = Store::new(Builder::new().history_events(4096), Mode::Thread);
        let _stuck = store.start_stream();
        for _ in 0..100 {
            virtual_time::advance(WAKE);
            let changes = (0..100).map(|_| Change::put("k", "v"));
            store.publisher.publish_transaction(changes).unwrap();
            assert!(store.hub.engine.pipeline().ingress.len() * 100 < 4096);
        }
    }

    #[test]
    fn task_yields_then_spins_for_one_wake() {
        let (mut store, mut holder) = Store::streaming();
        assert_eq!(poll_idle(&mut holder), (true, Duration::ZERO));
        assert_eq!(poll_idle(&mut holder), (false, WAKE));
        assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
        assert!(store.dispatches("k"));
    }

    #[test]
    fn task_never_spins_on_the_publishers_thread() {
        let (store, mut holder) = Store::streaming();
        store.hub.engine.scheduler.baton.mark_left();
        assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
    }

    #[test]
    fn task_never_spins_without_a_spare_core() {
        let (store, mut holder) = Store::streaming();
        let _turns: Vec<_> =
            iter::from_fn(|| store.hub.engine.scheduler.spinners.begin()).collect();
        assert_eq!(poll_idle(&mut holder), (true, Duration::ZERO));
        assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
    }

    #[test]
    fn spin_respects_the_deadline() {
        let (_store, mut holder) = Store::streaming();
        let start = sync::now();
        assert!(holder.recv_timeout(Duration::ZERO).is_err());
        assert_eq!(sync::now(), start);
    }

    #[test]
    fn gathering_ends_when_the_publisher_pauses() {
        let (store, _holder) = Store::streaming();
        let start = sync::now();
        store.hub.engine.scheduler.gather_until(start + CREDIT);
        assert_eq!(sync::now() - start, 2 * GATHER);
    }

    #[test]
    fn dropped_holder_returns_the_baton() {
        let (mut store, holder) = Store::streaming();
        let _other = store.hub.watch("k").unwrap();
        drop(holder);
        assert!(store.dispatches("k"));
    }

    #[test]
    fn isolated_stuck_holder_loses_the_baton() {
        let (mut store, _stuck) = Store::streaming();
        let mut other = store.hub.watch("k").unwrap();
        let _also_stuck = store.hub.watch("k").unwrap();
        assert!(!store.dispatches("k"));
        assert!(store.hub.engine.scheduler.parker.is_asked());
        store.move_publisher();
        poll_idle(&mut other);
        store
            .hub
            .engine
            .scheduler
            .dispatcher_step(&mut Deferred::default());
        for _ in 0..10 {
            assert_eq!(other.try_iter().count(), 1);
            assert!(store.dispatches("k"));
        }
    }

    #[test]
    fn sparse_events_wait_for_no_holder() {
        let (mut store, _stuck) = Store::streaming();
        assert!((0..1_000).all(|_| !store.dispatches("k")));
        let dispatched = [(); 200].map(|()| {
            virtual_time::advance(2 * CREDIT);
            store.dispatches("k")
        });
        assert_eq!(dispatched[128..], [true; 72]);
    }

    #[test]
    fn parked_dispatcher_ends_the_stream() {
        let (mut store, mut holder) = Store::streaming();
        assert!(store.hub.engine.scheduler.parker.try_park());
        assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
        assert!((0..10).all(|_| store.dispatches("k")));
        assert_eq!(holder.try_iter().take(10).count(), 10);
        assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
    }

    #[test]
    fn nothing_waits_for_holders_without_a_thread() {
        for mode in [Mode::Absent, Mode::Task] {
            let mut store = Store::new(Builder::new(), mode);
            let _stuck = store.start_stream();
            assert!((0..10).all(|_| store.dispatches("k")));
        }
    }

    #[test]
    fn long_burst_starts_a_stream() {
        let mut store = Store::new(Builder::new(), Mode::Thread);
        let _watcher = store.hub.watch("k").unwrap();
        let dispatched = (0..100).filter(|_| store.dispatches_in_burst("k"));
        assert_eq!(dispatched.count(), 21);
        assert!(!store.dispatches("k"));
    }

    #[test]
    fn unwanted_events_delay_no_wanted_one() {
        let mut store = Store::new(Builder::new(), Mode::Thread);
        for _ in 0..10_000 {
            store.dispatches_in_burst("k");
        }
        let _watcher = store.hub.watch("k").unwrap();
        assert!((0..8).all(|_| store.dispatches_in_burst("k")));
    }

    #[test]
    fn forced_dispatches_pile_up_no_rest() {
        let mut store = Store::new(Builder::new(), Mode::Absent);
        let _watcher = store.hub.watch("k").unwrap();
        assert!((0..1_000).all(|_| store.dispatches_in_burst("k")));
        store.hub.engine.scheduler.parker.set_mode(Mode::Thread);
        assert!(store.dispatches_in_burst("k"));
    }

    #[test]
    fn isolated_stuck_holder_overflows_no_other_queue() {
        for (builder, overflow) in [
            (Builder::new(), Overflow::Cancel),
            (Builder::new().history_events(0), Overflow::CatchUp),
            (Builder::new().history_events(100), Overflow::CatchUp),
            (Builder::new().history_bytes(16 * 1024), Overflow::CatchUp),
        ] {
            let mut store = Store::new(builder, Mode::Thread);
            let _stuck = store.start_stream();
            let options = WatchOptions::new().overflow(overflow).capacity(8);
            let fragile = store.hub.watch_with("other", options).unwrap();
            assert_eq!(
                [(); 4].map(|()| store.dispatches("other")),
                [false, true, false, true]
            );
            drop(fragile);
            assert!(store.dispatches("k"));
            assert!((0..10).all(|_| !store.dispatches("k")));
        }
    }

    #[test]
    fn isolated_stuck_holder_fills_no_queues_bytes() {
        let (mut store, _stuck) = Store::streaming();
        let options = WatchOptions::new()
            .overflow(Overflow::Cancel)
            .capacity_bytes(4096);
        let _fragile = store.hub.watch_with("other", options).unwrap();
        assert!((0..10).all(|_| store.dispatches("other")));
    }

    #[test]
    fn isolated_stuck_holder_fails_no_publish() {
        let mut store = Store::new(Builder::new().ingress_capacity(4), Mode::Thread);
        let _stuck = store.start_stream();
        for _ in 0..20 {
            virtual_time::advance(WAKE);
            store.publisher.try_publish(Change::put("k", "v")).unwrap();
        }
    }

    #[test]
    fn task_never_spins_where_the_publisher_moved() {
        let (mut store, mut holder) = Store::streaming();
        assert!(holder.try_recv().is_err());
        assert!(store.dispatches("k"));
        holder.try_recv().unwrap();
        assert_eq!(poll_idle(&mut holder), (false, Duration::ZERO));
    }

    /// A busy sibling would never steal the woken task from a holder that blocks.
    #[cfg(feature = "tokio")]
    #[test]
    fn isolated_only_a_sole_worker_wakes_in_place() {
        for (workers, handed_over) in [(1, 0), (2, 1)] {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            let runtime = builder.worker_threads(workers).build().unwrap();
            let task = runtime.spawn(async {
                let (mut store, mut holder) = Store::streaming();
                let mut other = store.hub.watch("k").unwrap();
                poll_idle(&mut other);
                assert!(!store.dispatches("k"));
                store.move_publisher();
                holder.try_recv().unwrap();
                store.hub.engine.scheduler.handed_over.lock().len()
            });
            assert_eq!(runtime.block_on(task).unwrap(), handed_over);
        }
    }
}
