//! The state of a mirror at one revision.

use std::fmt;
use std::iter::FusedIterator;
use std::ops::RangeBounds;
use std::sync::Arc;

use bytes::Bytes;

use super::map::{Entry, Iter, Map, Raw};
use super::pack::pack_event;
use crate::{Bookmark, EventRef, Revision, Selector, SelectorPart};

/// The state of a mirror at one revision, returned by [`Mirror::view`](super::Mirror::view). Keys are
/// in byte order.
///
/// A view is immutable, so all reads from it are consistent. Cloning increments a reference count. An
/// old view keeps values in memory that the mirror has since overwritten.
///
/// `T` is the type of the values decoded by [`Mirror::watch_decoded`](super::Mirror::watch_decoded).
///
/// ```
/// use kvwatch::mirror::Snapshot;
///
/// let mut snapshot = Snapshot::at(7);
/// snapshot.extend([("app/b", "2"), ("app/a", "1"), ("zoo", "3")]);
/// let view = snapshot.into_view();
/// assert_eq!((view.revision(), view.len()), (7, 3));
/// assert_eq!(view.get("app/a").unwrap(), "1");
/// let values: Vec<_> = view.prefix("app/").map(|(_, value)| value).collect();
/// assert_eq!(values, ["1", "2"]);
/// ```
pub struct View<T = Raw> {
    pub(super) map: Map<T>,
    pub(super) revision: Revision,
    /// The first revision at which this is known to be the state.
    pub(super) changed: Revision,
    /// The engine's epoch, once a mirror shows the view.
    pub(super) epoch: u64,
    pub(super) missing: Option<Arc<Selector>>,
    /// The highest revision that the last read of the store may contain, if the mirror could not trust it. Otherwise 0.
    pub(super) may_contain_up_to: Revision,
    /// Whether this is a read that could not catch up. It may be newer than the events after its revision, so another
    /// read follows it.
    pub(super) awaits_reload: bool,
    /// After [`apply`](View::apply), the revision before the transaction that may still be incomplete.
    pub(super) last_complete: Option<Revision>,
}

impl<T> Clone for View<T> {
    fn clone(&self) -> Self {
        Self {
            map: self.map.clone(),
            missing: self.missing.clone(),
            ..*self
        }
    }
}

impl<T> View<T> {
    pub(super) fn empty(revision: Revision) -> Self {
        Self {
            map: Map::new(),
            revision,
            changed: revision,
            epoch: 0,
            missing: None,
            may_contain_up_to: 0,
            awaits_reload: false,
            last_complete: None,
        }
    }

    /// This state at another revision, if it is known to be the state there.
    pub(super) fn at(&self, revision: Revision) -> Option<Self> {
        (self.changed <= revision).then(|| Self {
            revision,
            ..self.clone()
        })
    }

    /// The revision of this state. The view contains every event up to that revision and no later
    /// one. If the engine assigns the revisions, a view that was just read [may be newer](super#what-readers-see).
    ///
    /// ```
    /// # let mut snapshot = kvwatch::mirror::Snapshot::at(7);
    /// # snapshot.extend([("app/a", "1"), ("app/b", "2"), ("other", "3")]);
    /// # let view = snapshot.into_view();
    /// assert_eq!(view.revision(), 7);
    /// ```
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The position of this state in the engine's history. A watch that starts
    /// [after](crate::WatchOptions::after) it delivers every later change. A view built directly from a
    /// snapshot has epoch 0.
    ///
    /// After [`apply`](View::apply), the bookmark stays before the event's transaction, because the view cannot tell
    /// whether that transaction has more events. A watch from there repeats the transaction.
    ///
    /// ```
    /// # use kvwatch::{Builder, Change, Selector, WatchOptions};
    /// # use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let read = |_: SnapshotRequest| Ok::<_, std::io::Error>(Snapshot::at(0));
    /// # let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
    /// driver.step()?;
    /// let view = mirror.view().unwrap();
    /// publisher.publish(Change::put("a", "1"))?;
    /// // What has changed since the view was taken:
    /// let mut changes = hub.watch_with("a", WatchOptions::new().after(view.bookmark()))?;
    /// assert_eq!(changes.recv()?.revision(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn bookmark(&self) -> Bookmark {
        Bookmark {
            epoch: self.epoch,
            revision: self.last_complete.unwrap_or(self.revision),
        }
    }

    /// The number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// Whether the view is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The keys that the store cannot read at this revision, such as those of a dropped table.
    ///
    /// The view keeps the last known entries of these keys, so those entries may be out of date. Watchers of the keys
    /// get a lag when the keys become unreadable, and another when they become readable again. Each lag arrives
    /// before any later change.
    ///
    /// ```
    /// # use kvwatch::mirror::View;
    /// fn is_member(view: &View, key: &[u8]) -> bool {
    ///     let is_known = view.missing().is_none_or(|missing| !missing.matches(key));
    ///     is_known && view.contains_key(key)
    /// }
    /// ```
    #[must_use]
    pub fn missing(&self) -> Option<&Selector> {
        self.missing.as_deref()
    }

    /// Copies the entries of the missing keys into a new read, in place of its own.
    pub(super) fn keep_missing(&self, read: View) -> View {
        let mut kept = read.clone();
        for part in read.missing().into_iter().flat_map(Selector::parts) {
            for (key, _) in read.part(part) {
                kept.map.remove(key);
            }
            for (key, entry) in self.part(part) {
                kept.map
                    .insert(key.clone(), entry.value().clone(), entry.revision());
            }
        }
        kept
    }

    /// The value of a key. `None` if the key does not exist.
    ///
    /// ```
    /// # let mut snapshot = kvwatch::mirror::Snapshot::at(7);
    /// # snapshot.extend([("app/a", "1"), ("app/b", "2"), ("other", "3")]);
    /// # let view = snapshot.into_view();
    /// assert_eq!(view.get("app/a").unwrap(), "1");
    /// assert_eq!(view.get("app/c"), None);
    /// ```
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.entry(key).map(Entry::value)
    }

    /// The value of a key with its revision and its decoded form. `None` if the key does not exist.
    ///
    /// ```
    /// # let mut snapshot = kvwatch::mirror::Snapshot::at(7);
    /// # snapshot.extend([("app/a", "1"), ("app/b", "2"), ("other", "3")]);
    /// # let view = snapshot.into_view();
    /// let entry = view.entry("app/a").unwrap();
    /// assert_eq!((entry.value(), entry.revision()), (&"1".into(), 7));
    /// ```
    #[must_use]
    pub fn entry(&self, key: impl AsRef<[u8]>) -> Option<&Entry<T>> {
        self.map.get(key.as_ref())
    }

    /// Whether a key exists.
    ///
    /// ```
    /// # let mut snapshot = kvwatch::mirror::Snapshot::at(7);
    /// # snapshot.extend([("app/a", "1"), ("app/b", "2"), ("other", "3")]);
    /// # let view = snapshot.into_view();
    /// assert!(view.contains_key("app/a") && !view.contains_key("app/c"));
    /// ```
    #[must_use]
    pub fn contains_key(&self, key: impl AsRef<[u8]>) -> bool {
        self.entry(key).is_some()
    }

    /// All keys and values, ordered by key.
    ///
    /// ```
    /// # let mut snapshot = kvwatch::mirror::Snapshot::at(7);
    /// # snapshot.extend([("app/a", "1"), ("app/b", "2"), ("other", "3")]);
    /// # let view = snapshot.into_view();
    /// for (key, value) in view.iter() {
    ///     println!("{} = {}", key.escape_ascii(), value.escape_ascii());
    /// }
    /// assert_eq!(view.iter().next_back().unwrap().0, "other");
    /// ```
    pub fn iter(&self) -> ViewIter<'_, T> {
        ViewIter {
            entries: self.map.iter(),
        }
    }

    /// All keys, with their values, revisions and decoded forms, ordered by key.
    ///
    /// ```
    /// # let mut snapshot = kvwatch::mirror::Snapshot::at(7);
    /// # snapshot.extend([("app/a", "1"), ("app/b", "2"), ("other", "3")]);
    /// # let view = snapshot.into_view();
    /// let newest = view.entries().map(|(_, entry)| entry.revision()).max();
    /// assert_eq!(newest, Some(7));
    /// ```
    #[must_use]
    pub fn entries(&self) -> impl DoubleEndedIterator<Item = (&Bytes, &Entry<T>)> {
        self.map.iter()
    }

    /// The keys that start with `prefix`, with their values, ordered by key. Finding the first one
    /// takes logarithmic time.
    ///
    /// ```
    /// # let mut snapshot = kvwatch::mirror::Snapshot::at(7);
    /// # snapshot.extend([("app/a", "1"), ("app/b", "2"), ("other", "3")]);
    /// # let view = snapshot.into_view();
    /// let keys: Vec<_> = view.prefix("app/").map(|(key, _)| key).collect();
    /// assert_eq!(keys, ["app/a", "app/b"]);
    /// ```
    pub fn prefix<'a>(
        &'a self,
        prefix: &'a (impl AsRef<[u8]> + ?Sized),
    ) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> {
        let entries = self.part(SelectorPart::Prefix(prefix.as_ref()));
        entries.map(|(key, entry)| (key, entry.value()))
    }

    /// The entries in a range of keys, ordered by key. Use `rev` for the opposite order. Finding the ends takes
    /// logarithmic time. A range whose start is above its end is empty.
    ///
    /// Pass the bounds as `&str`, `&[u8]` or owned keys.
    ///
    /// ```
    /// # let mut snapshot = kvwatch::mirror::Snapshot::at(7);
    /// # snapshot.extend([("app/a", "1"), ("app/b", "2"), ("other", "3")]);
    /// # let view = snapshot.into_view();
    /// let keys: Vec<_> = view.range("app/b"..).map(|(key, _)| key).collect();
    /// assert_eq!(keys, ["app/b", "other"]);
    /// let values: Vec<_> = view.range(.."other").rev().map(|(_, entry)| entry.value()).collect();
    /// assert_eq!(values, ["2", "1"]);
    /// ```
    pub fn range<K: AsRef<[u8]>>(
        &self,
        keys: impl RangeBounds<K>,
    ) -> impl DoubleEndedIterator<Item = (&Bytes, &Entry<T>)> {
        let start = keys.start_bound().map(K::as_ref);
        let end = keys.end_bound().map(K::as_ref);
        self.map.range(start, end)
    }

    /// Iterates in key order over the keys that differ from an older view of the same mirror. Use this
    /// when a consumer has missed events, but has the states before and after.
    ///
    /// This skips the memory that both views share, so a few changes are found quickly. After a reload, it compares
    /// every key. [`Mirror::watch_state`](super::Mirror::watch_state) delivers changes one by one instead.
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
        let each = older.map.unshared(&self.map).filter_map(|[old, new]| {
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

    /// The lowest key that `selector` does not match. It is the first of all keys, or it follows a part.
    pub(super) fn key_outside(&self, selector: &Selector) -> Option<&Bytes> {
        let mut gaps = std::iter::once(Vec::new()).chain(selector.parts().filter_map(end_of));
        gaps.find_map(|start| {
            let (key, _) = self.map.iter_from(&start).next()?;
            (!selector.matches(key)).then_some(key)
        })
    }

    /// The keys that a part of a selector matches.
    pub(super) fn part<'a>(
        &'a self,
        part: SelectorPart<'a>,
    ) -> impl Iterator<Item = (&'a Bytes, &'a Entry<T>)> {
        self.map
            .iter_from(start_of(part))
            .take_while(move |(key, _)| match part {
                SelectorPart::Exact(exact) => key[..] == *exact,
                SelectorPart::Range(_, end) => key[..] < *end,
                SelectorPart::Prefix(prefix) => key.starts_with(prefix),
                _ => true,
            })
    }
}

/// An empty view at revision 0.
impl<T> Default for View<T> {
    fn default() -> Self {
        Self::empty(0)
    }
}

impl View {
    /// Applies an event, and advances the view to its revision. A consumer of a
    /// [`StateWatcher`](super::StateWatcher) can use this to keep the state that matches its last
    /// event. Apply all events of a transaction before you read. The [`bookmark`](Self::bookmark) stays before the
    /// event's transaction.
    ///
    /// ```
    /// use kvwatch::mirror::View;
    /// use kvwatch::{Builder, Change};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// let mut state = View::default();
    /// state.apply(watcher.recv()?.as_ref());
    /// assert_eq!((state.revision(), state.get("a").unwrap()), (1, &"1".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn apply(&mut self, event: EventRef<'_>) {
        if event.revision() != self.revision {
            // The event begins a transaction, so the previous transaction is complete.
            self.last_complete = Some(self.revision.min(event.revision().saturating_sub(1)));
        }
        self.revision = event.revision();
        self.changed = event.revision();
        match pack_event(event) {
            Some((key, value)) => self.map.insert(key, value, event.revision()),
            None => _ = self.map.remove(event.key()),
        }
    }

    /// This state without the keys that `selector` does not match.
    pub(super) fn into_matching(self, selector: &Selector) -> Self {
        if self.key_outside(selector).is_none() {
            return self;
        }
        // The hub has accepted the selector, so its parts are sorted and disjoint.
        let ranges = selector.parts().map(|part| (start_of(part), end_of(part)));
        let map = self.map.slice(ranges);
        Self { map, ..self }
    }
}

/// The lowest key that a part matches.
fn start_of(part: SelectorPart<'_>) -> &[u8] {
    match part {
        SelectorPart::Exact(start)
        | SelectorPart::Range(start, _)
        | SelectorPart::Prefix(start)
        | SelectorPart::FromKey(start) => start,
        _ => &[],
    }
}

/// The lowest key above a part, if there is one.
fn end_of(part: SelectorPart<'_>) -> Option<Vec<u8>> {
    match part {
        SelectorPart::Exact(key) => Some([key, &[0]].concat()),
        SelectorPart::Range(_, end) => Some(end.to_vec()),
        SelectorPart::Prefix(prefix) => {
            let last = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
            Some([&prefix[..last], &[prefix[last] + 1]].concat())
        }
        _ => None,
    }
}

impl<T> fmt::Debug for View<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("View")
            .field("revision", &self.revision)
            .field("len", &self.len())
            .finish_non_exhaustive()
    }
}

impl<'a, T> IntoIterator for &'a View<T> {
    type Item = (&'a Bytes, &'a Bytes);
    type IntoIter = ViewIter<'a, T>;

    fn into_iter(self) -> ViewIter<'a, T> {
        self.iter()
    }
}

/// An iterator over all keys and values in key order, returned by [`View::iter`].
///
/// ```
/// use kvwatch::mirror::Snapshot;
///
/// let mut snapshot = Snapshot::at(1);
/// snapshot.extend([("b", "2"), ("a", "1")]);
/// let view = snapshot.into_view();
/// let keys: Vec<_> = view.iter().map(|(key, _)| key).collect();
/// assert_eq!(keys, ["a", "b"]);
/// ```
#[must_use = "iterators do nothing until they are used"]
pub struct ViewIter<'a, T = Raw> {
    entries: Iter<'a, T>,
}

impl<'a, T> Iterator for ViewIter<'a, T> {
    type Item = (&'a Bytes, &'a Bytes);

    fn next(&mut self) -> Option<Self::Item> {
        self.entries.next().map(|(key, entry)| (key, entry.value()))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.entries.size_hint()
    }
}

impl<T> DoubleEndedIterator for ViewIter<'_, T> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let (key, entry) = self.entries.next_back()?;
        Some((key, entry.value()))
    }
}

impl<T> ExactSizeIterator for ViewIter<'_, T> {}
impl<T> FusedIterator for ViewIter<'_, T> {}

impl<T> fmt::Debug for ViewIter<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ViewIter")
            .field("remaining", &self.len())
            .finish_non_exhaustive()
    }
}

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

// Hidden methods, for the other crates of kvwatch. They are not part of the API.
impl<T> View<T> {
    /// The highest revision whose commit this state can contain.
    #[doc(hidden)]
    #[must_use]
    pub fn newest_commit(&self) -> Revision {
        self.revision.max(self.may_contain_up_to)
    }

    /// Whether the events after this state could take its values back. The mirror's next state replaces them.
    #[doc(hidden)]
    #[must_use]
    pub fn awaits_reload(&self) -> bool {
        self.awaits_reload
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn finds_each_change_between_related_views() {
        let mut random = fastrand::Rng::with_seed(1);
        let mut views = vec![View::default()];
        for step in 0..150 {
            let mut new: View = views[step].clone();
            let first = random.u16(..1000);
            let deletes = random.bool();
            for key in (first..)
                .take(1 << random.u8(..10))
                .map(|key| key.to_string())
            {
                if deletes {
                    new.map.remove(key.as_bytes());
                } else {
                    new.map.insert(key.into(), vec![random.u8(..2)].into(), 0);
                }
            }
            let old = &views[step.saturating_sub(random.usize(..3))];
            let mut keys = BTreeSet::from_iter(old.iter().chain(&new).map(|(key, _)| key));
            keys.retain(|key| old.get(key) != new.get(key));
            assert!(old.diff(&new).map(|row| row.key).eq(keys.clone()));
            assert!(new.diff(old).map(|row| row.key).eq(keys));
            views.push(new);
        }
    }
}
