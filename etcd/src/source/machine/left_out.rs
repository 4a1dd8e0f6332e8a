//! Recovery from values that exceed the message limit (`message_bytes`).
//!
//! The watch cannot get past such a value. The machine *searches* for the oversized values, lists the keys at the
//! revision of the last one, and watches from there. The key stays cached, but its value is *left out* until the
//! key is written again or deleted.
//!
//! For example, the cursor is 7, and revision 9 puts 100 MiB. Watchers get a lag that ends at 9, the source's
//! status names the key, and events resume at 10.

use std::mem;

use super::{Machine, State, revision_of};
use crate::source::error::ValueTooLarge;

impl Machine {
    /// Handles a watch message that exceeds the limit even as a fragment. Publishes the whole transactions that
    /// arrived before it, and starts the search.
    pub(in crate::source) fn message_too_large(&mut self) {
        if let State::Live { fragments, .. } = &mut self.state {
            let events = mem::take(fragments);
            // The rest of the last transaction may be in the message that was lost.
            let last = events.last().map(revision_of);
            let whole = events.partition_point(|event| Some(revision_of(event)) < last);
            self.transactions(&events[..whole]);
        }
        // Those transactions may have put the history in doubt, which takes precedence over the search.
        if let State::Live { .. } = self.state {
            self.state = State::Searching;
        }
    }

    /// Handles the response to [`Call::Search`](super::Call::Search).
    pub(in crate::source) fn found(&mut self, too_large: Vec<ValueTooLarge>) {
        match too_large.iter().map(|value| value.revision).max() {
            // The watch can deliver everything after the last oversized value.
            Some(last) => self.list_at(last, None),
            // The value has been replaced since, or the message was too large because of a previous value or many
            // events. A difference can then heal the lag, unless the cache is `Nothing`.
            None => self.list(),
        }
        if let State::Listing(listing) = &mut self.state {
            listing.leave_out(too_large);
        }
    }

    /// Notes that an event has replaced or deleted the value of `key`.
    pub(super) fn clear_left_out(&mut self, key: &[u8]) {
        if !self.left_out.is_empty() {
            self.left_out_changed |= self.left_out.remove(key).is_some();
        }
    }

    /// Records the oversized values that a list has `found`. A list of only keys cannot find any, so known entries
    /// stay while their keys are unchanged.
    pub(super) fn replace_left_out(&mut self, found: Vec<ValueTooLarge>) {
        let before = mem::take(&mut self.left_out);
        let is_unchanged = |value: &ValueTooLarge| {
            let stamp = self.cache.get(&value.key);
            stamp.is_some_and(|stamp| stamp.changed == value.revision)
        };
        let kept = before.values().filter(|value| is_unchanged(value)).cloned();
        let all = kept.chain(found).map(|value| (value.key.clone(), value));
        self.left_out = all.collect();
        self.left_out_changed |= self.left_out != before;
    }

    /// Returns all left-out values if the set has changed since the last call.
    pub(in crate::source) fn take_left_out(&mut self) -> Option<Vec<ValueTooLarge>> {
        let has_changed = mem::take(&mut self.left_out_changed);
        has_changed.then(|| self.left_out.values().cloned().collect())
    }
}
