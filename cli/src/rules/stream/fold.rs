//! The events of a stream that watches groups.
//!
//! A client may have a row through several groups. The hub publishes a change of the row once per group, in adjacent
//! events, each as that group sees it. A delete without a previous value says that the group keeps the row unchanged.

use bytes::Bytes;
use kvwatch::{Change, EventRef, PrevValue, Selector};
use kvwatch_http::terms::{Cursor, Translator};

use super::intersect::{End, bounds};
use super::merge::Merge;
use crate::rules::group::served_key;

/// What the client's groups say about one row in one transaction.
#[derive(Debug)]
struct Row {
    key: Bytes,
    before: PrevValue,
    after: Option<Bytes>,
    is_kept: bool,
}

/// Turns the events of a transaction into at most one change per row.
#[derive(Debug)]
pub(super) struct Fold {
    /// The client's keys. A watched range may have others between them.
    requested: Selector,
    wants_prev: bool,
    row: Option<Row>,
}

impl Fold {
    pub(super) fn new(requested: Selector, wants_prev: bool) -> Self {
        Self {
            requested,
            wants_prev,
            row: None,
        }
    }
}

impl Translator for Fold {
    fn client_keys(&self, watched: &Selector) -> Selector {
        let parts = watched.parts().filter_map(bounds);
        Selector::any(parts.map(|(start, end)| match end {
            End::Before(end) => Selector::range(served_key(start)..served_key(&end)),
            End::Open => Selector::from_key(start),
        }))
    }

    fn cursor(&self, watched: &Selector) -> Cursor {
        let mut merge = Merge::new(&self.requested, watched);
        Box::new(move |view, from| merge.seek(view, from))
    }

    fn push(&mut self, event: EventRef<'_>) -> Option<Change> {
        let key = served_key(event.key());
        if !self.requested.matches(key) {
            return None;
        }
        let is_next_row = self.row.as_ref().is_some_and(|row| row.key != key);
        let complete = is_next_row.then(|| self.finish()).flatten();
        let row = self.row.get_or_insert_with(|| Row {
            key: Bytes::copy_from_slice(key),
            before: PrevValue::Absent,
            after: None,
            is_kept: false,
        });
        match event.prev_value_bytes() {
            PrevValue::Absent => row.is_kept |= event.value().is_none(),
            before => row.before = before,
        }
        row.after = row.after.take().or_else(|| event.value_bytes());
        complete
    }

    fn finish(&mut self) -> Option<Change> {
        let Row {
            key,
            before,
            after,
            is_kept,
        } = self.row.take()?;
        if is_kept || matches!(&before, PrevValue::Value(before) if Some(before) == after.as_ref())
        {
            return None;
        }
        let change = match after {
            Some(value) => Change::put(key, value),
            None => Change::delete(key),
        };
        Some(if self.wants_prev {
            change.with_prev_value(before)
        } else {
            change
        })
    }
}
