//! The entries of a mirror.

use std::fmt;

use bytes::Bytes;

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
    pub(super) fn raw(value: Bytes, revision: Revision) -> Self {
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
