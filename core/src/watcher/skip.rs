//! Continuing after a consumer's read of the store.
//!
//! A watcher has *passed* the revisions of the events and lags that its receives have taken. Unlike the progress, this
//! does not advance while the consumer reads the store. A busy writer of other keys would otherwise make every read stale.
//!
//! | the read is | it *covers* | the watcher |
//! | --- | --- | --- |
//! | older than what the watcher has passed | nothing | reports a lag from the read on, before any event |
//! | at most at the hub's revision | all up to its revision | drops what is covered |
//! | beyond the hub's revision, and the store numbers | the same | the same |
//! | beyond the hub's revision, and the engine numbers, or nothing shows yet who does | nothing | delivers everything |
//!
//! The first publish can move a read from the last row to the one above, so the numbering is checked at each use.

use std::mem;

use super::Watcher;
use crate::change::{MAX_REVISION, Revision};
use crate::engine::sequencer::Numbering;
use crate::lagged::{LagReason, Lagged};
use crate::log::runs::Runs;

/// A read of the store, until the watcher has moved beyond it or has reported it as stale.
pub(super) struct Read {
    revision: Revision,
    place: Place,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Stale,
    WithinHub,
    BeyondHub,
}

/// # Keeping a copy
impl Watcher {
    /// Continues after a read of the store at `revision`, so that the next events apply to the rows of that read.
    ///
    /// To keep a copy of some keys, read the store after [`watch`](crate::Hub::watch), and again after each lag that
    /// does not [heal](Lagged::heals). Pass the revision of each read to this method. If the engine numbers the revisions,
    /// pass [`Hub::revision`](crate::Hub::revision), and hold the lock that orders the commits while you read the store and
    /// that revision. A [`Mirror`](https://docs.rs/kvwatch/latest/kvwatch/mirror) does all of this for you. If you have
    /// wrapped the watcher, as with [`transactions`](Self::transactions), take it back with the wrapper's `into_inner`.
    ///
    /// | the watcher then meets | it |
    /// | --- | --- |
    /// | events and lags up to `revision` | skips them. Its [`bookmark`](Self::bookmark) is at least `revision` at once |
    /// | a lag that would heal, with `revision` inside it | reports a lag that does not heal, because the difference applies only to the state before the lag |
    ///
    /// If the read is older than the watcher's start, or than its position at the last receive, the next receive reports
    /// a lag, so that your loop reads again. Until then, the bookmark goes back to `revision`. If you read a replica, pause
    /// before that read, or the loop spins until the replica has caught up. The lag comes even after a shutdown, so
    /// that the copy gets the last state. Any other end takes its place, and a close always stops the loop.
    ///
    /// A revision above the hub's counts only if [the store numbers its commits](crate::Publisher#who-numbers-the-revisions).
    /// Otherwise the store must count differently from the engine, and the watcher skips nothing.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// watcher.skip_to(1); // Your read of the store has found "1", at revision 1.
    /// publisher.publish(Change::put("a", "2"))?;
    /// assert_eq!(watcher.recv()?.value().unwrap(), "2");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn skip_to(&mut self, revision: Revision) {
        let revision = revision.min(MAX_REVISION);
        // The difference of a healing lag does not apply to a read from within that lag.
        let healed = self.cursor.take_healing().map_or(0, |lag| lag.last + 1);
        let place = if revision < self.received().max(healed) {
            Place::Stale
        } else if revision <= self.closer.engine.pipeline().revisions.claimed() {
            Place::WithinHub
        } else {
            Place::BeyondHub
        };
        self.read = Some(Box::new(Read { revision, place }));
        if place == Place::Stale {
            // The lag must come first, so it also covers the buffered events.
            self.drop_ready();
        } else {
            self.skip_covered_events();
        }
    }
}

impl Watcher {
    /// The last revision that the watcher can no longer deliver whole.
    fn received(&self) -> Revision {
        let Some(run) = self.ready.front() else {
            return self.passed;
        };
        let next = self.delivered as usize;
        let is_midway = next > 0 && run.revision(next - 1) == run.revision(next);
        run.revision(next) - Revision::from(!is_midway)
    }

    /// The revision up to which the consumer's read contains every event, or 0.
    pub(super) fn covered(&self) -> Revision {
        let numbering = &self.closer.engine.pipeline().numbering;
        self.read.as_ref().map_or(0, |read| match read.place {
            Place::WithinHub => read.revision,
            Place::BeyondHub if numbering.get() == Numbering::Store => read.revision,
            Place::BeyondHub | Place::Stale => 0,
        })
    }

    /// The lag that the next receive reports for a stale read.
    #[inline]
    pub(super) fn stale_lag(&self) -> Option<Lagged> {
        let read = (self.read.as_ref()).filter(|read| read.place == Place::Stale)?;
        Some(Lagged {
            first: read.revision + 1,
            last: self.passed,
            reason: LagReason::StaleRead,
            heals: false,
        })
    }

    /// Removes the covered events from `ready`.
    #[cold]
    pub(super) fn skip_covered_events(&mut self) {
        let covered = self.covered();
        if self.next_ready().is_some_and(|next| next <= covered) {
            let mut runs = mem::take(&mut self.ready);
            self.drop_ready();
            while let Some(run) = runs.pop_front() {
                let rest = run.count_before(covered + 1)..run.len();
                if let Some(run) = run.slice(rest) {
                    self.ready.push_back(run);
                }
            }
        }
        self.read.take_if(|read| read.revision < self.passed);
    }

    /// Passes a lag, and returns the part of it that is not covered. `ready` holds the lag's difference, if it has one.
    pub(super) fn uncovered_part(&mut self, mut lag: Lagged) -> Option<Lagged> {
        let covered = self.covered();
        let end = lag.last + Revision::from(lag.heals);
        self.passed = self.passed.max(end);
        self.read.take_if(|read| read.revision < self.passed);
        if lag.first <= covered {
            // The difference lacks a key that was created before the read, and deleted after it.
            self.drop_ready();
            lag.first = covered + 1;
            lag.last = end;
            lag.heals = false;
        }
        (covered < end).then_some(lag)
    }

    pub(super) fn drop_ready(&mut self) {
        self.ready = Runs::default();
        self.proxy = None;
        self.delivered = 0;
    }
}
