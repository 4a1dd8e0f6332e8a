//! A state, page by page. The pages come straight from the mirror's view, which all clients share.

use std::iter;
use std::sync::Arc;

use kvwatch::mirror::{Entry, View};
use kvwatch::{Revision, Selector, SelectorPart};

use super::comparison::{Comparison, Span};
use super::frames::CHUNK_BYTES;
use super::terms::Cursor;
use crate::protocol::digests::Digests;
use crate::protocol::encode::Encoder;

pub(super) struct Pages {
    view: View,
    /// The lowest key that was neither sent nor named.
    next: Vec<u8>,
    /// The span that `next` is in, if that is known.
    span: Option<Span>,
    comparison: Option<Comparison>,
    /// For a stream with a translator: the position of the pages, and that of the comparison.
    cursors: [Option<Cursor>; 2],
    pub(super) has_started: bool,
}

impl Pages {
    pub(super) fn new(
        view: View,
        digests: Option<Arc<Digests>>,
        cursors: [Option<Cursor>; 2],
    ) -> Self {
        Self {
            view,
            next: Vec::new(),
            span: digests.is_none().then_some(Span {
                end: None,
                kept: None,
            }),
            comparison: digests.map(Comparison::new),
            cursors,
            has_started: false,
        }
    }

    /// Writes the next page, or compares some rows. After the last page, returns the revision of the state.
    pub(super) fn write(&mut self, keys: &Selector, out: &mut Encoder) -> Option<Revision> {
        self.has_started = true;
        while out.len() < CHUNK_BYTES {
            let Some(span) = self.span.take().or_else(|| self.comparison.as_mut()?.pop()) else {
                return self.compare(keys);
            };
            if let Some([first, last]) = span.kept {
                out.keep(first, last);
            } else {
                let entries = entries(&self.view, keys, &self.next, &mut self.cursors[0]);
                let entries =
                    entries.take_while(|(key, _)| span.end.as_deref().is_none_or(|end| *key < end));
                if let Some(next) = out.state(entries, CHUNK_BYTES) {
                    self.next = next.to_vec();
                    self.span = Some(span);
                    return None;
                }
            }
            match span.end {
                Some(end) => self.next = end,
                None => return Some(self.view.revision()),
            }
        }
        None
    }

    fn compare(&mut self, keys: &Selector) -> Option<Revision> {
        if let Some(comparison) = &mut self.comparison
            && let Some(next) = comparison.next.take()
        {
            comparison.step(entries(&self.view, keys, &next, &mut self.cursors[1]));
            return None;
        }
        // An empty state has no span.
        Some(self.view.revision())
    }
}

/// The selected entries from a key on.
fn entries<'a>(
    view: &'a View,
    keys: &'a Selector,
    from: &'a [u8],
    cursor: &'a mut Option<Cursor>,
) -> Box<dyn Iterator<Item = (&'a [u8], &'a Entry)> + 'a> {
    if let Some(cursor) = cursor {
        return Box::new(translated(view, from, cursor));
    }
    // The parts are sorted and disjoint, so each starts at or after the end of the last.
    let parts = keys.parts().filter(move |part| !ends_before(*part, from));
    Box::new(parts.flat_map(move |part| {
        let entries = view.range(start(part).max(from)..);
        let entries = entries.map(|(key, entry)| (&key[..], entry));
        entries.take_while(move |(key, _)| !ends_before(part, key))
    }))
}

fn translated<'a>(
    view: &'a View,
    from: &[u8],
    cursor: &'a mut Cursor,
) -> impl Iterator<Item = (&'a [u8], &'a Entry)> {
    let mut from = from.to_vec();
    let keys = iter::from_fn(move || {
        let key = cursor(view, &from)?;
        from.clear();
        from.extend(key.iter().chain(&[0]));
        Some(key)
    });
    keys.filter_map(|key| {
        let found = view.range(&key[..]..=&key[..]).next();
        debug_assert!(found.is_some(), "a cursor finds only keys of the state");
        found.map(|(key, entry)| (&key[..], entry))
    })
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
