//! Changes, their kinds, and revisions.

use std::fmt;

use bstr::BStr;
use bytes::Bytes;

/// The number of a transaction. Revisions increase with each transaction, and 0 means "before the first
/// one".
///
/// The publisher numbers transactions consecutively, unless the store assigns its own revisions, such
/// as Raft log indexes. These must increase, and must not exceed [`MAX_REVISION`]. A store that skips numbers
/// declares [`sparse_revisions`](crate::Builder::sparse_revisions).
pub type Revision = u64;

/// The largest revision that can be published. The engine reserves the number above it for a revision that never
/// comes.
pub const MAX_REVISION: Revision = u64::MAX - 1;

/// Whether a change is a put or a delete.
///
/// ```
/// # use kvwatch_core::{Change, EventKind};
/// assert_eq!(Change::put("a", "").kind(), EventKind::Put);
/// assert_eq!(Change::delete("a").kind(), EventKind::Delete);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventKind {
    /// The key has a new value.
    Put,
    /// The key was deleted.
    Delete,
}

/// The value that a key held before a change, if the store provided it.
///
/// The engine never reads the store, so attach the value with [`Change::with_prev_value`] if you have
/// it. [`Hub::wants_prev_value`](crate::Hub::wants_prev_value) tells you whether any watcher wants it.
///
/// ```
/// # use kvwatch_core::PrevValue;
/// # use bytes::Bytes;
/// let old: PrevValue = PrevValue::Value(Bytes::from("80"));
/// assert_eq!(old.map(|value| value.len()), PrevValue::Value(2));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum PrevValue<B = Bytes> {
    /// The key did not exist.
    Absent,
    /// The key held this value.
    Value(B),
    /// The store did not provide the value, or the watcher did not request it.
    #[default]
    Unavailable,
}

impl<B> PrevValue<B> {
    /// Applies a function to the value, if there is one.
    ///
    /// ```
    /// # use kvwatch_core::PrevValue;
    /// let old: PrevValue<&str> = PrevValue::Value("80");
    /// assert_eq!(old.map(str::len), PrevValue::Value(2));
    /// ```
    pub fn map<T>(self, convert: impl FnOnce(B) -> T) -> PrevValue<T> {
        match self {
            Self::Absent => PrevValue::Absent,
            Self::Value(value) => PrevValue::Value(convert(value)),
            Self::Unavailable => PrevValue::Unavailable,
        }
    }
}

impl PrevValue {
    /// Borrows the previous value, in the form that [`Event::prev_value`](crate::Event::prev_value)
    /// returns.
    #[must_use]
    pub fn as_ref(&self) -> PrevValue<&BStr> {
        match self {
            Self::Absent => PrevValue::Absent,
            Self::Value(value) => PrevValue::Value(BStr::new(value)),
            Self::Unavailable => PrevValue::Unavailable,
        }
    }
}

/// A put or a delete of one key, to be published.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Change, EventKind, PrevValue};
///
/// let change = Change::put("app/a", "1").with_prev_value(PrevValue::Absent);
/// assert_eq!(change.kind(), EventKind::Put);
/// assert_eq!(change.value().unwrap(), "1");
/// ```
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Change {
    pub(crate) key: Bytes,
    /// `None` for a delete.
    pub(crate) value: Option<Bytes>,
    pub(crate) prev: PrevValue,
}

impl Change {
    /// Creates a put, which sets the key to `value`. The value may be empty. This function takes no borrowed
    /// slices, so publish borrowed data through a [`Draft`](crate::Draft).
    ///
    /// Publishing copies keys and values of up to 512 bytes, and frees the originals. For longer ones, the engine
    /// keeps a reference to your buffer. If they are slices of a larger buffer, use [`detached`](Self::detached), so
    /// that the rest of that buffer can be freed.
    ///
    /// A key or value can be anything that converts to [`Bytes`] without a copy: a `String`, a `Vec<u8>` or a
    /// literal. To build a `Change` from borrowed data, call `to_owned` on it:
    ///
    /// ```
    /// # use kvwatch_core::{Bytes, Change};
    /// fn set(key: &str, value: &[u8]) -> Change {
    ///     Change::put(key.to_owned(), value.to_owned())
    /// }
    /// assert_eq!(set("a", b"1"), Change::put("a", "1"));
    /// assert_eq!(set("a", b"1"), Change::put("a", Bytes::from_static(b"1")));
    /// ```
    #[must_use]
    pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self {
            key: key.into(),
            value: Some(value.into()),
            prev: PrevValue::Unavailable,
        }
    }

    /// Creates a delete of this key.
    ///
    /// ```
    /// # use kvwatch_core::Change;
    /// assert_eq!(Change::delete("a").value(), None);
    /// ```
    #[must_use]
    pub fn delete(key: impl Into<Bytes>) -> Self {
        Self {
            key: key.into(),
            value: None,
            prev: PrevValue::Unavailable,
        }
    }

    /// Sets the value that the key held before. Without it, events have
    /// [`PrevValue::Unavailable`].
    ///
    /// ```
    /// # use kvwatch_core::{Change, PrevValue};
    /// let change = Change::delete("a").with_prev_value(PrevValue::Value("1".into()));
    /// assert_eq!(change.prev_value(), &PrevValue::Value("1".into()));
    /// ```
    #[must_use]
    pub fn with_prev_value(mut self, prev: PrevValue) -> Self {
        self.prev = prev;
        self
    }

    /// Copies the key and the values into their own buffers.
    ///
    /// A slice of a [`Bytes`] keeps the whole buffer alive, such as a network message or a file page,
    /// and a vector keeps its spare capacity. The engine counts only lengths toward its limits. Detach such
    /// changes before you publish them or return them from a [`Replay`](crate::Replay) source.
    ///
    /// ```
    /// # use kvwatch_core::Change;
    /// let message = bytes::Bytes::from(vec![b'v'; 1024 * 1024]);
    /// let change = Change::put("a", message.slice(..600)).detached();
    /// assert!(message.is_unique()); // Dropping it frees its memory.
    /// # let _ = change;
    /// ```
    #[must_use]
    pub fn detached(self) -> Self {
        let own = |bytes: Bytes| Bytes::copy_from_slice(&bytes);
        Self {
            key: own(self.key),
            value: self.value.map(own),
            prev: self.prev.map(own),
        }
    }

    /// Whether this is a put or a delete.
    #[must_use]
    pub fn kind(&self) -> EventKind {
        match self.value {
            Some(_) => EventKind::Put,
            None => EventKind::Delete,
        }
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// The new value; `None` for a delete.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        self.value.as_ref()
    }

    /// The value that the key held before.
    #[must_use]
    pub fn prev_value(&self) -> &PrevValue {
        &self.prev
    }
}

impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = f.debug_struct(match self.kind() {
            EventKind::Put => "Put",
            EventKind::Delete => "Delete",
        });
        out.field("key", &BStr::new(&self.key));
        if let Some(value) = &self.value {
            out.field("value", &BStr::new(value));
        }
        if self.prev != PrevValue::Unavailable {
            out.field("prev_value", &self.prev.as_ref());
        }
        out.finish()
    }
}
