//! What publisher, dispatcher, hub and watchers share.
//!
//! An event passes the files of this folder in this order: `sender` and `chunk` (the publisher's
//! side), `ingress`, `dispatch` with `scratch` and `stragglers`, and `receiver` with `catch_up` and
//! `log_reads` (the watcher's side). `pace`, `baton`, `holder`, `scheduling` and `parker` decide which thread
//! dispatches, with the constants of `tuning`. `waking` decides which thread calls a waker, and `blocking` is where
//! callers wait. `revisions` and `waiters` track how far dispatching is. `draining` ends a watcher, and `closing` the engine.
//!
//! `docs/design.md` lists the locks and their order. Between claiming and publishing a
//! revision the publisher takes no lock but the ingress', and waits for no other thread. No user code
//! runs under a lock: wakers, replay sources, `tracing` and drops of the store's bytes run after every
//! guard was dropped ([`Deferred`](deferred::Deferred)).

pub(crate) mod baton;
pub(crate) mod blocking;
pub(crate) mod catch_up;
pub(crate) mod chunk;
pub(crate) mod closing;
pub(crate) mod config;
pub(crate) mod deferred;
pub(crate) mod dispatch;
pub(crate) mod draining;
pub(crate) mod holder;
pub(crate) mod ingress;
pub(crate) mod log_reads;
pub(crate) mod message_batch;
pub(crate) mod pace;
pub(crate) mod parker;
pub(crate) mod receiver;
pub(crate) mod replay_source;
pub(crate) mod revisions;
pub(crate) mod scheduling;
pub(crate) mod scratch;
pub(crate) mod sender;
pub(crate) mod spares;
pub(crate) mod spinners;
pub(crate) mod stragglers;
pub(crate) mod tuning;
pub(crate) mod waiters;
pub(crate) mod waking;

use std::fmt;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Weak};
use std::time::Instant;

use crate::end::{End, EndReason};
use crate::engine::baton::Baton;
use crate::engine::config::Config;
use crate::engine::deferred::Deferred;
use crate::engine::ingress::Ingress;
use crate::engine::log_reads::shared::LogReads;
use crate::engine::parker::DispatcherParker;
use crate::engine::revisions::Revisions;
use crate::engine::scratch::DispatchState;
use crate::engine::spinners::Spinners;
use crate::engine::tuning::CLAIM_TIMEOUT;
use crate::engine::waiters::RevisionWaiters;
use crate::id::WatcherId;
use crate::log::history::History;
use crate::registry::Registry;
use crate::registry::interest::Interest;
use crate::registry::key_hash::KeyHasher;
use crate::registry::queue::Queue;
use crate::registry::slab::Slot;
use crate::selector::Selector;
use crate::stats::Counters;
use crate::sync::wait::Wakes;
use crate::sync::{self, AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Mutex, OwnLines, RwLock};

/// The shared state of one engine.
pub(crate) struct Engine {
    pub(crate) config: OwnLines<Config>,
    pub(crate) ingress: Ingress,
    /// Held from receiving a message until its events are in the queues, so that the events keep
    /// the publisher's order whichever thread dispatches.
    pub(crate) dispatch: Mutex<DispatchState>,
    pub(crate) history: RwLock<History>,
    /// Of the watchers that read the store's own log.
    pub(crate) log_reads: Mutex<Weak<LogReads>>,
    pub(crate) registry: RwLock<Registry>,
    pub(crate) interest: Interest,
    pub(crate) hasher: KeyHasher,
    pub(crate) waiters: RevisionWaiters,
    pub(crate) parker: OwnLines<DispatcherParker>,
    pub(crate) spinners: OwnLines<Spinners>,
    pub(crate) baton: Baton,
    /// Wakes that other threads leave to the dispatcher.
    pub(crate) handed_over: Mutex<Wakes>,
    pub(crate) counters: OwnLines<Counters>,
    pub(crate) revisions: Revisions,
    next_watcher: AtomicU64,
    /// The number of watchers that want previous values.
    prev_wanted: AtomicUsize,
    /// The [`End`] that follows once everything published is dispatched: the publisher is gone, or
    /// about to go.
    closing: AtomicU8,
    /// Whether the dispatcher was dropped.
    abandoned: AtomicBool,
    /// An [`End`]. From then on nothing is published or dispatched. Threads that wait for the end
    /// are told once every watcher has ended too: see [`RevisionWaiters::end`].
    ended: AtomicU8,
}

impl Engine {
    pub(crate) fn new(config: Config) -> Self {
        let start = config.start_revision;
        let segment_events = config.segment_events();
        let history = History::new(config.history_events, config.history_bytes, start);
        Self {
            ingress: Ingress::new(
                config.ingress_capacity,
                config.ingress_bytes,
                segment_events,
            ),
            dispatch: Mutex::new(DispatchState::new(segment_events)),
            history: RwLock::new(history),
            log_reads: Mutex::default(),
            registry: RwLock::new(Registry::new(
                config.max_watchers,
                config.history_absorbs_bursts(),
            )),
            interest: Interest::new(),
            hasher: KeyHasher::default(),
            waiters: RevisionWaiters::new(),
            parker: OwnLines(DispatcherParker::new()),
            spinners: OwnLines(Spinners::new()),
            baton: Baton::new(),
            handed_over: Mutex::default(),
            counters: OwnLines::default(),
            revisions: Revisions::new(start),
            next_watcher: AtomicU64::new(0),
            prev_wanted: AtomicUsize::new(0),
            closing: AtomicU8::new(End::NONE.0),
            abandoned: AtomicBool::new(false),
            ended: AtomicU8::new(End::NONE.0),
            config: OwnLines(config),
        }
    }

    /// Waits until a claimed revision is published, if a thread waits for it and it was not
    /// dispatched. Returns whether it is published, so that the caller looks for it again. Called,
    /// without a lock, by a thread that has found nothing to dispatch.
    ///
    /// The publisher checks for waiters after it has published, without a fence in between: the
    /// fence would be a large part of a publish that no watcher wants. So the publisher may miss a
    /// thread that starts to wait at that moment. The claim comes before, with a fence. So the
    /// thread that dispatches for the missed waiter sees the claim, and waits here for the publish.
    pub(crate) fn wait_for_claimed(&self) -> bool {
        let claimed = self.revisions.claimed();
        if !self.waiters.any_up_to(claimed) || self.revisions.dispatched() >= claimed {
            return false;
        }
        // A wait may start just after the end, when no step dispatches its revision any more.
        if self.ended().is_some() {
            return false;
        }
        let is_published = || self.revisions.published() >= claimed;
        let end = Instant::now() + CLAIM_TIMEOUT;
        sync::wait_while(|| !is_published() && self.closing().is_none() && Instant::now() < end);
        is_published()
    }

    /// The reason for which the engine will end, if the publisher is gone.
    pub(crate) fn closing(&self) -> Option<EndReason> {
        End(self.closing.load(SeqCst)).reason()
    }

    /// The reason for which the engine has ended, if it has.
    pub(crate) fn ended(&self) -> Option<EndReason> {
        End(self.ended.load(SeqCst)).reason()
    }

    pub(crate) fn next_watcher(&self) -> WatcherId {
        WatcherId(self.next_watcher.fetch_add(1, SeqCst))
    }

    pub(crate) fn wants_prev_value(&self) -> bool {
        self.prev_wanted.load(SeqCst) > 0
    }

    /// Registers a watcher while `registry` is locked.
    pub(crate) fn register(
        &self,
        registry: &mut Registry,
        queue: &Arc<Queue>,
        selector: &Selector,
    ) -> Slot {
        if queue.with_prev {
            self.prev_wanted.fetch_add(1, SeqCst);
        }
        let slot = registry.insert(queue, selector, &self.interest, &self.hasher);
        self.baton.set_allowance(registry.max_burst());
        slot
    }

    /// Removes a watcher from the registry, unless that was done before. `wakes` gets the tasks
    /// that wait until no watcher is left.
    pub(crate) fn unregister(
        &self,
        slot: Slot,
        id: WatcherId,
        wakes: &mut Wakes,
    ) -> Option<Arc<Queue>> {
        let mut registry = self.registry.write();
        let removed = registry.remove(slot, id, &self.interest, &self.hasher);
        if removed.is_some() {
            self.baton.release(slot);
            self.baton.set_allowance(registry.max_burst());
        }
        registry.take_waiters_if_empty(wakes);
        drop(registry);
        self.release_prev_wanted(removed.as_slice());
        removed
    }

    fn release_prev_wanted(&self, removed: &[Arc<Queue>]) {
        let wanted = removed.iter().filter(|queue| queue.with_prev).count();
        if wanted > 0 {
            self.prev_wanted.fetch_sub(wanted, SeqCst);
        }
    }

    /// Ends the engine, unless it has ended, and every watcher after everything that is queued for
    /// it. `state` shows that no other thread dispatches: an event that found the registry empty
    /// would count as dispatched.
    pub(crate) fn end(&self, state: &DispatchState, reason: EndReason, deferred: &mut Deferred) {
        if self.ended().is_some() {
            return;
        }
        let reason = if state.unfinished {
            EndReason::Failed
        } else {
            reason
        };
        self.ended.store(End::of(reason).0, SeqCst);
        // The dispatcher may be gone, or wait for nothing any more.
        deferred.wakes.append(&mut self.handed_over.lock());
        let mut registry = self.registry.write();
        let watchers = registry.close(reason, &self.interest, &self.hasher);
        registry.take_waiters_if_empty(&mut deferred.wakes);
        drop(registry);
        for queue in &watchers {
            deferred
                .wakes
                .push(queue.end(reason, self.revisions.dispatched()));
        }
        self.release_prev_wanted(&watchers);
        deferred.unregistered.extend(watchers);
        self.waiters.end(reason, &mut deferred.wakes);
        deferred.wakes.push(self.ingress.take_waiter());
    }
}

impl fmt::Debug for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Engine")
            .field("revisions", &self.revisions)
            .field("ended", &self.ended())
            .finish_non_exhaustive()
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::sync::Arc;
    use std::task::{Context, Poll, Waker};
    use std::thread;
    use std::time::{Duration, Instant};

    use super::{CLAIM_TIMEOUT, Engine};
    use crate::engine::config::Config;
    use crate::reached::Reached;

    fn engine() -> Engine {
        Engine::new(Config {
            history_events: 0,
            ..Config::default()
        })
    }

    #[test]
    fn bookmarkable_wait_completes_when_a_claimed_revision_is_published() {
        loop {
            let engine = Arc::new(engine());
            engine.revisions.claim(1);
            let claimed = Instant::now();
            let polled = thread::scope(|scope| {
                let waiting = scope.spawn(|| {
                    let mut cx = Context::from_waker(Waker::noop());
                    let reached = Reached::new(Arc::clone(&engine), 1);
                    pin!(reached).as_mut().poll(&mut cx)
                });
                while !engine.waiters.any_up_to(1) && !waiting.is_finished() {
                    thread::yield_now();
                }
                // By now it checks what is published; the publisher has missed the waiter.
                thread::sleep(Duration::from_millis(1));
                engine.revisions.mark_published(1);
                waiting.join().unwrap()
            });
            if polled.is_ready() {
                return assert_eq!(polled, Poll::Ready(Ok(())));
            }
            // This thread was stopped for long before it published.
            assert!(claimed.elapsed() >= CLAIM_TIMEOUT, "the wait ended early");
        }
    }

    #[test]
    fn bookmarkable_revision_published_since_the_last_look_is_looked_for_again() {
        let engine = engine();
        engine.revisions.claim(1);
        engine.revisions.mark_published(1);
        assert!(!engine.wait_for_claimed(), "no thread waits for it");
        engine.waiters.request(1);
        assert!(engine.wait_for_claimed(), "it is not dispatched yet");
        engine.drain();
        assert!(!engine.wait_for_claimed(), "it is dispatched");
    }
}
