//! Bookmarks: the positions from which consumers resume.

mod epochs;
mod lineage;

use std::error::Error;
use std::fmt;
use std::str::FromStr;

use crate::change::Revision;
pub(crate) use epochs::Epochs;
pub use lineage::{Lineage, LineageError};

/// The position from which a consumer resumes: a revision and the epoch that it belongs to.
///
/// **Save [`Watcher::bookmark`](crate::Watcher::bookmark), and not the bookmark of an event.** An event's bookmark
/// covers the whole transaction, so a consumer that stops within that transaction silently skips the rest.
///
/// Receive a batch, apply it, and then save the watcher's bookmark with the consumer's own state, as text or as two
/// numbers. The view of a mirror has a bookmark too. After a restart, pass the saved bookmark to
/// [`WatchOptions::after`](crate::WatchOptions::after), which delivers everything above its revision.
///
/// If the store was replaced or rolled back in the meantime, its revisions refer to different commits.
/// The epoch lets the engine detect that: the watch fails with
/// [`OtherEpoch`](crate::WatchError::OtherEpoch), or with [`RolledBack`](crate::WatchError::RolledBack)
/// if the store keeps a [`Lineage`](crate::Lineage).
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change, Selector, WatchError, WatchOptions};
///
/// const CLUSTER: u64 = 0x5eed;
/// let (mut publisher, hub) = Builder::new().epoch(CLUSTER).spawn()?;
/// let mut watcher = hub.watch(Selector::all())?;
/// publisher.publish(Change::put("a", "1"))?;
/// for event in watcher.recv_batch()?.iter() {
///     println!("{event:?}");
/// }
/// let bookmark = watcher.bookmark();
/// assert_eq!((bookmark.epoch, bookmark.revision), (CLUSTER, 1));
///
/// publisher.publish(Change::put("a", "2"))?;
/// let mut resumed = hub.watch_with("a", WatchOptions::new().after(bookmark))?;
/// assert_eq!(resumed.recv()?.revision(), 2);
///
/// let (_publisher, other) = Builder::new().spawn()?;
/// let refused = other.watch_with("a", WatchOptions::new().after(bookmark));
/// assert!(matches!(refused, Err(WatchError::OtherEpoch { .. })));
///
/// assert_eq!(bookmark.to_string(), "5eed-1");
/// assert_eq!("5eed-1".parse(), Ok(bookmark));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Bookmark {
    /// The epoch of the engine: see [`Builder::epoch`](crate::Builder::epoch).
    pub epoch: u64,
    /// The revision up to which the consumer has handled everything.
    pub revision: Revision,
}

/// Formats the epoch in hexadecimal, a hyphen, and the revision.
impl fmt::Display for Bookmark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}-{}", self.epoch, self.revision)
    }
}

impl FromStr for Bookmark {
    type Err = BookmarkError;

    fn from_str(text: &str) -> Result<Self, BookmarkError> {
        // A number is digits only: `from_str_radix` also takes a sign.
        let is_number = |part: &&str| part.bytes().all(|byte| byte.is_ascii_hexdigit());
        let (epoch, revision) = text.split_once('-').ok_or(BookmarkError)?;
        let epoch = Some(epoch).filter(is_number).ok_or(BookmarkError)?;
        let revision = Some(revision).filter(is_number).ok_or(BookmarkError)?;
        Ok(Self {
            epoch: u64::from_str_radix(epoch, 16).map_err(|_| BookmarkError)?,
            revision: revision.parse().map_err(|_| BookmarkError)?,
        })
    }
}

/// The error returned when parsing an invalid [`Bookmark`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BookmarkError;

impl fmt::Display for BookmarkError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the text is no bookmark: it must be an epoch in hexadecimal, a hyphen and a revision, \
             such as 5eed-42",
        )
    }
}

impl Error for BookmarkError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_bookmark_is_parsed_and_other_text_is_refused() {
        let last = Bookmark {
            epoch: u64::MAX,
            revision: u64::MAX,
        };
        assert_eq!(last.to_string().parse(), Ok(last));
        let wrong = [
            "", "-", "1", "1-", "-1", "1-a", "+1-1", "1-+1", "1-1-1", " 1-1",
        ];
        let too_large = ["10000000000000000-1", "1-18446744073709551616"];
        for text in wrong.into_iter().chain(too_large) {
            assert_eq!(text.parse::<Bookmark>(), Err(BookmarkError), "{text}");
        }
    }
}
