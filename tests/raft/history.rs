//! The entries that a cluster has committed, and the events that each node makes of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use kvwatch::{Change, PrevValue, Revision};
use kvwatch_examples::raft_cluster::log::Log as RaftLog;
use kvwatch_examples::raft_cluster::state_machine::Store;
use kvwatch_tests::record::Log;
use openraft::EntryPayload;

/// Keys and values.
pub(crate) type State = BTreeMap<Bytes, Bytes>;

/// What the cluster has done.
pub(crate) struct History {
    transactions: Vec<(Revision, Vec<Change>)>,
    /// The state after each entry.
    pub(crate) states: Vec<State>,
}

fn with_prev(change: Change, old: Option<Bytes>) -> Change {
    change.with_prev_value(old.map_or(PrevValue::Absent, PrevValue::Value))
}

impl History {
    /// Replays the entries up to `last`, from the logs of all nodes.
    pub(crate) fn of(logs: &[RaftLog], last: Revision) -> Self {
        let mut entries = BTreeMap::new();
        for entry in logs.iter().flat_map(RaftLog::archive) {
            // Of two entries with one index, the committed one is of the later term.
            let known = entries.entry(entry.log_id.index).or_insert(entry.clone());
            if known.log_id < entry.log_id {
                *known = entry;
            }
        }
        let mut state = State::new();
        let (mut transactions, mut states) = (Vec::new(), Vec::new());
        for index in 0..=last {
            let changes = match &entries[&index].payload {
                EntryPayload::Normal(changes) => changes.clone(),
                _ => Vec::new(),
            };
            let changes = changes.into_iter().filter_map(|change| {
                let old = match change.value() {
                    Some(value) => state.insert(change.key().clone(), value.clone()),
                    None => state.remove(change.key()),
                };
                let is_event = change.value().is_some() || old.is_some();
                is_event.then(|| with_prev(change, old))
            });
            transactions.push((index, changes.collect()));
            states.push(state.clone());
        }
        Self {
            transactions,
            states,
        }
    }

    /// The transactions that a node published: one for each entry, but a single one, the
    /// difference, for the entries that a snapshot replaced.
    pub(crate) fn log(&self, store: &Store) -> Log {
        let mut log = Log {
            transactions: self.transactions.clone(),
            ..Log::default()
        };
        for installed in store.installed() {
            let (first, last) = (*installed.start(), *installed.end());
            let states = (
                &self.states[first as usize - 1],
                &self.states[last as usize],
            );
            log.transactions[last as usize].1 = difference(states.0, states.1);
            log.dropped.extend(first..last);
            log.resyncs.insert(last, first);
        }
        log
    }
}

/// The changes from one state to another: first the deletes, then the puts.
fn difference(old: &State, new: &State) -> Vec<Change> {
    let deletes = old.keys().filter(|key| !new.contains_key(*key));
    let puts = new
        .iter()
        .filter(|(key, value)| old.get(*key) != Some(value));
    deletes
        .map(|key| Change::delete(key.clone()))
        .chain(puts.map(|(key, value)| Change::put(key.clone(), value.clone())))
        .map(|change| {
            let prev = old.get(change.key()).cloned();
            with_prev(change, prev)
        })
        .collect()
}
