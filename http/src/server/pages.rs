//! A state, page by page. The pages come straight from the mirror's view, which all clients share.

use kvwatch::mirror::{Entry, View};
use kvwatch::{Revision, Selector, SelectorPart};

use super::frames::CHUNK_BYTES;
use crate::protocol::encode::Encoder;

pub(super) struct Pages {
    view: View,
    /// The lowest key that was not sent.
    next: Vec<u8>,
}

impl Pages {
    pub(super) fn new(view: View) -> Self {
        let next = Vec::new();
        Self { view, next }
    }

    pub(super) fn is_at_start(&self) -> bool {
        self.next.is_empty()
    }

    /// Writes the next page. After the last one, returns the revision of the state.
    pub(super) fn write(&mut self, keys: &Selector, out: &mut Encoder) -> Option<Revision> {
        // The parts are sorted and disjoint, so each starts at or after the end of the last.
        let parts = keys.parts().filter(|part| !ends_before(*part, &self.next));
        let entries = parts.flat_map(|part| self.entries(part));
        match out.state(entries, CHUNK_BYTES).map(<[u8]>::to_vec) {
            Some(next) => self.next = next,
            None => return Some(self.view.revision()),
        }
        None
    }

    fn entries<'a>(
        &'a self,
        part: SelectorPart<'a>,
    ) -> impl Iterator<Item = (&'a [u8], &'a Entry)> {
        let entries = self.view.range(start(part).max(&self.next)..);
        let entries = entries.map(|(key, entry)| (&key[..], entry));
        entries.take_while(move |(key, _)| !ends_before(part, key))
    }
}

fn start(part: SelectorPart<'_>) -> &[u8] {
    match part {
        SelectorPart::Exact(start)
        | SelectorPart::Prefix(start)
        | SelectorPart::Range(start, _)
        | SelectorPart::FromKey(start) => start,
        _ => &[],
    }
}

/// Whether all keys of a part are below `key`.
fn ends_before(part: SelectorPart<'_>, key: &[u8]) -> bool {
    match part {
        SelectorPart::Exact(own) => own < key,
        SelectorPart::Prefix(prefix) => prefix < key && !key.starts_with(prefix),
        SelectorPart::Range(_, end) => end <= key,
        _ => false,
    }
}
