//! The epoch of a running engine, and the epochs before it.
//!
//! A hub that follows a remote store changes its epoch when that store restarts. The new epoch continues the old
//! one, so it is valid for every revision, while the old one is valid only up to the change. To build a bookmark,
//! read the revision first and then the epoch.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::Bookmark;
use super::lineage::Lineage;
use crate::change::Revision;
use crate::error::WatchError;

#[derive(Debug)]
pub(crate) struct Epochs {
    /// Changes only under the lock of `past`.
    current: AtomicU64,
    past: Mutex<Past>,
}

#[derive(Debug, Default)]
struct Past {
    lineage: Lineage,
    /// The highest revision of an accepted bookmark. It may be ahead of the publisher.
    accepted: Revision,
    /// The remote store is unreachable, and may have begun another epoch.
    may_be_outdated: bool,
}

impl Epochs {
    pub(crate) fn new(current: u64) -> Self {
        Self {
            current: AtomicU64::new(current),
            past: Mutex::default(),
        }
    }

    pub(crate) fn current(&self) -> u64 {
        self.current.load(Ordering::Acquire)
    }

    pub(crate) fn set_current(&mut self, epoch: u64) {
        *self.current.get_mut() = epoch;
    }

    /// The epochs before the current one.
    pub(crate) fn earlier_mut(&mut self) -> &mut Lineage {
        &mut self.past.get_mut().lineage
    }

    /// All epochs, up to the current one.
    pub(crate) fn lineage(&self) -> Lineage {
        let past = self.past.lock();
        past.lineage.with_current(self.current())
    }

    /// Checks that the revision of a bookmark means the same here.
    pub(crate) fn accept(&self, bookmark: Bookmark) -> Result<(), WatchError> {
        let mut past = self.past.lock();
        let (current, requested) = (self.current(), bookmark.revision);
        match past.lineage.kept(bookmark.epoch) {
            _ if bookmark.epoch == current => {}
            Some(kept) if requested <= kept => {}
            Some(kept) => return Err(WatchError::RolledBack { requested, kept }),
            None => {
                let requested = bookmark.epoch;
                return Err(WatchError::OtherEpoch { requested, current });
            }
        }
        past.accepted = past.accepted.max(requested);
        Ok(())
    }

    pub(crate) fn await_lineage(&self) {
        self.past.lock().may_be_outdated = true;
    }

    /// See [`Hub::catch_up_target`](crate::Hub::catch_up_target).
    pub(crate) fn target(&self, bookmark: Bookmark) -> Option<Revision> {
        if bookmark.epoch == self.current() {
            return Some(bookmark.revision);
        }
        let past = self.past.lock();
        match past.lineage.kept(bookmark.epoch) {
            _ if bookmark.epoch == self.current() => Some(bookmark.revision),
            Some(kept) => Some(kept.min(bookmark.revision)),
            None => (!past.may_be_outdated).then_some(0),
        }
    }

    /// Switches to the last epoch of `lineage`, unless it lacks a revision that was published or accepted.
    pub(crate) fn adopt(&self, mut lineage: Lineage, published: Revision) -> bool {
        let mut past = self.past.lock();
        let current = self.current();
        let Some(next) = lineage.pop() else {
            return false;
        };
        let needed = published.max(past.accepted);
        let continues = next == current || lineage.kept(current).is_some_and(|kept| needed <= kept);
        if continues {
            (past.lineage, past.may_be_outdated) = (lineage, false);
            self.current.store(next, Ordering::Release);
        }
        continues
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lineage(text: &str) -> Lineage {
        text.parse().unwrap()
    }

    #[test]
    fn adopts_only_lineages_that_keep_everything_published() {
        let epochs = Epochs::new(1);
        for other in ["", "2-99", "1-4 2-99"] {
            assert!(!epochs.adopt(lineage(other), 5), "{other}");
        }
        assert_eq!(epochs.current(), 1);
        assert!(epochs.adopt(lineage("1-5 2-99"), 5));
        assert_eq!(epochs.current(), 2);
        assert_eq!(epochs.accept("1-5".parse().unwrap()), Ok(()));
        let (requested, kept) = (6, 5);
        let refused = epochs.accept("1-6".parse().unwrap());
        assert_eq!(refused, Err(WatchError::RolledBack { requested, kept }));
    }

    #[test]
    fn refuses_to_strand_a_bookmark_ahead() {
        let epochs = Epochs::new(1);
        epochs.accept("1-8".parse().unwrap()).unwrap();
        assert!(!epochs.adopt(lineage("1-7 2-99"), 5));
        assert!(epochs.adopt(lineage("1-8 2-99"), 5));
    }
}
