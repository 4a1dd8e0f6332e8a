//! The events of a row in its groups.
//!
//! The changes of one served key are adjacent in their transaction, so that a reader of several groups can fold them. If
//! only the groups of a row change, each group that keeps it gets a delete without a previous value. That tells a reader
//! of this group to ignore what its other groups say about the row.

use bytes::Bytes;
use kvwatch::mirror::pack;
use kvwatch::{Change, PrevValue};

use super::table::Row;
use crate::rules::group::Group;

/// A row of a grouped table.
#[derive(PartialEq)]
pub(super) struct Member<'a> {
    pub(super) key: Bytes,
    /// `None` in a set.
    pub(super) value: Option<Bytes>,
    /// In order.
    pub(super) groups: &'a [Group],
}

impl<'a> Member<'a> {
    pub(super) fn new(row: &Row<'_>, groups: &'a [Group]) -> Self {
        let (key, value) = row.served();
        let value = (!row.table.is_set).then_some(value);
        Self { key, value, groups }
    }

    fn is_in(&self, group: &Group) -> bool {
        self.groups.binary_search(group).is_ok()
    }
}

/// Appends the events that replace one row with another in their groups.
pub(super) fn publish(
    old: Option<&Member<'_>>,
    new: Option<&Member<'_>>,
    changes: &mut Vec<Change>,
) {
    let Some(row) = old.or(new).filter(|_| old != new) else {
        return;
    };
    if new.is_some_and(|new| new.key != row.key) {
        publish(old, None, changes);
        return publish(None, new, changes);
    }
    let joined = new
        .into_iter()
        .flat_map(|new| new.groups)
        .filter(|group| !row.is_in(group));
    for group in row.groups.iter().chain(joined) {
        let before = old
            .filter(|old| old.is_in(group))
            .map(|old| old.value.clone());
        let after = new
            .filter(|new| new.is_in(group))
            .map(|new| new.value.clone());
        let listed = || pack(&group.member_key(&row.key), &[]).0;
        match (&before, &after) {
            (None, _) => changes.push(Change::put(listed(), Bytes::new())),
            (_, None) => changes.push(Change::delete(listed())),
            _ => {}
        }
        if row.value.is_some() {
            let key = pack(&group.change_key(&row.key), &[]).0;
            changes.push(change(key, before.flatten(), after.flatten()));
        }
    }
}

fn change(key: Bytes, before: Option<Bytes>, after: Option<Bytes>) -> Change {
    if before == after {
        return Change::delete(key).with_prev_value(PrevValue::Absent);
    }
    let change = match after {
        Some(value) => Change::put(key, value),
        None => Change::delete(key),
    };
    change.with_prev_value(before.map_or(PrevValue::Absent, PrevValue::Value))
}
