//! What the publisher and the receivers learn about each other, so that the right thread dispatches.
//!
//! No guarantee depends on a hint: the dispatcher is asked for every event that the publisher leaves.
//! Each hint is written only when it changes, so that reading it is nearly free.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

use crate::engine::tuning::{AWAITED_SHARE, FLOOD};
use crate::sync::wait::Wakes;
use crate::sync::{self, OwnLines};

/// Added to a [mark](sync::thread_mark) during a flood.
const IN_FLOOD: usize = 1;

#[derive(Debug, Default)]
pub(crate) struct Hints {
    /// The mark of the thread that has left events to others, or 0.
    left_by: OwnLines<AtomicUsize>,
    /// Rises with each run, up to [`FLOOD`], and falls with each awaited one.
    unawaited: OwnLines<AtomicUsize>,
    /// 1 once the dispatcher has woken a task.
    dispatcher_wakes_tasks: OwnLines<AtomicUsize>,
}

impl Hints {
    /// Called by the publisher when it leaves events to other threads.
    #[inline(always)]
    pub(crate) fn mark_left(&self, in_flood: bool) {
        let flood = if in_flood { IN_FLOOD } else { 0 };
        update(&self.left_by, |_| sync::thread_mark() | flood);
    }

    /// Called by the publisher when it dispatches everything that waits.
    pub(crate) fn clear_left(&self) {
        update(&self.left_by, |_| 0);
    }

    /// Whether the publisher has left its last events to other threads.
    pub(crate) fn is_left(&self) -> bool {
        self.left_by.load(Relaxed) != 0
    }

    pub(crate) fn is_left_by_this_thread(&self) -> bool {
        self.left_by.load(Relaxed) & !IN_FLOOD == sync::thread_mark()
    }

    pub(crate) fn is_flood(&self) -> bool {
        self.left_by.load(Relaxed) & IN_FLOOD != 0
    }

    /// Called by the dispatcher before it wakes these waiters.
    pub(crate) fn note_wakes(&self, wakes: &Wakes) {
        if !self.dispatcher_wakes_tasks() && wakes.tasks() > 0 {
            self.dispatcher_wakes_tasks.store(1, Relaxed);
        }
    }

    pub(crate) fn dispatcher_wakes_tasks(&self) -> bool {
        self.dispatcher_wakes_tasks.load(Relaxed) != 0
    }

    /// Counts the runs of a segment, and how many of them went to a watcher that had run out of events.
    /// The dispatch lock must be held.
    pub(crate) fn count_runs(&self, runs: usize, awaited: usize) {
        update(&self.unawaited, |before| {
            let after = (before + runs).saturating_sub(awaited * AWAITED_SHARE);
            after.min(FLOOD)
        });
    }

    /// Counts a segment for a watcher that loses events if its queue overflows. Large segments could
    /// cause that, however busy the watchers are. The dispatch lock must be held.
    pub(crate) fn count_urgent(&self) {
        update(&self.unawaited, |_| 0);
    }

    /// Whether watchers have waited for the latest events. If not, dispatching sooner gains little.
    pub(crate) fn are_awaited(&self) -> bool {
        self.unawaited.load(Relaxed) < FLOOD
    }
}

/// Changes a hint that one thread writes at a time.
#[inline(always)]
fn update(hint: &AtomicUsize, change: impl FnOnce(usize) -> usize) {
    let before = hint.load(Relaxed);
    let after = change(before);
    if after != before {
        hint.store(after, Relaxed);
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Builder, Change, Overflow, WatchOptions};

    #[test]
    fn events_stay_awaited_where_an_overflow_loses_them() {
        let are_awaited = |builder: Builder, overflow| {
            let (mut publisher, hub, _dispatcher) = builder.build().unwrap();
            let options = WatchOptions::new().overflow(overflow);
            let _busy: Vec<_> = (0..100).map(|_| hub.watch("k").unwrap()).collect();
            let _tested = hub.watch_with("k", options).unwrap();
            for _ in 0..2 * FLOOD {
                publisher.publish(Change::put("k", "v")).unwrap();
            }
            hub.engine.hints.are_awaited()
        };
        assert!(!are_awaited(Builder::new(), Overflow::CatchUp));
        assert!(are_awaited(Builder::new(), Overflow::Cancel));
        for short in [
            Builder::new().history_events(0),
            Builder::new().history_events(100),
            Builder::new().history_bytes(16 * 1024),
        ] {
            assert!(are_awaited(short, Overflow::CatchUp));
        }
    }

    #[test]
    fn events_are_awaited_until_most_watchers_are_busy() {
        let hints = Hints::default();
        for _ in 0..1_000 {
            hints.count_runs(1, 0);
            hints.count_runs(1, 1);
            assert!(hints.are_awaited());
        }
        hints.count_runs(256, 1);
        assert!(!hints.are_awaited());
        hints.count_runs(1, 1);
        assert!(hints.are_awaited());
    }
}
