//! A queue of runs.

use std::collections::{VecDeque, vec_deque};
use std::{iter, option};

use crate::change::Revision;
use crate::log::segment::Run;

/// Runs in order. Most watchers never have more than one run queued, so the first run is stored
/// inline: it needs no allocation, and is fetched together with the queue.
#[derive(Debug, Default)]
pub(crate) struct Runs {
    first: Option<Run>,
    /// The runs after `first`, so it is empty if `first` is `None`. Boxed, because every watcher
    /// and every queue has a `Runs`.
    more: Option<Box<More>>,
}

#[derive(Debug, Default)]
struct More {
    runs: VecDeque<Run>,
    /// The number of events in these runs.
    events: usize,
}

pub(crate) type RunsIter<'a> =
    iter::Chain<option::Iter<'a, Run>, iter::Flatten<option::IntoIter<vec_deque::Iter<'a, Run>>>>;

impl Runs {
    pub(crate) fn is_empty(&self) -> bool {
        self.first.is_none()
    }

    /// The number of events in all runs.
    pub(crate) fn events(&self) -> usize {
        let more = self.more.as_ref().map_or(0, |more| more.events);
        self.first.as_ref().map_or(0, Run::len) + more
    }

    pub(crate) fn front(&self) -> Option<&Run> {
        self.first.as_ref()
    }

    pub(crate) fn back(&self) -> Option<&Run> {
        let more = self.more.as_ref().and_then(|more| more.runs.back());
        more.or(self.first.as_ref())
    }

    #[inline]
    pub(crate) fn push_back(&mut self, run: Run) {
        if self.first.is_none() {
            self.first = Some(run);
        } else {
            let more = self.more.get_or_insert_default();
            more.events += run.len();
            more.runs.push_back(run);
        }
    }

    #[inline]
    pub(crate) fn pop_front(&mut self) -> Option<Run> {
        let next = self.more.as_mut().and_then(|more| {
            let next = more.runs.pop_front()?;
            more.events -= next.len();
            if more.runs.is_empty() {
                // Rewinds the ring, so that the next runs reuse the same cache lines.
                more.runs.clear();
            }
            Some(next)
        });
        std::mem::replace(&mut self.first, next)
    }

    /// Drops the records after `revision`.
    pub(crate) fn truncate(&mut self, revision: Revision) {
        let mut all = std::mem::take(self);
        while let Some(run) = all.pop_front().and_then(|run| run.up_to(revision)) {
            self.push_back(run);
        }
    }

    pub(crate) fn iter(&self) -> RunsIter<'_> {
        let more = self.more.as_ref().map(|more| more.runs.iter());
        self.first.iter().chain(more.into_iter().flatten())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;
    use crate::log::segment::{Matches, Segment};

    fn run(revision: Revision) -> Run {
        let changes = [(revision, Change::put("k", "v"))];
        let segment = Segment::new(0, changes.into_iter().collect());
        Run::new(&segment, Matches::from(0..1))
    }

    #[test]
    fn ordered_runs_pop_as_pushed_with_one_or_several_queued() {
        let revisions = |runs: &Runs| runs.iter().map(Run::first).collect::<Vec<_>>();
        let mut runs = Runs::default();
        for first in [1, 11] {
            assert!(runs.is_empty() && runs.front().is_none() && runs.back().is_none());
            for revision in first..first + 3 {
                runs.push_back(run(revision));
                assert_eq!(runs.back().unwrap().first(), revision);
            }
            assert_eq!(runs.pop_front().unwrap().first(), first);
            runs.push_back(run(first + 3));
            assert_eq!(revisions(&runs), [first + 1, first + 2, first + 3]);
            assert_eq!(runs.front().unwrap().first(), first + 1);
            assert_eq!(runs.events(), 3);
            while runs.pop_front().is_some() {}
            assert_eq!(runs.events(), 0);
        }
        runs.push_back(run(1));
        assert_eq!(runs.pop_front().unwrap().first(), 1);
        assert!(runs.is_empty());
    }
}
