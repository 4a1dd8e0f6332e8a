//! What was read last from the store's own log, for other watchers of the same keys.
//!
//! Where many watchers start, or fall behind, together (a program that connects again, say), most steps
//! are read once and not once for each of them. The memory is freed once the last of these watchers reads
//! from the history again, or is dropped.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use crate::change::Revision;
use crate::log::history::STEP_BYTES;
use crate::log::records::Records;
use crate::log::segment::Segment;
use crate::replay::ReplayRequest;
use crate::selector::Selector;
use crate::sync::Mutex;

/// The number of steps that are kept: watchers may be this far apart.
const STEPS: usize = 256;
/// The most bytes of events that all steps hold.
const BYTES: usize = 32 * STEP_BYTES;

/// One step read from the store: its records, if there are any, and the revision it reaches up to.
#[derive(Clone, Debug)]
pub(crate) struct ReplayStep {
    pub(crate) segment: Option<Segment>,
    pub(crate) upto: Revision,
}

#[derive(Debug)]
enum Kept {
    Step(Option<Segment>),
    /// A large transaction, which is shared only while some watcher holds it.
    Large(Weak<Records>),
}

#[derive(Debug)]
struct SharedStep {
    selector: Selector,
    has_prev_values: bool,
    from: Revision,
    upto: Revision,
    kept: Kept,
}

impl SharedStep {
    fn bytes(&self) -> usize {
        match &self.kept {
            Kept::Step(Some(segment)) => segment.bytes(),
            _ => 0,
        }
    }

    fn step(&self) -> Option<ReplayStep> {
        let segment = match &self.kept {
            Kept::Step(segment) => segment.clone(),
            Kept::Large(records) => Some(Segment {
                records: records.upgrade()?,
            }),
        };
        let upto = self.upto;
        Some(ReplayStep { segment, upto })
    }
}

/// The steps read last, oldest first. Held by each watcher that reads the store.
#[derive(Debug, Default)]
pub(crate) struct SharedSteps {
    steps: Mutex<VecDeque<SharedStep>>,
}

impl SharedSteps {
    /// The steps of one engine, which it knows as `shared`.
    pub(crate) fn of(shared: &Mutex<Weak<Self>>) -> Arc<Self> {
        let mut shared = shared.lock();
        shared.upgrade().unwrap_or_else(|| {
            let new = Arc::default();
            *shared = Arc::downgrade(&new);
            new
        })
    }

    /// A step that answers this request. It may begin before the first revision that is asked for.
    pub(crate) fn find(&self, request: &ReplayRequest<'_>) -> Option<ReplayStep> {
        let steps = self.steps.lock();
        let answers = |shared: &&SharedStep| {
            (shared.from..=shared.upto).contains(&request.from)
                && shared.upto <= request.to
                && shared.has_prev_values >= request.prev_values
                && shared.selector == *request.selector
        };
        let mut answering = steps.iter().rev().filter(answers);
        answering.find_map(SharedStep::step)
    }

    /// Keeps the answer to this request for others.
    pub(crate) fn insert(&self, request: &ReplayRequest<'_>, step: &ReplayStep) {
        let kept = match &step.segment {
            Some(segment) if segment.bytes() > 2 * STEP_BYTES => {
                Kept::Large(Arc::downgrade(&segment.records))
            }
            segment => Kept::Step(segment.clone()),
        };
        let shared = SharedStep {
            selector: request.selector.clone(),
            has_prev_values: request.prev_values,
            from: request.from,
            upto: step.upto,
            kept,
        };
        // Dropped without the lock, because the store's bytes may run user code.
        let mut removed = Vec::new();
        let mut steps = self.steps.lock();
        steps.push_back(shared);
        let mut bytes: usize = steps.iter().map(SharedStep::bytes).sum();
        while steps.len() > STEPS || bytes > BYTES {
            let Some(oldest) = steps.pop_front() else {
                break;
            };
            bytes -= oldest.bytes();
            removed.push(oldest);
        }
        drop(steps);
    }
}

#[cfg(not(any(kvwatch_loom, kvwatch_shuttle)))]
#[cfg(test)]
mod tests {
    use super::*;
    use crate::Change;

    fn step(upto: Revision, bytes: usize) -> ReplayStep {
        let mut records = Records::default();
        records.push(upto, &Change::put("k", vec![0; bytes]));
        let segment = Segment::non_empty(0, records);
        ReplayStep { segment, upto }
    }

    #[test]
    fn a_step_answers_requests_for_the_same_keys_within_it() {
        let steps = SharedSteps::default();
        let (keys, others) = (Selector::exact("k"), Selector::exact("other"));
        let request = |selector, from, prev_values| ReplayRequest {
            prev_values,
            ..ReplayRequest::new(selector, from, 100)
        };
        steps.insert(&request(&keys, 10, false), &step(20, 1));
        let finds = |request| steps.find(&request).is_some();
        assert!(finds(request(&keys, 10, false)) && finds(request(&keys, 20, false)));
        assert!(!finds(request(&keys, 9, false)) && !finds(request(&keys, 21, false)));
        assert!(
            !finds(request(&keys, 10, true)),
            "it has no previous values"
        );
        assert!(!finds(request(&others, 10, false)));
        let ends_before = ReplayRequest {
            to: 19,
            ..request(&keys, 10, false)
        };
        assert!(!finds(ends_before));
        steps.insert(&request(&others, 10, true), &step(20, 1));
        assert!(finds(request(&others, 10, false)));
    }

    #[test]
    fn shares_a_large_step_while_it_is_held() {
        let steps = SharedSteps::default();
        let keys = Selector::all();
        let request = ReplayRequest::new(&keys, 1, 1);
        let large = step(1, 2 * STEP_BYTES);
        steps.insert(&request, &large);
        assert!(steps.find(&request).is_some());
        drop(large);
        assert!(steps.find(&request).is_none());
    }

    #[test]
    fn bounded_steps_are_few_and_small() {
        let steps = SharedSteps::default();
        let keys = Selector::all();
        let insert = |from, bytes| {
            let request = ReplayRequest::new(&keys, from, from);
            steps.insert(&request, &step(from, bytes));
            steps.find(&request).is_some()
        };
        assert!(!insert(1, 2 * STEP_BYTES));
        for from in 2..=500 {
            assert!(insert(from, 1));
        }
        assert_eq!(steps.steps.lock().len(), STEPS);
        for from in 501..=600 {
            assert!(insert(from, STEP_BYTES));
        }
        let steps = steps.steps.lock();
        assert!(steps.iter().map(SharedStep::bytes).sum::<usize>() <= BYTES);
        assert!(steps.len() >= 31);
    }
}
