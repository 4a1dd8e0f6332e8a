//! Events: the items that a watcher delivers.
//!
//! ```text
//!   Change ── publish ──▶ Record (a change with its revision, inside a segment's Records)
//!                            ▲            ▲
//!                  EventRef ─┘            └─ Event (keeps the segment alive)
//! ```

use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use bstr::BStr;
use bytes::Bytes;

use crate::bookmark::Bookmark;
use crate::change::{Change, EventKind, PrevValue, Revision};
use crate::log::records::{Record, Records};

/// A change with its revision, as received from a watcher.
///
/// Keys and values are [`BStr`]s. They need not be UTF-8, but compare and print like strings, and dereference to `[u8]`.
/// [`str::from_utf8`] gives you text, and [`str::parse`] then gives you a number. For a message, `to_string` replaces
/// invalid UTF-8 with U+FFFD instead of failing.
///
/// ```
/// # use kvwatch_core as kvwatch;
/// use kvwatch::{Builder, Change, EventKind};
///
/// let (mut publisher, hub) = Builder::new().spawn()?;
/// let mut watcher = hub.watch("app/port")?;
/// publisher.publish(Change::put("app/port", "80"))?;
/// let event = watcher.recv()?;
/// assert_eq!((event.revision(), event.kind()), (1, EventKind::Put));
/// let key: &str = str::from_utf8(event.key())?;
/// let value = event.value().ok_or("the key was deleted")?;
/// let port: u16 = str::from_utf8(value)?.parse()?;
/// assert_eq!((key, port), ("app/port", 80));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
///
/// # Keeping an event
///
/// An event stays valid after its watcher, its hub and the engine are gone.
///
/// An event is a 16-byte handle, and cloning it increments one reference count. It shares an allocation with up to
/// 255 neighbouring events, or with a whole larger transaction, and keeps that allocation alive.
///
/// A watcher that matches at most an eighth of an allocation, by events and by bytes, shares it only if it is small: at
/// most 16 KiB or a third of the watcher's [byte capacity](crate::WatchOptions::capacity_bytes), whichever is larger.
/// Otherwise that watcher gets a copy of its events, unless they alone exceed its byte capacity, or other watchers have
/// already copied as many bytes as the whole transaction has. If a watcher matches more than an eighth, its events can
/// keep the whole allocation alive, whatever its size.
///
/// For long-term storage, keep [`key_bytes`](Self::key_bytes) and [`value_bytes`](Self::value_bytes),
/// or [`to_change`](Self::to_change), and drop the event.
#[derive(Clone)]
pub struct Event {
    records: Arc<Records>,
    position: Position,
}

/// The index of the event's record, and whether the previous value is shown. Both share one number, so that an event is
/// two words and fits in registers.
#[derive(Clone, Copy)]
struct Position(u64);

impl Position {
    fn new(index: u32, with_prev: bool) -> Self {
        Self(u64::from(index) << 1 | u64::from(with_prev))
    }

    fn index(self) -> usize {
        (self.0 >> 1) as usize
    }

    fn with_prev(self) -> bool {
        self.0 & 1 == 1
    }
}

/// A borrowed change with its revision: the item of a [`Batch`](crate::Batch).
///
/// ```
/// # use kvwatch_core::{Builder, Change};
/// # let (mut publisher, hub) = Builder::new().spawn()?;
/// # let mut watcher = hub.watch("a")?;
/// publisher.publish(Change::put("a", "1"))?;
/// let kept = watcher.recv_batch()?.iter().last().unwrap().to_event();
/// assert_eq!(kept.value().unwrap(), "1");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Copy)]
pub struct EventRef<'a> {
    records: &'a Arc<Records>,
    record: &'a Record,
    with_prev: bool,
}

impl Event {
    /// The event at this index of a segment's records, which may be behind a [proxy](Records::proxy).
    #[inline]
    pub(crate) fn new(records: Arc<Records>, index: usize, with_prev: bool) -> Self {
        debug_assert!(index < records.resolve().len());
        let position = Position::new(index as u32, with_prev);
        Self { records, position }
    }

    /// Borrows this event.
    #[inline]
    #[must_use]
    pub fn as_ref(&self) -> EventRef<'_> {
        let records = self.records.resolve();
        EventRef {
            records,
            record: &records[self.position.index()],
            with_prev: self.position.with_prev(),
        }
    }

    /// The revision of this event's transaction.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.as_ref().revision()
    }

    /// The position after this event's *whole* transaction.
    ///
    /// **Do not save it after each event.** If the consumer stops within a transaction, a resume from here skips the rest
    /// of it, without a lag. Save [`Watcher::bookmark`](crate::Watcher::bookmark), which advances only after the
    /// transaction's last event. Use this method to wait for a revision, or to label an event.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, Selector, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch(Selector::all())?;
    /// publisher.publish_transaction([Change::put("a", "1"), Change::put("b", "1")])?;
    /// let first = watcher.recv()?;
    /// assert_eq!(first.transaction_bookmark().revision, 1); // It already covers `b`.
    ///
    /// let safe = watcher.bookmark();
    /// let mut resumed = hub.watch_with(Selector::all(), WatchOptions::new().after(safe))?;
    /// assert_eq!(resumed.recv_batch()?.len(), 2);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn transaction_bookmark(&self) -> Bookmark {
        self.as_ref().transaction_bookmark()
    }

    /// Whether this is a put or a delete.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, EventKind};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::delete("a"))?;
    /// assert_eq!(watcher.recv()?.kind(), EventKind::Delete);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn kind(&self) -> EventKind {
        self.as_ref().kind()
    }

    /// The key.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// let event = watcher.recv()?;
    /// assert_eq!(event.key(), "a");
    /// assert!(event.key().starts_with(b"a")); // It is a `[u8]` too.
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn key(&self) -> &BStr {
        self.as_ref().key()
    }

    /// Returns the key as an owned value that keeps no other event alive. Keys of up to 512 bytes are copied. A longer
    /// key shares the buffer that the store has published, and keeps that whole buffer in memory.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// let key: bytes::Bytes = watcher.recv()?.key_bytes();
    /// assert_eq!(key, "a");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn key_bytes(&self) -> Bytes {
        self.as_ref().key_bytes()
    }

    /// The new value; `None` for a delete.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish_transaction([Change::put("a", "1"), Change::delete("a")])?;
    /// assert_eq!(watcher.recv()?.value().unwrap(), "1");
    /// assert_eq!(watcher.recv()?.value(), None);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn value(&self) -> Option<&BStr> {
        self.as_ref().value()
    }

    /// Returns the new value as an owned value that keeps no other event alive, or `None` for a delete. Values of up to
    /// 512 bytes are copied. A longer value shares the buffer that the store has published, and keeps that whole buffer
    /// in memory.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// let value: Option<bytes::Bytes> = watcher.recv()?.value_bytes();
    /// assert_eq!(value.unwrap(), "1");
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn value_bytes(&self) -> Option<Bytes> {
        self.as_ref().value_bytes()
    }

    /// The value that the key held before, if the watcher requested it with
    /// [`WatchOptions::prev_value`](crate::WatchOptions::prev_value) and the store provided it.
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change, PrevValue, WatchOptions};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// let mut watcher = hub.watch_with("a", WatchOptions::new().prev_value(true))?;
    /// publisher.publish(Change::put("a", "1").with_prev_value(PrevValue::Absent))?;
    /// publisher.publish(Change::put("a", "2"))?; // The store does not say what was there.
    /// assert_eq!(watcher.recv()?.prev_value(), PrevValue::Absent);
    /// assert_eq!(watcher.recv()?.prev_value(), PrevValue::Unavailable);
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn prev_value(&self) -> PrevValue<&BStr> {
        self.as_ref().prev_value()
    }

    /// The previous value as an owned value: see [`value_bytes`](Self::value_bytes).
    #[must_use]
    pub fn prev_value_bytes(&self) -> PrevValue {
        self.as_ref().prev_value_bytes()
    }

    /// Returns the change as an owned value that keeps no other event alive: see [`Event::value_bytes`].
    ///
    /// ```
    /// # use kvwatch_core::{Builder, Change};
    /// # let (mut publisher, hub) = Builder::new().spawn()?;
    /// # let mut watcher = hub.watch("a")?;
    /// publisher.publish(Change::put("a", "1"))?;
    /// assert_eq!(watcher.recv()?.to_change(), Change::put("a", "1"));
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    #[must_use]
    pub fn to_change(&self) -> Change {
        self.as_ref().to_change()
    }
}

impl<'a> EventRef<'a> {
    pub(crate) fn new(records: &'a Arc<Records>, record: &'a Record, with_prev: bool) -> Self {
        Self {
            records,
            record,
            with_prev,
        }
    }

    /// The revision of this event's transaction.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.record.revision
    }

    /// The position after this event's *whole* transaction. **Do not save it after each event:** see [`Event::transaction_bookmark`].
    #[must_use]
    pub fn transaction_bookmark(&self) -> Bookmark {
        Bookmark {
            epoch: self.records.epoch(),
            revision: self.record.revision,
        }
    }

    /// Whether this is a put or a delete.
    #[must_use]
    pub fn kind(&self) -> EventKind {
        self.record.kind()
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &'a BStr {
        BStr::new(self.records.key(self.record))
    }

    /// The key as an owned value: see [`Event::key_bytes`].
    #[must_use]
    pub fn key_bytes(&self) -> Bytes {
        self.records.key_bytes(self.record)
    }

    /// The new value; `None` for a delete.
    #[must_use]
    pub fn value(&self) -> Option<&'a BStr> {
        self.records.value(self.record).map(BStr::new)
    }

    /// The new value as an owned value: see [`Event::value_bytes`].
    #[must_use]
    pub fn value_bytes(&self) -> Option<Bytes> {
        self.records.value_bytes(self.record)
    }

    /// The value that the key held before, if the watcher requested it with
    /// [`WatchOptions::prev_value`](crate::WatchOptions::prev_value) and the store provided it.
    #[must_use]
    pub fn prev_value(&self) -> PrevValue<&'a BStr> {
        if self.with_prev {
            self.records.prev_value(self.record).map(BStr::new)
        } else {
            PrevValue::Unavailable
        }
    }

    /// The previous value as an owned value: see [`Event::prev_value_bytes`].
    #[must_use]
    pub fn prev_value_bytes(&self) -> PrevValue {
        if self.with_prev {
            self.records.prev_value_bytes(self.record)
        } else {
            PrevValue::Unavailable
        }
    }

    /// Returns the change as an owned value that keeps no other event alive: see [`Event::value_bytes`].
    #[must_use]
    pub fn to_change(&self) -> Change {
        Change {
            key: self.key_bytes(),
            value: self.value_bytes(),
            prev: self.prev_value_bytes(),
        }
    }

    /// Returns an owned event. See [`Event`] for the memory that it keeps alive.
    #[must_use]
    pub fn to_event(&self) -> Event {
        // The index is computed from the record's address, so that iterating by reference need not
        // carry it.
        let start = self.records.as_ptr() as usize;
        let offset = std::ptr::from_ref(self.record) as usize - start;
        let index = offset / size_of::<Record>();
        Event::new(Arc::clone(self.records), index, self.with_prev)
    }

    fn parts(&self) -> (Revision, &'a BStr, Option<&'a BStr>, PrevValue<&'a BStr>) {
        (self.revision(), self.key(), self.value(), self.prev_value())
    }
}

impl PartialEq for EventRef<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for EventRef<'_> {}

impl Hash for EventRef<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.parts().hash(state);
    }
}

impl fmt::Debug for EventRef<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut out = f.debug_struct(match self.kind() {
            EventKind::Put => "Put",
            EventKind::Delete => "Delete",
        });
        out.field("revision", &self.revision());
        out.field("key", &self.key());
        if let Some(value) = self.value() {
            out.field("value", &value);
        }
        if self.prev_value() != PrevValue::Unavailable {
            out.field("prev_value", &self.prev_value());
        }
        out.finish()
    }
}

impl PartialEq for Event {
    fn eq(&self, other: &Self) -> bool {
        self.as_ref() == other.as_ref()
    }
}

impl Eq for Event {}

impl Hash for Event {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_ref().hash(state);
    }
}

impl fmt::Debug for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_ref().fmt(f)
    }
}
