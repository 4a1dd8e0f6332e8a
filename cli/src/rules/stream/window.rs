//! The newest rows of a prefix.
//!
//! The bytes of keys do not sort as their values, so a window is a filter, and no range. Each state searches the granted
//! keys for the newest rows, and the oldest of those becomes the window's *start*. Changes below the start are dropped.
//! The search reads the state that it serves, so the stream's barrier and lease cover the start too.
//!
//! After deletes, a row below the start can be among the newest: SQLite reuses ids, and times commit out of order. A new
//! state replaces the transaction that adds such a row, unless the window certainly has `last` newer ones.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::hash::Hasher as _;
use std::mem;
use std::sync::Arc;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use bytes::Bytes;
use kvwatch::mirror::View;
use kvwatch::{Change, EventRef, PrevValue, Selector};
use kvwatch_http::terms::{self, Cursor, Translator, WindowRequest};
use kvwatch_rows::encoding::compare_columns;
use siphasher::sip::SipHasher24;

use super::intersect::{End, bounds, end_of};
use super::merge::Merge;
use crate::rules::group::{Group, served_key};

/// A new state keeps the start of a window that has grown by at most this many rows.
const MAX_GROWTH: usize = 1_000;
/// Other streams run after this many keys.
const STEP_KEYS: usize = 1_000;

#[derive(Clone, Debug)]
pub(crate) struct Window {
    prefix: Vec<u8>,
    last: usize,
    /// The columns after the prefix. Empty if the window has all rows.
    start: Vec<u8>,
    /// A hash of the granted spans for which the start was chosen. Under another grant, it could admit any number of rows.
    grant: [u8; 8],
    /// The window has at least this many rows. A resumed stream starts with 0, because a count would need a search.
    /// After a reconnect or a `sync()`, the first insert below the start therefore usually reloads the window.
    min_rows: usize,
    /// The rows that the current transaction has sent because of this window.
    puts: usize,
    /// Whether the current transaction may have added a row below the start.
    has_row_below: bool,
}

impl Window {
    /// The prefix must end with a slash or a comma.
    pub(crate) fn new(prefix: Vec<u8>, last: usize) -> Self {
        Self {
            prefix,
            last,
            start: Vec::new(),
            grant: [0; 8],
            min_rows: 0,
            puts: 0,
            has_row_below: false,
        }
    }

    fn admits(&self, columns: &[u8]) -> bool {
        self.start.is_empty() || compare_columns(columns, &self.start).is_ge()
    }

    /// Counts a change, and returns whether it belongs to the window.
    fn observe(&mut self, change: &Change) -> bool {
        let Some(columns) = change.key().strip_prefix(&self.prefix[..]) else {
            return false;
        };
        if !self.admits(columns) {
            let is_known = matches!(change.prev_value(), PrevValue::Value(_));
            self.has_row_below |= change.value().is_some() && !is_known;
            return false;
        }
        match (change.prev_value(), change.value()) {
            (_, None) => self.min_rows = self.min_rows.saturating_sub(1),
            (PrevValue::Absent, _) => self.min_rows += 1,
            _ => {}
        }
        true
    }

    /// Ends a transaction. Returns whether it may have added one of the newest rows below the start.
    fn end_transaction(&mut self) -> bool {
        self.puts = 0;
        mem::take(&mut self.has_row_below) && self.min_rows < self.last
    }
}

/// The windows of one request.
#[derive(Debug)]
pub(crate) struct Windows(pub(crate) Vec<Window>);

impl Windows {
    /// The most memory for the keys of a state.
    pub(crate) fn bytes(&self) -> usize {
        let rows = self.0.iter().map(|window| window.last + MAX_GROWTH);
        rows.sum::<usize>() * size_of::<Bytes>()
    }
}

impl terms::Windows for Windows {
    fn keys(&self) -> Selector {
        Selector::any(self.0.iter().map(|window| Selector::prefix(&window.prefix)))
    }

    fn narrow(
        &self,
        inner: Option<Box<dyn Translator>>,
        request: WindowRequest<'_>,
    ) -> Result<Box<dyn Translator>, &'static str> {
        let invalid = "`window` does not fit the parameters `rows`: copy it from the last `ready`, or leave it out";
        let mut windows = self.0.clone();
        if let Some(starts) = request.starts {
            let starts = starts.split_terminator('.');
            if starts.clone().count() != windows.len() {
                return Err(invalid);
            }
            for (window, start) in windows.iter_mut().zip(starts) {
                let bytes = BASE64.decode(start).map_err(|_| invalid)?;
                let (grant, start) = bytes.split_first_chunk().ok_or(invalid)?;
                window.grant = *grant;
                window.start = start.to_vec();
            }
        }
        Ok(Box::new(Filter {
            inner,
            whole: request.whole.cloned(),
            windows,
            wants_prev: request.wants_prev,
            needs_state: false,
            state: State::default(),
        }))
    }
}

#[derive(Debug)]
struct Filter {
    inner: Option<Box<dyn Translator>>,
    whole: Option<Selector>,
    windows: Vec<Window>,
    wants_prev: bool,
    needs_state: bool,
    state: State,
}

impl Filter {
    /// Returns a change if the client gets it.
    fn admit(&mut self, change: Change) -> Option<Change> {
        let whole = self.whole.as_ref();
        let mut is_selected = whole.is_some_and(|whole| whole.matches(change.key()));
        for window in &mut self.windows {
            let is_inside = window.observe(&change);
            if is_inside && !is_selected {
                is_selected = true;
                // A parent that becomes visible brings all its children at once, and is no change of the grant.
                window.puts += usize::from(change.value().is_some());
                self.needs_state |= window.puts > window.last + MAX_GROWTH;
            }
        }
        if !is_selected || self.needs_state {
            return None;
        }
        if self.wants_prev {
            return Some(change);
        }
        Some(change.with_prev_value(PrevValue::Unavailable))
    }
}

/// The progress of one state.
#[derive(Debug, Default)]
struct State {
    /// The number of windows whose rows are known.
    searched: usize,
    /// The keys of those rows. After the last search, they are in the order of their bytes.
    keys: Arc<Vec<Bytes>>,
    search: Option<Search>,
}

impl Translator for Filter {
    fn client_keys(&self, watched: &Selector) -> Selector {
        let inner = self.inner.as_ref();
        inner.map_or_else(|| watched.clone(), |inner| inner.client_keys(watched))
    }

    fn prepare_state(&mut self, view: &View, watched: &Selector) -> bool {
        let state = &mut self.state;
        let window = &mut self.windows[state.searched];
        let mut search = state
            .search
            .take()
            .unwrap_or_else(|| Search::new(window, watched));
        if !search.step(view) {
            state.search = Some(search);
            return false;
        }
        let keys = Arc::make_mut(&mut state.keys);
        keys.extend(search.finish(window));
        state.searched += 1;
        if state.searched < self.windows.len() {
            return false;
        }
        keys.sort();
        true
    }

    fn cursor(&self, watched: &Selector) -> Cursor {
        let mut whole = self.whole.as_ref().map(|whole| Merge::new(whole, watched));
        let keys = Arc::clone(&self.state.keys);
        Box::new(move |view, from| {
            let in_window = keys.get(keys.partition_point(|key| key < from)).cloned();
            let in_whole = whole.as_mut().and_then(|merge| merge.seek(view, from));
            in_window.into_iter().chain(in_whole).min()
        })
    }

    fn finish_state(&mut self) -> Option<String> {
        self.state = State::default();
        self.needs_state = false;
        let starts = self
            .windows
            .iter()
            .map(|window| BASE64.encode([&window.grant[..], &window.start].concat()) + ".");
        Some(starts.collect())
    }

    fn push(&mut self, event: EventRef<'_>) -> Option<Change> {
        let change = match &mut self.inner {
            Some(inner) => inner.push(event)?,
            None => event.to_change(),
        };
        self.admit(change)
    }

    fn finish(&mut self) -> Option<Change> {
        let last = self.inner.as_mut().and_then(|inner| inner.finish());
        let last = last.and_then(|change| self.admit(change));
        for window in &mut self.windows {
            self.needs_state |= window.end_transaction();
        }
        last
    }

    fn needs_state(&self) -> bool {
        self.needs_state
    }
}

/// One pass over the granted keys of a window.
#[derive(Debug)]
struct Search {
    unread: Vec<Span>,
    /// A row may come through several groups, so this is a set.
    newest: BTreeSet<Ranked>,
    capacity: usize,
    grant: [u8; 8],
    prefix_len: usize,
}

/// Keys of the mirror.
#[derive(Debug)]
struct Span {
    start: Vec<u8>,
    end: Vec<u8>,
    /// The number of bytes before each served key.
    group_len: usize,
}

impl Search {
    fn new(window: &Window, watched: &Selector) -> Self {
        let within = |(start, end): (&[u8], End)| {
            let group = Group::from_watched(start)
                .map(|group| group.member_key(b""))
                .unwrap_or_default();
            let End::Before(end) = end.without_group().min(end_of(&window.prefix)) else {
                return None;
            };
            let start = served_key(start).max(&window.prefix);
            (start < &end[..]).then(|| Span {
                start: [&group, start].concat(),
                end: [&group[..], &end].concat(),
                group_len: group.len(),
            })
        };
        let unread = Vec::from_iter(watched.parts().filter_map(bounds).filter_map(within));
        // Without a key, all instances compute the same hash.
        let mut hasher = SipHasher24::new();
        unread.iter().for_each(|span| hasher.write(&span.start));
        let grant = hasher.finish().to_le_bytes();
        let keeps_start = grant == window.grant;
        Self {
            unread,
            grant,
            newest: BTreeSet::new(),
            // One more row shows that the window has grown too far.
            capacity: window.last + if keeps_start { MAX_GROWTH + 1 } else { 0 },
            prefix_len: window.prefix.len(),
        }
    }

    /// Returns whether all keys were read.
    fn step(&mut self, view: &View) -> bool {
        let mut budget = STEP_KEYS;
        while budget > 0
            && let Some(mut span) = self.unread.pop()
        {
            budget -= 1;
            // The greatest bytes are mostly the newest rows, so few later keys displace them.
            for (key, _) in view.range(span.start.clone()..span.end.clone()).rev() {
                self.offer(key, span.group_len);
                if budget == 0 {
                    span.end = key.to_vec();
                    self.unread.push(span);
                    break;
                }
                budget -= 1;
            }
        }
        self.unread.is_empty()
    }

    fn offer(&mut self, key: &Bytes, group_len: usize) {
        let columns = &key[group_len + self.prefix_len..];
        let is_older = |oldest: &Ranked| compare_columns(columns, oldest.columns()).is_le();
        if self.newest.len() == self.capacity && self.newest.first().is_some_and(is_older) {
            return;
        }
        self.newest.insert(Ranked {
            key: key.slice(group_len..),
            prefix_len: self.prefix_len,
        });
        if self.newest.len() > self.capacity {
            self.newest.pop_first();
        }
    }

    /// Moves the window's start unless it can stay, and returns the keys from there on.
    fn finish(self, window: &mut Window) -> impl Iterator<Item = Bytes> {
        let newest = || self.newest.iter().rev();
        let mut count = newest()
            .take_while(|row| window.admits(row.columns()))
            .count();
        if !(window.last..self.capacity).contains(&count) {
            count = window.last;
            window.start = newest()
                .nth(count - 1)
                .map(|row| row.columns().to_vec())
                .unwrap_or_default();
        }
        window.grant = self.grant;
        window.min_rows = count.min(self.newest.len());
        self.newest.into_iter().rev().take(count).map(|row| row.key)
    }
}

/// A served key, in the order of its values.
#[derive(Debug, PartialEq, Eq)]
struct Ranked {
    key: Bytes,
    prefix_len: usize,
}

impl Ranked {
    fn columns(&self) -> &[u8] {
        &self.key[self.prefix_len..]
    }
}

impl Ord for Ranked {
    fn cmp(&self, other: &Self) -> Ordering {
        compare_columns(self.columns(), other.columns())
    }
}

impl PartialOrd for Ranked {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use kvwatch::mirror::Snapshot;

    use super::*;

    #[test]
    fn a_search_takes_bounded_steps() {
        let mut state = Snapshot::at(1);
        for id in 0..STEP_KEYS * 5 / 2 {
            state.insert(format!("t/{id}"), "");
        }
        let view = state.into_view();
        let mut search = Search::new(&Window::new(b"t/".into(), 1), &Selector::prefix("t/"));
        assert_eq!([(); 3].map(|()| search.step(&view)), [false, false, true]);
    }
}
