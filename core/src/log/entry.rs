//! The entries of the history.

use std::sync::Arc;

use crate::change::Revision;
use crate::lagged::Lagged;
use crate::log::segment::Segment;
use crate::options::Filter;
use crate::selector::Selector;

/// A part of the history: events, or revisions without them.
#[derive(Debug)]
pub(crate) enum HistoryEntry {
    Segment(Segment),
    /// Revisions that never came in.
    Gap(Lagged),
    Resync(Resync),
}

/// Revisions that never came in, and the transaction that makes up for them.
#[derive(Clone, Debug)]
pub(crate) struct Resync {
    /// The revisions, as a lag that heals.
    pub(crate) gap: Lagged,
    /// The difference between the states before the gap and at `gap.last + 1`, if there is any.
    pub(crate) difference: Option<Segment>,
    /// If set, the gap is empty, and the difference is a transaction that lacks the changes of these keys. It is a
    /// lag for their watchers, and an ordinary transaction for all others.
    pub(crate) lost_keys: Option<Arc<Selector>>,
}

impl Resync {
    /// Whether the difference is right for a watcher of these changes, whose next revision is `next`.
    pub(crate) fn serves(&self, filter: Filter, selector: &Selector, next: Revision) -> bool {
        match &self.lost_keys {
            Some(lost) => !selector.as_parts().iter().any(|it| lost.overlaps(it)),
            None => next <= self.gap.first && filter.can_heal(),
        }
    }

    /// The events and bytes that the lost keys count as, so that the history's bounds cover them.
    pub(crate) fn weight_of_lost_keys(&self) -> (usize, usize) {
        let Some(parts) = self.lost_keys.as_deref().map(Selector::as_parts) else {
            return (0, 0);
        };
        let bytes = parts.iter().map(|part| part.start().len()).sum();
        // A failed commit without changes has no keys, but its entry takes memory too.
        (parts.len().max(1), bytes)
    }

    /// The revision of the difference.
    pub(crate) fn revision(&self) -> Revision {
        self.gap.last + 1
    }

    /// The lag of a watcher that cannot use the difference, and reads on at `next`. It covers the
    /// difference too.
    pub(crate) fn unhealed(&self, next: Revision) -> Lagged {
        Lagged {
            first: self.gap.first.max(next),
            last: self.revision(),
            heals: false,
            ..self.gap
        }
    }
}

impl HistoryEntry {
    /// The last revision of this entry.
    pub(crate) fn last(&self) -> Revision {
        match self {
            Self::Segment(segment) => segment.last(),
            Self::Gap(gap) => gap.last,
            Self::Resync(resync) => resync.revision(),
        }
    }

    /// Whether a watch from `start`, which this entry reaches, would start within a gap.
    pub(crate) fn has_gap_around(&self, start: Revision) -> bool {
        match self {
            Self::Segment(_) => false,
            Self::Gap(gap) | Self::Resync(Resync { gap, .. }) => gap.first < start,
        }
    }

    /// The events, unless this is a gap.
    pub(crate) fn into_segment(self) -> Option<Segment> {
        match self {
            Self::Segment(segment) => Some(segment),
            Self::Gap(_) => None,
            Self::Resync(resync) => resync.difference,
        }
    }
}
