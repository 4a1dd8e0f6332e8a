//! The correction of previous values, so that they agree with the events before them.
//!
//! A trigger or a foreign key may make an *inner* change to a row while an *outer* change of that row is under way. The inner
//! change is then logged first, and neither logged old row is the row that a watcher has seen last.
//!
//! For example, an update changes `a` to `b`, and its trigger changes `b` to `c`. The log has `b -> c`, and then `a -> c`.
//! Watchers get `unavailable -> c`, and then `c -> c`.

use std::collections::{HashMap, HashSet};

use bytes::Bytes;
use kvwatch::{Change, PrevValue};

/// Corrects the previous values of one revision, and drops repeated deletions.
pub(crate) fn reconcile(logged: Vec<Change>) -> Vec<Change> {
    if logged.len() < 2 || !repeats_a_key(&logged) {
        return logged;
    }
    let mut changes: Vec<Change> = Vec::with_capacity(logged.len());
    // The first and the last change of each key.
    let mut seen: HashMap<Bytes, (usize, usize)> = HashMap::new();
    let set = |change: &mut Change, prev| *change = change.clone().with_prev_value(prev);
    for mut change in logged {
        let next = changes.len();
        let (first, last) = seen.entry(change.key().clone()).or_insert((next, next));
        // The first change of a key has nothing to be compared with.
        let Some(before) = changes.get(*last) else {
            changes.push(change);
            continue;
        };
        let is_out_of_order = match (before.value(), change.prev_value()) {
            (None, prev) if change.value().is_none() => {
                // The row's deletion was logged twice, so drop the second one. The first came from a note that a trigger took
                // before a `REPLACE`, and may have older values. If it is the key's only change, it takes the newer values.
                if first == last {
                    set(&mut changes[*last], prev.clone());
                }
                continue;
            }
            // The logged old row differs from the last event, so an inner change came first. Use that event's value.
            (before, PrevValue::Value(old)) if before != Some(old) => {
                let prev = before.cloned().map_or(PrevValue::Absent, PrevValue::Value);
                set(&mut change, prev);
                true
            }
            (_, PrevValue::Value(_)) => false,
            // This is an insert. If the last event already has its value, an inner change was logged before it.
            (before, _) => before == change.value(),
        };
        // The key's first change may be the inner one, whose old row no watcher has seen.
        if is_out_of_order {
            set(&mut changes[*first], PrevValue::Unavailable);
        }
        *last = next;
        changes.push(change);
    }
    changes
}

/// Whether any key changes twice. This check needs far less memory than the corrections, which most revisions can skip.
fn repeats_a_key(changes: &[Change]) -> bool {
    let mut keys = HashSet::with_capacity(changes.len());
    changes.iter().any(|change| !keys.insert(change.key()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn update(old: &'static str, new: &'static str) -> Change {
        Change::put("k", new).with_prev_value(PrevValue::Value(old.into()))
    }

    fn delete(old: &'static str) -> Change {
        Change::delete("k").with_prev_value(PrevValue::Value(old.into()))
    }

    #[test]
    fn keeps_changes_that_follow_each_other() {
        let changes = vec![update("a", "b"), delete("b"), Change::put("k", "b")];
        assert_eq!(reconcile(changes.clone()), changes);
    }

    #[test]
    fn corrects_an_inner_change_that_came_first() {
        let reconciled = reconcile(vec![update("b", "c"), update("a", "c")]);
        assert_eq!(reconciled, [Change::put("k", "c"), update("c", "c")]);
    }

    #[test]
    fn drops_repeated_deletions() {
        assert_eq!(reconcile(vec![delete("a"), delete("b")]), [delete("b")]);
    }
}
