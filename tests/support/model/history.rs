//! The naive model of the engine's history.

use std::collections::VecDeque;

use kvwatch::{Lagged, Revision};

use crate::lost;

/// A transaction, a gap, or a resync, which is both.
struct Held {
    /// The first revision of the gap, if there is one.
    gap: Option<Revision>,
    /// Whether the events make up for the gap.
    heals: bool,
    /// The last revision.
    revision: Revision,
    /// The number of events.
    events: usize,
}

impl Held {
    /// Whether a watch from `start` would start within the gap.
    fn is_around(&self, start: Revision) -> bool {
        self.revision >= start && self.gap.is_some_and(|first| first < start)
    }
}

/// What the history holds, and the oldest revision of it.
pub(super) struct ModelHistory {
    held: VecDeque<Held>,
    /// In events.
    bound: usize,
    pub(super) floor: Revision,
}

impl ModelHistory {
    pub(super) fn new(bound: usize) -> Self {
        Self {
            held: VecDeque::new(),
            bound,
            floor: 1,
        }
    }

    fn push(&mut self, held: Held) {
        if self.bound == 0 {
            self.floor = held.revision + 1;
        } else {
            self.held.push_back(held);
        }
    }

    /// Removes the oldest entries until the rest is within the bound, or one is left.
    fn shrink(&mut self) {
        while self.held.len() > 1 && self.events() > self.bound {
            let gone = self.held.pop_front().expect("more than one");
            self.floor = self.floor.max(gone.revision + 1);
        }
    }

    /// Publishes transactions together.
    pub(super) fn publish(&mut self, transactions: &[(Revision, usize)]) {
        for &(revision, events) in transactions {
            if events > 0 || self.bound == 0 {
                self.push(Held {
                    gap: None,
                    heals: false,
                    revision,
                    events,
                });
            }
        }
        if transactions.iter().any(|transaction| transaction.1 > 0) {
            self.shrink();
        }
    }

    pub(super) fn lose(&mut self, first: Revision, last: Revision) {
        if let Some(before) = self.held.back_mut()
            && before.gap.is_some()
            && !before.heals
        {
            // Adjacent gaps are one.
            before.revision = last;
            return;
        }
        self.push(Held {
            gap: Some(first),
            heals: false,
            revision: last,
            events: 0,
        });
    }

    pub(super) fn resync(&mut self, first: Revision, revision: Revision, events: usize) {
        self.push(Held {
            gap: Some(first),
            heals: true,
            revision,
            events,
        });
        self.shrink();
    }

    pub(super) fn compact(&mut self, revision: Revision) {
        if revision <= self.floor {
            return;
        }
        self.floor = revision;
        while let Some(held) = self.held.front()
            && (held.revision < revision || held.is_around(revision))
        {
            // No watch can start within a gap.
            self.floor = self.floor.max(held.revision + 1);
            self.held.pop_front();
        }
    }

    pub(super) fn events(&self) -> usize {
        self.held.iter().map(|held| held.events).sum()
    }

    /// The oldest revision from `start` on that a watch can start from.
    pub(super) fn oldest_start(&self, start: Revision) -> Revision {
        match self.held.iter().find(|held| held.is_around(start)) {
            Some(gap) => gap.revision + 1,
            None => start.max(self.floor),
        }
    }

    /// Whether a watcher with this progress may get this lag.
    pub(super) fn is_due(&self, lagged: Lagged, progress: Revision, can_heal: bool) -> bool {
        if lagged.last <= progress {
            return false;
        }
        if lagged.last < self.floor {
            // It ends just below the oldest revision. Without a history the newest gap is told apart
            // from what is around it.
            return !lagged.heals && (lagged.last + 1 == self.floor || self.bound == 0);
        }
        let reached = self.held.iter().find(|held| held.revision >= lagged.last);
        let Some((gap, first)) = reached.and_then(|held| Some((held, held.gap?))) else {
            return false;
        };
        let heals = can_heal && gap.heals && progress < first;
        lagged
            == lost(
                first.max(progress + 1),
                gap.revision - u64::from(heals),
                heals,
            )
    }
}
