//! The newest event of each key, for consumers that cannot keep up.
//!
//! ```
//! use kvwatch::{Builder, Change, Selector, WatcherExt};
//!
//! let (mut publisher, hub) = Builder::new().spawn()?;
//! let mut prices = hub.watch(Selector::prefix("price/"))?.latest();
//! for price in 1..=100 {
//!     publisher.publish(Change::put("price/tea", price.to_string()))?;
//! }
//! publisher.publish(Change::delete("price/coffee"))?;
//! drop(publisher);
//!
//! // A fast consumer gets every event, a slow one the newest of each key. Both end up at 100.
//! let mut last = String::new();
//! for event in prices.iter() {
//!     if let Some(value) = event?.value() {
//!         last = String::from_utf8(value.to_vec())?;
//!     }
//! }
//! assert_eq!(last, "100");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Order
//!
//! A receive moves the available events into a buffer that keeps the newest event per key, and returns
//! the oldest buffered event. Revisions never go backwards. If a key is put and then deleted, only the
//! delete is delivered. A replaced key moves to the back of the queue. A transaction is delivered only
//! in part if later transactions replace some of its events.
//!
//! A lag is an error between the earlier and the later events, and later events never replace events
//! from before it. The end of the watcher comes after all events.
//!
//! # Bounds
//!
//! The buffer holds one event per key that has changed since its last delivery, in addition to the
//! watcher's queue. It owns its data. A receive moves at most 65,536 events before it returns one, so a
//! fast publisher cannot starve it.
//!
//! # Cancel safety
//!
//! The buffer is part of [`Latest`], not of a future. Dropping a future or a `next()` loses no
//! event and no lag.

use std::collections::{BTreeMap, HashMap};
use std::task::{Context, Poll};
use std::{fmt, mem};

use crate::receives::EVENTS_PER_POLL;
use crate::receives::ReceiveState;
use crate::{
    Bookmark, Bytes, Change, EventKind, EventRef, Lagged, PrevValue, RecvError, Revision,
    TryRecvError, Watcher,
};

/// The most events that one receive moves from the watcher into the buffer.
const MAX_EVENTS_PER_RECEIVE: usize = 65_536;
/// One read of the history, or of the store's own log, counts as at least this many events.
const EVENTS_PER_READ: usize = 256;

/// Delivers only the newest event of each key. Returned by
/// [`WatcherExt::latest`](crate::stream::WatcherExt::latest). The [module](self) describes the order of
/// events.
///
/// Blocking, async and polling receives, the iterator and the stream can be mixed freely.
///
/// - **Lagging:** a slow consumer delays nobody. It catches up from the history, and each receive
///   delivers the newest event of a key. If the history no longer has the next event, it gets a lag
///   like any [`Watcher`].
/// - **Dropping** it unregisters its watcher.
/// - **Closing:** after the publisher is dropped, the newest published event of each key is delivered,
///   and then the end.
///
/// ```
/// use kvwatch::{Builder, Change, Latest, Selector};
/// use std::time::Duration;
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut latest = Latest::new(hub.watch(Selector::all())?);
/// for change in [Change::put("a", "1"), Change::put("b", "2"), Change::put("a", "3")] {
///     publisher.publish(change)?;
/// }
/// publisher.flush(Duration::from_secs(5))?;
///
/// // The second event of `a` replaced the first and comes after `b`.
/// assert_eq!(latest.recv()?.value().unwrap(), "2");
/// assert_eq!(latest.recv()?.value().unwrap(), "3");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[must_use = "dropping it unregisters its watcher"]
pub struct Latest {
    watcher: Watcher,
    buffer: NewestByKey,
    /// A lag or an end that the watcher reported. It is ordered after all of `buffer` and before
    /// everything that the watcher still holds.
    pending_error: Option<RecvError>,
    /// The last lag that was received, if it heals.
    healing: Option<Lagged>,
    /// How many events the current receive has moved into the buffer.
    moved: usize,
    receives: ReceiveState,
}

impl Latest {
    /// Wraps a watcher. Nothing is taken from it before the first receive.
    pub fn new(watcher: Watcher) -> Self {
        Self {
            watcher,
            buffer: NewestByKey::default(),
            pending_error: None,
            healing: None,
            moved: 0,
            receives: ReceiveState::default(),
        }
    }

    /// The revision after which another watch can resume without missing the newest event of any key.
    ///
    /// For every key, the last event up to that revision has been received, reported as missed, or replaced by a
    /// later event that is still to be delivered. Progress never decreases. Like [`Watcher::bookmark`], it stays
    /// before a lag that [heals](Lagged::heals) until the healing transaction is delivered.
    ///
    /// **If you resume on another node of the store, read the store after a lag, even if the lag heals.** Because
    /// events were replaced, your copy may differ from the store's state at this revision. The other node may have
    /// skipped the replacing event with a [`Publisher::resync`](crate::Publisher::resync), whose difference repairs
    /// only an exact copy of that state.
    ///
    /// ```
    /// use kvwatch::{Builder, Change, Selector, WatcherExt};
    /// use std::time::Duration;
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut latest = hub.watch(Selector::all())?.latest();
    /// for key in ["a", "b"] {
    ///     publisher.publish(Change::put(key, "1"))?;
    /// }
    /// publisher.flush(Duration::from_secs(5))?;
    /// assert_eq!(latest.recv()?.key(), "a");
    /// assert_eq!(latest.progress(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn progress(&self) -> Revision {
        let progress = match (self.buffer.first_revision(), self.pending_error) {
            (Some(first), _) => first - 1,
            (None, Some(RecvError::Lagged(lagged))) => lagged.first - 1,
            _ => self.watcher.progress(),
        };
        match self.healing {
            Some(lagged) if progress <= lagged.last => lagged.first - 1,
            _ => progress,
        }
    }

    /// The number of keys in the buffer, not counting the watcher's queue.
    ///
    /// ```
    /// # use kvwatch::{Builder, Change, Selector, WatcherExt};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut latest = hub.watch(Selector::all())?.latest();
    /// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "1"), Change::put("c", "1")])?;
    /// publisher.flush(Duration::from_secs(5))?;
    /// assert_eq!(latest.recv()?.key(), "a");
    /// assert_eq!(latest.buffered_keys(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn buffered_keys(&self) -> usize {
        self.buffer.len()
    }

    /// Borrows the watcher, for example for its ID, its selector or a [`Closer`](crate::Closer). Unlike that of a plain
    /// watcher, its [`bookmark`](Watcher::bookmark) stays before the buffered events, whereas its progress counts them as
    /// received.
    pub fn get_ref(&self) -> &Watcher {
        &self.watcher
    }

    /// Delivers only the keys. A key that changes several times before it is received is delivered
    /// once.
    ///
    /// ```
    /// use kvwatch::{Builder, Change, Selector, WatcherExt};
    ///
    /// let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut changed = hub.watch(Selector::all())?.latest().keys();
    /// publisher.publish_transaction([Change::put("a", "1"), Change::delete("b")])?;
    /// publisher.publish(Change::put("a", "2"))?;
    /// drop(publisher);
    /// let keys: Vec<_> = changed.iter().collect::<Result<_, _>>()?;
    /// assert!(keys.contains(&"a".into()) && keys.contains(&"b".into()));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn keys(mut self) -> ChangedKeys {
        self.buffer.only_keys = true;
        ChangedKeys {
            latest: self,
            receives: ReceiveState::default(),
        }
    }

    fn watcher(&mut self) -> Option<&mut Watcher> {
        Some(&mut self.watcher)
    }

    fn position(&self) -> Bookmark {
        let (revision, epoch) = (self.progress(), self.watcher.bookmark().epoch);
        Bookmark { epoch, revision }
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<LatestEvent, RecvError>> {
        let polled = self.poll_buffered(cx);
        // `get_ref` exposes the watcher, which counts the buffered events and a pending lag as delivered.
        let has_lag = matches!(self.pending_error, Some(RecvError::Lagged(_)));
        let limit = (has_lag || self.buffer.len() > 0).then(|| self.progress());
        self.watcher.limit_bookmark(limit);
        polled
    }

    /// Moves the available events into the buffer, up to a lag or the end, and returns the first.
    fn poll_buffered(&mut self, cx: &mut Context<'_>) -> Poll<Result<LatestEvent, RecvError>> {
        let mut moved = 0;
        let mut reached = None;
        while self.pending_error.is_none() && self.moved < MAX_EVENTS_PER_RECEIVE {
            if moved >= EVENTS_PER_POLL {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            let has_to_wait = self.buffer.len() == 0;
            let is_behind = self.watcher.is_behind();
            let received = if has_to_wait || is_behind {
                match self.watcher.poll_recv_batch(cx) {
                    Poll::Ready(received) => received.map_err(TryRecvError::from),
                    Poll::Pending if has_to_wait => return Poll::Pending,
                    Poll::Pending => {
                        let progress = self.watcher.progress();
                        if reached.replace(progress) == Some(progress) {
                            // The watcher waits for the store's log.
                            break;
                        }
                        // The read had no event. The next one may have newer events of the keys in the
                        // buffer.
                        moved += EVENTS_PER_READ;
                        self.moved += EVENTS_PER_READ;
                        continue;
                    }
                }
            } else {
                // Not polled: the next event would wake a task that does not wait.
                self.watcher.recv_dispatched()
            };
            match received {
                Ok(batch) => {
                    let minimum = if is_behind { EVENTS_PER_READ } else { 0 };
                    let count = batch.len().max(minimum);
                    moved += count;
                    self.moved += count;
                    batch.iter().for_each(|event| self.buffer.insert(event));
                }
                Err(TryRecvError::Empty) => break,
                Err(TryRecvError::Lagged(lagged)) => {
                    self.pending_error = Some(RecvError::Lagged(lagged));
                }
                Err(TryRecvError::Closed(reason)) => {
                    self.pending_error = Some(RecvError::Closed(reason));
                }
            }
        }
        self.moved = 0;
        Poll::Ready(self.next_buffered())
    }

    /// The first event of the buffer, or the error that follows the buffer. An end stays pending,
    /// so every later receive returns it again.
    fn next_buffered(&mut self) -> Result<LatestEvent, RecvError> {
        if let Some(event) = self.buffer.pop_first() {
            return Ok(event);
        }
        let error = self
            .pending_error
            .expect("an empty buffer is followed by an error");
        if let RecvError::Lagged(lagged) = error {
            self.pending_error = None;
            self.healing = lagged.heals.then_some(lagged);
        }
        Err(error)
    }
}

crate::impl_receives!(Latest, LatestEvent);

impl From<Watcher> for Latest {
    fn from(watcher: Watcher) -> Self {
        Self::new(watcher)
    }
}

impl fmt::Debug for Latest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Latest")
            .field("watcher", &self.watcher)
            .field("gathered", &self.buffered_keys())
            .field("pending_error", &self.pending_error)
            .finish_non_exhaustive()
    }
}

/// The newest event of a key, delivered by [`Latest`]. It owns its data.
///
/// ```
/// use kvwatch::{Builder, Change, WatcherExt};
/// use std::time::Duration;
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut latest = hub.watch("a")?.latest();
/// for value in ["1", "2", "3"] {
///     publisher.publish(Change::put("a", value))?;
/// }
/// publisher.flush(Duration::from_secs(5))?;
///
/// let event = latest.recv()?;
/// assert_eq!((event.key(), event.value().unwrap()), (&"a".into(), &"3".into()));
/// assert_eq!((event.revision(), event.replaced()), (3, 2));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LatestEvent {
    revision: Revision,
    change: Change,
    replaced: u64,
}

impl LatestEvent {
    /// The revision of this event's transaction.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Whether this is a put or a delete.
    #[must_use]
    pub fn kind(&self) -> EventKind {
        self.change.kind()
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &Bytes {
        self.change.key()
    }

    /// The new value; `None` for a delete.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        self.change.value()
    }

    /// The value of the key before this event. If older events of the key were replaced, this differs
    /// from the last value that you received. See [`Event::prev_value`](crate::Event::prev_value).
    #[must_use]
    pub fn prev_value(&self) -> &PrevValue {
        self.change.prev_value()
    }

    /// How many older events of the key this event replaced before they were received.
    ///
    /// ```
    /// # use kvwatch::{Builder, Change, WatcherExt};
    /// # use std::time::Duration;
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut latest = hub.watch("a")?.latest();
    /// publisher.publish(Change::put("a", "1"))?;
    /// publisher.publish(Change::put("a", "2"))?;
    /// publisher.flush(Duration::from_secs(5))?;
    /// assert_eq!(latest.recv()?.replaced(), 1);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn replaced(&self) -> u64 {
        self.replaced
    }

    /// Returns the change, without its revision.
    ///
    /// ```
    /// # use kvwatch::{Builder, Change, WatcherExt};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut latest = hub.watch("a")?.latest();
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(latest.recv()?.into_change(), Change::put("a", "1"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn into_change(self) -> Change {
        self.change
    }
}

/// Delivers the keys that have changed, without their values. Returned by [`Latest::keys`].
///
/// Use it if the consumer reads current values elsewhere, like a cache that drops entries or a
/// controller with a [`WorkQueue`](crate::WorkQueue). In all other respects it behaves like [`Latest`].
#[derive(Debug)]
#[must_use = "dropping it unregisters its watcher"]
pub struct ChangedKeys {
    latest: Latest,
    receives: ReceiveState,
}

impl ChangedKeys {
    fn watcher(&mut self) -> Option<&mut Watcher> {
        self.latest.watcher()
    }

    fn position(&self) -> Bookmark {
        self.latest.position()
    }

    fn poll_item(&mut self, cx: &mut Context<'_>) -> Poll<Result<Bytes, RecvError>> {
        let polled = self.latest.poll_item(cx);
        polled.map_ok(|event| event.key().clone())
    }

    /// Borrows the watcher, for example for its bookmark, its ID or a [`Closer`](crate::Closer).
    pub fn get_ref(&self) -> &Watcher {
        self.latest.get_ref()
    }
}

crate::impl_receives!(ChangedKeys, Bytes);

/// The newest event of each key, in the order in which these events arrived.
///
/// Each event gets a number when it arrives. A newer event of a key takes a new number and
/// removes the older event, so iteration by number never goes back in revision.
#[derive(Debug, Default)]
struct NewestByKey {
    by_number: BTreeMap<u64, LatestEvent>,
    numbers: HashMap<Bytes, u64>,
    next_number: u64,
    /// Whether events are kept without their values.
    only_keys: bool,
}

impl NewestByKey {
    fn insert(&mut self, event: EventRef<'_>) {
        let number = self.next_number;
        self.next_number += 1;
        let old = match self.numbers.get_mut::<[u8]>(event.key()) {
            Some(old) => self.by_number.remove(&mem::replace(old, number)),
            None => {
                self.numbers.insert(event.key_bytes(), number);
                None
            }
        };
        let event = LatestEvent {
            revision: event.revision(),
            change: if self.only_keys {
                Change::delete(event.key_bytes())
            } else {
                event.to_change()
            },
            replaced: old.map_or(0, |old| old.replaced + 1),
        };
        self.by_number.insert(number, event);
    }

    /// Removes the event that arrived first.
    fn pop_first(&mut self) -> Option<LatestEvent> {
        let (_, event) = self.by_number.pop_first()?;
        self.numbers.remove(event.key());
        Some(event)
    }

    /// The revision of the event that arrived first, which is the lowest.
    fn first_revision(&self) -> Option<Revision> {
        let (_, event) = self.by_number.first_key_value()?;
        Some(event.revision)
    }

    /// How many keys have an event.
    fn len(&self) -> usize {
        self.by_number.len()
    }
}
