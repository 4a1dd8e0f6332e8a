//! The difference between two states.

use std::cmp::Ordering;
use std::fmt;
use std::iter;

use bytes::Bytes;

use super::entry::{Entry, Raw};
use super::view::View;

/// A key whose value differs between two views. Returned by [`View::diff`].
///
/// ```
/// # use kvwatch::{mirror::{Snapshot, View}};
/// # let mut snapshot = kvwatch::mirror::Snapshot::at(7);
/// # snapshot.extend([("app/a", "1"), ("app/b", "2"), ("other", "3")]);
/// # let view = snapshot.into_view();
/// let empty = View::default();
/// let first = view.diff(&empty).next().unwrap();
/// assert_eq!((first.key, first.old.is_none()), (&"app/a".into(), true));
/// ```
pub struct Difference<'a, T = Raw> {
    /// The key.
    pub key: &'a Bytes,
    /// The entry in the older view, or `None` if the key was created since.
    pub old: Option<&'a Entry<T>>,
    /// The entry in the newer view, or `None` if the key was deleted.
    pub new: Option<&'a Entry<T>>,
}

impl<T> fmt::Debug for Difference<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Difference")
            .field("key", &self.key)
            .field("old", &self.old)
            .field("new", &self.new)
            .finish()
    }
}

impl<T> View<T> {
    /// Iterates in key order over the keys that differ from an older view of the same mirror. Use this
    /// when a consumer has missed events, but has the states before and after.
    ///
    /// This compares every key of both views. [`Mirror::watch_state`](super::Mirror::watch_state)
    /// delivers changes one by one instead.
    ///
    /// ```
    /// use kvwatch::mirror::Snapshot;
    ///
    /// let view = |entries: &[(&'static str, &'static str)]| {
    ///     let mut snapshot = Snapshot::at(7);
    ///     snapshot.extend(entries.iter().copied());
    ///     snapshot.into_view()
    /// };
    /// let old = view(&[("a", "1"), ("b", "1"), ("c", "1")]);
    /// let new = view(&[("a", "1"), ("b", "2"), ("d", "1")]);
    /// let changed: Vec<_> = new.diff(&old).map(|difference| difference.key).collect();
    /// assert_eq!(changed, ["b", "c", "d"]);
    /// ```
    pub fn diff<'a>(&'a self, older: &'a Self) -> impl Iterator<Item = Difference<'a, T>> {
        let mut old = older.entries().peekable();
        let mut new = self.entries().peekable();
        let each = iter::from_fn(move || {
            let order = match (old.peek(), new.peek()) {
                (Some((old, _)), Some((new, _))) => old.cmp(new),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => return None,
            };
            let old = if order.is_le() { old.next() } else { None };
            let new = if order.is_ge() { new.next() } else { None };
            let (key, _) = old.or(new)?;
            Some(Difference {
                key,
                old: old.map(|(_, entry)| entry),
                new: new.map(|(_, entry)| entry),
            })
        });
        each.filter(|difference| {
            difference.old.map(Entry::value) != difference.new.map(Entry::value)
        })
    }
}
