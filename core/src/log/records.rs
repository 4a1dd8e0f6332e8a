//! The events of a segment, packed into three vectors.
//!
//! ```text
//!   list     r7 key value prev │ r8 key value prev │ ...    32 bytes an event
//!                │    │             │    │
//!   bytes        app/port 80        app/host ...            up to 512 bytes: copied, back to back
//!   shared       Bytes, Bytes, ...                          longer: the caller's own `Bytes`
//! ```
//!
//! The publisher copies short keys and values and frees the originals while they are still in its
//! cache. Keeping the caller's `Bytes` would cost two cross-thread frees per event, long after the
//! event left the cache.

use std::iter;
use std::mem;
use std::ops::{Deref, Range};
use std::sync::Arc;

use bytes::Bytes;

use crate::change::{Change, EventKind, PrevValue, Revision};
use crate::sync::catch_panic;
use crate::sync::trace::emit;

/// Keys and values up to this many bytes are copied. Copying a longer one takes more time than it
/// saves, and handing it out as `Bytes` would copy it once more.
const MAX_COPIED: usize = 512;

/// Spans are found in advance from this many records on. For fewer, the allocation costs more than it saves.
const MIN_SPANNED: usize = 16;

/// Where the bytes of a key or a value are stored.
#[derive(Clone, Copy, Debug)]
struct Slice {
    /// The offset in `bytes`, or the index in `shared`.
    start: u32,
    /// The number of bytes, or one of the marks below, all of which are above [`MAX_COPIED`].
    length: u32,
}

/// The bytes are in `shared`.
const SHARED: u32 = u32::MAX;
/// There is no value: a delete, or a key that did not exist.
const ABSENT: u32 = u32::MAX - 1;
/// The store did not provide the previous value.
const UNAVAILABLE: u32 = u32::MAX - 2;

impl Slice {
    /// A slice without bytes, for the reason that `mark` names.
    fn without_bytes(mark: u32) -> Self {
        Self {
            start: 0,
            length: mark,
        }
    }

    /// This slice as a previous value. `bytes` are the slice's own, if it has any.
    fn to_prev_value<B>(self, bytes: Option<B>) -> PrevValue<B> {
        match bytes {
            Some(value) => PrevValue::Value(value),
            None if self.length == ABSENT => PrevValue::Absent,
            None => PrevValue::Unavailable,
        }
    }
}

/// One event: its revision and the slices of its key and values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub(crate) revision: Revision,
    key: Slice,
    value: Slice,
    prev: Slice,
}

impl Record {
    pub(crate) fn kind(&self) -> EventKind {
        if self.value.length == ABSENT {
            EventKind::Delete
        } else {
            EventKind::Put
        }
    }
}

/// The caller's own `Bytes`.
///
/// Their drop may run user code, on any thread that drops the last reference to a segment. A panic
/// of that code is caught: it must not unwind out of another watcher's receive.
#[derive(Debug, Default)]
struct SharedBytes(Vec<Bytes>);

impl SharedBytes {
    #[inline]
    fn clear(&mut self) {
        // The list is usually empty, because short keys and values are copied.
        if !self.0.is_empty() {
            self.drop_each();
        }
    }

    fn drop_each(&mut self) {
        for bytes in self.0.drain(..) {
            if catch_panic(|| drop(bytes)) {
                emit!(error, "the drop of a published key or value panicked");
            }
        }
    }
}

impl Drop for SharedBytes {
    fn drop(&mut self) {
        self.clear();
    }
}

/// The events of a segment, in order. They are gathered first, then shared.
///
/// Each delivery changes the reference count, which precedes these fields. Those that a delivery reads therefore come last, in
/// another cache line.
#[derive(Debug, Default)]
#[repr(C)]
pub(crate) struct Records {
    /// The ends of all [spans](Self::spans), if they were found in advance; otherwise empty.
    span_ends: Vec<u32>,
    shared: SharedBytes,
    list: Vec<Record>,
    bytes: Vec<u8>,
    /// The sum of the lengths in `shared`.
    shared_bytes: usize,
    /// The epoch of the engine that the events come from, once they are shared.
    epoch: u64,
    /// Only a [proxy](Self::proxy) has this, and no events of its own.
    target: Option<Arc<Records>>,
}

/// Gives memory back if more than a quarter of it is unused.
fn trim<T>(vector: &mut Vec<T>) {
    if vector.len() < vector.capacity() * 3 / 4 {
        vector.shrink_to_fit();
    }
}

impl Records {
    /// Allocates capacity for this many events and bytes.
    #[inline]
    pub(crate) fn with_capacity(events: usize, bytes: usize) -> Self {
        Self {
            list: Vec::with_capacity(events),
            bytes: Vec::with_capacity(bytes),
            ..Self::default()
        }
    }

    /// Stands in for these records, with a reference count of its own.
    ///
    /// Each owned event holds a reference. If they all counted in the segment, the cores that receive it would compete for
    /// one cache line. A proxy has the same type, so that an event needs no tag.
    #[cold]
    pub(crate) fn proxy(self: &Arc<Self>) -> Arc<Self> {
        debug_assert!(self.target.is_none());
        Arc::new(Self {
            target: Some(Arc::clone(self)),
            ..Self::default()
        })
    }

    /// Follows a [proxy](Self::proxy) to its records. Other records return themselves.
    #[inline]
    pub(crate) fn resolve(self: &Arc<Self>) -> &Arc<Self> {
        self.target.as_ref().unwrap_or(self)
    }

    /// Appends a change. Long keys and values are shared with it, short ones are copied.
    // Inlined, because the instruction count limits the speed of publishing.
    #[inline(always)]
    pub(crate) fn push(&mut self, revision: Revision, change: &Change) {
        self.push_with(
            revision,
            &change.key,
            change.value.as_ref(),
            &change.prev,
            Self::store,
        );
    }

    /// Appends a copy of a change.
    #[inline]
    pub(crate) fn push_borrowed(
        &mut self,
        revision: Revision,
        key: &[u8],
        value: Option<&[u8]>,
        prev: PrevValue<&[u8]>,
    ) {
        let copy = |records: &mut Self, bytes: &&[u8]| records.copy(bytes);
        self.push_with(revision, &key, value.as_ref(), &prev, copy);
    }

    #[inline(always)]
    fn push_with<B>(
        &mut self,
        revision: Revision,
        key: &B,
        value: Option<&B>,
        prev: &PrevValue<B>,
        store: impl Fn(&mut Self, &B) -> Slice,
    ) {
        let key = store(self, key);
        let value = match value {
            Some(value) => store(self, value),
            None => Slice::without_bytes(ABSENT),
        };
        let prev = match prev {
            PrevValue::Value(value) => store(self, value),
            PrevValue::Absent => Slice::without_bytes(ABSENT),
            PrevValue::Unavailable => Slice::without_bytes(UNAVAILABLE),
        };
        self.list.push(Record {
            revision,
            key,
            value,
            prev,
        });
    }

    fn store(&mut self, bytes: &Bytes) -> Slice {
        match self.push_bytes(bytes) {
            Some(slice) => slice,
            None => self.push_shared(bytes.clone()),
        }
    }

    fn copy(&mut self, bytes: &[u8]) -> Slice {
        match self.push_bytes(bytes) {
            Some(slice) => slice,
            None => self.push_shared(Bytes::copy_from_slice(bytes)),
        }
    }

    /// Copies short bytes. Returns `None` for long ones, and once the offset exceeds a `u32`.
    fn push_bytes(&mut self, bytes: &[u8]) -> Option<Slice> {
        if bytes.len() > MAX_COPIED {
            return None;
        }
        let start = u32::try_from(self.bytes.len()).ok()?;
        self.bytes.extend_from_slice(bytes);
        Some(Slice {
            start,
            length: bytes.len() as u32,
        })
    }

    fn push_shared(&mut self, bytes: Bytes) -> Slice {
        let start = u32::try_from(self.shared.0.len()).expect("segments count with u32");
        self.shared_bytes += bytes.len();
        self.shared.0.push(bytes);
        Slice {
            start,
            length: SHARED,
        }
    }

    /// Appends a record of `other`.
    pub(crate) fn push_from(&mut self, other: &Self, record: &Record) {
        let record = Record {
            revision: record.revision,
            key: self.store_from(other, record.key),
            value: self.store_from(other, record.value),
            prev: self.store_from(other, record.prev),
        };
        self.list.push(record);
    }

    /// Empty memory that fits copies of these records exactly.
    pub(crate) fn sized_for<'a>(records: impl ExactSizeIterator<Item = &'a Record>) -> Self {
        let events = records.len();
        let slices = records.flat_map(|record| [record.key, record.value, record.prev]);
        let lengths = slices.map(|slice| slice.length as usize);
        Self::with_capacity(events, lengths.filter(|length| *length <= MAX_COPIED).sum())
    }

    /// Appends the record `nth` of `other`, and removes that record's shared `Bytes` from `other`.
    pub(crate) fn move_from(&mut self, other: &mut Self, nth: usize) {
        let record = other.list[nth];
        self.push_from(other, &record);
        for slice in [record.key, record.value, record.prev] {
            if slice.length == SHARED {
                drop(mem::take(&mut other.shared.0[slice.start as usize]));
            }
        }
    }

    fn store_from(&mut self, other: &Self, slice: Slice) -> Slice {
        match slice.length {
            SHARED => self.push_shared(other.shared.0[slice.start as usize].clone()),
            _ => match other.get(slice) {
                Some(bytes) => self.copy(bytes),
                None => slice,
            },
        }
    }

    /// Moves all records of `other` to the end of these.
    pub(crate) fn append(&mut self, other: &mut Self) {
        let fits = |own: usize, more: usize| u32::try_from(own + more).is_ok();
        if !fits(self.bytes.len(), other.bytes.len()) {
            for record in &other.list {
                self.push_from(other, record);
            }
            return;
        }
        let (bytes, shared) = (self.bytes.len() as u32, self.shared.0.len() as u32);
        let moved = move |Slice { start, length }| Slice {
            start: start + if length == SHARED { shared } else { bytes },
            length,
        };
        let list = other.list.iter().map(move |record| Record {
            revision: record.revision,
            key: moved(record.key),
            value: moved(record.value),
            prev: moved(record.prev),
        });
        self.list.extend(list);
        self.bytes.extend_from_slice(&other.bytes);
        if !other.shared.0.is_empty() {
            self.shared.0.append(&mut other.shared.0);
            self.shared_bytes += mem::take(&mut other.shared_bytes);
        }
    }

    /// All records as the changes that the store published.
    pub(crate) fn changes(&self) -> impl Iterator<Item = Change> {
        self.list.iter().map(|record| Change {
            key: self.key_bytes(record),
            value: self.value_bytes(record),
            prev: self.prev_value_bytes(record),
        })
    }

    /// Names the epoch of the engine that the events come from.
    pub(crate) fn set_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    /// Finds the [spans](Self::spans) in advance, so that many watchers can be matched against these records. Call it
    /// after the last record.
    pub(crate) fn find_spans(&mut self) {
        if self.list.len() < MIN_SPANNED {
            return;
        }
        let mut ends = mem::take(&mut self.span_ends);
        ends.clear();
        let mut heads = self.list.iter().map(|record| self.key_and_kind(record));
        let mut last = heads.next().expect("there are two records");
        for (nth, head) in (1..).zip(heads) {
            if !is_same(mem::replace(&mut last, head), head) {
                ends.push(nth);
            }
        }
        ends.push(self.list.len() as u32);
        self.span_ends = ends;
    }

    /// Whether there are so few records, compared with a full batch of `events`, that [`copy_out`](Self::copy_out)
    /// suits them better than [`take`](Self::take).
    pub(crate) fn are_few(&self, events: usize) -> bool {
        self.list.len() < events * 3 / 4 && self.list.capacity() <= events
    }

    /// Whether this memory holds the records of `other` with at most a third to spare.
    pub(crate) fn is_snug_for(&self, other: &Self) -> bool {
        let is_snug = |capacity: usize, len| (capacity * 3 / 4..=capacity).contains(&len);
        is_snug(self.list.capacity(), other.list.len())
            && is_snug(self.bytes.capacity(), other.bytes.len())
    }

    /// Copies all records into `empty`, and keeps this memory for later ones.
    #[inline(always)]
    pub(crate) fn copy_out(&mut self, empty: &mut Self) {
        empty.list.reserve_exact(self.list.len());
        empty.list.extend_from_slice(&self.list);
        empty.bytes.reserve_exact(self.bytes.len());
        empty.bytes.extend_from_slice(&self.bytes);
        if !self.shared.0.is_empty() {
            empty.shared = mem::take(&mut self.shared);
            empty.shared_bytes = self.shared_bytes;
        }
        self.clear();
    }

    /// Moves all records out, in at most a third more memory than they need, and continues in `spare`.
    pub(crate) fn take(&mut self, spare: Self) -> Self {
        let mut taken = mem::replace(self, spare);
        trim(&mut taken.list);
        trim(&mut taken.bytes);
        taken
    }

    /// The bytes of the keys and values that were copied.
    pub(crate) fn copied_bytes(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Removes all records and keeps the memory.
    pub(crate) fn clear(&mut self) {
        self.list.clear();
        self.bytes.clear();
        self.shared.clear();
        self.shared_bytes = 0;
        self.span_ends.clear();
    }

    /// The number of events that fit into the allocated memory.
    pub(crate) fn capacity(&self) -> usize {
        self.list.capacity()
    }

    /// The bytes that all records hold in memory, their own fields included.
    pub(crate) fn total_bytes(&self) -> usize {
        self.list.len() * size_of::<Record>() + self.bytes.len() + self.shared_bytes
    }

    /// The bytes that one record holds in memory, its own fields included.
    pub(crate) fn bytes_of(&self, record: &Record) -> usize {
        let slices = [record.key, record.value, record.prev];
        let bytes = slices.map(|slice| self.get(slice).map_or(0, <[u8]>::len));
        size_of::<Record>() + bytes.iter().sum::<usize>()
    }

    /// The bytes that some records hold in memory, their own fields included.
    #[inline]
    pub(crate) fn bytes_in(&self, range: Range<usize>) -> usize {
        if range.len() == self.list.len() {
            return self.total_bytes();
        }
        if !self.shared.0.is_empty() {
            return self.list[range].iter().map(|it| self.bytes_of(it)).sum();
        }
        // The bytes of each record follow those of the one before, and the key comes first.
        let offset = |nth: usize| match self.list.get(nth) {
            Some(record) => record.key.start as usize,
            None => self.bytes.len(),
        };
        range.len() * size_of::<Record>() + offset(range.end) - offset(range.start)
    }

    /// The end of the transaction that the nth record belongs to. Returns the number of records if `nth` is out of
    /// range.
    pub(crate) fn transaction_end(&self, nth: usize) -> usize {
        let Some(record) = self.list.get(nth) else {
            return self.list.len();
        };
        let same = |other: &&Record| other.revision == record.revision;
        nth + self.list[nth..].iter().take_while(same).count()
    }

    fn get(&self, slice: Slice) -> Option<&[u8]> {
        match slice.length {
            SHARED => Some(&self.shared.0[slice.start as usize]),
            ABSENT | UNAVAILABLE => None,
            length => {
                let start = slice.start as usize;
                Some(&self.bytes[start..start + length as usize])
            }
        }
    }

    fn get_bytes(&self, slice: Slice) -> Option<Bytes> {
        match slice.length {
            SHARED => Some(self.shared.0[slice.start as usize].clone()),
            _ => self.get(slice).map(Bytes::copy_from_slice),
        }
    }

    pub(crate) fn key(&self, record: &Record) -> &[u8] {
        self.get(record.key).expect("every record has a key")
    }

    pub(crate) fn key_bytes(&self, record: &Record) -> Bytes {
        self.get_bytes(record.key).expect("every record has a key")
    }

    pub(crate) fn value(&self, record: &Record) -> Option<&[u8]> {
        self.get(record.value)
    }

    pub(crate) fn value_bytes(&self, record: &Record) -> Option<Bytes> {
        self.get_bytes(record.value)
    }

    pub(crate) fn prev_value(&self, record: &Record) -> PrevValue<&[u8]> {
        record.prev.to_prev_value(self.get(record.prev))
    }

    pub(crate) fn prev_value_bytes(&self, record: &Record) -> PrevValue {
        record.prev.to_prev_value(self.get_bytes(record.prev))
    }

    /// The spans of records of one key and kind from index `skip` on, in order. Matching checks each span once, so a
    /// key that changes constantly is matched once per segment instead of once per event.
    pub(crate) fn spans(&self, skip: usize) -> impl Iterator<Item = Range<u32>> {
        let mut start = skip as u32;
        let passed = self.span_ends.partition_point(|&end| end <= start);
        let mut ends = self.span_ends[passed..].iter().copied();
        iter::from_fn(move || {
            let end = ends.next().or_else(|| self.span_end(start))?;
            Some(mem::replace(&mut start, end)..end)
        })
    }

    /// The end of the span that starts with this record. `None` if there is no such record.
    fn span_end(&self, start: u32) -> Option<u32> {
        let (first, others) = self.list.get(start as usize..)?.split_first()?;
        let continues =
            |record: &&Record| is_same(self.key_and_kind(first), self.key_and_kind(record));
        Some(start + 1 + others.iter().take_while(continues).count() as u32)
    }

    /// The key and the kind, which decide who matches a record.
    #[inline(always)]
    pub(crate) fn key_and_kind(&self, record: &Record) -> (&[u8], EventKind) {
        (self.key(record), record.kind())
    }
}

/// Whether two [heads](Records::head) are equal.
#[inline(always)]
fn is_same((key, kind): (&[u8], EventKind), other: (&[u8], EventKind)) -> bool {
    // Most keys differ at their end, and comparing the last 8 bytes first needs no function call.
    key.last_chunk::<8>() == other.0.last_chunk() && (key, kind) == other
}

impl Deref for Records {
    type Target = [Record];

    fn deref(&self) -> &[Record] {
        &self.list
    }
}

impl FromIterator<(Revision, Change)> for Records {
    fn from_iter<I: IntoIterator<Item = (Revision, Change)>>(changes: I) -> Self {
        let mut records = Self::default();
        for (revision, change) in changes {
            records.push(revision, &change);
        }
        records
    }
}

/// # Removing records that are not shared yet
impl Records {
    /// Removes the records of a revision with their bytes, and keeps the memory. The records must be in order.
    pub(crate) fn remove(&mut self, revision: Revision) {
        let start = self
            .list
            .partition_point(|record| record.revision < revision);
        let end = self
            .list
            .partition_point(|record| record.revision <= revision);
        let (bytes_start, shared_start) = self.offsets(start);
        let (bytes_end, shared_end) = self.offsets(end);
        self.bytes.drain(bytes_start..bytes_end);
        for bytes in self.shared.0.drain(shared_start..shared_end) {
            self.shared_bytes -= bytes.len();
        }
        for record in &mut self.list[end..] {
            for slice in [&mut record.key, &mut record.value, &mut record.prev] {
                match slice.length {
                    SHARED => slice.start -= (shared_end - shared_start) as u32,
                    ABSENT | UNAVAILABLE => {}
                    _ => slice.start -= (bytes_end - bytes_start) as u32,
                }
            }
        }
        self.list.drain(start..end);
    }

    /// Where the records from `nth` on begin in `bytes` and in `shared`. Both follow the order of the records.
    fn offsets(&self, nth: usize) -> (usize, usize) {
        let slices = || {
            let records = self.list[nth..].iter();
            records.flat_map(|record| [record.key, record.value, record.prev])
        };
        let copied = slices().find(|slice| slice.length as usize <= MAX_COPIED);
        let shared = slices().find(|slice| slice.length == SHARED);
        (
            copied.map_or(self.bytes.len(), |slice| slice.start as usize),
            shared.map_or(self.shared.0.len(), |slice| slice.start as usize),
        )
    }
}

#[cfg(test)]
mod tests;
