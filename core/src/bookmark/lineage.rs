//! The earlier epochs of a store.

use std::error::Error;
use std::fmt;
use std::str::FromStr;

use super::Bookmark;
use crate::change::{MAX_REVISION, Revision};

/// Bookmarks of forgotten epochs are refused, so forgetting is safe. A lineage prints up to 38 bytes for each
/// epoch.
const MAX_EPOCHS: usize = 1_000;

/// The earlier epochs of a store, each with its last surviving revision.
///
/// Keep a lineage if the store can lose its last commits, for example in a power failure. Such a store reuses the lost
/// revisions. Suppose that it falls back to revision 3. With the same [`epoch`](crate::Builder::epoch) for every start,
/// a consumer that has handled revision 5 would silently miss the new revisions 4 and 5. With the default, a new epoch
/// for every start, the engine would refuse all earlier bookmarks.
///
/// With a lineage, the engine accepts bookmarks up to the surviving revision, and refuses later ones with
/// [`WatchError::RolledBack`](crate::WatchError::RolledBack). This also covers restored backups, because a backup
/// contains its own lineage.
///
/// At each start:
///
/// 1. Read the last committed revision and the lineage from the store. A new store has
///    `Lineage::default()`.
/// 2. Build the engine with [`Builder::last_commit`](crate::Builder::last_commit), or `start_revision` if the engine numbers,
///    and with [`Builder::continues`](crate::Builder::continues), but without
///    [`Builder::epoch`](crate::Builder::epoch).
/// 3. Replace the stored lineage with [`Hub::lineage`](crate::Hub::lineage), and sync it before the
///    next commit.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change, Lineage, WatchError, WatchOptions};
///
/// let (mut publisher, hub) = Builder::new().start_revision(0).continues(Lineage::default()).spawn()?;
/// let kept = hub.lineage().to_string();
/// let mut watcher = hub.watch("a")?;
/// for value in ["1", "2", "3"] {
///     publisher.publish(Change::put("a", value))?;
/// }
/// watcher.recv()?;
/// let first = watcher.bookmark();
/// let last = hub.bookmark();
///
/// // The power fails, and the store comes back with revision 1.
/// let builder = Builder::new().start_revision(1).continues(kept.parse()?);
/// let (mut publisher, hub) = builder.spawn()?;
/// publisher.publish(Change::put("a", "another 2"))?;
/// publisher.publish(Change::put("a", "another 3"))?;
/// let mut resumed = hub.watch_with("a", WatchOptions::new().after(first))?;
/// assert_eq!(resumed.recv()?.value().unwrap(), "another 2");
/// let refused = hub.watch_with("a", WatchOptions::new().after(last)).unwrap_err();
/// assert_eq!(refused, WatchError::RolledBack { requested: 3, kept: 1 });
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// A lineage remembers the last 1,000 epochs. Bookmarks of older epochs are refused with
/// [`WatchError::OtherEpoch`](crate::WatchError::OtherEpoch).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The last revision of each epoch that the store still has, oldest epoch first.
    epochs: Vec<Bookmark>,
}

impl Lineage {
    /// Iterates over the last valid bookmark of each epoch, oldest epoch first.
    ///
    /// ```
    /// # use kvwatch_core::{Bookmark, Lineage};
    /// let lineage: Lineage = "1-5 2-9".parse()?;
    /// assert_eq!(lineage.iter().next_back(), Some(Bookmark { epoch: 2, revision: 9 }));
    /// assert_eq!(Lineage::from_iter(lineage.iter()), lineage);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Bookmark> + ExactSizeIterator {
        self.epochs.iter().copied()
    }

    /// The last revision of an epoch that the store still has.
    #[doc(hidden)]
    #[must_use]
    pub fn kept(&self, epoch: u64) -> Option<Revision> {
        let found = self.epochs.iter().rev().find(|kept| kept.epoch == epoch);
        found.map(|kept| kept.revision)
    }

    /// Notes that the store came back with this revision.
    pub(crate) fn cut(&mut self, last_committed: Revision) {
        for kept in &mut self.epochs {
            kept.revision = kept.revision.min(last_committed);
        }
    }

    /// Removes the newest epoch, and returns it.
    pub(super) fn pop(&mut self) -> Option<u64> {
        self.epochs.pop().map(|newest| newest.epoch)
    }

    /// Adds an epoch that has lost nothing.
    pub(crate) fn with_current(&self, epoch: u64) -> Self {
        let forgotten = (self.epochs.len() + 1).saturating_sub(MAX_EPOCHS);
        let current = Bookmark {
            epoch,
            revision: MAX_REVISION,
        };
        let epochs = self.epochs[forgotten..].iter().copied();
        Self {
            epochs: epochs.chain([current]).collect(),
        }
    }
}

/// Creates a lineage for a store that has used one [`epoch`](crate::Builder::epoch) for all its starts.
/// Bookmarks of that epoch stay valid up to this revision.
///
/// ```
/// # use kvwatch_core::{Bookmark, Builder, Lineage, WatchOptions};
/// let old = Bookmark { epoch: 0x5eed, revision: 40 };
/// let builder = Builder::new().start_revision(40).continues(Lineage::from(old));
/// let (_publisher, hub) = builder.spawn()?;
/// let watcher = hub.watch_with("a", WatchOptions::new().after("5eed-40".parse()?))?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
impl From<Bookmark> for Lineage {
    fn from(kept: Bookmark) -> Self {
        Self { epochs: vec![kept] }
    }
}

/// Collects the last valid bookmark of each epoch, oldest epoch first.
impl FromIterator<Bookmark> for Lineage {
    fn from_iter<I: IntoIterator<Item = Bookmark>>(epochs: I) -> Self {
        let epochs = Vec::from_iter(epochs);
        Self { epochs }
    }
}

/// Prints the last valid bookmark of each epoch, separated by spaces.
impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (nth, kept) in self.epochs.iter().enumerate() {
            let space = if nth == 0 { "" } else { " " };
            write!(f, "{space}{kept}")?;
        }
        Ok(())
    }
}

impl FromStr for Lineage {
    type Err = LineageError;

    fn from_str(text: &str) -> Result<Self, LineageError> {
        let epochs = text.split_ascii_whitespace().map(str::parse);
        let epochs = epochs.collect::<Result<_, _>>().map_err(|_| LineageError)?;
        Ok(Self { epochs })
    }
}

/// The error returned when parsing an invalid [`Lineage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LineageError;

impl fmt::Display for LineageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(
            "the text is no lineage: it must be what Hub::lineage printed, bookmarks such as 5eed-42 \
             with spaces between",
        )
    }
}

impl Error for LineageError {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_lowest_revision_of_each_epoch() {
        let mut lineage = Lineage::default().with_current(1);
        lineage.cut(3);
        let mut lineage = lineage.with_current(2);
        lineage.cut(2);
        let mut lineage = lineage.with_current(3);
        // Revision 3 of epoch 3 is another one than that of epoch 1.
        lineage.cut(8);
        assert_eq!(
            [1, 2, 3, 4].map(|epoch| lineage.kept(epoch)),
            [Some(2), Some(2), Some(8), None]
        );
        assert_eq!(lineage.to_string(), "1-2 2-2 3-8");
        assert_eq!(lineage.to_string().parse(), Ok(lineage));
        assert_eq!("".parse(), Ok(Lineage::default()));
        assert_eq!("1-2,2-2".parse::<Lineage>(), Err(LineageError));
    }

    #[test]
    fn forgets_the_oldest_epochs() {
        let epochs = 1..=MAX_EPOCHS as u64 + 1;
        let lineage = epochs.fold(Lineage::default(), |lineage, it| lineage.with_current(it));
        assert_eq!(lineage.epochs.len(), MAX_EPOCHS);
        assert_eq!(
            [1, 2].map(|it| lineage.kept(it)),
            [None, Some(MAX_REVISION)]
        );
    }
}
