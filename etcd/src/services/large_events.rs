//! Encoded large events and large transactions, each once in memory for all streams that send it.
//!
//! A client that does not read has one response on its way, which holds at least one revision. If
//! each stream had its own copy, a thousand streams would hold a thousand copies.
//!
//! A large transaction is cut into blocks at keys that their hash selects. Watches of overlapping ranges
//! therefore find the same blocks, except at the ends of their ranges.

use std::collections::HashMap;
use std::iter;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use kvwatch::{EventRef, PrevValue, Revision};
use parking_lot::Mutex;
use rapidhash::v3::rapidhash_v3;

/// Bytes of keys and values from which on an event is large. Below it a copy costs less.
const LARGE: usize = 16 * 1024;

/// Appends one event to a buffer. The error is the reason with which the event's watches fail.
pub(crate) type Encode<'a> = &'a dyn Fn(EventRef<'_>, &mut Vec<u8>) -> Result<(), &'static str>;

/// A smaller block is copied.
const MIN_SHARED: usize = 1024;

/// About the bytes that the wire adds to a small event.
const FRAME: usize = 32;

/// A block ends at this multiple of its usual size, whatever its keys.
const MAX_FACTOR: usize = 8;

/// The blocks that some stream holds.
#[derive(Default)]
pub(crate) struct LargeEvents {
    encoded: Mutex<HashMap<BlockId, Weak<Encoded>>>,
}

/// Consecutive events of one revision, in the order of their keys.
pub(crate) struct Block<'a, I> {
    /// Starts with the block.
    events: I,
    first: EventRef<'a>,
    last: EventRef<'a>,
    sums: Sums,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Sums {
    events: usize,
    bytes: usize,
    /// A hash of the keys, values and previous values. An application's own hub may change a key twice in a revision.
    content: u64,
}

impl Sums {
    fn hash(&mut self, value: Option<&[u8]>) {
        let mixed = self.content.rotate_left(5) ^ value.map_or(1, rapidhash_v3);
        self.content = mixed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

/// A watch has one range. A block thus has all events between its first and its last key, or those of one kind.
#[derive(Clone, PartialEq, Eq, Hash)]
struct BlockId {
    revision: Revision,
    keys: [Box<[u8]>; 2],
    sums: Sums,
}

/// An encoded block, which removes itself once no stream holds it.
struct Encoded {
    id: BlockId,
    bytes: Vec<u8>,
    home: Arc<LargeEvents>,
}

struct Shared(Arc<Encoded>);

impl AsRef<[u8]> for Shared {
    fn as_ref(&self) -> &[u8] {
        &self.0.bytes
    }
}

/// Bytes of the event's keys and values.
pub(crate) fn size(event: &EventRef<'_>) -> usize {
    let prev = match event.prev_value() {
        PrevValue::Value(prev) => prev.len(),
        _ => 0,
    };
    event.key().len() + event.value().map_or(0, |value| value.len()) + prev
}

/// Whether an event of this [size] is large.
pub(crate) fn is_large(size: usize) -> bool {
    size >= LARGE
}

/// The usual size of a block. Responses are split between blocks, so each must be well below `max_bytes`.
pub(crate) fn block_bytes(max_bytes: usize) -> usize {
    (max_bytes / (4 * MAX_FACTOR)).clamp(1, 2 * LARGE)
}

/// Cuts events into blocks of about `usual` bytes. A large event is a block by itself.
pub(crate) fn blocks<'a, I>(mut events: I, usual: usize) -> impl Iterator<Item = Block<'a, I>>
where
    I: Iterator<Item = EventRef<'a>> + Clone,
{
    iter::from_fn(move || {
        let start = events.clone();
        let first = events.next()?;
        let mut block = Block {
            events: start,
            first,
            last: first,
            sums: Sums::default(),
        };
        let mut is_open = block.push(first, usual);
        while is_open
            && let Some(next) = events.clone().next()
            && block.can_take(next, usual)
        {
            events.next();
            is_open = block.push(next, usual);
        }
        Some(block)
    })
}

impl<'a, I: Iterator<Item = EventRef<'a>>> Block<'a, I> {
    fn can_take(&self, next: EventRef<'a>, usual: usize) -> bool {
        let fits = |size| !is_large(size) && self.sums.bytes + size <= MAX_FACTOR * usual;
        next.revision() == self.revision() && next.key() > self.last.key() && fits(size(&next))
    }

    /// Adds an event. Returns whether the block may continue after it.
    fn push(&mut self, event: EventRef<'a>, usual: usize) -> bool {
        let size = size(&event);
        self.last = event;
        self.sums.events += 1;
        self.sums.hash(Some(event.key()));
        self.sums.hash(event.value().map(|value| &**value));
        self.sums.hash(match event.prev_value() {
            PrevValue::Value(prev) => Some(prev),
            _ => None,
        });
        self.sums.bytes += size + FRAME;
        !is_large(size) && rapidhash_v3(event.key()) as usize % usual >= size + FRAME
    }

    pub(crate) fn revision(&self) -> Revision {
        self.first.revision()
    }

    pub(crate) fn is_worth_sharing(&self) -> bool {
        self.sums.bytes >= MIN_SHARED
    }

    pub(crate) fn encode(self, encode: Encode<'_>, out: &mut Vec<u8>) -> Result<(), &'static str> {
        let mut events = self.events.take(self.sums.events);
        events.try_for_each(|event| encode(event, out))
    }
}

impl LargeEvents {
    /// The encoded block: that of another stream, or else made by `encode`.
    pub(crate) fn get<'a>(
        self: &Arc<Self>,
        block: Block<'a, impl Iterator<Item = EventRef<'a>>>,
        encode: Encode<'_>,
    ) -> Result<Bytes, &'static str> {
        let id = BlockId {
            revision: block.revision(),
            keys: [block.first, block.last].map(|event| event.key().to_vec().into()),
            sums: block.sums,
        };
        let held = self.encoded.lock().get(&id).and_then(Weak::upgrade);
        if let Some(encoded) = held {
            return Ok(Bytes::from_owner(Shared(encoded)));
        }
        let mut bytes = Vec::with_capacity(id.sums.bytes);
        block.encode(encode, &mut bytes)?;
        bytes.shrink_to_fit();
        let encoded = Arc::new(Encoded {
            id: id.clone(),
            bytes,
            home: Arc::clone(self),
        });
        // Another stream may have encoded it meanwhile. Then two copies are held for a while.
        self.encoded.lock().insert(id, Arc::downgrade(&encoded));
        Ok(Bytes::from_owner(Shared(encoded)))
    }
}

impl Drop for Encoded {
    fn drop(&mut self) {
        let mut encoded = self.home.encoded.lock();
        // The entry may be that of another copy.
        if encoded
            .get(&self.id)
            .is_some_and(|held| held.strong_count() == 0)
        {
            encoded.remove(&self.id);
        }
    }
}

#[cfg(test)]
mod tests {
    use kvwatch::{Builder, Change, Filter, Selector, WatchOptions};

    use super::*;

    #[test]
    fn a_large_event_is_encoded_once_while_it_is_held() {
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let options = || WatchOptions::new().start_revision(1);
        let mut watcher = hub.watch_with(Selector::all(), options()).unwrap();
        let mut with_prev = hub
            .watch_with(Selector::all(), options().prev_value(true))
            .unwrap();
        let change = Change::put("a", vec![7; LARGE]);
        let change = change.with_prev_value(PrevValue::Value("before".into()));
        publisher.publish(change).unwrap();
        let (event, full) = (watcher.recv().unwrap(), with_prev.recv().unwrap());
        assert!(is_large(size(&event.as_ref())) && size(&full.as_ref()) == LARGE + 7);
        let events = Arc::new(LargeEvents::default());
        let encoded = std::cell::Cell::new(0);
        let get = |event: EventRef<'_>| {
            let block = blocks(iter::once(event), LARGE).next().unwrap();
            let got = events.get(block, &|event, bytes| {
                encoded.set(encoded.get() + 1);
                bytes.extend_from_slice(event.value().unwrap());
                Ok(())
            });
            got.unwrap()
        };
        let held = [get(event.as_ref()), get(event.as_ref())];
        assert_eq!(held[0].as_ptr(), held[1].as_ptr());
        let other = get(full.as_ref());
        assert_ne!(held[0].as_ptr(), other.as_ptr());
        drop(held);
        assert_eq!(events.encoded.lock().len(), 1);
        drop((get(event.as_ref()), other));
        assert_eq!((encoded.get(), events.encoded.lock().len()), (3, 0));
    }

    /// Watches of random ranges and kinds, over a transaction with some keys out of order.
    #[test]
    fn overlapping_ranges_share_exactly_their_common_blocks() {
        let (mut publisher, hub) = Builder::new().spawn().unwrap();
        let mut random = fastrand::Rng::with_seed(1);
        let mut numbers = Vec::from_iter(0..20_000);
        (0..20).for_each(|_| numbers.swap(random.usize(..20_000), random.usize(..20_000)));
        let key = |number: usize| format!("{number:05}");
        let change = |&number: &usize| match number % 2 {
            0 => Change::put(key(number), ""),
            _ => Change::delete(key(number)),
        };
        publisher
            .publish_transaction(numbers.iter().map(change))
            .unwrap();
        let (events, mut held) = (Arc::new(LargeEvents::default()), Vec::new());
        for nth in 0..60 {
            let keys =
                Selector::range(key(random.usize(..2_000))..key(random.usize(18_000..20_000)));
            let filter = [Filter::All, Filter::Puts, Filter::Deletes][nth % 3];
            let options = WatchOptions::new().start_revision(1).filter(filter);
            let mut watcher = hub.watch_with(keys, options).unwrap();
            let batch = watcher.recv_batch().unwrap();
            let encode: Encode<'_> = &|event, bytes| {
                bytes.extend(event.key().iter());
                Ok(())
            };
            let own = blocks(batch.iter(), 4096).map(|block| events.get(block, encode).unwrap());
            let own = Vec::from_iter(own);
            assert!(
                own.concat()
                    .iter()
                    .eq(batch.iter().flat_map(|it| it.key().iter()))
            );
            held.push(own);
        }
        let blocks = Vec::from_iter(events.encoded.lock().values().filter_map(Weak::upgrade));
        let bytes: usize = blocks.iter().map(|block| block.bytes.len()).sum();
        assert!(bytes < 4 * 5 * numbers.len(), "{bytes}");
    }
}
