//! The options of a watch.

mod writer;

use crate::bookmark::Bookmark;
use crate::change::{EventKind, Revision};
pub use writer::Writer;

/// The kinds of change that a watcher receives.
///
/// ```
/// # use kvwatch_core::{Builder, Change, Filter, WatchOptions};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut deletes = hub.watch_with("a", WatchOptions::new().filter(Filter::Deletes))?;
/// publisher.publish_transaction([Change::put("a", "1"), Change::delete("a")])?;
/// assert_eq!(deletes.recv()?.value(), None);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Filter {
    /// Puts and deletes.
    #[default]
    All,
    /// Only puts.
    Puts,
    /// Only deletes.
    Deletes,
}

impl Filter {
    /// Whether changes of this kind pass the filter.
    ///
    /// ```
    /// # use kvwatch_core::{EventKind, Filter};
    /// assert!(Filter::Puts.passes(EventKind::Put));
    /// assert!(!Filter::Puts.passes(EventKind::Delete));
    /// ```
    #[must_use]
    pub fn passes(self, kind: EventKind) -> bool {
        match self {
            Self::All => true,
            Self::Puts => kind == EventKind::Put,
            Self::Deletes => kind == EventKind::Delete,
        }
    }

    /// Whether the difference of a resync makes up for the missed events. With a filter it does not: a key that was
    /// deleted and put again appears there only as a put, so a watcher of deletes would never learn of the delete.
    pub(crate) fn can_heal(self) -> bool {
        self == Self::All
    }
}

/// What happens to a watcher whose queue overflows.
///
/// ```
/// # use kvwatch_core::{Builder, Change, EndReason, Overflow, RecvError, WatchOptions};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// let options = WatchOptions::new().capacity(1).overflow(Overflow::Cancel);
/// let mut watcher = hub.watch_with("a", options)?;
/// publisher.publish(Change::put("a", "1"))?;
/// publisher.publish(Change::put("a", "2"))?;
/// # publisher.flush(std::time::Duration::from_secs(5))?;
/// assert_eq!(watcher.recv()?.revision(), 1);
/// assert_eq!(watcher.recv(), Err(RecvError::Closed(EndReason::Overflow)));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Overflow {
    /// The watcher catches up from the history at its own pace, and then returns to live events. If the
    /// history no longer has the next event, the watcher gets a [`Lagged`](crate::Lagged) with the
    /// missed revisions.
    #[default]
    CatchUp,
    /// The watcher ends with [`EndReason::Overflow`](crate::EndReason::Overflow) after the queued
    /// events. A watch that starts in the past catches up first, and can overflow only after that.
    ///
    /// On tokio, turn on the feature `tokio`. Without it, the wake of the watcher's task goes through another thread,
    /// and a burst of events can overflow the queue before the task runs. A burst can also overflow the queue if
    /// [`inline_dispatch`](crate::Builder::inline_dispatch) is off.
    Cancel,
}

/// The options of a watch: where it starts, which events it delivers, and how many it queues.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Filter, WatchOptions};
///
/// let options = WatchOptions::new().start_revision(42).filter(Filter::Puts).capacity(16);
/// # let _ = options;
/// ```
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct WatchOptions {
    pub(crate) start: Option<Revision>,
    /// The epoch in which the revisions below `start` were seen.
    pub(crate) epoch: Option<u64>,
    pub(crate) prev_value: bool,
    pub(crate) filter: Filter,
    pub(crate) overflow: Overflow,
    pub(crate) capacity: Option<usize>,
    pub(crate) capacity_bytes: Option<usize>,
    pub(crate) not_by: Option<Writer>,
}

impl WatchOptions {
    /// Returns the defaults: start now, deliver puts and deletes, omit previous values, and use the
    /// builder's capacities.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the *first delivered* revision, unlike [`Builder::start_revision`](crate::Builder::start_revision), which sets
    /// the revision after which an engine starts.
    ///
    /// Past revisions come from the history. For a future revision, the watcher delivers nothing below it. Revision 0 is
    /// treated as 1.
    ///
    /// By default, a watch delivers the changes published after its registration.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// let mut watcher = hub.watch_with("a", WatchOptions::new().start_revision(1))?;
    /// assert_eq!(watcher.recv()?.value().unwrap(), "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn start_revision(mut self, revision: Revision) -> Self {
        self.start = Some(revision);
        self
    }

    /// Resumes after a [`Bookmark`]: delivers everything above its revision.
    ///
    /// The watch fails with [`OtherEpoch`](crate::WatchError::OtherEpoch) if the bookmark belongs to an
    /// epoch that the engine does not [continue](crate::Builder::continues), and with
    /// [`RolledBack`](crate::WatchError::RolledBack) if the store has lost revisions that the bookmark
    /// covers. It fails with [`Compacted`](crate::WatchError::Compacted) if the events after the bookmark are gone.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// // The store was read at revision 1. Its later changes:
    /// let watcher = hub.watch_with("a", WatchOptions::new().after(hub.bookmark()))?;
    /// assert_eq!(watcher.start_revision(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn after(mut self, bookmark: Bookmark) -> Self {
        self.start = Some(bookmark.revision.saturating_add(1));
        self.epoch = Some(bookmark.epoch);
        self
    }

    /// Sets whether events carry the key's previous value. Default: `false`.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, PrevValue, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch_with("a", WatchOptions::new().prev_value(true))?;
    /// publisher.publish(Change::delete("a").with_prev_value(PrevValue::Value("1".into())))?;
    /// assert_eq!(watcher.recv()?.prev_value(), PrevValue::Value("1".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn prev_value(mut self, wanted: bool) -> Self {
        self.prev_value = wanted;
        self
    }

    /// Sets the kinds of change to deliver. Default: puts and deletes.
    ///
    /// With [`Filter::Puts`] or [`Filter::Deletes`], no lag [heals](crate::Lagged::heals), so the consumer must read
    /// the store after every lag.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Filter, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let options = WatchOptions::new().filter(Filter::Deletes).capacity(1);
    /// let mut watcher = hub.watch_with("a", options)?;
    /// publisher.publish_transaction((0..100).map(|value| Change::put("a", value.to_string())))?;
    /// publisher.flush(std::time::Duration::from_secs(5))?;
    /// assert!(watcher.is_empty()); // What does not pass takes no room in the queue.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn filter(mut self, filter: Filter) -> Self {
        self.filter = filter;
        self
    }

    /// Sets what happens when the watcher's queue overflows. Default: [`Overflow::CatchUp`].
    pub fn overflow(mut self, overflow: Overflow) -> Self {
        self.overflow = overflow;
        self
    }

    /// Sets the exact maximum number of events in the watcher's queue. Default: the builder's
    /// [`queue_capacity`](crate::Builder::queue_capacity). A larger transaction still fits into an
    /// empty queue. The value is capped at 2^32 - 1.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let watcher = hub.watch_with("a", WatchOptions::new().capacity(16))?;
    /// assert_eq!(watcher.capacity(), 16);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn capacity(mut self, events: usize) -> Self {
        self.capacity = Some(events);
        self
    }

    /// Sets the maximum number of bytes that queued events keep in memory. Default: the builder's
    /// [`queue_bytes`](crate::Builder::queue_bytes).
    ///
    /// A queued event can keep the changes of other keys in memory, and their bytes count too. A queue can therefore
    /// reach this limit before its [`capacity`](Self::capacity), especially if several slow watchers select overlapping keys.
    /// The limit does not count bookkeeping, which can take some 200 bytes per event.
    ///
    /// An empty queue can exceed the limit in two ways. It accepts one transaction of any size. It also accepts
    /// events that share their allocation with other events, and can then keep up to twice this amount in memory.
    ///
    /// Each queue may also keep one transaction of over 512 events without counting it, if the watcher matches at least
    /// eight of them. A stalled watcher then keeps that whole transaction in memory. The watchers of one transaction share
    /// that memory, whereas their own copies would multiply it.
    ///
    /// A receive takes all queued events at once. The limit does not count those that it has yet to return.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// // A value of 10 MB still arrives: one transaction always fits into an empty queue.
    /// let watcher = hub.watch_with("a", WatchOptions::new().capacity_bytes(64 * 1024))?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn capacity_bytes(mut self, bytes: usize) -> Self {
        self.capacity_bytes = Some(bytes);
        self
    }

    /// Skips the changes that this writer publishes through [`Publisher::by`](crate::Publisher::by).
    /// They still count toward the queue's capacity and [`Watcher::len`](crate::Watcher::len) until the
    /// watcher has received past them. The difference of a [`resync`](crate::Publisher::resync) is
    /// always delivered, whoever publishes it.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, WatchOptions, Writer};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let me = Writer::new();
    /// let mut others = hub.watch_with("a", WatchOptions::new().not_by(&me))?;
    /// publisher.by(&me).publish(Change::put("a", "1"))?;
    /// publisher.publish(Change::put("a", "2"))?;
    /// assert_eq!(others.recv()?.revision(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn not_by(mut self, writer: &Writer) -> Self {
        self.not_by = Some(writer.clone());
        self
    }
}
