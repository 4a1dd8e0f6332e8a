//! The stored cursor, from which a source resumes after a restart.
//!
//! A revision alone is not enough, because a restored backup reuses revisions. A *position* adds facts that the
//! next run can check, such as "in cluster 7, revision 9 had 3 keys, and the most recently written ones had this
//! hash". A [`Cursor`] is a position plus the hub's *epoch*, the ID that ties bookmarks to a history.

use kvwatch::Revision;

use super::prints::KeysPrint;

/// The format version, which is the first byte.
const VERSION: u8 = 1;
/// The number of little-endian `u64` fields after the version.
const NUMBERS: usize = 6;

/// The place where a source continues after a restart, with the proof that it is the same history: from
/// [`SourceHandle::cursor`](super::SourceHandle::cursor).
///
/// Store its bytes, and pass them to [`EtcdSource::resume`](super::EtcdSource::resume). The new hub accepts
/// every [`Bookmark`](kvwatch::Bookmark) of the old one that is not above the cursor.
///
/// To make sure that the cursor covers a bookmark, take the bookmark first, and store the cursor first.
///
/// ```no_run
/// # use kvwatch::Watcher;
/// # use kvwatch_etcd::source::SourceHandle;
/// use std::fs;
///
/// # fn keep(source: &SourceHandle, watcher: &Watcher) -> std::io::Result<()> {
/// // After an event was handled:
/// let bookmark = watcher.bookmark();
/// if let Some(cursor) = source.cursor() {
///     fs::write("cursor", cursor.to_bytes())?;
///     fs::write("bookmark", bookmark.to_string())?;
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Cursor {
    pub(super) epoch: u64,
    pub(super) position: Position,
}

/// A revision, with the facts that identify its history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) cluster: u64,
    pub(super) revision: Revision,
    /// The number of keys at `revision`.
    pub(super) count: u64,
    /// The revision from which `newest_keys` covers changes. It is usually the highest `mod_revision` of any key,
    /// and may exceed `revision` if the source knew no such key. It then says that no key has changed at `newest` or later.
    pub(super) newest: Revision,
    /// The hash of the keys whose `mod_revision` is at least `newest`.
    pub(super) newest_keys: KeysPrint,
}

impl Cursor {
    /// The number of bytes.
    pub const LEN: usize = 1 + 8 * NUMBERS;

    /// The cursor as bytes. Later versions of this crate read them too.
    ///
    /// ```
    /// # use kvwatch_etcd::source::Cursor;
    /// # let cursor = Cursor::from_bytes(&[1; Cursor::LEN])?;
    /// let bytes: [u8; Cursor::LEN] = cursor.to_bytes();
    /// assert_eq!(Cursor::from_bytes(&bytes), Ok(cursor));
    /// # Ok::<(), kvwatch_etcd::source::InvalidCursor>(())
    /// ```
    #[must_use]
    pub fn to_bytes(&self) -> [u8; Self::LEN] {
        let Position {
            cluster,
            revision,
            count,
            newest,
            newest_keys,
        } = self.position;
        let numbers = [self.epoch, cluster, revision, count, newest, newest_keys.0];
        let mut bytes = [VERSION; Self::LEN];
        for (place, number) in bytes[1..].chunks_exact_mut(8).zip(numbers) {
            place.copy_from_slice(&number.to_le_bytes());
        }
        bytes
    }

    /// Reads a cursor.
    ///
    /// ```no_run
    /// use kvwatch_etcd::source::{Cursor, EtcdSource};
    /// use std::fs;
    ///
    /// let mut source = EtcdSource::to(["http://10.0.0.1:2379"]).prefix("app/");
    /// // There is none before the first run.
    /// if let Ok(bytes) = fs::read("cursor") {
    ///     let bookmark = fs::read_to_string("bookmark")?.parse()?;
    ///     source = source.resume(Cursor::from_bytes(&bytes)?, [bookmark]);
    /// }
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    ///
    /// # Errors
    /// If these are not the bytes of a cursor.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, InvalidCursor> {
        let invalid = InvalidCursor { len: bytes.len() };
        let Some((&VERSION, numbers)) = bytes.split_first() else {
            return Err(invalid);
        };
        let (numbers, []) = numbers.as_chunks::<8>() else {
            return Err(invalid);
        };
        let &[epoch, cluster, revision, count, newest, newest_keys] = numbers else {
            return Err(invalid);
        };
        let number = u64::from_le_bytes;
        let position = Position {
            cluster: number(cluster),
            revision: number(revision),
            count: number(count),
            newest: number(newest),
            newest_keys: KeysPrint(number(newest_keys)),
        };
        Ok(Self {
            epoch: number(epoch),
            position,
        })
    }
}

/// Bytes that are not those of a [`Cursor`].
///
/// ```
/// use kvwatch_etcd::source::Cursor;
///
/// // A file that was cut.
/// let refused = Cursor::from_bytes(&[1; 20]).unwrap_err();
/// assert!(refused.to_string().starts_with("these 20 bytes are no cursor"));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "these {len} bytes are no cursor: one has {} bytes, of which the first is {VERSION}",
    Cursor::LEN
)]
pub struct InvalidCursor {
    len: usize,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_is_read_back_and_other_bytes_are_refused() {
        let position = Position {
            cluster: 2,
            revision: 3,
            count: 4,
            newest: 5,
            newest_keys: KeysPrint(u64::MAX),
        };
        let cursor = Cursor { epoch: 1, position };
        let bytes = cursor.to_bytes();
        assert_eq!(Cursor::from_bytes(&bytes), Ok(cursor));
        let mut other_version = bytes;
        other_version[0] += 1;
        for bytes in [&bytes[..48], &[], &other_version, &[bytes, bytes].concat()] {
            let refused = Cursor::from_bytes(bytes).unwrap_err().to_string();
            assert!(refused.contains("one has 49 bytes"), "{refused}");
        }
    }
}
