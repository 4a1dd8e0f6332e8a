//! Gaps: revisions whose events never reached the engine, and what each watcher sees of them.
//!
//! A gap passes through the ingress into the history and into the queues of live watchers. It may end with a
//! transaction that *repairs* it. Whether a watcher is live or reads the history, it gets the same:
//!
//! | repair | comes from | a watcher gets |
//! | --- | --- | --- |
//! | none | a lost, dropped or skipped revision | a lag, unless the store's log has the revisions |
//! | a difference | a resync | a lag that heals, and then the difference. With a filter, or from a start within the gap: one lag that also covers the difference |
//! | all but some keys | a failed commit, or a transaction that a source knows only in part | a lag if it watches any of those keys. Otherwise the transaction, as if nothing were missing |
//!
//! Every other lag does not heal. A gap loses its repair, for all watchers, in these cases:
//!
//! - A resync follows a write that is in doubt or unpublished, which its difference may lack.
//! - The gap before it still waits in the ingress, which then merges the two.
//! - The engine keeps no history, and so [promises no difference](Gap::forget_difference).
//!
//! A watcher that is so far behind that the history has evicted the gap does not get the repair either.

use std::ops::RangeInclusive;
use std::sync::Arc;

use crate::change::Revision;
use crate::lagged::{LagReason, Lagged};
use crate::log::segment::Segment;
use crate::options::Filter;
use crate::selector::{Part, Selector};

/// What the transaction at a gap's last revision holds.
#[derive(Clone, Debug)]
pub(crate) enum Repair {
    /// That transaction is missing too.
    None,
    /// The difference between the store's states before and after the gap.
    Difference,
    /// All of its changes, except those of these keys. The gap has no other revision.
    AllBut(Arc<Selector>),
}

#[derive(Clone, Debug)]
pub(crate) struct Gap {
    first: Revision,
    last: Revision,
    reason: LagReason,
    repair: Repair,
    /// The events of the repair, if it has any. They travel in the gap's batch until that is dispatched.
    events: Option<Segment>,
}

impl Gap {
    pub(crate) fn new(
        revisions: RangeInclusive<Revision>,
        reason: LagReason,
        repair: Repair,
    ) -> Self {
        let (first, last) = revisions.into_inner();
        Self {
            first,
            last,
            reason,
            repair,
            events: None,
        }
    }

    pub(crate) fn first(&self) -> Revision {
        self.first
    }

    pub(crate) fn last(&self) -> Revision {
        self.last
    }

    pub(crate) fn repair(&self) -> &Repair {
        &self.repair
    }

    pub(crate) fn has_repair(&self) -> bool {
        !matches!(self.repair, Repair::None)
    }

    pub(crate) fn events(&self) -> Option<&Segment> {
        self.events.as_ref()
    }

    pub(crate) fn with_events(self, events: Option<Segment>) -> Self {
        Self { events, ..self }
    }

    pub(crate) fn into_events(self) -> Option<Segment> {
        self.events
    }

    /// Adds later revisions to a gap without a repair.
    pub(crate) fn extend_to(&mut self, last: Revision) {
        debug_assert!(!self.has_repair() && self.last < last);
        self.last = last;
    }

    /// Turns a difference into a loss. Without a history, a watcher that overflows could not find the difference again,
    /// so its lag must not promise one.
    pub(crate) fn forget_difference(&mut self) {
        if matches!(self.repair, Repair::Difference) {
            self.repair = Repair::None;
        }
    }

    /// Whether a watcher of these keys gets a [lag](Self::lag_for). Otherwise it gets the repair's events.
    pub(crate) fn concerns(&self, keys: &Part) -> bool {
        match &self.repair {
            Repair::AllBut(lost) => lost.overlaps(keys),
            Repair::None | Repair::Difference => true,
        }
    }

    /// The lag of a watcher whose first missing revision is `next`. The repair's events follow only if the lag heals.
    pub(crate) fn lag_for(&self, filter: Filter, next: Revision) -> Lagged {
        // The difference applies only to the state before the whole gap, and a filter could hide a part of it.
        let heals =
            matches!(self.repair, Repair::Difference) && next <= self.first && filter.can_heal();
        Lagged {
            first: self.first.max(next),
            last: self.last - u64::from(heals),
            reason: self.reason,
            heals,
        }
    }

    /// The events and bytes that the lost keys count as, so that the history's bounds cover them.
    pub(crate) fn weight_of_lost_keys(&self) -> (usize, usize) {
        let Repair::AllBut(lost) = &self.repair else {
            return (0, 0);
        };
        let parts = lost.as_parts();
        let key_bytes: usize = parts.iter().map(|part| part.start().len()).sum();
        // One event for all keys, or a few retries of a large commit would evict the whole history.
        (1, size_of_val(parts) + key_bytes)
    }
}
