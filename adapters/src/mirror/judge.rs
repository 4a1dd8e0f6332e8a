//! The judgement of a read of the store: where it belongs among the engine's revisions, and whether a mirror can use it.
//!
//! A read carries the store's *number*. It is due to be `at_least` at the revision before the watcher's next event.
//! `before` and `after` are the hub's revisions around the read.
//!
//! | the read is | if | the mirror |
//! | --- | --- | --- |
//! | trusted | the store numbers the revisions | takes the number as the revision. If that is above `before`, and the engine later numbers a transaction, the read is *refuted*, and the mirror reads again |
//! | unproven | nothing shows yet who numbers | shows it at `before` at most. If the store turns out to number, the read is *confirmed*, and the view moves to the number |
//! | initial | the engine numbers, and the read is empty at 0 | takes it as the state before the first publish |
//! | current | the engine numbers | hides it until it has [caught up](super::catch_up) with `after` |
//! | older than the watcher | its revision is below `at_least` | replaces the watcher by one that starts right after the read |
//! | stale | the hub refuses that watcher, or the last such watcher has run into the same lag | fails with [`MirrorError::Stale`] |
//! | older than the view | its revision is below that of the view | fails with [`MirrorError::WentBack`] |
//!
//! The last three rows apply in addition to one of the first four.

use kvwatch_core::Numbering;

use super::error::MirrorError;
use super::view::View;
use crate::{Revision, WatchError};

/// The hub's revisions around a read.
#[derive(Clone, Copy)]
pub(super) struct Span {
    pub(super) at_least: Revision,
    pub(super) before: Revision,
    pub(super) after: Revision,
}

/// The outcome of judging the last read again.
pub(super) enum Review {
    Unchanged,
    Confirmed,
    Refuted,
}

/// What earlier reads have shown about the store's revisions.
#[derive(Default)]
pub(super) struct Judge {
    /// The number of the last read, if it was trusted although the hub had not reached it.
    trusted_ahead: Option<Revision>,
    /// The highest `at_least` for which an older read has replaced the watcher.
    rewound_for: Revision,
    is_behind: bool,
}

/// Returns the revision up to which a read has every commit, and the revision up to which it may have commits.
pub(super) fn place(read: &View, span: Span, numbering: Numbering) -> (Revision, Revision) {
    let number = read.revision;
    match numbering {
        Numbering::Store => (number, number),
        Numbering::Unknown => (number.min(span.before), number),
        // A mirror without a store starts from the state before the first publish.
        _ if number == 0 && read.is_empty() => (0, 0),
        // The store counts differently, or not at all. Applying the events from a lower number on does no harm.
        _ => (
            number.min(span.before).max(span.at_least),
            number.max(span.after),
        ),
    }
}

impl Judge {
    pub(super) fn begin_read(&mut self) {
        self.is_behind = false;
    }

    /// Whether the last read was refused because the store seems to be behind.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// Accepts a read that was [placed](place) at `revision`, if the watcher can deliver every later event. `applied` is
    /// the revision of the view, or 0. `rewind` replaces the watcher by one that starts after `revision`.
    pub(super) fn accept<E>(
        &mut self,
        revision: Revision,
        applied: Revision,
        span: Span,
        rewind: impl FnOnce() -> Result<(), WatchError>,
    ) -> Result<(), MirrorError<E>> {
        if revision < applied {
            return Err(MirrorError::WentBack { revision, applied });
        }
        let at_least = span.at_least;
        let stale = |oldest| MirrorError::Stale {
            revision,
            at_least,
            oldest,
        };
        if revision < at_least {
            if at_least <= self.rewound_for {
                // The last new watcher has run into this lag, and so would the next one.
                self.is_behind = true;
                return Err(stale(Some(at_least + 1)));
            }
            rewind().map_err(|refused| match refused {
                WatchError::Compacted { oldest, .. } => stale(Some(oldest)),
                WatchError::Closed(_) => stale(None),
                refused => MirrorError::Watch(refused),
            })?;
            self.rewound_for = at_least;
        }
        self.trusted_ahead = (revision > span.before).then_some(revision);
        Ok(())
    }

    /// Judges the read behind a view again, because later publishes show who numbers the revisions.
    pub(super) fn review<T>(&mut self, view: &View<T>, numbering: Numbering) -> Review {
        if view.may_contain_up_to > view.revision && numbering == Numbering::Store {
            self.trusted_ahead = Some(view.may_contain_up_to);
            Review::Confirmed
        } else if self.trusted_ahead == Some(view.revision) && numbering > Numbering::Store {
            // The view may lack events that it would skip.
            Review::Refuted
        } else {
            Review::Unchanged
        }
    }
}
