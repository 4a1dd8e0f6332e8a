//! The baton, which tells the publisher that a watcher is awake and will come for its events.
//!
//! ```text
//!               a dispatch queues events for a watcher
//!   publisher ─────────────────────────────────────────▶ that watcher ──┐ the next dispatch passes
//!       ▲                                                 │      ▲      │ the baton on
//!       └──────────── it sleeps, or is dropped ───────────┘      └──────┘
//! ```
//!
//! The baton matters only while the publisher is *batching*: from the first event that the publisher leaves to other threads, until the
//! dispatcher parks. The baton is *out* while the publisher does not have it. If both hold, the publisher usually only appends,
//! and the [holder](super::receiving) dispatches. If events pile up during a [rest](super::publishing) while no watcher is awake, the dispatcher takes the baton.
//!
//! No guarantee depends on these fields, because the publisher requests a poll for every event that it leaves. A
//! lost race only delays an event until that poll, so all accesses are relaxed.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use crate::registry::slab::Slot;
use crate::sync::{self, CachePadded, SpinThenSleepMutex};

const NOBODY: usize = 0;

#[derive(Debug)]
pub(crate) struct Baton {
    /// 1 + the slot of the holder. With many watchers, it changes at each dispatch.
    holder: CachePadded<AtomicUsize>,
    /// Until then, the holder takes only a full batch. Taking the open one stalls the publisher.
    next_fetch: SpinThenSleepMutex<Instant>,
    batching: CachePadded<Batching>,
}

/// The fields that the publisher reads for each event. They rarely change while it is batching.
#[derive(Debug, Default)]
struct Batching {
    /// 1 while a watcher or the dispatcher holds the baton.
    is_out: AtomicUsize,
    /// The number of events that the publisher may leave to other threads.
    max_backlog: AtomicUsize,
    /// The [id](sync::thread_id) of the thread that has left events, or [`NOBODY`] while not batching.
    publisher: AtomicUsize,
}

impl Baton {
    pub(crate) fn new() -> Self {
        Self {
            holder: CachePadded::default(),
            next_fetch: SpinThenSleepMutex::new(sync::now()),
            batching: CachePadded(Batching {
                max_backlog: AtomicUsize::new(usize::MAX),
                ..Batching::default()
            }),
        }
    }

    pub(crate) fn next_fetch(&self) -> Instant {
        *self.next_fetch.lock()
    }

    pub(crate) fn set_next_fetch(&self, time: Instant) {
        *self.next_fetch.lock() = time;
    }

    /// Passes the baton to a watcher. The dispatch lock must be held.
    pub(crate) fn pass_to(&self, watcher: Slot) {
        update(&self.holder, watcher as usize + 1);
        update(&self.batching.is_out, 1);
    }

    /// Lets the dispatcher stand in for a holder, until a watcher gets events. It polls anyway, so it needs no name here.
    pub(crate) fn pass_to_dispatcher(&self) {
        update(&self.batching.is_out, 1);
    }

    pub(crate) fn is_held_by(&self, watcher: Slot) -> bool {
        self.holder.load(Relaxed) == watcher as usize + 1
    }

    /// Returns the baton to the publisher, if this watcher holds it.
    pub(crate) fn release(&self, watcher: Slot) {
        if self.is_held_by(watcher) {
            self.holder.store(NOBODY, Relaxed);
            self.batching.is_out.store(0, Relaxed);
        }
    }

    #[inline(always)]
    pub(crate) fn is_out(&self) -> bool {
        self.batching.is_out.load(Relaxed) == 1
    }

    /// The registry's write lock must be held.
    pub(crate) fn set_max_backlog(&self, events: usize) {
        update(&self.batching.max_backlog, events);
    }

    /// The number of events that the publisher may leave between two of its own dispatches. `None` if every watcher
    /// can catch up after an overflow.
    #[inline(always)]
    pub(crate) fn max_backlog(&self) -> Option<usize> {
        let events = self.batching.max_backlog.load(Relaxed);
        (events < usize::MAX).then_some(events)
    }

    /// Starts batching, and records the publisher's thread. Called by the publisher when it leaves events.
    #[inline(always)]
    pub(crate) fn mark_batching(&self) {
        update(&self.batching.publisher, sync::thread_id());
    }

    /// Called by the publisher when it finds the dispatcher parked.
    pub(crate) fn end_batching(&self) {
        if self.is_batching() {
            self.batching.publisher.store(NOBODY, Relaxed);
            self.batching.is_out.store(0, Relaxed);
        }
    }

    #[inline(always)]
    pub(crate) fn is_batching(&self) -> bool {
        self.batching.publisher.load(Relaxed) != NOBODY
    }

    pub(crate) fn is_batching_on_this_thread(&self) -> bool {
        self.batching.publisher.load(Relaxed) == sync::thread_id()
    }
}

/// Writes only a change, so that the readers keep the cache line.
#[inline(always)]
fn update(field: &AtomicUsize, value: usize) {
    if field.load(Relaxed) != value {
        field.store(value, Relaxed);
    }
}
