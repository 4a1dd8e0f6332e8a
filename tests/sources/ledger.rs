//! The model of a database: its commits, and its state after each.

use std::collections::HashMap;
use std::rc::Rc;

use bytes::Bytes;
use fastrand::Rng;
use kvwatch::{Change, PrevValue, Revision};
use kvwatch_tests::record::{Item, Log, Trace};

use crate::store::{PREFIX, State, apply, difference};

/// The number of keys that small transactions change.
pub(crate) const KEYS: usize = 8;

#[derive(Clone, Default)]
pub(crate) struct Ledger {
    commits: Vec<Rc<Commit>>,
}

struct Commit {
    revision: Revision,
    changes: Vec<Change>,
    has_prev_values: bool,
    state: Rc<State>,
}

/// The key with this number.
pub(crate) fn key(number: usize) -> Bytes {
    format!("{PREFIX}k{number}").into()
}

impl Ledger {
    /// The revision of the last commit, or 0.
    pub(crate) fn head(&self) -> Revision {
        self.commits.last().map_or(0, |commit| commit.revision)
    }

    pub(crate) fn state(&self) -> Rc<State> {
        self.state_at(Revision::MAX)
    }

    pub(crate) fn state_at(&self, revision: Revision) -> Rc<State> {
        let mut commits = self.commits.iter();
        let last = commits.rfind(|commit| commit.revision <= revision);
        last.map_or_else(Rc::default, |commit| Rc::clone(&commit.state))
    }

    /// A random transaction on the current state. Each value is new, and the last change is a put, so no
    /// two commits leave the same state.
    pub(crate) fn transaction(&self, rng: &mut Rng, may_repeat_keys: bool) -> Vec<Change> {
        let mut numbers: Vec<usize> = match rng.u8(..40) {
            // More than a retention of 100 events with its slack, and sometimes more than a segment.
            0 => (0..rng.usize(107..300)).collect(),
            _ => (0..rng.usize(1..=4)).map(|_| rng.usize(..KEYS)).collect(),
        };
        if !may_repeat_keys {
            numbers.sort_unstable();
            numbers.dedup();
        }
        let mut state = State::clone(&self.state());
        let last = numbers.len() - 1;
        let change = |(nth, number)| {
            let key = key(number);
            let change = if nth < last && state.contains_key(&key) && rng.u8(..3) == 0 {
                Change::delete(key)
            } else {
                Change::put(key, format!("v{:x}", rng.u32(..)))
            };
            let prev = apply(&mut state, &change);
            change.with_prev_value(prev.map_or(PrevValue::Absent, PrevValue::Value))
        };
        numbers.into_iter().enumerate().map(change).collect()
    }

    /// Gives the changes the previous values that they have on the current state.
    pub(crate) fn with_prev_values(&self, changes: Vec<Change>) -> Vec<Change> {
        let mut state = State::clone(&self.state());
        let with_prev = |change: Change| {
            let prev = apply(&mut state, &change);
            change.with_prev_value(prev.map_or(PrevValue::Absent, PrevValue::Value))
        };
        changes.into_iter().map(with_prev).collect()
    }

    pub(crate) fn push(&mut self, revision: Revision, changes: Vec<Change>, has_prev_values: bool) {
        let head = self.head();
        assert!(revision > head, "revision {revision} follows {head}");
        let mut state = State::clone(&self.state());
        for change in &changes {
            apply(&mut state, change);
        }
        self.commits.push(Rc::new(Commit {
            revision,
            changes,
            has_prev_values,
            state: Rc::new(state),
        }));
    }

    /// Forgets the commits after this revision.
    pub(crate) fn truncate(&mut self, revision: Revision) {
        self.commits.retain(|commit| commit.revision <= revision);
    }

    /// The log to check a trace against, without the revisions in `hidden`. After each lag that heals, it
    /// has the difference in place of the commit.
    pub(crate) fn log(&self, trace: &Trace, hidden: &[Revision], keeps_order: bool) -> Log {
        let mut log = Log::default();
        let healing = trace.lags().into_iter().filter(|lag| lag.heals);
        log.resyncs = healing.map(|lag| (lag.last + 1, lag.first)).collect();
        for commit in &self.commits {
            let revision = commit.revision;
            if revision < trace.start || hidden.contains(&revision) {
                continue;
            }
            let gap = log.resyncs.get(&revision);
            let mut changes = match gap {
                Some(first) => self.difference_since(first - 1, &commit.state),
                None => commit.changes.clone(),
            };
            if gap.is_some() || !keeps_order {
                sort_as_received(&mut changes, revision, trace);
            }
            if gap.is_some() || !commit.has_prev_values {
                log.compacted.insert(revision);
            }
            log.transactions.push((revision, changes));
        }
        log
    }

    fn difference_since(&self, revision: Revision, state: &State) -> Vec<Change> {
        let before = self.state_at(revision);
        let with_prev = |change: Change| {
            let prev = before.get(change.key()).cloned();
            change.with_prev_value(prev.map_or(PrevValue::Absent, PrevValue::Value))
        };
        let changes = difference(&before, state);
        changes.into_iter().map(with_prev).collect()
    }
}

/// Orders a transaction whose order no promise states.
fn sort_as_received(changes: &mut [Change], revision: Revision, trace: &Trace) {
    let events = trace.items.iter().flat_map(|item| match item {
        Item::Event(event) => std::slice::from_ref(event),
        Item::Batch(events) => events,
        _ => &[],
    });
    let events = events.filter(|event| event.revision == revision);
    let places: HashMap<_, _> = events.map(|event| &event.key).zip(0..).collect();
    changes.sort_by_key(|change| places.get(change.key()).copied().unwrap_or(usize::MAX));
}
