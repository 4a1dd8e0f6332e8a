//! Tasks that are only woken, once per event: the cost of the runtime itself.

use std::future::poll_fn;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use std::sync::{Arc, Mutex};
use std::task::Poll;

use futures_util::task::AtomicWaker;

use super::names;
use crate::events::{self, Event};
use crate::peer::{Hub, Input, Output, Peer, Setup, Watch};

/// Counts the events of each key, and wakes its task. It hashes no key, and delivers no event: a receive returns the count.
/// Each key needs one watcher, registered in the order of the keys and before the first publish.
#[derive(Debug)]
pub struct Wakes;

#[derive(Debug, Default)]
struct Counter {
    events: AtomicU64,
    waker: AtomicWaker,
}

/// The counters that are registered.
#[derive(Clone, Debug, Default)]
pub struct Counters(Arc<Mutex<Vec<Arc<Counter>>>>);

/// The publishing end. It takes the counters at its first publish, so that later ones need no lock.
#[derive(Debug)]
pub struct Waking {
    registered: Counters,
    counters: Vec<Arc<Counter>>,
}

/// The receiving end.
#[derive(Debug)]
pub struct Woken {
    counter: Arc<Counter>,
    taken: u64,
}

impl Peer for Wakes {
    type Input = Waking;
    type Hub = Counters;
    type Output = Woken;

    fn name(&self) -> &'static str {
        names::WAKES
    }

    fn start(&self, _setup: &Setup) -> (Waking, Counters) {
        let registered = Counters::default();
        let waking = Waking {
            registered: registered.clone(),
            counters: Vec::new(),
        };
        (waking, registered)
    }
}

impl Input for Waking {
    #[inline]
    fn publish(&mut self, event: Event) {
        if self.counters.is_empty() {
            self.counters = self.registered.0.lock().expect("no holder panics").clone();
        }
        let counter = &self.counters[events::number_of(&event.key)];
        counter.events.fetch_add(1, Release);
        counter.waker.wake();
    }
}

impl Hub for Counters {
    type Output = Woken;

    fn watch(&self, _watch: Watch) -> Woken {
        let counter = Arc::new(Counter::default());
        let mut counters = self.0.lock().expect("no holder panics");
        counters.push(Arc::clone(&counter));
        Woken { counter, taken: 0 }
    }
}

impl Output for Woken {
    fn try_recv(&mut self) -> Option<u64> {
        if self.counter.events.load(Acquire) == self.taken {
            return None;
        }
        self.taken += 1;
        Some(self.taken)
    }

    async fn recv_async(&mut self) -> u64 {
        poll_fn(|cx| {
            if let Some(count) = self.try_recv() {
                return Poll::Ready(count);
            }
            self.counter.waker.register(cx.waker());
            // A publish may have come before the waker.
            self.try_recv().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
