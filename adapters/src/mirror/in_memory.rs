//! The checks after which a mirror shows the state that its store keeps in memory, instead of applying events.

use bytes::Bytes;

use super::snapshot::SnapshotReader;
use super::view::View;
use crate::{Hub, Revision, Selector};

/// The state that the store keeps in memory, if it is at a published revision of `at_least` or later.
pub(super) fn published_state(
    reader: &impl SnapshotReader,
    hub: &Hub,
    at_least: Revision,
) -> Option<View> {
    // Read first: a store that counts ahead could otherwise give a state the number of a later publish.
    let published = hub.revision();
    let view = reader.in_memory()?.into_view();
    // The hub must accept the view's bookmark. Once it has ended, the state may belong to another history.
    let is_published = (at_least..=published).contains(&view.revision);
    (is_published && hub.end_reason().is_none()).then_some(view)
}

/// Checks that one state after another has only keys that the mirror selects. The cost follows the changes between
/// the states, and not the parts of the selector.
#[derive(Default)]
pub(super) struct SelectorCoverage {
    /// A key outside the selector that the last state had.
    outside: Option<Bytes>,
}

impl SelectorCoverage {
    /// Whether `selector` matches every key of `state`. It must match every key of `shown`.
    pub(super) fn covers(&mut self, state: &View, shown: &View, selector: &Selector) -> bool {
        if (self.outside.as_ref()).is_some_and(|key| state.contains_key(key)) {
            return false;
        }
        let outside = new_key_outside(state, shown, selector);
        // A copy, because the key may share its memory with a large value.
        self.outside = outside.map(|key| Bytes::copy_from_slice(key));
        outside.is_none()
    }
}

/// Finds a key outside the selector among the rows that `state` does not share with `shown`.
fn new_key_outside<'a>(state: &'a View, shown: &'a View, selector: &Selector) -> Option<&'a Bytes> {
    let mut parts = selector.parts();
    for rows in state.map.unshared(&shown.map) {
        if parts.next().is_none() {
            // There are more such rows than parts, so one seek per part is cheaper.
            return state.key_outside(selector);
        }
        if let [Some((key, _)), None] = rows
            && !selector.matches(key)
        {
            return Some(key);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Change;
    use crate::mirror::Snapshot;

    #[test]
    fn agrees_with_a_scan_of_all_keys() {
        let mut random = fastrand::Rng::with_seed(1);
        for parts in [1, 10, 1_000] {
            let selector = Selector::any((0..parts).map(|nth| Selector::prefix(format!("{nth}/"))));
            let (mut check, mut state) = (SelectorCoverage::default(), Snapshot::at(0));
            let mut shown = View::default();
            for revision in 1..1_000 {
                let outside = ["", "0", "5x", "z"][random.usize(..4)];
                let change = match random.u8(..10) {
                    0 => Change::put(outside, "v"),
                    1..6 => Change::delete(outside),
                    _ => Change::put(format!("{}/{revision}", random.usize(..parts)), "v"),
                };
                state.apply(revision, [&change]);
                let state = state.clone().into_view();
                let expected = state.iter().all(|(key, _)| selector.matches(key));
                assert_eq!(check.covers(&state, &shown, &selector), expected);
                if expected {
                    shown = state;
                }
            }
        }
    }
}
