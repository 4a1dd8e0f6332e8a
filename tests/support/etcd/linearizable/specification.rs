//! A store that runs one call at a time, as the checker needs it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use todc_utils::Specification;

use super::call::{Answer, Call, Entry};

/// A call with its answer. There is none if the server was killed, or before it has answered.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    /// The number of kills before the call.
    pub(super) life: usize,
    pub(super) call: Call,
    pub(super) answer: Option<Answer>,
}

/// A store of etcd's keys.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Store {
    revision: i64,
    keys: BTreeMap<Bytes, Entry>,
}

impl Store {
    fn run(&mut self, call: &Call) -> Answer {
        let mut succeeded = false;
        let found = match call {
            Call::Get(key) => self.keys.get(key).cloned().into_iter().collect(),
            Call::GetAll => self.keys.values().cloned().collect(),
            Call::Put(key, value) => {
                self.revision += 1;
                self.put(key, value).into_iter().collect()
            }
            Call::Delete(key) => {
                let deleted = self.keys.remove(key);
                self.revision += i64::from(deleted.is_some());
                deleted.into_iter().collect()
            }
            Call::Txn {
                key,
                seen,
                value,
                other,
            } => {
                succeeded = self.keys.get(key).map_or(0, |entry| entry.modified) == *seen;
                if succeeded {
                    self.revision += 1;
                    let replaced = self.put(key, value);
                    replaced
                        .into_iter()
                        .chain(self.keys.remove(other))
                        .collect()
                } else {
                    self.keys.values().cloned().collect()
                }
            }
        };
        Answer {
            revision: self.revision,
            succeeded,
            found,
        }
    }

    /// Sets a key at the current revision, and returns what it replaces.
    fn put(&mut self, key: &Bytes, value: &Bytes) -> Option<Entry> {
        let old = self.keys.get(key);
        let entry = Entry {
            key: key.clone(),
            value: value.clone(),
            created: old.map_or(self.revision, |old| old.created),
            modified: self.revision,
            version: old.map_or(1, |old| old.version + 1),
        };
        self.keys.insert(key.clone(), entry)
    }
}

/// A state of the store that explains the answers so far, and the unanswered calls that may still take effect.
///
/// An unanswered call takes effect just before an answer that needs it. Trying every other moment too takes
/// minutes for some records.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Explanation {
    store: Store,
    /// Sorted, each with its life.
    unanswered: Vec<(usize, Call)>,
}

impl Explanation {
    fn with_unanswered(mut self, operation: &Operation) -> Self {
        let call = (operation.life, operation.call.clone());
        self.unanswered.push(call);
        self.unanswered.sort_unstable();
        self
    }

    /// Adds to `after` each way in which this store gives the answer.
    fn explain(mut self, operation: &Operation, given: &Answer, after: &mut BTreeSet<Self>) {
        for nth in 0..self.unanswered.len() {
            let mut next = self.clone();
            let (_, call) = next.unanswered.remove(nth);
            next.store.run(&call);
            if (self.store.revision + 1..=given.revision).contains(&next.store.revision) {
                next.explain(operation, given, after);
            }
        }
        if self.store.run(&operation.call) == *given {
            // Calls from before a kill can no longer take effect.
            self.unanswered.retain(|(life, _)| *life >= operation.life);
            after.insert(self);
        }
    }
}

/// Every explanation of the answers so far.
#[derive(Debug)]
pub(super) struct Specified;

impl Specification for Specified {
    type State = BTreeSet<Explanation>;
    type Operation = Operation;

    fn init() -> Self::State {
        let keys = BTreeMap::new();
        let store = Store { revision: 1, keys };
        let unanswered = Vec::new();
        [Explanation { store, unanswered }].into()
    }

    fn apply(operation: &Operation, before: &Self::State) -> (bool, Self::State) {
        let before = before.iter().cloned();
        let Some(given) = &operation.answer else {
            return (
                true,
                before.map(|it| it.with_unanswered(operation)).collect(),
            );
        };
        let mut after = BTreeSet::new();
        before.for_each(|it| it.explain(operation, given, &mut after));
        (!after.is_empty(), after)
    }
}
