//! The entries of a view, by key.

use std::cmp::Ordering;
use std::ops::Bound;
use std::sync::Arc;
use std::{fmt, iter};

use bytes::Bytes;

use super::tree::{Cursor, KeyRange, Keyed, Tree};
use crate::Revision;

/// The placeholder for decoded values in the [`View`](super::View) of a mirror that does not decode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Raw(());

/// The value of a key in a [`View`](super::View), with the revision of its last change.
///
/// ```
/// use kvwatch::mirror::Snapshot;
///
/// let mut snapshot = Snapshot::at(7);
/// snapshot.insert_at("app/a", "1", 5);
/// let view = snapshot.into_view();
/// let entry = view.entry("app/a").unwrap();
/// assert_eq!((entry.value(), entry.revision()), (&"1".into(), 5));
/// ```
pub struct Entry<T = Raw> {
    value: Bytes,
    revision: Revision,
    decoded: T,
}

impl Entry {
    fn raw(value: Bytes, revision: Revision) -> Self {
        Self::new(value, revision, Raw(()))
    }
}

impl<T> Entry<T> {
    pub(super) fn new(value: Bytes, revision: Revision, decoded: T) -> Self {
        Self {
            value,
            revision,
            decoded,
        }
    }

    /// The raw value.
    #[must_use]
    pub fn value(&self) -> &Bytes {
        &self.value
    }

    /// The decoded value: see [`Mirror::watch_decoded`](super::Mirror::watch_decoded).
    #[must_use]
    pub fn decoded(&self) -> &T {
        &self.decoded
    }

    /// The revision of the key's last change. If the snapshot had no per-key revisions and the key has
    /// not changed since, this is the snapshot's revision.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }
}

impl<T> fmt::Debug for Entry<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("value", &self.value)
            .field("revision", &self.revision)
            .finish_non_exhaustive()
    }
}

pub(super) type Item<'a, T> = (&'a Bytes, &'a Entry<T>);

enum Row<T> {
    Raw(Bytes, Entry),
    /// Copies of a leaf share a decoded value, which need not be `Clone`.
    Decoded(Arc<(Bytes, Entry<T>)>),
}

impl<T> Clone for Row<T> {
    fn clone(&self) -> Self {
        match self {
            Self::Raw(key, entry) => Self::Raw(
                key.clone(),
                Entry::raw(entry.value().clone(), entry.revision()),
            ),
            Self::Decoded(row) => Self::Decoded(Arc::clone(row)),
        }
    }
}

impl<T> Keyed for Row<T> {
    fn key(&self) -> &[u8] {
        match self {
            Self::Raw(key, _) => key,
            Self::Decoded(row) => &row.0,
        }
    }
}

/// A persistent map: clones are cheap, and do not see each other's changes.
pub(super) struct Map<T> {
    rows: Tree<Row<T>>,
    /// The identity, which proves to generic code that `T` is [`Raw`]. It is set with the first raw row.
    cast: Option<fn(&Entry) -> &Entry<T>>,
}

impl<T> Clone for Map<T> {
    fn clone(&self) -> Self {
        Self {
            rows: self.rows.clone(),
            cast: self.cast,
        }
    }
}

impl Map<Raw> {
    /// Also replaces an equal key, which may share its memory with the old value.
    pub(super) fn insert(&mut self, key: Bytes, value: Bytes, revision: Revision) {
        self.cast = Some(|entry| entry);
        self.rows.insert(Row::Raw(key, Entry::raw(value, revision)));
    }
}

impl<T> Map<T> {
    pub(super) fn new() -> Self {
        Self {
            rows: Tree::new(),
            cast: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    pub(super) fn insert_decoded(&mut self, key: Bytes, entry: Entry<T>) {
        self.rows.insert(Row::Decoded(Arc::new((key, entry))));
    }

    /// Returns whether the key existed.
    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        self.rows.remove(key).is_some()
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Entry<T>> {
        Some(self.item(self.rows.get(key)?).1)
    }

    pub(super) fn iter(&self) -> Iter<'_, T> {
        Iter {
            map: self,
            front: self.rows.cursor(),
            back: self.rows.cursor(),
            remaining: self.len(),
        }
    }

    pub(super) fn iter_from(&self, key: &[u8]) -> impl Iterator<Item = Item<'_, T>> {
        self.rows.seek(key).map(|row| self.item(row))
    }

    pub(super) fn range<'a>(
        &'a self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = Item<'a, T>> + use<'a, T> {
        self.rows.range(start, end).map(|row| self.item(row))
    }

    /// See [`Tree::slice`].
    pub(super) fn slice<'a>(&self, ranges: impl Iterator<Item = KeyRange<'a>>) -> Self {
        Self {
            rows: self.rows.slice(ranges),
            cast: self.cast,
        }
    }

    /// The items of both maps, paired by key. It may omit those that the maps share.
    pub(super) fn unshared<'a>(
        &'a self,
        other: &'a Self,
    ) -> impl Iterator<Item = [Option<Item<'a, T>>; 2]> {
        let mut ours = self.rows.cursor();
        let mut theirs = other.rows.cursor();
        iter::from_fn(move || {
            ours.skip_shared(&mut theirs);
            let order = match (ours.peek(), theirs.peek()) {
                (Some(ours), Some(theirs)) => ours.key().cmp(theirs.key()),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => return None,
            };
            let ours = if order.is_le() { ours.next() } else { None };
            let theirs = if order.is_ge() { theirs.next() } else { None };
            Some([
                ours.map(|row| self.item(row)),
                theirs.map(|row| other.item(row)),
            ])
        })
    }

    fn item<'a>(&self, row: &'a Row<T>) -> Item<'a, T> {
        match row {
            Row::Raw(key, entry) => {
                let cast = self.cast.expect("inserting a raw row sets the cast");
                (key, cast(entry))
            }
            Row::Decoded(row) => (&row.0, &row.1),
        }
    }
}

pub(super) struct Iter<'a, T> {
    map: &'a Map<T>,
    front: Cursor<'a, Row<T>>,
    back: Cursor<'a, Row<T>>,
    /// Keeps the two cursors from passing each other.
    remaining: usize,
}

impl<'a, T> Iterator for Iter<'a, T> {
    type Item = Item<'a, T>;

    fn next(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(self.map.item(self.front.next()?))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.remaining, Some(self.remaining))
    }
}

impl<T> DoubleEndedIterator for Iter<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(self.map.item(self.back.previous()?))
    }
}
