//! Reading the store for a mirror.

use std::fmt;
use std::future::{Future, ready};
use std::sync::Arc;

use bytes::Bytes;

use super::pack::pack;
use super::view::View;
use crate::{Change, Revision, Selector};

/// Reads the store for a mirror: once for the initial state, and again after each lag.
///
/// Every `FnMut(SnapshotRequest) -> Result<Snapshot, E>` is a reader. [`read_async`] turns a
/// closure that returns a future into one.
///
/// If your store has no revisions, return its current rows in `Snapshot::at(request.at_least())`.
/// [Only a store that passes its own revisions may read a replica](crate::guide::library#keep-a-copy).
///
/// A read must be consistent: it must contain every commit up to its revision and no later one. A store
/// that is read in pages must read all pages at the same version, or in one transaction:
///
/// ```
/// use kvwatch::mirror::{Snapshot, SnapshotReader, SnapshotRequest};
/// # #[derive(Clone)] struct Store;
/// # impl Store {
/// #     async fn revision(&self) -> u64 { 9 }
/// #     async fn page(&self, at: u64, after: Option<bytes::Bytes>) -> Result<Vec<(bytes::Bytes, bytes::Bytes)>, std::io::Error> {
/// #         Ok(if after.is_none() { vec![("a".into(), "1".into())] } else { vec![] })
/// #     }
/// # }
///
/// struct Pages(Store);
///
/// impl SnapshotReader for Pages {
///     type Error = std::io::Error;
///
///     async fn read(&mut self, _: SnapshotRequest) -> Result<Snapshot, Self::Error> {
///         let mut snapshot = Snapshot::at(self.0.revision().await);
///         let mut after = None;
///         loop {
///             let page = self.0.page(snapshot.revision(), after).await?;
///             let Some((last, _)) = page.last() else {
///                 return Ok(snapshot);
///             };
///             after = Some(last.clone());
///             snapshot.extend(page);
///         }
///     }
/// }
/// # let mut pages = Pages(Store);
/// # let read = pages.read(SnapshotRequest::new(kvwatch::Selector::all(), 0));
/// # assert_eq!(futures::executor::block_on(read).unwrap().into_view().len(), 1);
/// ```
pub trait SnapshotReader {
    /// The error of a failed read.
    type Error: fmt::Display;

    /// Reads every key that the request's selector matches. The snapshot carries the revision of the
    /// read.
    ///
    /// The mirror ignores keys that the selector does not match, so a store that keeps its state as a
    /// snapshot may return a clone of it: see [`Snapshot::apply`]. If the future is dropped before it
    /// completes, the read restarts later.
    ///
    /// # Errors
    /// The driver returns the error from its step, and the mirror keeps its state: see
    /// [`MirrorDriver`](super::MirrorDriver).
    fn read(
        &mut self,
        request: SnapshotRequest,
    ) -> impl Future<Output = Result<Snapshot, Self::Error>> + Send;

    /// The store's current state, if it keeps one [in memory](Snapshot::apply). This must not block.
    ///
    /// The mirror uses the snapshot as its view instead of applying events, so both share one copy of the data. **The
    /// snapshot must be exactly the state at its revision, as the engine numbers it.** The mirror cannot check that.
    /// Return `None`, the default, if the store's numbers may differ. Any call may return `None`, as when a lock is busy.
    ///
    /// The mirror applies the events, without waiting, if it gets `None`, or if the snapshot is older than those events,
    /// is not published yet, or has a key outside the selector. A mirror that decodes values or keeps past views always
    /// applies events.
    fn in_memory(&self) -> Option<Snapshot> {
        None
    }
}

impl<F, E> SnapshotReader for F
where
    F: FnMut(SnapshotRequest) -> Result<Snapshot, E>,
    E: fmt::Display + Send,
{
    type Error = E;

    fn read(
        &mut self,
        request: SnapshotRequest,
    ) -> impl Future<Output = Result<Snapshot, E>> + Send {
        ready(self(request))
    }
}

/// Turns a closure that returns a future into a [`SnapshotReader`].
///
/// ```
/// use kvwatch::mirror::{Mirror, Snapshot, SnapshotRequest, read_async};
/// use kvwatch::{Builder, Selector};
///
/// # futures::executor::block_on(async {
/// let (_publisher, hub) = Builder::new().spawn()?;
/// let read = read_async(|request: SnapshotRequest| async move {
///     Ok::<_, std::io::Error>(Snapshot::at(request.at_least()))
/// });
/// let (mirror, mut driver) = Mirror::watch(&hub, Selector::all(), read)?;
/// driver.step_async().await?;
/// assert!(mirror.view().unwrap().is_empty());
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # }).unwrap();
/// ```
pub fn read_async<F, R, E>(read: F) -> ReadAsync<F>
where
    F: FnMut(SnapshotRequest) -> R,
    R: Future<Output = Result<Snapshot, E>> + Send,
{
    ReadAsync { read }
}

/// A [`SnapshotReader`] that calls a closure. Returned by [`read_async`].
#[must_use = "a reader does nothing unless a mirror uses it"]
pub struct ReadAsync<F> {
    read: F,
}

impl<F, R, E> SnapshotReader for ReadAsync<F>
where
    F: FnMut(SnapshotRequest) -> R,
    R: Future<Output = Result<Snapshot, E>> + Send,
    E: fmt::Display,
{
    type Error = E;

    fn read(
        &mut self,
        request: SnapshotRequest,
    ) -> impl Future<Output = Result<Snapshot, E>> + Send {
        (self.read)(request)
    }
}

impl<F> fmt::Debug for ReadAsync<F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadAsync").finish_non_exhaustive()
    }
}

/// The request that a mirror passes to its [`SnapshotReader`].
///
/// ```
/// use kvwatch::Selector;
/// use kvwatch::mirror::SnapshotRequest;
///
/// let request = SnapshotRequest::new(Selector::prefix("app/"), 7);
/// assert!(request.selector().matches(b"app/a"));
/// assert_eq!(request.at_least(), 7);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotRequest {
    selector: Selector,
    at_least: Revision,
    pub(super) has_state: bool,
}

impl SnapshotRequest {
    /// Creates a request, for testing a reader.
    #[must_use]
    pub fn new(selector: Selector, at_least: Revision) -> Self {
        Self {
            selector,
            at_least,
            has_state: false,
        }
    }

    /// The selector of the keys to read.
    #[must_use]
    pub fn selector(&self) -> &Selector {
        &self.selector
    }

    /// The lowest revision at which a read always succeeds, because the watcher delivers every event
    /// above it. A store that makes each change readable before publishing it is already at this
    /// revision. A replica may have to wait for it. An older read succeeds only if the history or the
    /// [`Replay`](crate::Replay) source still holds the events after it.
    ///
    /// A store without revisions gives this number to its snapshot: see [`SnapshotReader`].
    #[must_use]
    pub fn at_least(&self) -> Revision {
        self.at_least
    }
}

/// All keys and values of a selector at one revision: the result of a [`SnapshotReader`].
///
/// A key may be inserted more than once, for example because two parts of a union match it. The last
/// value wins. `insert` copies no key or value, so a `Bytes` that is a slice of a larger buffer keeps
/// the whole buffer in memory.
///
/// ```
/// use kvwatch::mirror::Snapshot;
///
/// let mut snapshot = Snapshot::at(7);
/// snapshot.insert("app/a", "1");
/// snapshot.extend([("app/a", "2"), ("app/b", "3")]);
/// assert_eq!(snapshot.revision(), 7);
/// assert_eq!(snapshot.into_view().get("app/a").unwrap(), "2");
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Snapshot {
    view: View,
}

impl Snapshot {
    /// Creates an empty snapshot at this revision.
    pub fn at(revision: Revision) -> Self {
        Self {
            view: View::empty(revision),
        }
    }

    /// Inserts a key, or replaces its value. For borrowed slices, call [`insert_copy`](Self::insert_copy).
    pub fn insert(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.insert_at(key, value, self.view.revision);
    }

    /// Like [`insert`](Self::insert), but copies a borrowed key and value.
    ///
    /// ```
    /// # use kvwatch::mirror::Snapshot;
    /// let page = b"port80".to_vec();
    /// let mut snapshot = Snapshot::at(7);
    /// snapshot.insert_copy(&page[..4], &page[4..]);
    /// drop(page);
    /// assert_eq!(snapshot.get("port").unwrap(), "80");
    /// ```
    pub fn insert_copy(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        let (key, value) = pack(key.as_ref(), value.as_ref());
        self.insert(key, value);
    }

    /// Like [`insert`](Self::insert), but also sets the revision of the key's last change, for
    /// [`Entry::revision`](super::Entry::revision).
    ///
    /// ```
    /// # use kvwatch::mirror::Snapshot;
    /// let mut snapshot = Snapshot::at(7);
    /// snapshot.insert_at("a", "1", 5);
    /// assert_eq!(snapshot.into_view().entry("a").unwrap().revision(), 5);
    /// ```
    pub fn insert_at(
        &mut self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        revision: Revision,
    ) {
        self.view.map.insert(key.into(), value.into(), revision);
    }

    /// Applies a transaction, and advances the snapshot to its revision.
    ///
    /// Cloning increments a reference count, and a change copies only the path to its key. A store can
    /// therefore keep its state as a snapshot, and serve any number of mirrors with clones:
    ///
    /// ```
    /// use kvwatch::Change;
    /// use kvwatch::mirror::Snapshot;
    ///
    /// let mut state = Snapshot::at(0);
    /// state.apply(1, &[Change::put("app/a", "1"), Change::put("app/b", "2")]);
    /// let before = state.clone().into_view();
    /// state.apply(2, &[Change::delete("app/a")]);
    /// assert_eq!((before.len(), state.into_view().len()), (2, 1));
    /// ```
    pub fn apply<'a>(&mut self, revision: Revision, changes: impl IntoIterator<Item = &'a Change>) {
        for change in changes {
            match change.value() {
                Some(value) => self.insert_at(change.key().clone(), value.clone(), revision),
                None => _ = self.view.map.remove(change.key()),
            }
        }
        self.view.revision = revision;
        self.view.changed = revision;
    }

    /// The value of a key. `None` if the key does not exist.
    ///
    /// ```
    /// # use kvwatch::mirror::Snapshot;
    /// let mut snapshot = Snapshot::at(7);
    /// snapshot.insert("a", "1");
    /// assert_eq!(snapshot.get("a").unwrap(), "1");
    /// ```
    #[must_use]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Option<&Bytes> {
        self.view.get(key)
    }

    /// The revision of the read.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.view.revision
    }

    /// Returns the state as a view, to read its keys.
    ///
    /// ```
    /// # use kvwatch::mirror::Snapshot;
    /// let mut snapshot = Snapshot::at(7);
    /// snapshot.insert("a", "1");
    /// let view = snapshot.into_view();
    /// assert_eq!((view.revision(), view.len()), (7, 1));
    /// ```
    #[must_use]
    pub fn into_view(self) -> View {
        self.view
    }
}

impl<K: Into<Bytes>, V: Into<Bytes>> Extend<(K, V)> for Snapshot {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

// Hidden methods, for the other crates of kvwatch. They are not part of the API.
impl SnapshotRequest {
    /// Whether the mirror has an earlier state, from which it keeps the [missing](Snapshot::set_missing) keys.
    #[must_use]
    #[doc(hidden)]
    pub fn has_state(&self) -> bool {
        self.has_state
    }
}

impl Snapshot {
    /// Names the keys that the store cannot read now: see [`View::missing`]. Publish a lag whenever they change.
    ///
    /// A mirror that [has a state](SnapshotRequest::has_state) keeps its own entries for them. For any other, insert their
    /// last known entries, or fail the read.
    ///
    /// ```
    /// use kvwatch::{Selector, mirror::Snapshot};
    ///
    /// let mut snapshot = Snapshot::at(7);
    /// snapshot.set_missing(Some(Selector::prefix("members/")));
    /// assert!(snapshot.into_view().missing().is_some());
    /// ```
    #[doc(hidden)]
    pub fn set_missing(&mut self, keys: Option<Selector>) {
        self.view.missing = keys.map(Arc::new);
    }
}
