//! The steps that were read last, for watchers that need them a moment later.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use super::step::{Extent, Keys, Step, Wanted};
use crate::change::Revision;
use crate::log::history::STEP_BYTES;
use crate::log::records::Records;
use crate::log::segment::Segment;

const STEPS: usize = 512;
/// The bytes of events that are kept for each selector, up to [`SELECTORS`] of them.
const BYTES: usize = 32 * STEP_BYTES;
const SELECTORS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct RecentSteps {
    /// Oldest first.
    steps: VecDeque<Step>,
    bytes: usize,
    /// The last step for all keys that exceeded the capacity by itself. Reading it again would cost the most.
    oversized: Option<Step>,
    /// Large steps that are not kept. Each is shared while a watcher holds it.
    held: Vec<(Extent, Weak<Records>)>,
}

impl RecentSteps {
    pub(super) fn find(&self, wanted: &Wanted) -> Option<Step> {
        let held = || {
            let mut held = self.held.iter().filter(|(it, _)| it.answers(wanted));
            held.find_map(|(extent, records)| {
                let records = records.upgrade()?;
                Some(Step {
                    extent: extent.clone(),
                    segment: Some(Segment::of_shared(records)),
                    order: None,
                })
            })
        };
        let mut kept = self.steps.iter().rev().chain(&self.oversized);
        kept.find(|it| it.extent.answers(wanted))
            .cloned()
            .or_else(held)
    }

    /// The last wanted revision before the next step that is here already.
    pub(super) fn end_of_gap(&self, wanted: &Wanted) -> Revision {
        let held = self.held.iter().filter(|(_, it)| it.strong_count() > 0);
        let kept = self.steps.iter().map(|it| &it.extent);
        kept.chain(held.map(|(extent, _)| extent))
            .filter(|it| it.from > wanted.missing.first && it.suits(wanted))
            .map(|it| it.from - 1)
            .fold(wanted.missing.last, Revision::min)
    }

    /// Keeps a step for a crowd with this many selectors. Returns the evicted steps.
    pub(super) fn insert(&mut self, step: &Step, selectors: usize) -> Vec<Step> {
        let capacity = BYTES * selectors.clamp(1, SELECTORS);
        let is_for_one = matches!(step.extent.keys, Keys::Own(_));
        if step.bytes() > capacity || step.is_large() && is_for_one {
            self.share_while_held(step);
            let replaced = (!is_for_one).then(|| self.oversized.replace(step.clone()));
            return Vec::from_iter(replaced.flatten());
        }
        self.bytes += step.bytes();
        self.steps.push_back(step.clone());
        let mut evicted = Vec::new();
        while (self.steps.len() > STEPS || self.bytes > capacity)
            && let Some(oldest) = self.steps.pop_front()
        {
            self.bytes -= oldest.bytes();
            self.share_while_held(&oldest);
            evicted.push(oldest);
        }
        evicted
    }

    fn share_while_held(&mut self, step: &Step) {
        if let Some(segment) = step.segment.as_ref().filter(|_| step.is_large()) {
            self.held.retain(|(_, records)| records.strong_count() > 0);
            let records = Arc::downgrade(&segment.records);
            self.held.push((step.extent.clone(), records));
        }
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Change, LagReason, Lagged, Selector};

    fn own(key: &str) -> Keys {
        Keys::Own(Arc::new(Selector::exact(key)))
    }

    fn step(keys: Keys, from: Revision, upto: Revision, bytes: usize) -> Step {
        let records = [(upto, Change::put("k", vec![0; bytes]))];
        Step {
            extent: Extent {
                from,
                upto,
                keys,
                prev_values: false,
            },
            segment: Some(Segment::new(0, records.into_iter().collect())),
            order: None,
        }
    }

    fn wanted(key: &str, first: Revision, last: Revision) -> Wanted {
        Wanted {
            selector: Arc::new(Selector::exact(key)),
            prev_values: false,
            missing: Lagged {
                first,
                last,
                reason: LagReason::Removed,
                heals: false,
            },
        }
    }

    #[test]
    fn a_step_answers_only_requests_that_it_covers() {
        let mut recent = RecentSteps::default();
        recent.insert(&step(own("k"), 10, 20, 1), 1);
        recent.insert(&step(Keys::All, 30, 40, 1), 1);
        let finds = |key, first, last| recent.find(&wanted(key, first, last)).is_some();
        assert!(finds("k", 10, 99) && finds("k", 20, 99) && finds("other", 35, 99));
        assert!(!finds("k", 9, 99) && !finds("k", 21, 99) && !finds("other", 10, 99));
        assert!(!finds("k", 10, 19), "the step reaches into the history");
        let with_prev = Wanted {
            prev_values: true,
            ..wanted("k", 10, 99)
        };
        assert!(recent.find(&with_prev).is_none());
    }

    #[test]
    fn a_gap_ends_before_the_next_usable_step() {
        let mut recent = RecentSteps::default();
        recent.insert(&step(own("k"), 10, 20, 1), 1);
        recent.insert(&step(Keys::All, 30, 40, 1), 1);
        let end = |key, first| recent.end_of_gap(&wanted(key, first, 99));
        assert_eq!([end("k", 1), end("other", 1), end("k", 41)], [9, 29, 99]);
    }

    #[test]
    fn shares_a_large_step_while_it_is_held() {
        for (keys, bytes) in [(own("k"), 2 * STEP_BYTES), (Keys::All, BYTES)] {
            let (mut recent, large) = (RecentSteps::default(), step(keys, 1, 1, bytes));
            recent.insert(&large, 1);
            for from in 2..2 * STEPS as u64 {
                recent.insert(&step(Keys::All, from, from, 1), 1);
            }
            assert!(recent.find(&wanted("k", 1, 1)).is_some());
            drop(large);
            recent.insert(&step(Keys::All, 5_000, 5_000, BYTES), 1);
            assert!(recent.find(&wanted("k", 5_000, 5_000)).is_some());
            assert!(recent.find(&wanted("k", 1, 1)).is_none());
        }
    }

    #[test]
    fn bounded_steps_are_few_and_small() {
        for (selectors, bytes, kept) in [(1, 1, STEPS), (1, STEP_BYTES, 31), (99, STEP_BYTES, 255)]
        {
            let mut recent = RecentSteps::default();
            for from in 1..=600 {
                recent.insert(&step(Keys::All, from, from, bytes), selectors);
            }
            assert_eq!(recent.steps.len(), kept);
        }
    }
}
