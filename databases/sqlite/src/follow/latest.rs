//! The latest state of the tables in the read-only mode.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use kvwatch::{Change, PrevValue, Revision};
use parking_lot::Mutex;

use crate::row::key::table_prefix;

#[derive(Clone)]
pub(crate) struct HashedRow {
    pub(crate) value: Bytes,
    /// Covers the row's cells and the names of their columns.
    pub(crate) hash: u64,
}

/// The watched tables at one time.
#[derive(Clone, Default)]
pub(crate) struct State {
    pub(crate) rows: BTreeMap<Bytes, HashedRow>,
    /// The tables that were dropped or renamed. `rows` has their last rows.
    pub(crate) missing: Vec<String>,
}

/// How a read differs from a state. Both lists are in the order of their keys.
#[derive(Default)]
pub(crate) struct Difference {
    /// The keys whose rows were deleted or replaced.
    pub(crate) gone: Vec<Bytes>,
    pub(crate) added: Vec<(Bytes, HashedRow)>,
    pub(crate) missing: Vec<String>,
}

impl State {
    pub(crate) fn rows_of(
        &self,
        table: &str,
    ) -> impl Iterator<Item = (&Bytes, &HashedRow)> + Clone {
        let start = table_prefix(table);
        let mut end = start.clone();
        *end.last_mut().expect("a prefix ends with a slash") += 1;
        self.rows.range(Bytes::from(start)..Bytes::from(end))
    }

    /// Returns the changes: deletes and then puts.
    fn apply(&mut self, difference: Difference) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut added = difference.added.iter().map(|(key, _)| key).peekable();
        for key in difference.gone {
            while added.next_if(|added| **added < key).is_some() {}
            if added.peek() != Some(&&key)
                && let Some(old) = self.rows.remove(&key)
            {
                changes.push(Change::delete(key).with_prev_value(PrevValue::Value(old.value)));
            }
        }
        for (key, row) in difference.added {
            // A key shares its allocation with its value, so the old one must go too.
            let old = self.rows.remove(&key).map(|old| old.value);
            if old.as_ref() != Some(&row.value) {
                let previous = old.map_or(PrevValue::Absent, PrevValue::Value);
                changes.push(Change::put(key.clone(), row.value.clone()).with_prev_value(previous));
            }
            self.rows.insert(key, row);
        }
        self.missing = difference.missing;
        changes
    }
}

/// The poller changes the state, and readers share it.
pub(crate) struct Latest {
    /// The names of the watched tables.
    pub(crate) tables: Vec<String>,
    state: Mutex<(Revision, Arc<State>)>,
}

impl Latest {
    /// Starts with these rows at revision 0.
    pub(crate) fn new(tables: Vec<String>, rows: Vec<(Bytes, HashedRow)>) -> Self {
        let state = State {
            rows: BTreeMap::from_iter(rows),
            missing: Vec::new(),
        };
        let state = Mutex::new((0, Arc::new(state)));
        Self { tables, state }
    }

    pub(crate) fn get(&self) -> (Revision, Arc<State>) {
        self.state.lock().clone()
    }

    /// Returns the new revision and its changes, unless the tables are the same as before.
    pub(crate) fn apply(&self, difference: Difference) -> Option<(Revision, Vec<Change>)> {
        let (revision, state) = &mut *self.state.lock();
        let has_same_tables = state.missing == difference.missing;
        // This copies the state only while a reader has it.
        let changes = Arc::make_mut(state).apply(difference);
        if changes.is_empty() && has_same_tables {
            return None;
        }
        *revision += 1;
        Some((*revision, changes))
    }
}

impl fmt::Debug for Latest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Latest")
            .field("tables", &self.tables)
            .finish_non_exhaustive()
    }
}
