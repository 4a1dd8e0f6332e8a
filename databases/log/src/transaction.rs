//! The changes of a transaction, collected for its record.

use std::fmt;

use bytes::Bytes;
use kvwatch::{PrevValue, Revision, Selector, SelectorPart};

use crate::change::{Kind, RawChange};
use crate::record::{self, Body, PART_BYTES};

/// The default and the maximum of [`Options::transaction_bytes`](crate::Options::transaction_bytes). A single
/// change may be this large, and LMDB, RocksDB and redb store values of this size.
pub(crate) const MAX_BYTES: usize = 1 << 30;

/// The settings that decide what a transaction records.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keeps {
    pub(crate) values: bool,
    pub(crate) prev_values: bool,
    pub(crate) bytes: usize,
}

/// The changes of one transaction, collected in the order in which they are made.
///
/// ```
/// use kvwatch::PrevValue;
/// use kvwatch_log::Transaction;
///
/// let mut transaction = Transaction::new();
/// transaction.push(b"app/port", Some(b"80"), PrevValue::Absent)?;
/// transaction.push(b"app/host", None, PrevValue::Unavailable)?;
/// assert_eq!(transaction.events(), 2);
/// # Ok::<(), kvwatch_log::TooLarge>(())
/// ```
#[derive(Clone)]
pub struct Transaction {
    /// The encoded changes. No change spans two parts.
    parts: Vec<Vec<u8>>,
    encoded: usize,
    events: u64,
    bytes: u64,
    keeps: Keeps,
    is_too_large: bool,
    has_ranges: bool,
}

impl Transaction {
    /// A transaction without changes.
    #[must_use]
    pub fn new() -> Self {
        Self::with(Keeps {
            values: true,
            prev_values: true,
            bytes: MAX_BYTES,
        })
    }

    pub(crate) fn with(keeps: Keeps) -> Self {
        Self {
            parts: Vec::new(),
            encoded: 0,
            events: 0,
            bytes: 0,
            keeps,
            is_too_large: false,
            has_ranges: false,
        }
    }

    /// Adds a change. Without a value, it is a delete.
    ///
    /// Above [`Options::transaction_bytes`](crate::Options::transaction_bytes), the transaction frees its changes,
    /// and all watchers get a lag in their place.
    ///
    /// # Errors
    /// None: a transaction of any size commits.
    pub fn push(
        &mut self,
        key: &[u8],
        value: Option<&[u8]>,
        mut prev: PrevValue<&[u8]>,
    ) -> Result<(), TooLarge> {
        let kind = match value {
            Some(value) if self.keeps.values => Kind::Put(value),
            Some(_) => Kind::PutWithoutValue,
            None => Kind::Delete,
        };
        if !self.keeps.prev_values {
            prev = PrevValue::Unavailable;
        }
        self.add(RawChange { key, kind, prev });
        Ok(())
    }

    /// Records that any key with this prefix may have changed. Watchers of such keys get a lag in place of the
    /// transaction. Other watchers get their events. Use it for changes that you cannot list.
    ///
    /// ```
    /// let mut transaction = kvwatch_log::Transaction::new();
    /// transaction.invalidate(b"cache/");
    /// assert!(!transaction.is_empty());
    /// ```
    pub fn invalidate(&mut self, prefix: &[u8]) {
        self.add(unknown(prefix));
    }

    /// Like [`invalidate`](Self::invalidate), for single keys and ranges too. Use it for a range delete, for
    /// example.
    ///
    /// ```
    /// let mut transaction = kvwatch_log::Transaction::new();
    /// transaction.invalidate_keys(&kvwatch::Selector::range("day/01".."day/08"));
    /// assert!(!transaction.is_empty());
    /// ```
    pub fn invalidate_keys(&mut self, keys: &Selector) {
        for part in keys.parts() {
            match part {
                SelectorPart::Exact(key) => self.invalidate_range(key, &[key, &[0]].concat()),
                SelectorPart::Prefix(prefix) => self.invalidate(prefix),
                SelectorPart::Range(start, end) if end <= start => {}
                SelectorPart::Range(start, end) => self.invalidate_range(start, end),
                SelectorPart::FromKey(start) => self.invalidate_range(start, b""),
                _ => self.invalidate(b""),
            }
        }
    }

    fn invalidate_range(&mut self, start: &[u8], end: &[u8]) {
        self.has_ranges = true;
        self.add(RawChange {
            kind: Kind::UnknownUpTo(end),
            ..unknown(start)
        });
    }

    fn add(&mut self, change: RawChange<'_>) {
        if self.is_too_large {
            return;
        }
        if self.encoded.saturating_add(change.encoded_len()) <= self.keeps.bytes {
            return self.encode(change);
        }
        tracing::warn!(
            limit = self.keeps.bytes,
            "a transaction is too large for the change log, and watchers will get a lag in its place"
        );
        *self = Self::with(self.keeps);
        self.is_too_large = true;
        self.encode(unknown(b""));
    }

    fn encode(&mut self, change: RawChange<'_>) {
        let length = change.encoded_len();
        match self.parts.last_mut() {
            Some(part) if part.is_empty() || part.len() + length <= PART_BYTES => {
                change.encode(part);
            }
            full => {
                // Most transactions are small, and never fill their first part.
                let capacity = if full.is_some() { PART_BYTES } else { 0 };
                let mut part = Vec::with_capacity(length.max(capacity));
                change.encode(&mut part);
                self.parts.push(part);
            }
        }
        self.encoded += length;
        self.events += 1;
        self.bytes += change.bytes() as u64;
    }

    /// Whether [`push`](Self::push) keeps previous values. If not, you need not read them.
    #[must_use]
    pub fn keeps_prev_values(&self) -> bool {
        self.keeps.prev_values
    }

    /// The number of changes. A transaction that is too large counts as one.
    #[must_use]
    pub fn events(&self) -> u64 {
        self.events
    }

    /// Whether there are no changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.events == 0
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn has_ranges(&self) -> bool {
        self.has_ranges
    }

    /// The bytes of the encoded changes.
    pub(crate) fn size(&self) -> usize {
        self.encoded
    }

    /// Takes the changes out, and leaves an empty transaction.
    pub(crate) fn take(&mut self) -> Self {
        std::mem::replace(self, Self::with(self.keeps))
    }

    /// Moves the changes, which fit into one part, to the end of a chunk. Keeps the buffer for the next ones.
    pub(crate) fn move_to_chunk(&mut self, chunk: &mut Self, revision: Revision) {
        let mut emptied = self.take();
        if chunk.parts.is_empty() {
            chunk.parts.push(Vec::new());
        }
        let changes = emptied.parts.first().map_or(&[][..], |it| it);
        record::add_to_chunk(&mut chunk.parts[0], revision, changes);
        chunk.encoded = chunk.parts[0].len();
        chunk.events += emptied.events;
        chunk.bytes += emptied.bytes;
        emptied.parts.iter_mut().for_each(Vec::clear);
        self.parts = emptied.parts;
    }

    /// The body of the record, and the parts that need rows of their own.
    pub(crate) fn body(&self) -> (Body<'_>, &[Vec<u8>]) {
        match &self.parts[..] {
            [] => (Body::Inline(&[]), &[]),
            [changes] if changes.len() <= PART_BYTES => (Body::Inline(changes), &[]),
            parts => {
                let body = Body::Parts {
                    count: parts.len() as u32,
                    events: self.events,
                    bytes: self.bytes,
                };
                (body, parts)
            }
        }
    }

    pub(crate) fn into_parts(self) -> Vec<Bytes> {
        self.parts.into_iter().map(Bytes::from).collect()
    }
}

fn unknown(prefix: &[u8]) -> RawChange<'_> {
    RawChange {
        key: prefix,
        kind: Kind::Unknown,
        prev: PrevValue::Unavailable,
    }
}

impl Default for Transaction {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction")
            .field("events", &self.events)
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

/// The error type of [`Transaction::push`]. It never occurs: a transaction that is too large becomes a lag.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a change of {bytes} bytes does not fit into the record of its transaction, which holds 1 GiB: commit in \
     smaller transactions"
)]
#[non_exhaustive]
pub struct TooLarge {
    /// The bytes of the change that did not fit.
    pub bytes: usize,
}
